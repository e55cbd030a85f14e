package gossip

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/durable"
)

// Errors of Join. Match them with errors.Is; their texts are meant for operators.
var (
	ErrNoSuchHost  = errors.New("the address does not resolve")
	ErrUnreachable = errors.New("the port cannot be reached over TCP")
	ErrSecret      = errors.New("the port answers but does not accept our secret; compare the secret files")
	ErrNotGossip   = errors.New("the port answers, but not as a gossip port of this release does; is it the right port?")
	ErrOtherMesh   = errors.New("it belongs to another mesh that has the same secret")
	ErrOnlySelf    = errors.New("these are all this node's own addresses")
	ErrCopied      = errors.New("the node there runs on a copy of this node's data folder")
)

// Join contacts every IP address of addrs once, concurrently, and returns how many members answered.
// If none did, the error gives the reason for each address.
func (m *Members) Join(ctx context.Context, addrs []string) (int, error) {
	var tried sync.Map // netip.AddrPort -> true
	outcomes := make([][]error, len(addrs))
	var joining sync.WaitGroup
	for i, addr := range addrs { // a silent lookup must not delay the other addresses
		joining.Go(func() { outcomes[i] = m.joinHost(ctx, addr, &tried) })
	}
	joining.Wait()
	all := slices.Concat(outcomes...)
	failures := slices.DeleteFunc(slices.Clone(all), func(err error) bool { return err == nil })
	joined := len(all) - len(failures)
	switch {
	case len(all) == 0:
		return 0, fmt.Errorf("join %s: %w", strings.Join(addrs, ", "), ErrOnlySelf)
	case len(failures) > 0 && ctx.Err() != nil:
		return joined, fmt.Errorf("join %s: %w", strings.Join(addrs, ", "), ctx.Err())
	case joined > 0:
		return joined, nil
	}
	return 0, errors.Join(failures...)
}

// joinHost contacts the IP addresses of addr that are not in tried yet, and returns the outcome for each.
func (m *Members) joinHost(ctx context.Context, addr string, tried *sync.Map) (outcomes []error) {
	targets, err := resolveHostPort(ctx, m.transport.network, addr)
	if err != nil {
		return []error{fmt.Errorf("join %s: %w: %w", addr, ErrNoSuchHost, err)}
	}
	results := make(chan error, len(targets)) // buffered, so that attempts can finish after ctx has ended
	started := 0
	for _, target := range targets {
		_, wasTried := tried.LoadOrStore(target, true)
		if wasTried || target.String() == m.selfAddr {
			continue
		}
		if !m.goUnlessClosed(func() { results <- m.joinAddr(target.String()) }) {
			return []error{errClosed}
		}
		started++
	}
	for range started {
		select {
		case err := <-results:
			outcomes = append(outcomes, err)
		case <-ctx.Done():
			return append(outcomes, ctx.Err())
		}
	}
	return outcomes
}

// goUnlessClosed runs f in a goroutine that Close waits for. After Close it does nothing and returns
// false.
func (m *Members) goUnlessClosed(f func()) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.closed {
		m.tasks.Go(f)
	}
	return !m.closed
}

// joinAddr performs a full state sync with one address.
func (m *Members) joinAddr(addr string) error {
	_, err := m.list.Join([]string{addr})
	if err == nil {
		return nil
	}
	return fmt.Errorf("join %s: %w", addr, m.classifyJoinError(addr, err))
}

// classifyJoinError maps memberlist's text-only error to one of this package's errors. A test checks
// each phrase against the library.
func (m *Members) classifyJoinError(addr string, err error) error {
	if dialErr := m.transport.dialError(addr); dialErr != nil {
		var timeout net.Error
		switch {
		case errors.Is(dialErr, syscall.ECONNREFUSED):
			return fmt.Errorf("%w: connection refused, nothing listens there", ErrUnreachable)
		case errors.As(dialErr, &timeout) && timeout.Timeout():
			return fmt.Errorf("%w: no answer in %s, the host is down or a firewall drops it", ErrUnreachable, m.timing.Stream)
		}
		return fmt.Errorf("%w: %w", ErrUnreachable, dialErr)
	}
	text := err.Error()
	for _, row := range []struct {
		phrase string
		cause  error
	}{
		{"no installed keys could decrypt the message", ErrSecret},
		{ErrOtherMesh.Error(), ErrOtherMesh},
		{ErrOnlySelf.Error(), ErrOnlySelf},
		{ErrCopied.Error(), ErrCopied},
		{"remote state is not encrypted", ErrNotGossip},
		{"EOF", ErrNotGossip}, // memberlist silently closes a stream with another label
		{"connection reset", ErrNotGossip},
		{"i/o timeout", ErrNotGossip},
	} {
		if strings.Contains(text, row.phrase) {
			return row.cause
		}
	}
	return errors.New(strings.Join(strings.Fields(text), " ")) // collapse to one line
}

// rejoinLoop retries lost members until ctx ends. memberlist forgets a member that has been dead for
// a while, so without this loop a partitioned mesh would never heal.
func (m *Members) rejoinLoop(ctx context.Context) {
	tick := time.NewTicker(m.timing.Rejoin)
	defer tick.Stop()
	var calls backoff.Schedule
	for {
		if lost := m.dueRejoinAddrs(&calls, time.Now()); len(lost) > 0 {
			n, err := m.Join(ctx, lost)
			switch {
			case n > 0:
				m.log.Debug("rejoined lost members", "answered", n)
			case (errors.Is(err, ErrSecret) || errors.Is(err, ErrOtherMesh)) && m.logLimit.Allow("rejoin"):
				m.log.Warn("cannot rejoin known members", "error", err)
			case ctx.Err() == nil:
				m.log.Debug("lost members do not answer", "error", err)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-m.rejoinCh:
		}
	}
}

// dueRejoinAddrs returns the addresses to try to rejoin at time now. Addresses that have been lost for a long
// time are tried less often. A node that is cut off tries all of them every time: its attempts cost nothing
// while its link is down, and heal the mesh as soon as the link returns.
func (m *Members) dueRejoinAddrs(calls *backoff.Schedule, now time.Time) []string {
	addrs := m.rejoinAddrs()
	if m.isCutOff() {
		calls.Retain(nil)
		return addrs
	}
	return calls.Due(addrs, len(addrs), now)
}

// isCutOff reports whether this node sees at most half of the roster's weight. In every partition, at least
// one side is cut off in this sense. Switching off sites of weight 0 does not affect the result.
func (m *Members) isCutOff() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	var seen, total uint64
	for _, r := range m.roster {
		total += uint64(r.Weight)
		if e, ok := m.entries[r.ID]; r.ID == m.id || (ok && m.isLivePeer(e)) {
			seen += uint64(r.Weight)
		}
	}
	return 2*seen <= total
}

// rejoinAddrs returns the gossip addresses of lost members. It adds the seeds if a roster member is
// missing or this node is alone.
func (m *Members) rejoinAddrs() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	var addrs []string
	alone := true
	isMember := m.isInRoster(m.id)
	for id, e := range m.entries {
		foreign := e.Cluster != "" && m.meta.Cluster != "" && e.Cluster != m.meta.Cluster
		switch {
		case m.isLivePeer(e):
			alone = false
		case !foreign && e.Gossip != "" && (!isMember || m.isInRoster(id)):
			addrs = append(addrs, e.listGossipAddrs()...)
		}
	}
	missing := slices.ContainsFunc(m.roster, func(r RosterMember) bool {
		e, ok := m.entries[r.ID]
		return r.ID != m.id && (!ok || !m.isLivePeer(e))
	})
	if alone || missing {
		addrs = append(addrs, m.seeds...)
	}
	return addrs
}

// listGossipAddrs returns the last gossip address of p, and its name if it announced one, which may lead to a newer address.
func (p Peer) listGossipAddrs() []string {
	host, _, _ := net.SplitHostPort(p.Addr)
	_, port, _ := net.SplitHostPort(p.Gossip)
	if host == "" || net.ParseIP(host) != nil {
		return []string{p.Gossip}
	}
	return []string{p.Gossip, net.JoinHostPort(host, port)}
}

// triggerRejoin wakes rejoinLoop. The caller holds m.mu.
func (m *Members) triggerRejoin() {
	backoff.Wake(m.rejoinCh)
}

// saveStateLoop saves the state file after each change until ctx ends. It also ends the startup
// grace period after Timing.Settle.
func (m *Members) saveStateLoop(ctx context.Context) {
	settle := time.NewTimer(m.timing.Settle)
	defer settle.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-settle.C:
			m.mu.Lock()
			m.graceEnded = true
			m.publishChange()
			m.mu.Unlock()
		case <-m.dirty:
			if err := m.saveKnownMembers(); err != nil {
				m.log.Warn("cannot keep the file of known members", "error", err)
			}
		}
	}
}

// loadKnownMembers reads the state file. The file is only a hint, so corrupt content is ignored. A
// read error is returned, because an operator must fix it.
func (m *Members) loadKnownMembers() error {
	b, err := os.ReadFile(m.statePath)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read known members: %w", err)
	}
	var all []Peer
	if err := json.Unmarshal(b, &all); err != nil {
		m.log.Warn("ignoring the file of known members", "path", m.statePath, "error", err)
	}
	for _, p := range all {
		if p.ID != m.id {
			m.entries[p.ID] = &peerState{Peer: p}
		}
	}
	return nil
}

// saveKnownMembers atomically replaces the state file if its content has changed.
func (m *Members) saveKnownMembers() error {
	m.mu.Lock()
	all := make([]Peer, 0, len(m.entries))
	for _, e := range m.entries {
		all = append(all, e.Peer)
	}
	m.mu.Unlock()
	slices.SortFunc(all, func(a, b Peer) int { return strings.Compare(a.ID, b.ID) })
	b, err := json.MarshalIndent(all, "", "  ")
	if err != nil {
		return err
	}
	if old, err := os.ReadFile(m.statePath); err == nil && bytes.Equal(old, b) {
		return nil
	}
	if err := durable.WriteFile(m.statePath, b); err != nil {
		return fmt.Errorf("write known members: %w", err)
	}
	return nil
}
