package node

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

func TestFeatureRows(t *testing.T) {
	t.Parallel()
	var withSections []string
	sources := map[health.Code]int{}
	for _, f := range (&Node{cfg: Config{Managed: true}}).listFeatures() {
		if f.sections != nil {
			withSections = append(withSections, f.name)
		}
		for _, j := range f.jobs {
			if j.interval < time.Second || j.run == nil {
				t.Errorf("%s: the job %q lacks an interval or a function", f.name, j.name)
			}
		}
		for _, source := range f.warnings {
			sources[source.Code]++
		}
	}
	if got, released := strings.Join(withSections, " "), "mirror prefetch fleet space retention webhooks"; !strings.HasPrefix(got, released) {
		t.Errorf("the sections are in the order %q, but released revisions need %q first", got, released)
	}
	for _, k := range health.Kinds {
		// A node's warning reaches the other nodes only through a source.
		if n := sources[k.Code]; n > 1 || (n == 0 && k.Scope == admin.ScopeNode && k.Code != health.Unclassified) {
			t.Errorf("%s has %d sources", k.Code, n)
		}
		delete(sources, k.Code)
	}
	if len(sources) > 0 {
		t.Errorf("codes without a kind: %v", sources)
	}
}

// TestJobSchedule counts the runs of a job in 100 simulated seconds.
func TestJobSchedule(t *testing.T) {
	t.Parallel()
	always := func() <-chan struct{} {
		ready := make(chan struct{})
		close(ready)
		return ready
	}
	for _, row := range []struct {
		job         job
		isLeader    bool
		least, most int
	}{
		{job{name: "an interval below the gap", interval: time.Second}, false, 90, 100},
		{job{name: "an interval above the gap", interval: 10 * time.Second}, false, 9, 10},
		{job{name: "the gap limits triggers", interval: time.Hour, trigger: always}, false, 20, 21},
		{job{name: "triggers delay no run", interval: time.Second, trigger: always}, false, 91, 101},
		{job{name: "at the leader", interval: time.Second, leaderOnly: true}, true, 90, 100},
		{job{name: "at a follower", interval: time.Second, leaderOnly: true}, false, 0, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Second)
			defer cancel()
			runs := 0
			row.job.run = func(context.Context) { runs++ }
			row.job.repeat(ctx, defaultTiming().minTriggerGap, func() bool { return row.isLeader })
			if runs < row.least || runs > row.most {
				t.Errorf("%s: %d runs, want %d to %d", row.job.name, runs, row.least, row.most)
			}
		})
	}
}

// lateRing is members whose ring stays as it was. It calls looked at each look.
type lateRing struct {
	mesh.Membership
	old    *ring.Ring
	looked func()
}

func (l lateRing) Ring() *ring.Ring {
	l.looked()
	return l.old
}

// TestSyncWaitsForRing: the metadata does not count as current while the ring lacks a member.
func TestSyncWaitsForRing(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newSmallCluster(t, 1)
		n := c.nodes[0]
		old := n.members.Ring()
		c.add()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		if _, err := (catalogAdapter{n.catalog, lateRing{n.members, old, cancel}}).Sync(ctx); !errors.Is(err, context.Canceled) {
			t.Errorf("with a ring that lacks a member: %v", err)
		}
		if _, err := (catalogAdapter{n.catalog, n.members}).Sync(t.Context()); err != nil {
			t.Errorf("with the ring of now: %v", err)
		}
	})
}
