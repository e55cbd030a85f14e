package reach

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
)

// conditions describes the disks and links of a delayedMesh. Lists of members are separated by spaces.
type conditions struct {
	slowDisks, slowLinks, lossyLinks string
	down                             string
}

// delayedMesh is voters in simulated time. A member's zone is the first letter of its ID, and the zones are far apart.
type delayedMesh struct {
	testMesh
	conditions atomic.Pointer[conditions]
	farProbes  atomic.Int64
	diskProbes atomic.Int64
}

func startDelayedMesh(t *testing.T, members string) *delayedMesh {
	mesh := &delayedMesh{testMesh: testMesh{monitors: map[string]*Monitor{}}}
	mesh.setConditions(conditions{})
	for id := range strings.FieldsSeq(members) {
		mesh.members = append(mesh.members, Member{ID: id, Zone: id[:1], IsVoter: true, IsUp: true})
		mesh.monitors[id] = New(Config{
			ID: id, Timing: DefaultTiming(), Log: slog.New(slog.DiscardHandler),
			Resolve:   func(id string) (string, bool) { return id, true },
			Handshake: func(context.Context, net.Conn, int) error { return nil },
			DialHTTP:  func(context.Context, string) (net.Conn, error) { return nil, errNoAddress },
			DialTCP:   func(ctx context.Context, to, _ string) (net.Conn, error) { return mesh.dialWithDelay(ctx, id, to) },
			ProbeDisk: func() {
				mesh.diskProbes.Add(1)
				time.Sleep(mesh.findDiskDelay(id))
			},
		})
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	for id, m := range mesh.monitors {
		running.Go(func() { m.Run(t.Context(), mesh.current, testGossip{&mesh.testMesh, id}) })
	}
	mesh.writeLog(members) // the members learn their distances
	return mesh
}

func (m *delayedMesh) setConditions(c conditions) {
	m.conditions.Store(&c)
	for id := range strings.FieldsSeq(c.down) {
		m.changeMember(id, func(member *Member) { member.IsUp = false })
	}
}

func (m *delayedMesh) findDiskDelay(id string) time.Duration {
	if strings.Contains(m.conditions.Load().slowDisks, id) {
		return 600 * time.Millisecond
	}
	return time.Millisecond
}

func (m *delayedMesh) dialWithDelay(ctx context.Context, from, to string) (net.Conn, error) {
	hasEitherEnd := func(ids string) bool { return strings.Contains(ids, from) || strings.Contains(ids, to) }
	isThirdProbe := m.probes.Add(1)%3 == 0
	delay := time.Millisecond
	if from[0] != to[0] {
		m.farProbes.Add(1)
		delay += 300 * time.Millisecond
	}
	if hasEitherEnd(m.conditions.Load().slowLinks) {
		delay += 400 * time.Millisecond
	}
	if isThirdProbe && hasEitherEnd(m.conditions.Load().lossyLinks) {
		delay += time.Second // TCP repeats the SYN
	}
	if !backoff.Sleep(ctx, delay) {
		return nil, ctx.Err()
	}
	conn, _ := net.Pipe()
	return conn, nil
}

// writeLog lets these members append to their logs for half a minute, and waits until the probes that follow have ended.
func (m *delayedMesh) writeLog(members string) {
	for range 30 {
		for id := range strings.FieldsSeq(members) {
			m.monitors[id].ObserveLogWrite(m.findDiskDelay(id))
		}
		time.Sleep(time.Second)
	}
	time.Sleep(2 * lossyActiveSamples * time.Second)
}

func TestIdleOutlierLastsAsLongAsItsCause(t *testing.T) {
	for name, row := range map[string]struct {
		members       string
		during, after conditions
	}{
		"disk":                          {"a1 a2 a3", conditions{slowDisks: "a1"}, conditions{}},
		"two disks":                     {"a1 a2 a3 a4 a5", conditions{slowDisks: "a1 a2"}, conditions{slowDisks: "a2"}},
		"link":                          {"a1 a2 a3", conditions{slowLinks: "a1"}, conditions{}},
		"loss":                          {"a1 a2 a3", conditions{lossyLinks: "a1"}, conditions{}},
		"link between zones":            {"a1 b1 c1", conditions{slowLinks: "a1"}, conditions{}},
		"loss between zones":            {"a1 b1 c1", conditions{lossyLinks: "a1"}, conditions{}},
		"loss, with one neighbour":      {"a1 a2 b1", conditions{lossyLinks: "a1"}, conditions{}},
		"the only neighbour slows down": {"a1 a2 b1", conditions{slowLinks: "a1"}, conditions{slowLinks: "a2"}},
		"one other member is left":      {"a1 a2 a3", conditions{slowLinks: "a1"}, conditions{down: "a3"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				mesh := startDelayedMesh(t, row.members)
				mesh.setConditions(row.during)
				mesh.writeLog(row.members)
				mesh.farProbes.Store(0)
				const idleSeconds = 600
				for second := range idleSeconds {
					if !mesh.monitors["a1"].IsSlow() {
						t.Fatalf("the member counts as fast after %d idle seconds", second)
					}
					time.Sleep(time.Second)
				}
				if probes := mesh.farProbes.Load(); probes > idleSeconds { // a probe has about 3 kbit
					t.Errorf("%d probes between zones in %d s", probes, idleSeconds)
				}
				mesh.setConditions(row.after)
				time.Sleep(27 * time.Second) // package fitness needs the rest of 30 s
				if report := mesh.current().Members[0].Report; report != "" {
					t.Errorf("the member still publishes %+v", parseReport(report))
				}
			})
		})
	}
}

func TestIdleMeshWithoutOutlierMeasuresNothing(t *testing.T) {
	for name, row := range map[string]struct {
		members, writers string
		conditions       conditions
	}{
		"far zones":                    {"a1 b1 c1", "a1 b1 c1", conditions{}},
		"slow disks":                   {"a1 a2 a3", "a1 a2 a3", conditions{slowDisks: "a1 a2 a3"}},
		"slow links":                   {"a1 a2 a3", "a1 a2 a3", conditions{slowLinks: "a1 a2 a3"}},
		"slow disks, only one sampled": {"a1 a2 a3", "a1", conditions{slowDisks: "a1 a2 a3"}},
		"slow links, only one sampled": {"a1 a2 a3", "a1", conditions{slowLinks: "a1 a2 a3"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				mesh := startDelayedMesh(t, row.members)
				mesh.setConditions(row.conditions)
				mesh.writeLog(row.writers)
				mesh.probes.Store(0)
				mesh.diskProbes.Store(0)
				const rotations = 60
				for range rotations {
					if outliers := mesh.monitors["a1"].Outliers(); len(outliers) > 0 {
						t.Fatalf("outliers: %+v", outliers)
					}
					time.Sleep(DefaultTiming().Rotation)
				}
				if perNode := mesh.probes.Load() / 3; perNode > rotations+rotations/rotationsPerHandshake {
					t.Errorf("%d probes of each node in %d rotations", perNode, rotations)
				}
				if probes := mesh.diskProbes.Load(); probes > 0 {
					t.Errorf("%d probes of the disks", probes)
				}
			})
		})
	}
}
