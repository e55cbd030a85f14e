package node

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// remove removes the stopped node i through node 0.
func (m *zonedMesh) remove(i int) {
	m.t.Helper()
	m.refresh()
	m.await("the removal", func() error { return m.nodes[0].catalog.Remove(m.t.Context(), m.nodes[i].id()) })
	for _, other := range m.others(i) {
		m.awaitMembers(other, len(m.nodes)-1)
	}
}

func TestNodeRemovedBeforeFailoverStaysOut(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		m := newZonedMesh(t, "aabbb")
		const removed = 4
		m.kill(removed)
		m.remove(removed)

		m.kill(m.inZone("a")...)
		m.awaitNoLeader(2, 3)
		m.failOver(2, "b")

		m.run(removed)
		time.Sleep(time.Minute)
		m.refresh()
		if members := m.nodes[2].catalog.Members(); len(members) != 2 || !m.processes[removed].hasEnded() {
			t.Errorf("after the start of a node that was removed before the failover, the mesh has %d members; want 2, and that node to exit", len(members))
		}
	})
}

func TestRejoinIsRefusedInRecoveredMesh(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		m := newZonedMesh(t, "aabb", func(cfg *Config) { cfg.OutAfter = 30 * time.Second })
		a, b := m.inZone("a"), m.inZone("b")
		m.cutOff(a...)
		m.awaitNoLeader(b...)
		m.failOver(b[0], "b")
		m.await("a push in zone a", func() error { return m.tryPush(a[0], "app", "in-a", newImage(1000)) })

		m.reconnect(a...)
		for _, i := range a {
			_ = m.awaitExit(i)
		}
		time.Sleep(time.Minute)

		for _, i := range b {
			m.kill(i)
			if done, err := Rejoin(Rejoining{Data: m.cfgs[i].Data, Yes: true, AcceptLoss: true}); err == nil {
				t.Errorf("a rejoin of node %d, which is of the latest epoch, has set its metadata aside in %s; want a refusal", i, done.Aside)
			}
		}
	})
}

func TestDroppedFailoverDoesNotBlockLaterOne(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		m := newZonedMesh(t, "aaabbb")
		a, b := m.inZone("a"), m.inZone("b")
		m.kill(a...)
		m.awaitNoLeader(b...)

		t.Log("the chosen node dies with the promises of the others")
		chosenName := m.startablePreview(b[0]).NewestLog
		chosen := slices.IndexFunc(m.cfgs, func(cfg Config) bool { return cfg.Name == chosenName })
		others := slices.DeleteFunc(slices.Clone(b), func(i int) bool { return i == chosen })
		m.kill(chosen)
		unsupervised := m.start(m.cfgs[chosen])
		m.startablePreview(others[0])
		m.startFailover(others[0], "b")
		if err := m.ended("the choice", unsupervised.fatal); !errors.Is(err, errRecoveryDue) {
			t.Fatalf("%s has ended with %v, want the restart for the recovery", chosenName, err)
		}
		unsupervised.crash()

		t.Log("zone a returns, and the chosen node runs in the old epoch until it is removed")
		for _, i := range append(a, chosen) {
			m.run(i)
		}
		time.Sleep(time.Minute)
		m.expectRecoveries(0, 0, 1, 2, 3, 4, 5)
		m.kill(chosen)
		m.remove(chosen)

		m.kill(a...)
		m.awaitNoLeader(others...)
		m.failOver(others[0], "b")
	})
}
