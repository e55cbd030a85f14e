//go:build linux && amd64

package promises

import (
	"context"
	"fmt"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
)

// logbookAccuracy allows for the interval of a site's looks, and for the rounding of the centre's time.
const logbookAccuracy = 3 * time.Second

// awaitLogbook brings the shop's logbook to the centre in inventories, until it reaches far enough beyond the last switch.
func (w *world) awaitLogbook(ctx context.Context, _ step) error {
	wanted := time.Now().Add(2 * logbookAccuracy)
	return poll(ctx, settleTimeout, func() error {
		inventory, err := w.nodeAt("shop").admin.Inventory(ctx, "")
		if err != nil {
			return err
		}

		// The centre takes the logbook even if it has a later report.
		_, recordErr := w.operator().RecordInventory(ctx, "shop", inventory)
		log, err := w.operator().SiteLog(ctx, "shop")
		if err == nil && log.KnownUntil.Before(wanted) {
			err = fmt.Errorf("the logbook ends at %v: %v", log.KnownUntil, recordErr)
		}
		return err
	})
}

// checkLogbook requires that "where --at" agrees with each switch in the shop's own history of the step's tag, and that
// the usage agrees with the link. The script calls awaitLogbook after each release.
func (w *world) checkLogbook(ctx context.Context, s step) error {
	history, err := w.nodeAt("shop").admin.History(ctx, client.HistoryQuery{Repo: s.repo, Tag: s.tag})
	if err != nil {
		return err
	}
	for _, change := range history.Changes {
		for _, other := range history.Changes {
			query := admin.ImageAtTimeQuery{Repository: s.repo, Reference: other.Digest.String(), Time: change.Time.Add(logbookAccuracy)}
			query.Site = "shop"
			found, err := w.operator().WhereAtTime(ctx, query)
			if err != nil {
				return err
			}

			want := admin.LogbookNo
			if other.Digest == change.Digest {
				want = admin.LogbookYes
			}
			if found.Sites[0].Served != want {
				return &violation{claimLogbook, fmt.Errorf("after %+v, it says %+v", change, found)}
			}
		}
	}

	log, err := w.operator().SiteLog(ctx, "shop")
	if err != nil {
		return err
	}
	var counted int64
	for _, day := range log.Days {
		counted += day.Metered.Bytes
	}
	if sent := w.link.sent.Load(); len(history.Changes) == 0 || max(counted-sent, sent-counted) > sent/10 {
		return &violation{claimLogbook, fmt.Errorf("after %d switches and %d bytes, it has %d", len(history.Changes), sent, counted)}
	}
	w.tally.add(string(claimLogbook), 1, 1)
	return nil
}
