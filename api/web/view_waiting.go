package web

import (
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// WaitingTag is a mirrored tag that waits for the minimum age of its upstream.
type WaitingTag struct {
	Name        string // repository and tag
	Served, New string // short digests; Served is empty if nobody has pulled a new tag
	Until       time.Time
	End         string // replaces Until, if set
}

// AddWaiting adds the waiting tags of an upstream to the page.
func (u *Upstreams) AddWaiting(tags []admin.WaitingTag, now time.Time) {
	for _, t := range tags {
		row := WaitingTag{Name: t.Repository + ":" + t.Tag, New: admin.ShortDigest(t.Digest), Until: t.Until, End: t.DescribeEnd(now)}
		if t.Served != "" {
			row.Served = admin.ShortDigest(t.Served)
		}
		u.Waiting = append(u.Waiting, row)
	}
}
