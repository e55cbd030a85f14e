package address

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
)

type ips = []netip.Addr

func TestDecide(t *testing.T) {
	ip := netip.MustParseAddr
	lan, lease, other, public := ip("10.0.0.1"), ip("10.0.0.9"), ip("172.17.0.1"), ip("203.0.113.1")
	debian, loopback := ip("127.0.1.1"), ip("127.0.0.1")
	named := choice{IP: lan, Named: lan}
	translated := choice{IP: public, Named: public, IsNAT: true}
	for _, row := range []struct {
		what string
		want netip.Addr
		facts
	}{
		{"the name before a route", lan, facts{name: "a", resolved: ips{lan}, local: ips{other, lan}, seedRoutes: ips{other}}},
		{"the name's own address", lan, facts{name: "a", resolved: ips{debian, ip("fe80::1"), public, lan}, local: ips{lan}}},
		{"the name's bound address", lan, facts{name: "a", resolved: ips{other, lan}, local: ips{other, lan}, bound: ips{lan}}},
		{"rotating records", lan, facts{name: "a", last: named, resolved: ips{other, lan}, local: ips{other, lan}}},
		{"NAT", public, facts{name: "a", resolved: ips{public}, local: ips{lan}, seedRoutes: ips{lan}}},
		{"NAT without DNS", public, facts{name: "a", last: translated, local: ips{lan}, seedRoutes: ips{lan}}},
		{"NAT with a new address", other, facts{name: "a", last: translated, isRunning: true, resolved: ips{other}, local: ips{lan}}},
		{"Debian", lan, facts{name: "a", resolved: ips{debian}, seedRoutes: ips{lan}, defaultRoutes: ips{other}}},
		{"Debian's founder", lan, facts{name: "a", isFounder: true, resolved: ips{debian}, defaultRoutes: ips{lan}}},
		{"Debian without a gateway", lan, facts{name: "a", resolved: ips{debian}, local: ips{loopback, lan}}},
		{"members on loopback", debian, facts{name: "a", resolved: ips{debian}, areMembersOnLoopback: true, defaultRoutes: ips{lan}}},
		{"bound to loopback", debian, facts{name: "a", resolved: ips{debian}, bound: ips{debian}, defaultRoutes: ips{lan}}},
		{"localhost", loopback, facts{name: "localhost", resolved: ips{loopback}, defaultRoutes: ips{lan}}},
		{"no DNS", lan, facts{name: "a", last: named, local: ips{other, lan}, memberRoutes: ips{other}}},
		{"no DNS at the first start", lan, facts{name: "a", defaultRoutes: ips{lan}}},
		{"a lease without DNS", lease, facts{name: "a", last: named, local: ips{lease}, memberRoutes: ips{lease}}},
		{"a lease with stale DNS", lease, facts{name: "a", last: named, resolved: ips{lan}, local: ips{lease}, memberRoutes: ips{lease}}},
		{"a captive portal", lan, facts{name: "a", last: named, isRunning: true, resolved: ips{public}, local: ips{lan}}},
		{"a new route", lan, facts{last: choice{IP: lan}, isRunning: true, local: ips{lan, other}, seedRoutes: ips{other}}},
		{"seeds without DNS", lan, facts{memberRoutes: ips{lan}, defaultRoutes: ips{other}}},
		{"a founder", lan, facts{isFounder: true, memberRoutes: ips{other}, defaultRoutes: ips{lan}}},
		{"no route", lan, facts{last: choice{IP: lan}, local: ips{other, lan}}},
		{"no network", lan, facts{last: choice{IP: lan}, hasRemoteMembers: true}},
		{"no network, and no member elsewhere", loopback, facts{last: choice{IP: lan}}},
	} {
		got := decide(row.facts)
		row.last = got
		row.isRunning = true
		if again := decide(row.facts); got.IP != row.want || again.IP != row.want {
			t.Errorf("%s: %s, and then %s; want %s", row.what, got.IP, again.IP, row.want)
		}
	}
}

func newConfig(t *testing.T, host string, stack Stack) Config {
	return Config{Host: host, Stack: stack, Path: filepath.Join(t.TempDir(), "address"), Interval: time.Second, Log: slog.New(slog.DiscardHandler)}
}

// watch returns the change within the next hour, or the zero value.
func watch(t *testing.T, tracker *Tracker) ChangedError {
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	change, _ := errors.AsType[ChangedError](tracker.Watch(ctx, func() []gossip.Peer { return nil }))
	return change
}

type routelessStack struct{ *simnet.Network }

func (routelessStack) SourceIP(context.Context, string) net.IP { return nil }

// On a network without a gateway the node takes the machine's new address, and not an old one that is left meanwhile.
func TestAddressChangesWithoutRoute(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) { // needs machines with their own addresses
		const old, bridge, next = "192.0.2.1", "198.51.100.1", "203.0.113.1"
		host := simnet.Of(t)
		host.SetAddresses(old)
		cfg := newConfig(t, "", routelessStack{host})
		for i, addresses := range [][]string{{old, bridge}, {bridge}, {bridge, next}, {bridge, next, old}} {
			time.AfterFunc(time.Duration(i+1)*time.Minute, func() { host.SetAddresses(addresses...) })
		}
		tracker := Choose(t.Context(), cfg, nil)
		for _, want := range []string{next, old} {
			cfg.Restart = watch(t, tracker)
			tracker = Choose(t.Context(), cfg, nil)
			if cfg.Restart.To.String() != want || tracker.Host() != want || !tracker.IsGuess() {
				t.Fatalf("it starts again with %+v, want a guess of %s", tracker.chosen, want)
			}
		}
	})
}

func TestTheLastAddressOutlastsDNS(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) { // needs machines with their own addresses
		host := simnet.Of(t)
		host.SetAddresses("10.0.0.1", "10.0.1.1")
		host.SetName("a.test", "10.0.1.1")
		cfg := newConfig(t, "a.test", host)
		cfg.Seeds = []string{"b.test"}
		tracker := Choose(t.Context(), cfg, nil)
		host.SilenceDNS(true)
		if change := watch(t, tracker); change.To.IsValid() {
			t.Errorf("an outage of DNS restarts the node: %v", change)
		}
		if got := Choose(t.Context(), cfg, nil).ResolveListen("a.test:1"); got != "10.0.1.1:1" {
			t.Errorf("it listens on %s", got)
		}
		if err := os.WriteFile(cfg.Path, []byte(`{"ip":"10.`), 0o600); err != nil {
			t.Fatal(err)
		}
		tracker = Choose(t.Context(), cfg, nil)
		time.AfterFunc(time.Minute, func() { host.SilenceDNS(false) })
		if change := watch(t, tracker); change.From.String() != "10.0.0.1" || change.To.String() != "10.0.1.1" {
			t.Errorf("with a damaged file, and then DNS: %v", change)
		}
	})
}
