package reach

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestDelaySeries(t *testing.T) {
	samples := map[rune]time.Duration{'f': time.Millisecond, 'S': 1100 * time.Millisecond, 'X': time.Hour}
	for _, c := range []struct {
		name, intervals string // "-" has no sample
		want            time.Duration
	}{
		{"one long stall", "fffX", 0},
		{"a short spell", "SSSSS", 0},
		{"jitter", "SfSfSfSfSfSf", 0},
		{"sustained", "fSSSfSSX", time.Second},
		{"rare writes", "SS----SS----SS----", time.Second},
		{"jitter does not end it", "SSSSSSfSfSfSfSf", time.Second},
		{"recovered", "SSSSSSSSffffff", 0},
		{"long idle", "SSSSSS" + strings.Repeat("-", 1000), time.Second},
	} {
		var meter delayMeter
		for _, r := range c.intervals {
			if r != '-' {
				meter.observe(DiskDelay, samples[r])
			}
			meter.endInterval()
		}
		if got := meter.read()[DiskDelay]; got != c.want {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}

func TestDelaysLeaveTheLinksOfAReport(t *testing.T) {
	delays := Delays{time.Second, 0, minDelayStep}
	for _, links := range []string{"", "1", "0abcd", "2abcd"} {
		if got := parseReport(appendDelays(links, delays, 9)); got.delays != delays || !got.hasSameLinks(parseReport(links)) {
			t.Errorf("%q became %+v", links, got)
		}
		if appendDelays(links, Delays{}, 9) != links || appendDelays(links, delays, len(links)+3) != links {
			t.Errorf("%q grew without delays, or without room", links)
		}
	}
	if got := parseReport("0.\x00z\xff").delays; got != (Delays{}) {
		t.Errorf("invalid digits became %v", got)
	}
}

// The clock is simulated, because real round trips of this length would take minutes.
func TestLinkDelay(t *testing.T) {
	const long = 600 * time.Millisecond
	for _, c := range []struct {
		name, members  string // the first one measures; its zone is the first letter of an ID
		far, congested string // members with a long round trip: always, and after the start
		isIdle         bool
		want           time.Duration
	}{
		{name: "its own link", members: "a1 a2 a3", congested: "a2 a3", want: time.Second / 2},
		{name: "a peer's link", members: "a1 a2 a3", congested: "a2"},
		{name: "either of two", members: "a1 a2", congested: "a2"},
		{name: "a far zone", members: "a1 b1 c1", far: "b1 c1"},
		{name: "a busy link between zones", members: "a1 a2 b1 b2", congested: "b1 b2"},
		{name: "the only voter of its zone", members: "a1 b1 c1", far: "c1", congested: "b1 c1", want: time.Second / 2},
		{name: "idle", members: "a1 a2 a3", congested: "a2 a3", isIdle: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			mesh, start := &testMesh{}, time.Now()
			for id := range strings.FieldsSeq(c.members) {
				mesh.members = append(mesh.members, Member{ID: id, Zone: id[:1], IsVoter: true, IsUp: true})
			}
			var probes atomic.Int64
			m := New(Config{
				ID: "a1", Timing: DefaultTiming(), Resolve: func(id string) (string, bool) { return id, true },
				DialTCP: func(_ context.Context, id, _ string) (net.Conn, error) {
					probes.Add(1)
					delay := long * time.Duration(strings.Count(c.far, id))
					if strings.Contains(c.congested, id) && time.Since(start) > 30*time.Second {
						delay += long
					}
					<-time.After(delay)
					conn, _ := net.Pipe()
					return conn, nil
				},
			})
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			m.tasks.Go(func() {
				for ; !c.isIdle && ctx.Err() == nil; <-time.After(time.Second) {
					m.ObserveLogWrite(time.Millisecond)
				}
			})
			m.Run(ctx, mesh.current, testGossip{mesh, "a1"})
			if got := parseReport(mesh.members[0].Report).delays; got != (Delays{LinkDelay: c.want}) {
				t.Errorf("%s: published %v, want %v for the link", c.name, got, c.want)
			}
			if c.isIdle && probes.Load() > int64(time.Minute/m.cfg.Timing.Rotation) {
				t.Errorf("%d probes in an idle minute", probes.Load())
			}
		})
	}
}
