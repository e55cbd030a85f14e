package edge

import (
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

const oneDay = 24 * time.Hour

// leaseNode is a node of a site whose clock the test sets.
type leaseNode struct {
	*Site
	mesh   *testMesh
	meshID string
	ahead  time.Duration
}

// restart forgets all but the stored settings.
func (n *leaseNode) restart() {
	n.Site = NewSite(SiteConfig{
		URL: "https://centre", Settings: api.Settings(n.mesh.catalog), Mirror: &testSite{}, Log: n.mesh.cfg.Log,
		MeshID: func() string { return n.meshID }, Now: func() time.Time { return time.Now().Add(n.ahead) },
	})
}

func TestNoClockRestartOrRestoreLengthensALease(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		after90s func(*leaseNode)
		want     time.Duration
	}{
		"nothing":             {func(*leaseNode) {}, 30 * time.Second},
		"a restart":           {(*leaseNode).restart, 30 * time.Second},
		"a clock is set back": {func(n *leaseNode) { n.ahead = -80 * time.Second }, 30 * time.Second},
		"a clock leaps":       {func(n *leaseNode) { n.ahead = time.Hour }, 0},
		"a clock leaps and returns": {func(n *leaseNode) {
			n.ahead = time.Hour
			n.isUnmetered()
			n.ahead = 0
		}, 0},
		"a restart in the past": {func(n *leaseNode) {
			n.ahead = -oneDay
			n.restart()
		}, 0},
		"a restart at an earlier time of the lease": {func(n *leaseNode) {
			n.ahead = -80 * time.Second
			n.restart()
			n.clock.set(time.Now())
		}, 30 * time.Second},
		"such a restart after its end": {func(n *leaseNode) {
			time.Sleep(time.Minute)
			n.deleteEndedLease(n.mesh.t.Context())
			n.ahead = -2 * time.Minute
			n.restart()
		}, 0},
		"upkeep before its end": {func(n *leaseNode) { n.deleteEndedLease(n.mesh.t.Context()) }, 30 * time.Second},
		"a restored mesh": {func(n *leaseNode) {
			n.meshID = "restored"
			n.restart()
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) {
				n := &leaseNode{mesh: newTestMesh(t), meshID: "site"}
				n.restart()
				n.clock.set(time.Now())
				_, _, err := n.SetLink(t.Context(), "", admin.EdgeLinkChange{Unmetered: true, For: 2 * time.Minute})
				n.mesh.must(err)

				time.Sleep(90 * time.Second)
				row.after90s(n)
				if left := n.describeLink().Remaining; left != row.want {
					t.Errorf("the lease has %v left, want %v", left, row.want)
				}
			})
		})
	}
}

func TestALeaseHasLimits(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := &leaseNode{mesh: newTestMesh(t)}
		n.restart()
		for change, isValid := range map[admin.EdgeLinkChange]bool{
			{}:                 true,
			{For: time.Minute}: false,
			{Unmetered: true}:  false,
			{Unmetered: true, For: admin.MinLinkLease - 1}: false,
			{Unmetered: true, For: admin.MinLinkLease}:     true,
			{Unmetered: true, For: admin.MaxLinkLease}:     true,
			{Unmetered: true, For: admin.MaxLinkLease + 1}: false,
		} {
			link, _, err := n.SetLink(t.Context(), "", change)
			if (err == nil) != isValid || link.Unmetered != (isValid && change.Unmetered) {
				t.Errorf("%+v gives %+v, %v; want it accepted: %t", change, link, err, isValid)
			}
		}
	})
}

func (s *testSite) setLink(change admin.EdgeLinkChange) {
	s.t.Helper()
	_, _, err := s.site.SetLink(s.t.Context(), "", change)
	s.must(err)
}

// awaitTag waits until the site has switched the tag, and has recorded that.
func (s *testSite) awaitTag(name string, want testImage) {
	s.t.Helper()
	s.await(name, func() bool { return s.cfg.Ledger.IsCurrentImage(parseName(name).Repo, want.Digest) })
}

func TestAWaitEndsDespiteNewerReleasesAndRestarts(t *testing.T) {
	t.Parallel()
	for name, tags := range map[string][]string{"one tag": {"app:v", "app:v", "app:v"}, "version tags": {"app:1", "app:2", "app:3"}} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				s := newTestSite(t)
				release := func(i int) testImage {
					image := newImage(string(rune('a' + i)))
					s.publish(image, func(l *sitelist.List) {
						l.Images = []sitelist.Image{image.as(tags[i])}
						l.Waits = []sitelist.UnmeteredWait{{Repo: "app", For: 30 * oneDay}}
					})
					s.awaitReport(sitelist.ReasonMetered)
					return image
				}
				s.start()
				release(0)

				s.advance(20 * oneDay)
				s.stop()
				s.start()
				second := release(1)
				s.awaitState(admin.EdgeWaiting, "until 2030-02-14 12:00 UTC")
				s.expectStored("app", false, second)

				s.advance(10*oneDay + time.Minute)
				s.awaitTag(tags[1], second)

				release(2)
				s.awaitState(admin.EdgeWaiting, "until 2030-03-16")
			})
		})
	}
}

func TestAMonthlyBudgetAddsUpItsDaysWithoutUnmeteredBytes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		s := newTestSite(t)
		s.list.Settings = sitelist.Settings{}.WithMonthlyBudget(2*blobCost, 20)
		s.start()
		deliver := func(image testImage) {
			s.publish(image, nil)
			s.awaitTag("app:v", image)
			s.awaitReport("")
		}

		deliver(newImage("on the 15th"))
		s.setLink(admin.EdgeLinkChange{Unmetered: true, For: time.Hour})
		deliver(newImage("in port", "a", "b", "c"))
		s.setLink(admin.EdgeLinkChange{})
		s.advance(2 * oneDay)
		deliver(newImage("on the 17th"))

		s.advance(2 * oneDay)
		s.stop()
		s.start()
		late := newImage("on the 19th")
		s.publish(late, nil)
		s.awaitReport(sitelist.ReasonBudget)
		status := s.awaitState(admin.EdgeWaiting, "renewed on 2030-01-20")
		if used := status.Report.BytesThisMonth; used/blobCost != 2 {
			t.Errorf("%d bytes count for the month, want those of two blobs of %d", used, blobCost)
		}

		s.advance(oneDay)
		s.awaitTag("app:v", late)
	})
}
