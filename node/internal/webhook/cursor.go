package webhook

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
)

// cursorPrefix is followed by the ID of a webhook.
const cursorPrefix = "webhook/"

// startMark is a place in the history, such as its end when a webhook was added. The number alone
// would not do: a restore can replace the history and keep the webhook.
type startMark struct {
	LogTime int64  `json:"logTime"` // Unix nanoseconds
	Number  uint64 `json:"number"`  // of the newest change; decides among changes at LogTime
}

// precedes reports whether change was made after the mark.
func (m startMark) precedes(change metadata.NameChange) bool {
	at := change.Time.UnixNano()
	return at > m.LogTime || (at == m.LogTime && change.Number > m.Number)
}

// cursor is the replicated progress of a webhook. The zero value is that of a new webhook.
type cursor struct {
	Owner  string `json:"owner"`            // UUID of the node that wrote it
	Done   uint64 `json:"done"`             // number of the last change whose events are all delivered or given up
	Offset int    `json:"offset,omitempty"` // how many tags of the next change are done

	Delivered int64 `json:"delivered,omitempty"`
	Failures  int64 `json:"failures,omitempty"`
	Skipped   int64 `json:"skipped,omitempty"`
	Missed    int64 `json:"missed,omitempty"`
	// Unreported counts the events that were skipped or missed since the last delivery. The next event
	// carries it.
	Unreported int64 `json:"unreported,omitempty"`

	LastDelivered time.Time `json:"lastDelivered,omitzero"`
	LastLoss      time.Time `json:"lastLoss,omitzero"` // when an event was last skipped or missed

	// The last failure holds until the next delivery, or until the webhook's Edits differ from these.
	Edits        int       `json:"edits,omitempty"`
	Error        string    `json:"error,omitempty"`
	FailingSince time.Time `json:"failingSince,omitzero"`
	IsDisabled   bool      `json:"disabled,omitempty"` // the receiver answered 410
	// RefusedSince is when the receiver began to give only answers for which outcome.mayBeRollout holds.
	RefusedSince time.Time `json:"refusedSince,omitzero"`

	// EventRefusal is such a status with which this receiver has proved to refuse single events. It is not
	// waited out again until the webhook is edited.
	EventRefusal int `json:"eventRefusal,omitempty"`
	// UnreadableSince is the end of the history when a sender first failed to decrypt the webhook. It tells
	// the changes in a restored backup from later ones.
	UnreadableSince startMark `json:"unreadableSince,omitzero"`
}

// loadCursor returns the cursor of a webhook from this node's replica, and its revision.
func (s *store) loadCursor(h *hook) (c cursor, revision uint64, err error) {
	stored, err := s.cfg.Catalog.Cursor(cursorPrefix + h.ID)
	if err == nil && stored.Revision != 0 {
		err = json.Unmarshal(stored.Value, &c)
	}
	if err != nil {
		return c, 0, fmt.Errorf("read the cursor of the webhook %s: %w", h.Name, err)
	}
	if c.Edits < h.Rewind.Edits && c.Done >= h.Rewind.Done {
		c.Done = h.Rewind.Done
		c.Offset = 0
	}
	if c.Edits != h.Edits {
		c.Edits = h.Edits
		c.Error = ""
		c.FailingSince = time.Time{}
		c.IsDisabled = false
		c.RefusedSince = time.Time{}
		c.EventRefusal = 0
	}
	return c, stored.Revision, nil
}

// deleteOrphanedCursors deletes the cursors of webhooks that were removed.
func (s *Service) deleteOrphanedCursors(ctx context.Context) error {
	// Cursors are read first, so that a new webhook's cursor is never seen without the webhook.
	cursors, err := s.cfg.Catalog.Cursors()
	if err != nil || len(cursors) == 0 {
		return err
	}
	rows, err := s.store.table.AllRows(s.cfg.Settings)
	if err != nil {
		return err
	}
	isUsed := map[string]bool{}
	for _, row := range rows {
		isUsed[cursorPrefix+row.Value.ID] = true
	}
	for _, c := range cursors {
		if strings.HasPrefix(c.Key, cursorPrefix) && !isUsed[c.Key] {
			if err := s.cfg.Catalog.SetCursor(ctx, c.Key, nil, c.Revision); err != nil {
				return err
			}
		}
	}
	return nil
}
