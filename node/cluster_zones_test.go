package node

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// zonedMesh is a cluster whose nodes run as processes do: Run restarts them. They have the timing that users have.
type zonedMesh struct {
	*cluster
	processes []*process
}

// process is one call of Run.
type process struct {
	node  atomic.Pointer[Node] // the one that Run has started last
	stop  context.CancelFunc
	ended chan struct{}
	err   error // of Run, once ended is closed
}

// newZonedMesh returns a mesh with a node in each of zones, led by zone a, and with the goal "survive zone". Node 0 is
// the founder, and has no --join.
func newZonedMesh(t *testing.T, zones string, change ...func(*Config)) *zonedMesh {
	t.Helper()
	skipIfShort(t)
	m := &zonedMesh{cluster: &cluster{t: t, dir: t.TempDir(), host: pickLoopbackHost()}}
	t.Cleanup(func() {
		for _, p := range m.processes {
			p.stop()
			<-p.ended
		}
	})

	for i, zone := range strings.Split(zones, "") {
		cfg := m.config(i)
		cfg.Zone = zone
		withProductionTiming(&cfg)

		// A restart must keep the ports.
		cfg.Listen = fmt.Sprintf("%s:%d", m.host, 5000+10*i)
		cfg.PeerListen = fmt.Sprintf("%s:%d", m.host, 5001+10*i)
		cfg.GossipListen = fmt.Sprintf("%s:%d", m.host, 5002+10*i)
		for _, f := range change {
			f(&cfg)
		}
		m.cfgs = append(m.cfgs, cfg)
		m.nodes = append(m.nodes, nil)
		m.processes = append(m.processes, nil)
		m.run(i)
		m.awaitReady(i)
	}

	m.operate(0, http.StatusAccepted, http.MethodPut, "settings/main-zone?value=a")
	m.operate(0, http.StatusAccepted, http.MethodPut, "settings/survive?value=zone")
	m.awaitLeaderIn("a", 0)
	m.awaitUp()
	return m
}

// run starts the process of node i, and waits until it has started a node or has ended.
func (m *zonedMesh) run(i int) {
	m.t.Helper()
	ctx, stop := context.WithCancel(context.Background())
	p := &process{stop: stop, ended: make(chan struct{})}
	m.processes[i] = p

	cfg := m.cfgs[i]
	cfg.onStart = p.node.Store
	go func() {
		defer close(p.ended)
		p.err = Run(ctx, cfg)
	}()

	m.await(cfg.Name+" to start", func() error {
		if p.node.Load() == nil && !p.hasEnded() {
			return errors.New("it is still starting")
		}
		return nil
	})
	m.refresh()
}

func (p *process) hasEnded() bool {
	select {
	case <-p.ended:
		return true
	default:
		return false
	}
}

// refresh makes m.nodes the nodes that run now.
func (m *zonedMesh) refresh() {
	for i, p := range m.processes {
		if n := p.node.Load(); n != nil {
			m.nodes[i] = n
		}
	}
}

func (m *zonedMesh) awaitReady(nodes ...int) {
	m.t.Helper()
	for _, i := range nodes {
		m.await(m.cfgs[i].Name+" to be ready", func() error {
			if p := m.processes[i]; p.hasEnded() {
				m.t.Fatalf("%s has ended with %v, want it to run", m.cfgs[i].Name, p.err)
			}
			m.refresh()
			return m.nodes[i].Ready()
		})
	}
}

// awaitExit returns the error with which the process of node i ends.
func (m *zonedMesh) awaitExit(i int) error {
	m.t.Helper()
	m.await(m.cfgs[i].Name+" to exit", func() error {
		if !m.processes[i].hasEnded() {
			return errors.New("it runs")
		}
		return nil
	})
	return m.processes[i].err
}

func (m *zonedMesh) awaitLeaderIn(zone string, at int) {
	m.t.Helper()
	m.await("the leader and the votes to be in zone "+zone, func() error {
		m.refresh()
		s := m.nodes[at].Status(m.t.Context())
		isLeader := func(member admin.MemberStatus) bool { return member.Role == "leader" && member.Zone == zone }
		if s.VotesMoving || !slices.ContainsFunc(s.Members, isLeader) {
			return fmt.Errorf("the members are %+v", s.Members)
		}
		return nil
	})
}

func (m *zonedMesh) inZone(zone string) (nodes []int) {
	for i, cfg := range m.cfgs {
		if cfg.Zone == zone {
			nodes = append(nodes, i)
		}
	}
	return nodes
}

// kill ends the processes of nodes as a power cut does.
func (m *zonedMesh) kill(nodes ...int) {
	m.refresh()
	for _, i := range nodes {
		m.nodes[i].crash()
		m.processes[i].stop()
		<-m.processes[i].ended
	}
}

// changeLinks calls change, such as Network.Hold, for the links between these nodes and all others.
func (m *zonedMesh) changeLinks(nodes []int, change func(a, b string)) {
	for _, i := range nodes {
		for _, other := range m.others(nodes...) {
			change(m.cfgs[i].Name, m.cfgs[other].Name)
		}
	}
}

func (m *zonedMesh) cutOff(nodes ...int)    { m.changeLinks(nodes, simnet.Of(m.t).Hold) }
func (m *zonedMesh) reconnect(nodes ...int) { m.changeLinks(nodes, simnet.Of(m.t).Heal) }

func (m *zonedMesh) awaitNoLeader(nodes ...int) {
	m.t.Helper()
	for _, i := range nodes {
		m.await(m.cfgs[i].Name+" to lose the leader", func() error {
			if m.nodes[i].catalog.Status().Leader != "" {
				return errors.New("it has one")
			}
			return nil
		})
	}
}

// operatorAt returns a client of node i that has the mesh's secret.
func (m *zonedMesh) operatorAt(i int) *client.Client {
	token := func() (string, error) { return m.token(time.Now()), nil }
	return client.New(client.Config{Server: m.url(i, ""), HTTPClient: simnet.Of(m.t).Client(), Token: token})
}

// startFailover does what the command does up to its wait, through node i.
func (m *zonedMesh) startFailover(i int, zone string, without ...string) admin.Failover {
	m.t.Helper()
	preview, err := m.operatorAt(i).Failover(m.t.Context(), zone, without)
	if err == nil {
		_, err = m.operatorAt(i).StartFailover(m.t.Context(), preview.ToRequest(without))
	}
	if err != nil {
		m.t.Fatalf("the failover to %s through node %d: %v, want it to start", zone, i, err)
	}
	return preview
}

func (m *zonedMesh) awaitFailover(i int, zone string, without ...string) (result admin.Failover) {
	m.t.Helper()
	m.await("the failover to finish", func() (err error) {
		result, err = m.operatorAt(i).Failover(m.t.Context(), zone, without)
		if err != nil || result.State == admin.FailoverPossible {
			m.t.Fatalf("the progress at node %d is %+v, %v; want a failover that runs or is done", i, result, err)
		}
		if result.State != admin.FailoverDone {
			return fmt.Errorf("it is %+v", result)
		}
		return nil
	})
	m.refresh()
	return result
}

func (m *zonedMesh) failOver(i int, zone string, without ...string) admin.Failover {
	m.t.Helper()
	m.startFailover(i, zone, without...)
	return m.awaitFailover(i, zone, without...)
}

// expectRefusal previews a failover through node i, which must refuse with all of texts.
func (m *zonedMesh) expectRefusal(i int, zone string, without []string, texts ...string) {
	m.t.Helper()
	preview, err := m.operatorAt(i).Failover(m.t.Context(), zone, without)
	expectConflict(m.t, fmt.Sprintf("the preview %+v", preview), err, texts...)
}

func expectConflict(t *testing.T, what string, err error, texts ...string) {
	t.Helper()
	if client.StatusCode(err) != http.StatusConflict {
		t.Fatalf("%s: %v, want status 409 with %q", what, err, texts)
	}
	expectTexts(t, what, err.Error(), texts...)
}

// expectTexts wants texts in got, in this order.
func expectTexts(t *testing.T, what, got string, texts ...string) {
	t.Helper()
	rest := got
	for _, text := range texts {
		var isFound bool
		if _, rest, isFound = strings.Cut(rest, text); !isFound {
			t.Errorf("%s says %q, want %q in this order", what, got, texts)
			return
		}
	}
}

// expectRecoveries wants the epochs of nodes to be equal, and to follow so many recoveries.
func (m *zonedMesh) expectRecoveries(want uint32, nodes ...int) {
	m.t.Helper()
	m.refresh()
	first := m.nodes[nodes[0]].dataDir.CurrentState().Epoch
	for _, i := range nodes {
		if epoch := m.nodes[i].dataDir.CurrentState().Epoch; epoch != first || epoch.Recoveries() != want {
			m.t.Errorf("node %d is of epoch %s and node %d of %s, want one epoch after %d recoveries", i, epoch, nodes[0], first, want)
		}
	}
}

// isHealthyButForPastLoss reports whether the health is ok, or only the warning recovery-loss, which outlasts a
// recovery by a week.
func isHealthyButForPastLoss(s admin.Status) bool {
	isHealthy := s.Health == "ok"
	for _, w := range s.Warnings {
		if w.Code == "recovery-loss" {
			isHealthy = isHealthy || strings.HasSuffix(s.Health, w.Message)
		} else if w.Severity == admin.SeverityCritical {
			return false
		}
	}
	return isHealthy
}

// awaitHealthy waits longer than await does. A node that has missed the gossip about a mended link learns of it only with
// a full exchange, and each node starts one a minute.
func (m *zonedMesh) awaitHealthy(nodes ...int) {
	m.t.Helper()
	deadline := time.Now().Add(4 * time.Minute)
	for _, i := range nodes {
		for ; ; time.Sleep(200 * time.Millisecond) {
			m.refresh()
			s := m.nodes[i].Status(m.t.Context())
			if isHealthyButForPastLoss(s) && len(s.Members) == len(nodes) {
				break
			}
			if time.Now().After(deadline) {
				m.t.Fatalf("the health of node %d is %q with %d members, want ok with %d: %q", i, s.Health, len(s.Members), len(nodes), s.Notes)
			}
		}
	}
}
