package node

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// Zone a takes a push while zone b is down, and fails. Zone b recovers, and zone a returns.
func TestManagedNodeWaitsWithNewerChanges(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const a1, a2, b = 0, 1, 2
		m := newZonedMesh(t, "aab", managed, func(cfg *Config) { cfg.aloneTimeout = time.Second })
		m.operate(a1, http.StatusAccepted, http.MethodPut, "settings/survive?value=node")
		old := newImage(1000)
		m.push(a1, "app", "old", old)
		m.pull(b, "app", "old", old)

		m.kill(b)
		m.awaitWritable(a1, a2)
		m.push(a1, "app", "new", newImage(1001))
		m.kill(a1, a2)
		m.cfgs[b].Recover = "outage@b"
		m.run(b)
		time.Sleep(3 * time.Minute) // the recovery waits for the missing members
		m.awaitLeaderIn("b", b)

		expectWaiting := func(i int) {
			t.Helper()
			m.await("the node to wait", func() error {
				m.refresh()
				if err := m.nodes[i].Ready(); err == nil || !strings.Contains(err.Error(), "--accept-loss") {
					return fmt.Errorf("its readiness is %v", err)
				}
				return nil
			})
		}
		m.run(a1)
		m.run(a2)
		expectWaiting(a1)
		m.awaitWarningCode(b, health.RecoveryLoss)

		t.Log("neither a restart nor a command without both flags ends the wait")
		m.processes[a1].stop()
		_ = m.awaitExit(a1)
		m.run(a1)
		data := m.cfgs[a1].Data
		preview, err := Rejoin(Rejoining{Data: data, Yes: true})
		if !errors.Is(err, ErrLossNotAccepted) || !slices.Contains(preview.Lost.Names, "push of app:new") {
			t.Fatalf("a rejoin without --accept-loss: %+v, %v; want a refusal that names the push", preview, err)
		}
		_, err = Rejoin(Rejoining{Data: data, AcceptLoss: true})
		failOnError(t, err)
		time.Sleep(time.Minute)
		expectWaiting(a1)

		t.Log("the command works beside the running node, and only for that node")
		_, err = Rejoin(Rejoining{Data: data, Yes: true, AcceptLoss: true})
		failOnError(t, err)
		m.awaitReady(a1)
		m.pull(a1, "app", "old", old)
		expectWaiting(a2)

		if _, err := Rejoin(Rejoining{Data: m.cfgs[b].Data, Yes: true, AcceptLoss: true}); err == nil {
			t.Error("the command accepts a running member, want a refusal")
		}
	})
}
