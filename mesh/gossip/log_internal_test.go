package gossip

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"

	"github.com/hashicorp/memberlist"

	"github.com/flotilla-registry/flotilla/internal/loglimit"
)

// TestShortCut: a probe or two that only TCP survived are no sign that UDP is
// blocked, however often the network is cut for a moment.
func TestShortCut(t *testing.T) {
	var logged bytes.Buffer
	l := newMemberlistLogger(&Members{log: slog.New(slog.NewTextHandler(&logged, nil)), logLimit: loglimit.New(logRepeatInterval)})
	lost := func(times int) {
		for range times {
			l.Print("[WARN] memberlist: Was able to connect to x over TCP but UDP probes failed, network may be misconfigured")
		}
	}
	for range 3 {
		lost(blockedUDPThreshold - 1)
		l.NotifyPingComplete(&memberlist.Node{Name: "x"}, 0, nil)
	}
	if logged.Len() > 0 {
		t.Errorf("logged %s", logged.String())
	}
	lost(blockedUDPThreshold)
	if !strings.Contains(logged.String(), "seems blocked") {
		t.Errorf("logged %q where UDP is blocked", logged.String())
	}
}

// TestFailedProbe: a thin link that is full loses a probe now and then.
func TestFailedProbe(t *testing.T) {
	var logged bytes.Buffer
	l := newMemberlistLogger(&Members{log: slog.New(slog.NewTextHandler(&logged, nil)), logLimit: loglimit.New(logRepeatInterval)})
	l.Print("[ERR] memberlist: Failed fallback TCP ping: timeout 2s: read tcp 10.0.0.1:36922->10.0.0.2:5002: i/o timeout")
	if logged.Len() > 0 {
		t.Errorf("logged %s", logged.String())
	}
}

func TestLibraryLog(t *testing.T) {
	var out bytes.Buffer
	m := &Members{log: slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelInfo})), logLimit: loglimit.New(logRepeatInterval), entries: map[string]*peerState{}}
	l := newMemberlistLogger(m)
	for _, row := range []struct {
		line string
		seen int // lines that people see
	}{
		{"[DEBUG] memberlist: Stream connection from=1.2.3.4", 0},
		{"[INFO] memberlist: Suspect x has failed, no acks received", 0},
		{"[ERR] memberlist: Decrypt packet failed: no key from=1.2.3.4:1", 1},
		{"[ERR] memberlist: Decrypt packet failed: no key from=1.2.3.4:2", 0}, // again
		{"[WARN] memberlist: Refuting a dead message (from: x)", 0},
		{"[ERR] memberlist: Conflicting address for x", 0},
		{"[WARN] memberlist: Was able to connect to x over TCP but UDP probes failed, network may be misconfigured", 0}, // once may be a short cut
		{"[WARN] memberlist: Was able to connect to y over TCP but UDP probes failed, network may be misconfigured", 0},
		{"[WARN] memberlist: Was able to connect to x over TCP but UDP probes failed, network may be misconfigured", 0},
		{"[WARN] memberlist: Was able to connect to x over TCP but UDP probes failed, network may be misconfigured", 1},
		{"[WARN] memberlist: Was able to connect to x over TCP but UDP probes failed, network may be misconfigured", 0}, // again
		{"", 0},
		{"no level", 0},
	} {
		out.Reset()
		l.Print(row.line)
		if got := strings.Count(out.String(), "\n"); got != row.seen {
			t.Errorf("%q made %d lines, want %d: %s", row.line, got, row.seen, out.String())
		}
	}
}
