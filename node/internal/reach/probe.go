package reach

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"time"
)

// maxActiveProbes limits the probes and the searches for relays that run at once.
const maxActiveProbes = 64

var errNoAddress = errors.New("no address is known")

// probeLink tests the link and records the result. A working link counts as broken only after two failures,
// the second with the timeout of a real connection, so that neither a restart nor congestion marks it as
// broken.
func (m *Monitor) probeLink(ctx context.Context, l *link, id string, wasBroken, withHandshake bool) {
	probe := m.probeOnce
	if withHandshake {
		probe = m.probeWithHandshake
	}
	var err error
	if !wasBroken {
		if err = probe(ctx, id, m.cfg.Timing.Stall); err != nil {
			m.mu.Lock()
			m.suspectZoneAndVoters(l.member.Zone, errors.Is(err, errHandshakeStalled))
			m.mu.Unlock()
			select {
			case <-ctx.Done():
			case <-time.After(m.cfg.Timing.Tick):
			}
		}
	}
	if wasBroken || err != nil {
		err = probe(ctx, id, m.cfg.Timing.Connect)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.activeProbes--
	l.isProbing = false
	l.isSuspect = false
	l.probedAt = time.Now()
	l.dropsLargePackets = errors.Is(err, errHandshakeStalled)
	if withHandshake {
		l.needsHandshake = false
		l.handshakeAt = l.probedAt
	}
	switch {
	case err == nil:
		m.markWorking(l)
	case !wasBroken:
		l.brokenSince = l.probedAt
		l.searchDelay = 0
		l.nextSearch = time.Time{}
	}
}

// probeOnce opens and closes a TCP connection. It costs a tenth of the bytes of probeWithHandshake.
func (m *Monitor) probeOnce(ctx context.Context, id string, timeout time.Duration) error {
	_, err := m.probeRoundTrip(ctx, id, timeout)
	return err
}

// probeRoundTrip is probeOnce with the round trip that the kernel has measured, or 0 if that is unknown.
func (m *Monitor) probeRoundTrip(ctx context.Context, id string, timeout time.Duration) (time.Duration, error) {
	began := time.Now()
	c, err := m.dialMember(ctx, id, timeout)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	m.recordRoundTrip(id, time.Since(began))
	return readRoundTrip(c), nil
}

// The caller of each method below holds m.mu.

// markWorking records a successful direct connection over l. If l was broken, it schedules probes of the
// other broken links, because links tend to recover together.
func (m *Monitor) markWorking(l *link) {
	if !l.isBroken() {
		return
	}
	if l.isConfirmed {
		m.cfg.Log.Info("the peer port of a member can be reached again", "member", l.member.ID)
	}
	l.brokenSince = time.Time{}
	l.isConfirmed = false
	l.relay = ""
	for _, o := range m.links {
		o.isSuspect = o.isSuspect || o.isBroken()
	}
}

// suspectZoneAndVoters schedules probes of the links that probably failed together with one to zone,
// and of those that decide who should lead.
func (m *Monitor) suspectZoneAndVoters(zone string, needsHandshake bool) {
	for _, l := range m.links {
		if !l.isBroken() && (l.member.Zone == zone || l.member.IsVoter) {
			l.isSuspect = true
			l.needsHandshake = l.needsHandshake || needsHandshake
		}
	}
}

// confirmBrokenLinks marks a broken link as confirmed if its member shows a sign of life. After a new
// confirmation, it schedules a probe of one member in every zone.
func (m *Monitor) confirmBrokenLinks(mesh Mesh, now time.Time) {
	view := m.View()
	hasNew := false
	for id, l := range m.links {
		if !l.isBroken() || l.isConfirmed || !l.member.IsUp {
			continue
		}
		age := now.Sub(l.brokenSince)
		isHeard := l.dropsLargePackets && m.uptime()-l.heardAt.Load() < int64(m.cfg.Timing.Connect) // while the handshake stalled
		l.isConfirmed = isHeard || (l.dropsLargePackets && view.IsBroken(id, m.cfg.ID)) ||
			l.relay != "" || (id == mesh.Leader && mesh.LeaderSilence < age) || view.IsBehind(id) || age > m.cfg.Timing.Confirm ||
			slices.ContainsFunc(mesh.Members, func(o Member) bool { return o.ID != m.cfg.ID && view.IsBroken(o.ID, id) })
		if l.isConfirmed {
			hasNew = true
			m.cfg.Log.Warn("a member is up, but its peer port cannot be reached; check routes, firewalls and the MTU",
				"member", id, "zone", l.member.Zone, "small_packets_pass", l.dropsLargePackets)
		}
	}
	if hasNew {
		for _, links := range m.workingLinksByZone() {
			links[rand.IntN(len(links))].isSuspect = true
		}
	}
}

// suspectReportedLinks schedules probes when another member's report has changed and now disagrees with this
// node's state. It selects the link to that member, and this node's links that are likely to behave like the
// reported ones. Voters check every report, because a voter that has not probed would seem the best leader.
func (m *Monitor) suspectReportedLinks(self Member, old, view View) {
	for from, author := range m.links {
		if old.byID[from].report.hasSameLinks(view.byID[from].report) {
			continue
		}
		if view.IsBroken(from, self.ID) != author.isBroken() || (view.IsBehind(from) && self.IsVoter) {
			author.isSuspect = true
			author.needsHandshake = true
		}
		for to, l := range m.links {
			isBroken := view.IsBroken(from, to)
			if isBroken != old.IsBroken(from, to) && isBroken != l.isBroken() && (self.IsVoter || author.member.Zone == self.Zone || l.isBroken()) {
				l.isSuspect = true
				l.needsHandshake = true
			}
		}
	}
}

// scheduleRoutineProbes schedules the periodic probes that run without any sign of a fault: one member of
// this zone, one member of the next other zone in turn, and the broken link that was probed longest ago.
// Their cost does not grow with the mesh.
func (m *Monitor) scheduleRoutineProbes(self Member, now time.Time) {
	if now.After(m.nextRotation) {
		m.nextRotation = now.Add(m.cfg.Timing.Rotation)
		m.rotations++
		if m.rotations%rotationsPerHandshake == 0 {
			m.scheduleRoutineHandshake()
		}
		byZone := m.workingLinksByZone()
		others := slices.DeleteFunc(slices.Sorted(maps.Keys(byZone)), func(zone string) bool { return zone == self.Zone })
		for zone, links := range byZone {
			if zone == self.Zone || zone == others[m.rotations%len(others)] {
				links[rand.IntN(len(links))].isSuspect = true
			}
		}
	}
	if now.After(m.nextRecheck) {
		m.nextRecheck = now.Add(m.cfg.Timing.Rotation / 2)
		var oldest *link
		for _, l := range m.links {
			if l.isBroken() && l.member.IsUp && !l.isProbing && (oldest == nil || l.probedAt.Before(oldest.probedAt)) {
				oldest = l
			}
		}
		if oldest != nil {
			oldest.isSuspect = true
		}
	}
}

// workingLinksByZone returns the links to members that are up and not known to be unreachable.
func (m *Monitor) workingLinksByZone() map[string][]*link {
	byZone := map[string][]*link{}
	for _, l := range m.links {
		if l.member.IsUp && !l.isBroken() {
			byZone[l.member.Zone] = append(byZone[l.member.Zone], l)
		}
	}
	return byZone
}

// startProbes starts the probes and the searches for relays that are due. Probes of one link are at
// least Timing.Stall apart.
func (m *Monitor) startProbes(ctx context.Context, now time.Time) {
	for id, l := range m.links {
		if !l.member.IsUp || m.activeProbes >= maxActiveProbes {
			continue
		}
		isBroken := l.isBroken()
		isHandshakeDue := !isBroken && l.needsHandshake && now.Sub(l.handshakeAt) >= minRotationsBetweenHandshakes*m.cfg.Timing.Rotation
		if (l.isSuspect || isHandshakeDue) && !l.isProbing && now.Sub(l.probedAt) >= m.cfg.Timing.Stall {
			l.isProbing = true
			m.activeProbes++
			m.tasks.Go(func() { m.probeLink(ctx, l, id, isBroken, isBroken || isHandshakeDue) })
		}
		if isBroken && l.relay == "" && !l.isSearching && now.After(l.nextSearch) {
			l.isSearching = true
			m.activeProbes++
			candidates := m.relayCandidates(id)
			m.tasks.Go(func() { m.searchRelay(ctx, l, id, candidates) })
		}
	}
}
