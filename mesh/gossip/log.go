package gossip

import (
	"context"
	"log"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// logRepeatInterval is the minimum time between two warnings of the same kind, so that one
// misconfigured peer cannot flood the log.
const logRepeatInterval = 5 * time.Minute

// memberlistLogger forwards memberlist's log lines to slog, and watches probe results for blocked
// UDP. It is called with memberlist's locks held.
type memberlistLogger struct {
	*log.Logger
	m *Members

	mu          sync.Mutex
	udpFailures map[string]int // per node: consecutive probes that failed over UDP but succeeded over TCP
}

func newMemberlistLogger(m *Members) *memberlistLogger {
	l := &memberlistLogger{m: m, udpFailures: map[string]int{}}
	l.Logger = log.New(l, "", 0)
	return l
}

// Write implements io.Writer. Each call receives one log line.
func (l *memberlistLogger) Write(b []byte) (int, error) {
	if l.m.isClosed() {
		return len(b), nil // memberlist's goroutines may log shortly after Close
	}
	line := strings.TrimSpace(string(b))
	level, text := slog.LevelDebug, line
	if rest, ok := strings.CutPrefix(line, "["); ok {
		var name string
		name, text, _ = strings.Cut(rest, "] ")
		if name == "ERR" || name == "ERROR" || name == "WARN" {
			level = slog.LevelWarn
		}
	}
	text = strings.TrimPrefix(text, "memberlist: ")
	if id, ok := parseBlockedUDP(text); ok {
		l.handleTCPOnlyAck(id)
		return len(b), nil
	}
	// These lines are routine. A restarted node refutes rumours about its previous incarnation, and
	// if failed probes mean that a node is down, that is logged separately.
	if strings.HasPrefix(text, "Refuting ") || strings.HasPrefix(text, "Conflicting address ") || strings.HasPrefix(text, "Failed fallback TCP ping") {
		level = slog.LevelDebug
	}
	if level > slog.LevelDebug && !l.m.logLimit.Allow(messageKind(text)) {
		level = slog.LevelDebug
	}
	l.m.log.Log(context.Background(), level, "gossip: "+text)
	return len(b), nil
}

// parseBlockedUDP extracts the node ID from memberlist's warning that a probe succeeded only over TCP. The
// warning suggests blocked UDP, which an operator can fix. A test with a blocked port checks the library's
// wording.
func parseBlockedUDP(text string) (id string, ok bool) {
	rest, ok := strings.CutPrefix(text, "Was able to connect to ")
	if !ok {
		return "", false
	}
	id, _, ok = strings.Cut(rest, " over TCP but UDP probes failed")
	return id, ok
}

// blockedUDPThreshold is the number of consecutive TCP-only probes after which UDP is reported as
// blocked. A short outage causes one or two, because TCP retransmits.
const blockedUDPThreshold = 3

// AckPayload implements memberlist.PingDelegate.
func (l *memberlistLogger) AckPayload() []byte { return nil }

// NotifyPingComplete implements memberlist.PingDelegate. It is called when a UDP probe is acked.
func (l *memberlistLogger) NotifyPingComplete(n *memberlist.Node, _ time.Duration, _ []byte) {
	l.m.revertProvisionalAddr(n.Name)
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.udpFailures, n.Name)
}

// handleTCPOnlyAck records that a node answered a probe only over TCP, and warns if that keeps
// happening.
func (l *memberlistLogger) handleTCPOnlyAck(id string) {
	l.m.revertProvisionalAddr(id)
	l.mu.Lock()
	l.udpFailures[id]++
	blocked := l.udpFailures[id] >= blockedUDPThreshold
	l.mu.Unlock()
	if !blocked {
		return
	}
	l.m.mu.Lock()
	self := l.m.meta.Name
	other := id
	address := ""
	if e, ok := l.m.entries[id]; ok {
		other, address = e.Name, e.Gossip
	}
	l.m.mu.Unlock()
	if l.m.logLimit.Allow("udp " + id) {
		l.m.log.Warn("UDP between "+self+" and "+other+" seems blocked: TCP works, so the mesh does, but failures are noticed late and wrongly; open the gossip port for UDP both ways",
			"node", other, "address", address)
	}
}

// messageKind returns the fixed prefix of a log line, before any variable details. It keeps the
// number of rate limiter keys small.
func messageKind(text string) string {
	if i := strings.IndexAny(text, ":0123456789'\"("); i > 0 {
		return text[:i]
	}
	return text
}
