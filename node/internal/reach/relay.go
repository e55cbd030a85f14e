package reach

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
)

// RelayPattern is the peer route of ServeRelay.
const RelayPattern = "POST " + relayPath + "{member}"

const (
	relayPath = "/node/relay/"
	// maxTunnels limits the tunnels that a node serves. Each takes two descriptors and 64 KiB.
	maxTunnels = 1024
	// maxRelayCandidates is how many members one search tries.
	maxRelayCandidates = 3
)

// ServeRelay connects the caller to the peer port of the member in the path, and copies bytes in both
// directions. Only members may be able to reach it. It never connects to anything but a member.
func (m *Monitor) ServeRelay(w http.ResponseWriter, r *http.Request) {
	id := r.PathValue("member")
	m.mu.Lock()
	l := m.links[id]
	isUsable := l != nil && !l.isBroken() && len(m.tunnels) < maxTunnels
	m.mu.Unlock()
	if !isUsable {
		http.Error(w, "this node has no link to that member, or serves too many tunnels", http.StatusServiceUnavailable)
		return
	}
	target, err := m.dialMember(r.Context(), id, m.cfg.Timing.Connect)
	if err != nil {
		m.suspect(l)
		http.Error(w, "this node cannot connect to that member", http.StatusBadGateway)
		return
	}
	target = m.track(target, l, "")
	defer target.Close()
	caller, _, err := http.NewResponseController(w).Hijack() // nothing is buffered, because the caller waits for the response
	if err != nil {
		http.Error(w, "this connection cannot become a tunnel", http.StatusInternalServerError)
		return
	}
	defer caller.Close()
	if !m.addTunnel(caller) {
		return
	}
	defer m.removeTunnel(caller)
	if _, err := io.WriteString(caller, "HTTP/1.1 101 Switching Protocols\r\n\r\n"); err == nil {
		m.splice(caller, target)
	}
}

// addTunnel registers a tunnel, so that stop closes it and waits for removeTunnel. It reports false
// if the tunnel must not start.
func (m *Monitor) addTunnel(caller net.Conn) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.isStopped || len(m.tunnels) >= maxTunnels {
		return false
	}
	m.tunnels[caller] = struct{}{}
	m.tasks.Add(1)
	return true
}

func (m *Monitor) removeTunnel(caller net.Conn) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.tunnels, caller)
	m.tasks.Done()
}

// splice copies bytes in both directions until one side ends, and closes both.
func (m *Monitor) splice(a, b net.Conn) {
	var copying sync.WaitGroup
	for _, ends := range [][2]net.Conn{{a, b}, {b, a}} {
		copying.Go(func() {
			_, _ = io.Copy(countingWriter{ends[0], &m.relayedBytes}, ends[1]) // the ends see a failure as a closed connection
			_ = ends[0].Close()
			_ = ends[1].Close()
		})
	}
	copying.Wait()
}

type countingWriter struct {
	w     io.Writer
	total *atomic.Int64
}

func (c countingWriter) Write(p []byte) (int, error) {
	n, err := c.w.Write(p)
	c.total.Add(int64(n))
	return n, err
}

// openTunnel returns a connection to the peer port of member id, through the member relay.
func (m *Monitor) openTunnel(ctx context.Context, relay, id string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*m.cfg.Timing.Connect)
	defer cancel()
	c, err := m.cfg.DialHTTP(ctx, relay)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Now()) })
	err = requestTunnel(c, relay, id)
	if !stop() {
		err = ctx.Err()
	}
	if err != nil {
		_ = c.Close()
		return nil, fmt.Errorf("open a tunnel: %w", err)
	}
	return c, nil
}

// requestTunnel asks relay, over c, to turn c into a tunnel to member id. The buffered reader cannot consume
// bytes of the tunnel, because a peer port never sends first.
func requestTunnel(c net.Conn, relay, id string) error {
	req, err := http.NewRequest(http.MethodPost, "https://"+relay+relayPath+id, nil)
	if err != nil {
		return err
	}
	if err := req.Write(c); err != nil {
		return err
	}
	const maxResponseSize = 4 << 10
	resp, err := http.ReadResponse(bufio.NewReader(io.LimitReader(c, maxResponseSize)), req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusSwitchingProtocols {
		return fmt.Errorf("the relay answered with status %d", resp.StatusCode)
	}
	return nil
}

// relayCandidates returns the members to try as relays to id: at most one per zone, zones with a voter first,
// and no member whose own link to id is known to be broken. The order is otherwise random, which spreads the
// tunnels, and lets a later search try other members. The caller holds m.mu.
func (m *Monitor) relayCandidates(id string) (ids []string) {
	view := m.View()
	var withVoter, others []string
	for _, links := range m.workingLinksByZone() {
		hasVoter := slices.ContainsFunc(links, func(l *link) bool { return l.member.IsVoter })
		links = slices.DeleteFunc(links, func(l *link) bool {
			return view.IsBroken(l.member.ID, id) || !needsLink(l.member, m.links[id].member)
		})
		switch {
		case len(links) == 0:
		case hasVoter:
			withVoter = append(withVoter, links[rand.IntN(len(links))].member.ID)
		default:
			others = append(others, links[rand.IntN(len(links))].member.ID)
		}
	}
	for _, group := range [][]string{withVoter, others} {
		rand.Shuffle(len(group), func(i, j int) { group[i], group[j] = group[j], group[i] })
		ids = append(ids, group...)
	}
	return ids[:min(len(ids), maxRelayCandidates)]
}

// searchRelay opens a tunnel to id through all candidates at once. The fastest becomes the link's
// relay.
func (m *Monitor) searchRelay(ctx context.Context, l *link, id string, candidates []string) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var trying sync.WaitGroup
	for _, relay := range candidates {
		trying.Go(func() {
			c, err := m.openTunnel(ctx, relay, id)
			if err != nil {
				return
			}
			defer c.Close()
			if m.shakeHands(ctx, c, 2*m.cfg.Timing.Connect) != nil {
				return
			}
			cancel()
			m.mu.Lock()
			defer m.mu.Unlock()
			if l.isBroken() && l.relay == "" {
				l.relay = relay
				l.searchDelay = 0
				m.cfg.Log.Info("connections to a member go through another one", "member", id, "relay", relay)
			}
		})
	}
	trying.Wait()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.activeProbes--
	l.searchDelay = backoff.Exponential{First: m.cfg.Timing.Tick, Max: m.cfg.Timing.Confirm}.Next(l.searchDelay)
	l.isSearching, l.nextSearch = false, time.Now().Add(l.searchDelay)
}
