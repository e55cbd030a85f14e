package census

import (
	"context"
	"time"

	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
)

const (
	// syncTimeout is how long a summary waits for the leader to name the latest log entry.
	syncTimeout = 2 * time.Second
	// summaryTTL is how long a summary is reused while the log and the members do not change.
	summaryTTL = time.Second
)

// Summary is the sum of all members' reports. It is shared, and must not be modified.
type Summary struct {
	Counts
	ring     *ring.Ring        // the members that were asked
	hasIndex bool              // the leader confirmed which log entries the reports had to cover
	logLags  map[string]uint64 // entries that the most current member has yet to apply, by zone

	// The live owners whose counts are missing or incomplete, by ID.
	silent   []string // did not answer
	counting []string // lag behind the log, are scanning, or see other members as down

	hasReporter bool // some member that owns blobs is up
	// mayLackAllCopies is set if so many owners are down or silent that they may have every copy of
	// a confirmed blob.
	mayLackAllCopies bool
}

// Summarize returns the counts of the mesh. Unless the result says that they are unknown, they
// cover every push that was confirmed before the call. It takes a few seconds if members fail.
func (c *Census) Summarize(ctx context.Context) Summary {
	ctx = context.WithoutCancel(ctx) // other requests share the result; so GetIf cannot fail either
	hasIndex := c.cfg.HasLeader() && c.syncCatalog(ctx)
	index := c.cfg.Catalog.Applied()
	isFresh := func(e cached.Entry[Summary]) bool { return e.IsFresh(index) && e.Value.ring == c.cfg.Members.Ring() }
	summary, _ := c.summaries.GetIf(ctx, isFresh, func() (cached.Entry[Summary], error) {
		latest := c.cfg.Catalog.Applied() // so that this collection also serves the requests that wait
		r := c.cfg.Members.Ring()
		s := c.collectReports(ctx, newTopology(r), latest)
		s.ring = r
		return cached.Entry[Summary]{Value: s, Index: latest, Expiry: time.Now().Add(summaryTTL)}, nil
	})
	summary.hasIndex = hasIndex
	return summary
}

func (c *Census) syncCatalog(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	return c.cfg.Catalog.Sync(ctx) == nil
}

// collectReports sums the reports of all live members. A member that owns no blobs contributes only its
// position in the log.
func (c *Census) collectReports(ctx context.Context, t *topology, index uint64) Summary {
	answers, silent := peer.Gather(ctx, t.live, nil, callTimeout, func(ctx context.Context, n ring.Node) (r Report, err error) {
		if n.ID == c.cfg.ID {
			return c.awaitReport(ctx, index), nil
		}
		err = peer.Call(ctx, c.cfg.Client, peer.Request{Node: n.ID, Path: Path, JSON: reportRequest{Index: index}, Idempotent: true}, &r)
		return r, err
	})
	s := Summary{Counts: newCounts(), logLags: map[string]uint64{}}
	for _, a := range answers {
		s.addLogLag(a.Member.Zone, index-min(index, a.Value.Applied))
		if a.Member.Weight > 0 {
			s.addReport(a.Member.ID, a.Value, nil, t.view)
		}
	}
	for _, failure := range silent {
		if failure.Member.Weight > 0 {
			s.addReport(failure.Member.ID, Report{}, failure.Err, t.view)
		}
	}
	owners := 0
	missing := len(s.silent)
	for _, n := range t.Nodes() {
		if n.Weight > 0 {
			owners++
		}
		if n.Down && (n.Weight > 0 || n.Out || n.Leaves) { // a former owner may hold the only copies
			missing++
		}
	}
	s.mayLackAllCopies = missing >= max(1, min(2, t.Replicas(), owners)) // a push is confirmed with two copies
	return s
}

func (s *Summary) addLogLag(zone string, lag uint64) {
	if least, isKnown := s.logLags[zone]; !isKnown || lag < least {
		s.logLags[zone] = lag
	}
}

// addReport adds the answer of a live owner. Incomplete counts are added too, so that lost blobs
// stay visible during a scan.
func (s *Summary) addReport(id string, r Report, err error, view string) {
	s.hasReporter = true
	switch {
	case err != nil:
		s.silent = append(s.silent, id)
		return
	case r.View != view:
		s.counting = append(s.counting, id)
	}
	s.add(r.Counts)
}
