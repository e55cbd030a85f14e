package webhook

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// pageSize is the number of changes that one read of the history returns.
const pageSize = 256

// event is a change of one tag, or of a deleted image that had none.
type event struct {
	change metadata.NameChange
	kind   string // such as admin.EventTagged
	tag    string
	index  int // position of tag among the tags of the change
}

// id is the same for every delivery of an event. It begins with the number of the change. The hash keeps
// it unique after a restore or a recovery, which use numbers again.
func (e event) id() string {
	c := e.change
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %s %s %s %s %s %s", c.Time.UnixNano(), e.kind, c.Repository, e.tag, c.Digest, c.Before, c.By))
	return fmt.Sprintf("%d-%x", c.Number, sum[:8])
}

func eventKindOf(change metadata.NameChange) string {
	switch change.Kind {
	case metadata.TagSet:
		return admin.EventTagged
	case metadata.TagRemoved:
		return admin.EventUntagged
	case metadata.ManifestDeleted:
		return admin.EventDeleted
	}
	return ""
}

// filter selects the events that a webhook asks for.
type filter struct {
	kinds       []string
	skipsCopies bool
	// selector leaves out attachments, or a receiver that attaches a report to each image would trigger itself.
	selector oci.Selector
}

func newFilter(w admin.Webhook) (filter, error) {
	f := filter{kinds: w.Events, skipsCopies: w.SkipCopies}
	if len(f.kinds) == 0 {
		f.kinds = []string{admin.EventTagged}
	}
	if max(len(w.Repositories), len(w.Tags)) > maxPatterns {
		return f, oci.ErrUnsupported.Because("a webhook has at most %d repository patterns and %[1]d tag patterns", maxPatterns)
	}
	for _, kind := range f.kinds {
		if kind != admin.EventTagged && kind != admin.EventUntagged && kind != admin.EventDeleted {
			return f, oci.ErrUnsupported.Because("unknown event %.40q: use tagged, untagged or deleted", kind)
		}
	}
	if len(w.Repositories) == 0 {
		w.Repositories = []string{"**"}
	}
	var err error
	if f.selector, err = oci.NewSelector(w.Repositories, w.Tags); err != nil {
		return f, oci.ErrUnsupported.Because("%v", err)
	}
	return f, nil
}

func (f filter) matchesChange(change metadata.NameChange) bool {
	if change.IsCopy && f.skipsCopies {
		return false
	}
	return slices.Contains(f.kinds, eventKindOf(change)) && f.selector.SelectsRepository(oci.Components(change.Repository))
}

// eventsOf returns the events of change that h subscribes to, starting with the tag at index offset. unlisted
// is the number of further tags that were deleted with the manifest, but whose names the history does not
// record.
func (h *hook) eventsOf(change metadata.NameChange, offset int) (events []event, unlisted int) {
	if !h.Start.precedes(change) || !h.filter.matchesChange(change) {
		return nil, 0
	}
	tags := change.Tags
	if len(tags) == 0 {
		tags = []string{""}
	}
	for i := offset; i < len(tags); i++ {
		if h.filter.selector.SelectsTag(tags[i], cmp.Or(change.Digest, change.Before)) {
			events = append(events, event{change: change, kind: eventKindOf(change), tag: tags[i], index: i})
		}
	}
	return events, max(change.Tagged-len(change.Tags), 0)
}

// skipTrimmed advances c past changes that were trimmed from the history, to just before next, the oldest
// remaining change after c. It returns how many of the skipped changes might have been events for h.
func (h *hook) skipTrimmed(c *cursor, next metadata.NameChange) (missed int64) {
	if next.Number == c.Done+1 {
		return 0
	}
	if from := max(c.Done, h.Start.Number) + 1; h.Start.precedes(next) && next.Number > from {
		missed = int64(next.Number - from)
	}
	c.Done = next.Number - 1
	c.Offset = 0
	return missed
}

// countPending returns how many events of h follow c, up to limit, and the first of them.
func (s *store) countPending(ctx context.Context, h *hook, c cursor, limit int) (count int, first event, err error) {
	for count < limit {
		changes, _, err := s.cfg.Catalog.HistoryAfter(c.Done, pageSize)
		if err != nil || len(changes) == 0 {
			return count, first, err
		}
		if err := ctx.Err(); err != nil {
			return count, first, err
		}
		h.skipTrimmed(&c, changes[0])
		for _, change := range changes {
			events, _ := h.eventsOf(change, c.Offset)
			if count == 0 && len(events) > 0 {
				first = events[0]
			}
			count += len(events)
			c.Done = change.Number
			c.Offset = 0
		}
	}
	return limit, first, nil
}
