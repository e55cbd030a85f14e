package node

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// Zone a is only cut off, so it keeps its quorum, and accepts a push and a block.
func TestCutOffZoneReturnsWithChanges(t *testing.T) {
	t.Parallel()
	for _, way := range []string{"failover", "recover"} {
		t.Run(way, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				m := newZonedMesh(t, "aabb", func(cfg *Config) { cfg.OutAfter = 30 * time.Second })
				a, b := m.inZone("a"), m.inZone("b")
				bad, onlyInA := newImage(1000), newImage(1001)
				m.push(a[0], "app", "bad", bad)
				m.cutOff(a...)
				m.awaitNoLeader(b...)
				if way == "failover" {
					m.failOver(b[0], "b")
				} else {
					m.recoverOffline(b...)
				}
				m.await("a push in zone b", func() error { return m.tryPush(b[0], "app", "in-b", newImage(1002)) })

				m.await("a push in zone a", func() error { return m.tryPush(a[0], "app", "in-a", onlyInA) })
				if _, err := m.operatorAt(a[0]).AddBlock(t.Context(), admin.NewBlock{Repository: "app", Digest: bad.digest, Reason: "a fault"}); err != nil {
					t.Fatal(err)
				}
				m.pull(a[1], "app", "in-a", onlyInA)
				m.reconnect(a...)

				for _, i := range a {
					err := m.awaitExit(i)
					if !errors.Is(err, datadir.ErrFenced) || !NeedsOperator(err) {
						t.Fatalf("node %d has ended with %v, want the fence, and no restart", i, err)
					}
					expectTexts(t, "its error", err.Error(), "addBlock by operator", "push of app:in-a", "push of app:in-b", "--rejoin --accept-loss")
				}
				for _, i := range b {
					m.awaitWarningCode(i, health.RecoveryLoss, "1 change of images and 1 change of settings")
					s := m.nodes[i].Status(t.Context())
					if isHealthyButForPastLoss(s) || strings.Contains(strings.Join(s.Notes, ""), "in-a") {
						t.Errorf("node %d has the health %q and the notes %q, want a problem that names no tag", i, s.Health, s.Notes)
					}
					expectTexts(t, "its record", m.readLossFile(i), "addBlock by operator", "push of app:in-a")
				}

				t.Log("no start, and no command without --accept-loss, discards the changes")
				m.run(a[0])
				expectTexts(t, "the next start", m.awaitExit(a[0]).Error(), "push of app:in-a")
				preview, err := Rejoin(Rejoining{Data: m.cfgs[a[0]].Data, Yes: true})
				if !errors.Is(err, ErrLossNotAccepted) || !slices.Contains(preview.Lost.Names, "push of app:in-a") || preview.Aside != "" {
					t.Fatalf("a rejoin without --accept-loss: %+v, %v; want a refusal that names the push", preview, err)
				}

				m.rejoin(a...)
				m.expectRecoveries(1, 0, 1, 2, 3)
				m.awaitHealthy(0, 1, 2, 3)
				m.awaitWarningCode(a[0], health.RecoveryLoss)
				if s := m.nodes[a[0]].Status(t.Context()); s.Health == "ok" || !s.IsMeshProblem {
					t.Errorf("after the loss, the health is %q, want a problem of the mesh", s.Health)
				}
				m.do(0, http.StatusOK, http.MethodHead, "/v2/app/manifests/in-b", nil)
				if !slices.ContainsFunc(a, func(i int) bool { _, err := os.Stat(m.blobFile(i, onlyInA.layer())); return err == nil }) {
					t.Error("the layer of the lost push is gone, want it kept")
				}
			})
		})
	}
}

func (m *zonedMesh) recoverOffline(nodes ...int) {
	m.t.Helper()
	var voters []string
	for _, i := range nodes {
		m.processes[i].stop()
		_ = m.awaitExit(i)
		voters = append(voters, m.cfgs[i].Name)
	}

	for _, i := range nodes {
		m.mustRecover(i, voters...)
		m.run(i)
	}
	m.awaitReady(nodes...)
}

// rejoin runs flotilla recover --rejoin --accept-loss on the stopped nodes, and starts them unchanged.
func (m *zonedMesh) rejoin(nodes ...int) {
	m.t.Helper()
	for _, i := range nodes {
		if done, err := Rejoin(Rejoining{Data: m.cfgs[i].Data, Yes: true, AcceptLoss: true}); err != nil || done.Aside == "" {
			m.t.Fatalf("the rejoin of node %d: %+v, %v; want its metadata set aside", i, done, err)
		}
	}

	for _, i := range nodes {
		m.run(i)
	}
	m.awaitReady(nodes...)
}

// Zone a elects a leader and marks zone b as out, which no user would miss.
func TestZoneGetsPowerBeforeItsLink(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		m := newZonedMesh(t, "aabb", func(cfg *Config) { cfg.OutAfter = 30 * time.Second })
		a, b := m.inZone("a"), m.inZone("b")
		old, next := newImage(1000), newImage(1001)
		m.push(a[0], "app", "v1", old)
		m.kill(a...)
		m.cutOff(a...)
		m.awaitNoLeader(b...)
		m.failOver(b[0], "b")
		m.push(b[0], "app", "v1", next)

		for _, i := range a {
			m.run(i)
		}
		m.awaitReady(a...)
		time.Sleep(2 * time.Minute)
		m.pull(a[0], "app", "v1", old)
		m.awaitWarningCode(a[0], health.MembersDown)

		m.reconnect(a...)
		m.awaitHealthy(0, 1, 2, 3)
		m.pull(a[0], "app", "v1", next)
	})
}

// The node loses its link again before it can compare its log.
func TestOldSideExitsWithoutComparing(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const a, b = 0, 1
		m := newZonedMesh(t, "ab")
		m.kill(a)
		m.awaitNoLeader(b)
		m.failOver(b, "b")

		// The survivor must not find the node by itself.
		m.cfgs[a].PeerListen = m.host + ":0"
		_ = m.ended("the fence", m.startAndWait(m.cfgs[a]))
		m.cutOff(a)
		m.run(a)
		if err := m.awaitExit(a); !errors.Is(err, datadir.ErrFenced) || NeedsOperator(err) {
			t.Errorf("without its link, the node ends with %v, want the fence, and a restart", err)
		}
		m.awaitWarningCode(b, health.RemovedNodes, "n0 was removed by a failover")

		m.reconnect(a)
		m.run(a)
		m.awaitRemovedNodes(nil, b)
	})
}

// startAndWait starts a node without Run, and returns the channel of its end.
func (c *cluster) startAndWait(cfg Config) <-chan error {
	n, end := c.start(cfg), make(chan error, 1)
	go func() { end <- n.Wait(c.t.Context()) }()
	return end
}

// The founder has no --join, so it creates a new, empty registry.
func TestFounderReturnsWithEmptyDisk(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const a, b = 0, 1
		m := newZonedMesh(t, "ab")
		m.push(a, "app", "v1", newImage(1000))
		m.kill(a)
		m.awaitNoLeader(b)
		m.failOver(b, "b")

		m.cfgs[a].Data = t.TempDir()
		m.run(a)
		m.await("the empty registry to refuse clients", func() error {
			if answer, err := m.try(a, http.MethodGet, "/v2/app/manifests/v1", nil); err != nil || !strings.Contains(string(answer.body), "member of another mesh") {
				return fmt.Errorf("it answers %d %s, %v", answer.status, answer.body, err)
			}
			return nil
		})
		m.do(a, http.StatusServiceUnavailable, http.MethodGet, "/readyz", nil)
	})
}

// The witness is lost, and the link between the two other zones with it.
func TestTwoZonesFailOver(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const a, b, witness = 0, 1, 2
		m := newZonedMesh(t, "abw")
		m.kill(witness)
		m.cutOff(a)
		m.awaitNoLeader(a, b)
		inA, inB := newImage(1000), newImage(1001)
		m.await("the advice", func() error {
			if s := m.nodes[b].Status(t.Context()); !strings.Contains(s.Health, "probably cut off") {
				return fmt.Errorf("the health is %q", s.Health)
			}
			return nil
		})
		if notes := strings.Join(m.nodes[b].Status(t.Context()).Notes, "\n"); strings.Contains(notes, "flotilla failover") {
			t.Errorf("a zone that sees no other has the notes %q, want no command", notes)
		}
		m.expectRefusal(b, "b", nil, "zone b is probably cut off", "--without n0,n2")
		m.failOver(a, "a", "n1", "n2")
		m.failOver(b, "b", "n0", "n2")
		m.push(a, "app", "in-a", inA)
		m.push(b, "app", "in-b", inB)

		m.reconnect(a)
		for i, lacks := range map[int]string{a: "push of app:in-b", b: "push of app:in-a"} {
			m.awaitWarningCode(i, health.RecoveryLoss, "split in two", "1 change of images")
			expectTexts(t, "its record", m.readLossFile(i), lacks)
		}
		time.Sleep(time.Minute)
		m.pull(a, "app", "in-a", inA)
		m.pull(b, "app", "in-b", inB)

		t.Log("the operator keeps zone b")
		m.processes[a].stop()
		_ = m.awaitExit(a)
		preview, err := Rejoin(Rejoining{Data: m.cfgs[a].Data})
		if !errors.Is(err, ErrLossNotAccepted) || !slices.Contains(preview.Lost.Names, "push of app:in-a") {
			t.Fatalf("the preview of the rejoin: %+v, %v; want a refusal that names the push", preview, err)
		}
		m.rejoin(a)
		m.expectRecoveries(1, a, b)
		m.pull(a, "app", "in-b", inB)
	})
}

// The operator of zone a takes zone b for lost, and removes its node. No connection then fences zone a.
func TestZonesHaveRemovedEachOther(t *testing.T) {
	t.Parallel()
	const a, b = 0, 1
	for name, row := range map[string]struct{ kept, givesWay int }{"a is kept": {a, b}, "b is kept": {b, a}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				m := newZonedMesh(t, "ab")
				m.cutOff(a)
				m.awaitNoLeader(b)
				m.failOver(b, "b")
				m.await("the removal", func() error { return m.operatorAt(a).RemoveMember(t.Context(), "n1") })
				images := []image{newImage(1000), newImage(1001)}
				for i, img := range images {
					m.push(i, "app", "v1", img)
				}

				m.reconnect(a)
				for _, i := range []int{a, b} {
					m.awaitWarningCode(i, health.RecoveryLoss, "split in two", "1 change of images")
				}

				m.processes[row.givesWay].stop()
				_ = m.awaitExit(row.givesWay)
				m.rejoin(row.givesWay)
				m.awaitHealthy(a, b)
				m.awaitRemovedNodes(nil, a, b)
				m.pull(row.givesWay, "app", "v1", images[row.kept])
			})
		})
	}
}
