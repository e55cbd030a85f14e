package census

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/metadata"
)

// onlyHere returns each zone's count as text, such as "a:1 b:?".
func onlyHere(s admin.Status) string {
	var parts []string
	for _, z := range s.ZoneStatus {
		count := "?"
		if z.OnlyHere != nil {
			count = fmt.Sprint(*z.OnlyHere)
		}
		parts = append(parts, z.Name+":"+count)
	}
	return strings.Join(parts, " ")
}

func wantZones(t *testing.T, when string, s admin.Status, want string) {
	t.Helper()
	if got := onlyHere(s); got != want {
		t.Fatalf("%s: only in %s, want %s; %+v", when, got, want, s.Copies)
	}
}

func TestBlobThatOnlyMovesIsNotShort(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, "a1 a2 a3 b1 b2", 3, maxEntries).startAll()
		for i := range 30 {
			m.push(i, time.Now(), "a1", "a2", "b1")
		}
		m.push("in one zone", time.Now(), "a1", "a2", "a3")
		m.push("two copies", time.Now(), "a1", "b1")
		if s, _ := m.status("b1"); s.Copies.Short != 2 || s.Copies.Unknown != "" {
			t.Errorf("the copies are %+v; want only the last two blobs short", s.Copies)
		}
	})
}

func TestPushCountsUntilItsCopyArrives(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, "a1 a2 b1", 3, maxEntries).startAll()
		s, _ := m.status("b1")
		wantZones(t, "at first", s, "a:0 b:0")

		pushedAt := time.Now().Add(-time.Minute).Truncate(time.Second)
		d := m.push("layer", pushedAt, "a1", "a2")
		for _, when := range []string{"right after the push", "after a restart of all nodes"} {
			s, problem := m.status("b1") // the summary before the push is still cached
			wantZones(t, when, s, "a:1 b:0")
			if !s.ZoneStatus[0].OnlyHereSince.Equal(pushedAt) || s.Copies.Short != 1 || s.Copies.OneZone != 1 || problem != "" {
				t.Fatalf("%s: %+v, %+v, %q", when, s.ZoneStatus[0], s.Copies, problem)
			}
			for _, n := range m.nodes {
				m.kill(n.ID)
				m.start(n.ID)
			}
		}
		m.replicate(d)
		s, _ = m.freshStatus("b1")
		wantZones(t, "after the copy", s, "a:0 b:0")
	})
}

func TestDeadZone(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, "a1 a2 b1 b2", 3, maxEntries).startAll()
		d := m.push("layer", time.Now(), "a1", "a2")
		m.kill("a1")
		m.kill("a2")
		s, problem := m.status("b1")
		wantZones(t, "before gossip notices", s, "a:? b:?")
		if !strings.Contains(problem, "no answer from a1, a2") || s.Members[0].SoleCopies != nil {
			t.Fatalf("before gossip notices: %q, %+v", problem, s.Members[0])
		}

		m.setDown("a1", true)
		m.setDown("a2", true)
		s, problem = m.status("b1")
		wantZones(t, "down", s, "a:1 b:0")
		if problem == "" || s.Copies.Unavailable != 1 || s.Copies.Lost != 0 || *s.Members[0].SoleCopies != 1 {
			t.Fatalf("down: %q, %+v", problem, s.Copies)
		}

		m.changeNodes(func() { m.nodes = m.nodes[2:] })
		s, problem = m.status("b1")
		if problem == "" || s.Copies.Unavailable != 0 || s.Copies.Lost != 1 || s.ZoneStatus != nil {
			t.Fatalf("removed: %q, %+v", problem, s)
		}

		m.replicate(d)
		m.commit(d, metadata.BlobUse{IsWanted: true, LinkedAt: time.Now()})
		s, problem = m.status("b1")
		if problem != "" || s.Copies.Lost+s.Copies.Short != 0 {
			t.Fatalf("pushed again: %q, %+v", problem, s.Copies)
		}
	})
}

// TestUnknownIsNotZero: without one owner's counts, no zone has a number. That alone does not make
// a rolling upgrade unhealthy.
func TestUnknownIsNotZero(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		for why, cause := range map[string]func(m *testMesh){
			"no answer from b1":               func(m *testMesh) { m.kill("b1") },
			"the count is not finished on b1": func(m *testMesh) { m.change(func() { m.lags["b1"] = 7 }) },
			"no leader":                       func(m *testMesh) { m.running["a1"].cfg.HasLeader = func() bool { return false } },
		} {
			m := newTestMesh(t, "a1 a2 b1", 3, maxEntries).startAll()
			cause(m)
			s, problem := m.status("a1")
			wantZones(t, why, s, "a:? b:?")
			if !strings.HasPrefix(s.Copies.Unknown, why) || problem != "" {
				t.Errorf("%s: %q, %q", why, s.Copies.Unknown, problem)
			}
			if lag := s.ZoneStatus[1].LogLag; (lag != nil) != (m.lags["b1"] > 0) || (lag != nil && *lag != 7) {
				t.Errorf("%s: the lag of zone b is %v", why, lag)
			}
		}
	})
}

// TestVanishedCopy: a copy that goes without a log entry is counted once its holder or a reconcile
// pass notices.
func TestVanishedCopy(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		for name, notice := range map[string]func(m *testMesh, d digest.Digest, reporter string){
			"damaged":      func(m *testMesh, d digest.Digest, _ string) { m.running["b1"].OnDamaged(d) },
			"listed":       func(m *testMesh, d digest.Digest, at string) { m.running[at].OnPass(1, []digest.Digest{d}) },
			"only counted": func(m *testMesh, _ digest.Digest, at string) { m.running[at].OnPass(100, nil) },
		} {
			for blob := range 4 { // with different reporters
				m := newTestMesh(t, "a1 a2 b1", 3, maxEntries).startAll()
				d := m.push(blob, time.Now(), "a1", "a2", "b1")
				s, _ := m.status("a1")
				wantZones(t, "at first", s, "a:0 b:0")
				m.change(func() { m.holders[d] = []string{"a1", "a2"} })
				notice(m, d, newTopology(m.ring).reporter(d))
				m.freshStatus("a1") // by its end, b1 has told the reporter
				s, _ = m.freshStatus("a1")
				wantZones(t, name, s, "a:1 b:0")
			}
		}
	})
}

// TestCountsAgainstDisks applies random pushes, copies, deletions, outages and restarts, and compares
// each status with the disks. No count may be too low, also if the ledger overflows.
func TestCountsAgainstDisks(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		seeds := uint64(60)
		if testing.Short() {
			seeds = 12 // every topology with every limit
		}
		for seed := range seeds {
			rng := rand.New(rand.NewPCG(seed, 0))
			ids := []string{"a1 a2 b1 b2 c1 c2", "a1 a2 a3 b1 b2 b3 w1", "a1 a2 a3 w1", "a1 b1"}[seed%4]
			limit := []int{maxEntries, maxEntries, 2}[seed%3]
			m := newTestMesh(t, ids, 1+rng.IntN(3), limit).startAll()
			var blobs []digest.Digest
			for step := range 40 {
				live := newTopology(m.ring).live
				pick := func() string { return live[rng.IntN(len(live))].ID }
				switch n, event := m.nodes[1+rng.IntN(len(m.nodes)-1)], rng.IntN(10); {
				case event < 4 || len(blobs) == 0:
					blobs = append(blobs, m.push(step, time.Now(), slices.Compact([]string{pick(), pick()})...))
				case event < 6:
					m.replicate(blobs[rng.IntN(len(blobs))])
				case event < 7:
					m.commit(blobs[rng.IntN(len(blobs))], metadata.BlobUse{})
				case n.Down:
					m.start(n.ID)
					m.setDown(n.ID, false)
				case event < 9:
					m.kill(n.ID)
					m.setDown(n.ID, true)
				default:
					m.kill(n.ID)
					m.start(n.ID)
				}
				if err := compareWithDisks(m); err != nil {
					t.Fatalf("seed %d, step %d: %v", seed, step, err)
				}
			}
		}
	})
}

func areTooFew(holders, owners []ring.Node) bool {
	hasDownOwner := slices.ContainsFunc(owners, func(n ring.Node) bool { return n.Down })
	lacksZone := spansZones(owners) && !spansZones(holders)
	return hasDownOwner || lacksZone || len(holders) < len(owners)
}

func compareWithDisks(m *testMesh) error {
	s, problem := m.freshStatus("a1")
	for deadline := time.Now().Add(time.Minute); s.Copies.Unknown != ""; s, problem = m.freshStatus("a1") {
		if time.Now().After(deadline) {
			return fmt.Errorf("still unknown: %s", s.Copies.Unknown)
		}
	}
	var short, misplaced, noCopy int64
	onlyIn, onlyOn := map[string]int64{}, map[string]int64{}
	for d, use := range m.uses {
		if !use.IsWanted {
			continue
		}
		live := slices.DeleteFunc(m.ring.Nodes(), func(n ring.Node) bool { return n.Down || !slices.Contains(m.holders[d], n.ID) })
		if areTooFew(live, m.ring.Owners(d)) {
			short++
		}
		if slices.ContainsFunc(m.ring.Owners(d), func(n ring.Node) bool { return !containsNode(live, n.ID) }) {
			misplaced++ // it may count as short, because a copy far down the ranks is overlooked
		}
		switch {
		case len(live) == 0:
			noCopy++
		case !spansZones(live):
			onlyIn[live[0].Zone]++
		}
		if len(live) == 1 {
			onlyOn[live[0].ID]++
		}
	}
	c := s.Copies
	if c.Short < short || c.Unavailable < noCopy || (noCopy > 0 && problem == "") || (m.limit == maxEntries && (c.Short > misplaced || c.Unavailable != noCopy || c.Lost != 0)) {
		return fmt.Errorf("%+v and %q, but %d are short and %d have no live copy", c, problem, short, noCopy)
	}
	for _, z := range s.ZoneStatus {
		if z.OnlyHere != nil && *z.OnlyHere < onlyIn[z.Name] {
			return fmt.Errorf("only in %s, but the disks say %v", onlyHere(s), onlyIn)
		}
	}
	for _, member := range s.Members {
		if *member.SoleCopies < onlyOn[member.ID] {
			return fmt.Errorf("%d only on %s, but the disks say %d", *member.SoleCopies, member.ID, onlyOn[member.ID])
		}
	}
	return nil
}

// TestBacklog: with more copies stuck than the ledger holds, memory and traffic stay bounded and the
// count stays right. When the copies arrive, the count falls to 0 without any request.
func TestBacklog(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const blobs, limit = 3000, 1000
		m := newTestMesh(t, "a1 b1", 2, limit)
		m.running["a1"], m.running["b1"] = m.newCensus("a1"), m.newCensus("b1")
		w, now := &worker{Census: m.running["a1"]}, time.Now()
		run := func(d time.Duration) {
			for end := now.Add(d); now.Before(end); now = now.Add(stepInterval) {
				for w.checkNextBlobs(t.Context(), now) {
				}
			}
		}
		run(time.Second)
		own := int64(0)
		for i := range blobs {
			if newTopology(m.ring).reporter(m.push(i, now, "a1")) == "a1" {
				own++
			}
		}
		run(time.Second)
		if got := w.Current(); got.OneZone != own || len(w.ledger.entries) > limit {
			t.Fatalf("%d of %d blobs are counted, in %d entries", got.OneZone, own, len(w.ledger.entries))
		}
		m.asked = 0
		run(100 * time.Second)
		if bitsPerSecond := m.asked / 2 * digestBytes * 8 / 100; bitsPerSecond > 3000 { // half of the questions go to a1 itself
			t.Errorf("checks without progress take %d bit/s", bitsPerSecond)
		}
		for d := range m.uses {
			m.replicate(d)
		}
		run(30 * time.Second)
		if len(w.ledger.entries) > 0 {
			t.Errorf("%d entries remain", len(w.ledger.entries))
		}
		run(awaitedOverflowScanInterval)
		if w.Current().OneZone != 0 {
			t.Errorf("%d blobs are still counted", w.Current().OneZone)
		}
		m.asked = 0
		run(time.Hour)
		if m.asked > 0 {
			t.Errorf("a healthy mesh asks about %d blobs", m.asked)
		}
	})
}

func TestScanReadsUsesOnlyOfBlobsAtRisk(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, "a1 b1", 2, maxEntries)
		for i := range 100 {
			m.push(fmt.Sprint(i), time.Now(), "a1", "b1")
		}
		m.push("at risk", time.Now(), "a1")
		for _, n := range m.nodes {
			m.running[n.ID] = m.newCensus(n.ID)
		}
		for _, c := range m.running {
			for w, now := (&worker{Census: c}), time.Now(); w.checkNextBlobs(t.Context(), now); {
			}
		}
		if m.usesRead != 1 {
			t.Errorf("the scans read %d uses", m.usesRead)
		}
	})
}
