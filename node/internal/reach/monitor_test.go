package reach

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// testMesh is monitors on loopback sockets, with a firewall between them. A member's zone is the first
// letter of its ID, and gossip is a shared list.
type testMesh struct {
	t        *testing.T
	monitors map[string]*Monitor
	addrs    map[string]string
	probes   atomic.Int64 // connections that were attempted

	mu      sync.Mutex
	members []Member
	leader  string
	blocked map[Link]bool // new connections time out
	dropped map[Link]bool // established connections lose their data
}

type testGossip struct {
	mesh *testMesh
	id   string
}

func (testGossip) MaxReportSize() int { return 200 }

func (g testGossip) PublishReport(report string) error {
	g.mesh.changeMember(g.id, func(m *Member) { m.Report = report })
	return nil
}

func testTiming() Timing {
	return Timing{
		Tick: 10 * time.Millisecond, Stall: 100 * time.Millisecond, Connect: time.Second,
		Rotation: 100 * time.Millisecond, Behind: time.Hour, Confirm: time.Hour, Sample: time.Hour,
	}
}

// newTestMesh starts members that all vote. Those in withoutRelay do not serve the relay route.
func newTestMesh(t *testing.T, timing Timing, ids []string, withoutRelay ...string) *testMesh {
	m := &testMesh{t: t, monitors: map[string]*Monitor{}, addrs: map[string]string{}, blocked: map[Link]bool{}, dropped: map[Link]bool{}}
	for _, id := range ids {
		m.members = append(m.members, Member{ID: id, Zone: id[:1], IsVoter: true, HasWeight: true, IsUp: true})
		dial := func(ctx context.Context, to, addr string) (net.Conn, error) { return m.dial(ctx, Link{id, to}, addr) }
		m.monitors[id] = New(Config{
			ID: id, Timing: timing, Log: slog.New(slog.DiscardHandler), DialTCP: dial, Handshake: exchangeLargePackets,
			Resolve:  func(id string) (string, bool) { addr, ok := m.addrs[id]; return addr, ok },
			DialHTTP: func(ctx context.Context, to string) (net.Conn, error) { return dial(ctx, to, m.addrs[to]) },
		})
		mux := http.NewServeMux()
		mux.HandleFunc("GET /name", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, id) })
		if !slices.Contains(withoutRelay, id) {
			mux.HandleFunc(RelayPattern, m.monitors[id].ServeRelay)
		}
		ln, err := simnet.Of(t).Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		m.addrs[id] = ln.Addr().String()
		server := &http.Server{Handler: mux}
		go server.Serve(ln)
		t.Cleanup(func() { _ = server.Close() })
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	for id, monitor := range m.monitors {
		running.Go(func() { monitor.Run(t.Context(), m.current, testGossip{m, id}) })
	}
	m.await("all know the members", func() bool {
		return !slices.ContainsFunc(ids, func(id string) bool { return len(m.monitors[id].View().members) == 0 })
	})
	return m
}

func (m *testMesh) current() Mesh {
	m.mu.Lock()
	defer m.mu.Unlock()
	return Mesh{Members: slices.Clone(m.members), Leader: m.leader}
}

func (m *testMesh) changeMember(id string, change func(*Member)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	change(&m.members[slices.IndexFunc(m.members, func(o Member) bool { return o.ID == id })])
}

// setFirewall blocks new connections on the links, and on no others.
func (m *testMesh) setFirewall(dropsEstablished bool, links ...Link) {
	m.mu.Lock()
	defer m.mu.Unlock()
	clear(m.blocked)
	clear(m.dropped)
	for _, l := range links {
		m.blocked[l], m.dropped[l] = true, dropsEstablished
	}
}

func (m *testMesh) dial(ctx context.Context, l Link, addr string) (net.Conn, error) {
	m.probes.Add(1)
	m.mu.Lock()
	isBlocked := m.blocked[l]
	m.mu.Unlock()
	if isBlocked {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	c, err := simnet.Of(m.t).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	return filteredConn{c, m, l}, nil
}

type filteredConn struct {
	net.Conn
	mesh *testMesh
	link Link
}

func (c filteredConn) Write(p []byte) (int, error) {
	c.mesh.mu.Lock()
	isDropped := c.mesh.dropped[c.link]
	c.mesh.mu.Unlock()
	if isDropped {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// client returns an HTTP client of a member that keeps its connections, and has no timeout.
func (m *testMesh) client(from string) *http.Client {
	transport := &http.Transport{DialContext: func(ctx context.Context, _, hostport string) (net.Conn, error) {
		id, _, _ := net.SplitHostPort(hostport)
		return m.monitors[from].Connect(ctx, id, m.addrs[id])
	}}
	m.t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport}
}

func askName(client *http.Client, id string) error {
	resp, err := client.Get("http://" + id + "/name")
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	name, err := io.ReadAll(resp.Body)
	if string(name) != id {
		return errors.Join(err, fmt.Errorf("%q answered instead of %s", name, id))
	}
	return nil
}

func (m *testMesh) await(what string, isDone func() bool) {
	m.t.Helper()
	for deadline := time.Now().Add(time.Minute); !isDone(); <-time.After(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			m.t.Fatalf("timed out: %s", what)
		}
	}
}

// awaitBroken waits until every member sees exactly these links as broken.
func (m *testMesh) awaitBroken(want ...Link) {
	m.t.Helper()
	for id, monitor := range m.monitors {
		m.await(fmt.Sprint(id, " sees ", want), func() bool {
			got := monitor.View().BrokenLinks()
			return len(got) == len(want) && !slices.ContainsFunc(want, func(l Link) bool { return !slices.Contains(got, l) })
		})
	}
}

func linksBetween(from, to []string) (links []Link) {
	for _, a := range from {
		for _, b := range to {
			links = append(links, Link{a, b})
		}
	}
	return links
}

// TestEveryBrokenLinkIsNamedAndRelayed breaks each link among three idle zones, in one direction and
// in both.
func TestEveryBrokenLinkIsNamedAndRelayed(t *testing.T) {
	t.Parallel()
	zones := map[string][]string{"a": {"a1", "a2"}, "b": {"b1", "b2"}, "c": {"c1"}}
	for _, name := range []string{"a>b", "b>a", "a>c", "c>a", "b>c", "c>b", "a-b", "a-c", "b-c"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) { breakAndMendLink(t, zones, name) })
		})
	}
}

func breakAndMendLink(t *testing.T, zones map[string][]string, name string) {
	m := newTestMesh(t, testTiming(), slices.Concat(slices.Collect(maps.Values(zones))...))
	from, to := zones[name[:1]], zones[name[2:]]
	links := linksBetween(from, to)
	if name[1] == '-' {
		links = append(links, linksBetween(to, from)...)
	}
	m.setFirewall(true, links...)
	m.awaitBroken(links...)
	for _, l := range links {
		client := m.client(l.From)
		m.await(fmt.Sprint("a request across ", l), func() bool { return askName(client, l.To) == nil })
	}
	m.setFirewall(false)
	m.awaitBroken()
	for id, monitor := range m.monitors {
		m.await("no tunnels at "+id, func() bool { return monitor.Stats().Tunnels == 0 })
	}
}

// TestStalledRequestFindsTheLink has no rotation, so only the missing response can reveal the link.
// The request has no timeout: it ends because the monitor closes its connection.
func TestStalledRequestFindsTheLink(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		timing := testTiming()
		timing.Rotation = time.Hour
		m := newTestMesh(t, timing, []string{"a1", "b1", "c1"})
		m.await("the first rotation", func() bool { return m.probes.Load() >= 3 })
		client := m.client("a1")
		if err := askName(client, "b1"); err != nil {
			t.Fatal(err)
		}
		links := []Link{{"a1", "b1"}, {"b1", "a1"}}
		m.setFirewall(true, links...)
		m.await("a response", func() bool { return askName(client, "b1") == nil })
		m.awaitBroken(links...)
		if m.monitors["c1"].Stats().RelayedBytes == 0 {
			t.Error("the relay counted no bytes")
		}
	})
}

func TestRelayIsReplaced(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, testTiming(), []string{"a1", "b1", "c1", "d1", "e1"}, "e1")
		client := m.client("a1")
		for _, unusable := range []string{"c1", "d1", "c1"} {
			links := []Link{{"a1", "b1"}, {"a1", unusable}}
			m.setFirewall(true, links...)
			m.awaitBroken(links...)
			m.await("a response without "+unusable, func() bool { return askName(client, "b1") == nil })
		}
	})
}

// TestDeadMemberIsNotPublished: a member that nobody reaches is unreachable at once, but its links are
// broken only if it shows a sign of life.
func TestDeadMemberIsNotPublished(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, testTiming(), []string{"a1", "b1", "c1"})
		links := []Link{{"b1", "a1"}, {"c1", "a1"}}
		m.setFirewall(false, links...)
		for _, l := range links {
			monitor := m.monitors[l.From]
			m.await("searches for a relay have failed", func() bool {
				monitor.mu.Lock()
				defer monitor.mu.Unlock()
				return monitor.links["a1"].searchDelay > 0
			})
			if !monitor.IsUnreachable("a1") || len(monitor.View().BrokenLinks()) > 0 {
				t.Errorf("%s: unreachable %v, broken links %v", l.From, monitor.IsUnreachable("a1"), monitor.View().BrokenLinks())
			}
		}
		m.mu.Lock()
		m.leader = "a1" // its heartbeats still arrive
		m.mu.Unlock()
		m.awaitBroken(links...)
		m.changeMember("a1", func(m *Member) { m.IsUp = false })
		m.awaitBroken()
	})
}

func TestRelayConnectsOnlyToMembers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, testTiming(), []string{"a1", "b1", "c1"})
		for _, target := range []string{m.addrs["b1"], "c1", "unknown"} {
			if c, err := m.monitors["a1"].openTunnel(t.Context(), "c1", target); err == nil {
				_ = c.Close()
				t.Errorf("c1 opened a tunnel to %s", target)
			}
		}
	})
}

func TestDeadMemberLosesItsRelay(t *testing.T) {
	members := manyMembers(3, 1)
	m := New(Config{ID: members[0].ID, Timing: DefaultTiming()})
	m.updateLinks(members[0], members)
	l := m.links[members[1].ID]
	l.brokenSince, l.relay = time.Now(), members[2].ID
	members[1].IsUp, members[2].IsUp = false, true
	m.updateLinks(members[0], members)
	if l.isBroken() || l.relay != "" {
		t.Errorf("broken: %t, relay: %q", l.isBroken(), l.relay)
	}
}

// TestIdleProbesDoNotGrowWithTheMesh counts the links that one rotation selects.
func TestIdleProbesDoNotGrowWithTheMesh(t *testing.T) {
	members := manyMembers(30, 10)
	m := New(Config{ID: members[0].ID, Timing: DefaultTiming()})
	m.updateLinks(members[0], members)
	zones := map[string]bool{}
	for i := range 29 {
		m.scheduleRoutineProbes(members[0], time.Now().Add(time.Duration(i)*time.Minute))
		probes := 0
		for _, l := range m.links {
			if l.isSuspect {
				probes++
				zones[l.member.Zone], l.isSuspect = true, false
			}
		}
		if probes != 2 {
			t.Fatalf("%d probes in one rotation", probes)
		}
	}
	if len(zones) != 30 {
		t.Errorf("the rotation covered %d zones", len(zones))
	}
}

// exchangeLargePackets stands in for a TLS handshake.
func exchangeLargePackets(ctx context.Context, c net.Conn, size int) error {
	defer context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Now()) })()
	if _, err := fmt.Fprintf(c, "GET /name?%0*d HTTP/1.0\r\n\r\n", size, 0); err != nil {
		return err
	}
	_, err := c.Read(make([]byte, 1))
	return err
}
