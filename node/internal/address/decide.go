package address

import (
	"cmp"
	"net/netip"
	"slices"
)

// choice is an address, with what the next decision must know of its origin. It is stored as JSON.
type choice struct {
	IP      netip.Addr `json:"ip"`
	IsGuess bool       `json:"guess,omitempty"` // neither the name nor a route supports IP
	Lost    netip.Addr `json:"lost,omitzero"`   // the address for which a guess stands in
	Name    string     `json:"name,omitempty"`  // the configured name; a choice for another one is ignored
	Named   netip.Addr `json:"named,omitzero"`  // the last usable address of Name
	IsNAT   bool       `json:"nat,omitempty"`   // the machine has never had Named on an interface
}

// facts is all that a decision rests on.
type facts struct {
	last      choice // zero at the first start
	isRunning bool   // a new address would cost a restart

	name     string       // "" if none is configured
	resolved []netip.Addr // of name; empty if DNS has no answer
	bound    []netip.Addr // gossip listens on one of these; empty for all addresses
	local    []netip.Addr // of the interfaces
	leftover []netip.Addr // what the interfaces had when last.IP was last among them

	areMembersOnLoopback bool // there are members, and all announce loopback
	hasRemoteMembers     bool // a member is on another machine
	isFounder            bool // the node has no seeds

	seedRoutes, memberRoutes, defaultRoutes []netip.Addr // source addresses
}

// decide returns the address that the node should have.
func decide(f facts) choice {
	if c, ok := decideWithoutRoutes(f); ok {
		return c
	}
	c := choice{Name: f.name, Named: f.last.Named, IsNAT: f.last.IsNAT}
	c.IP = f.findRoutedIP()
	if c.IP.IsValid() {
		return c
	}
	c.IP = f.guessIP()
	c.IsGuess = true
	if lost := cmp.Or(f.last.Lost, f.last.IP); lost != c.IP && !lost.IsLoopback() {
		c.Lost = lost
	}
	return c
}

// decideWithoutRoutes is the first half of decide. It spares the caller the lookups that routes need.
func decideWithoutRoutes(f facts) (c choice, ok bool) {
	if f.name == "" {
		return f.last, f.isRunning && !f.last.IsGuess && f.isLocal(f.last.IP)
	}
	if ip := f.findNamedIP(); ip.IsValid() {
		return choice{IP: ip, Name: f.name, Named: ip, IsNAT: !f.isLocal(ip)}, true
	}
	c = choice{IP: f.preferLastIP(f.bound), Name: f.name, Named: f.last.Named, IsNAT: f.last.IsNAT}
	if !c.IP.IsValid() && (f.name == "localhost" || f.areMembersOnLoopback) {
		c.IP = f.preferLastIP(filterIPs(f.resolved, netip.Addr.IsLoopback))
	}
	return c, c.IP.IsValid()
}

// findNamedIP returns the best address that the name has or last had, or the zero value. Other machines cannot use
// loopback, which Debian gives to a machine's own name, nor a lease that has ended while DNS still shows it.
func (f facts) findNamedIP() netip.Addr {
	isUsable := func(ip netip.Addr) bool {
		hasEnded := ip == f.last.Named && !f.last.IsNAT && !f.isLocal(ip)
		return (ip.IsGlobalUnicast() || (ip.Is4() && ip.IsLinkLocalUnicast())) && !hasEnded
	}
	usable := filterIPs(f.resolved, isUsable)
	own := filterIPs(usable, f.isLocal)
	switch {
	case len(own) > 0:
		bound := filterIPs(own, func(ip netip.Addr) bool { return slices.Contains(f.bound, ip) })
		return cmp.Or(f.preferLastIP(bound), f.preferLastIP(own))
	case f.isRunning && f.isLocal(f.last.Named): // DNS is ahead of the machine, or a captive portal answers
		return f.last.Named
	case len(usable) == 0 && isUsable(f.last.Named):
		return f.last.Named
	}
	return f.preferLastIP(usable)
}

// findRoutedIP returns the source address of the best route, or the zero value.
func (f facts) findRoutedIP() netip.Addr {
	if f.isFounder && f.name == "" { // the members have joined it at the address of its default route
		return f.preferLastIP(slices.Concat(f.defaultRoutes, f.memberRoutes))
	}
	return cmp.Or(f.preferLastIP(slices.Concat(f.seedRoutes, f.memberRoutes)), f.preferLastIP(f.defaultRoutes))
}

// guessIP returns an address for a machine without routes. While the node runs, only an address that appeared after the
// loss of the old one replaces it, and only until that returns. Older addresses, such as that of Docker's bridge, are
// all that remains while a cable is unplugged.
func (f facts) guessIP() netip.Addr {
	switch {
	case f.isLocal(f.last.Lost):
		return f.last.Lost
	case f.isLocal(f.last.IP) && !f.last.IP.IsLoopback():
		return f.last.IP
	}
	isNew := func(ip netip.Addr) bool { return ip.IsGlobalUnicast() && !slices.Contains(f.leftover, ip) }
	if ip := f.preferLastIP(filterIPs(f.local, isNew)); ip.IsValid() {
		return ip
	}
	if f.isRunning || (f.last.IP.IsValid() && f.hasRemoteMembers) {
		return f.last.IP
	}
	return netip.AddrFrom4([4]byte{127, 0, 0, 1})
}

// preferLastIP returns the last address if it is among candidates, or else the first of them, or the zero value.
func (f facts) preferLastIP(candidates []netip.Addr) netip.Addr {
	if slices.Contains(candidates, f.last.IP) {
		return f.last.IP
	}
	return cmp.Or(candidates...)
}

func (f facts) isLocal(ip netip.Addr) bool { return slices.Contains(f.local, ip) }

func filterIPs(ips []netip.Addr, isWanted func(netip.Addr) bool) []netip.Addr {
	return slices.DeleteFunc(slices.Clone(ips), func(ip netip.Addr) bool { return !isWanted(ip) })
}
