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

// quiet is how long a line is not repeated at a level that people see: one
// misconfigured node elsewhere must not fill this one's log.
const quiet = 5 * time.Minute

// libraryLog turns memberlist's lines into ours. It is called with memberlist's
// locks held.
type libraryLog struct {
	*log.Logger
	m *Members

	mu   sync.Mutex
	lost map[string]int // probes by UDP of a node that failed in a row while TCP worked
}

func newLibraryLog(m *Members) *libraryLog {
	l := &libraryLog{m: m, lost: map[string]int{}}
	l.Logger = log.New(l, "", 0)
	return l
}

// Write implements io.Writer for log.Logger, one line at a time.
func (l *libraryLog) Write(b []byte) (int, error) {
	if l.m.over() {
		return len(b), nil // its goroutines outlive Close by a moment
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
	if id, ok := blockedUDP(text); ok {
		l.udp(id)
		return len(b), nil
	}
	// A node that restarts meets rumours of its former self. That is no news, nor is a
	// probe that fails: if the node is down, members agree on that and say so.
	if strings.HasPrefix(text, "Refuting ") || strings.HasPrefix(text, "Conflicting address ") || strings.HasPrefix(text, "Failed fallback TCP ping") {
		level = slog.LevelDebug
	}
	if level > slog.LevelDebug && !l.m.rare.Allow(kind(text)) {
		level = slog.LevelDebug
	}
	l.m.log.Log(context.Background(), level, "gossip: "+text)
	return len(b), nil
}

// blockedUDP finds the one line that names a fault which people can mend. A
// test with a real blocked port holds it against memberlist's wording.
func blockedUDP(text string) (id string, ok bool) {
	rest, ok := strings.CutPrefix(text, "Was able to connect to ")
	if !ok {
		return "", false
	}
	id, _, ok = strings.Cut(rest, " over TCP but UDP probes failed")
	return id, ok
}

// blockedAfter is how many probes in a row fail by UDP alone where it is blocked. A
// short cut of the network does that to one or two: TCP sends again what was lost.
const blockedAfter = 3

// AckPayload implements memberlist.PingDelegate.
func (l *libraryLog) AckPayload() []byte { return nil }

// NotifyPingComplete hears of a probe by UDP that was answered.
func (l *libraryLog) NotifyPingComplete(n *memberlist.Node, _ time.Duration, _ []byte) {
	l.m.answered(n.Name)
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.lost, n.Name)
}

// udp hears of a node that answered a probe by TCP alone.
func (l *libraryLog) udp(id string) {
	l.m.answered(id)
	l.mu.Lock()
	l.lost[id]++
	blocked := l.lost[id] >= blockedAfter
	l.mu.Unlock()
	if !blocked {
		return
	}
	l.m.mu.Lock()
	self, other, address := l.m.meta.Name, id, ""
	if e, ok := l.m.entries[id]; ok {
		other, address = e.Name, e.Gossip
	}
	l.m.mu.Unlock()
	if l.m.rare.Allow("udp " + id) {
		l.m.log.Warn("UDP between "+self+" and "+other+" seems blocked: TCP works, so the mesh does, but failures are noticed late and wrongly; open the gossip port for UDP both ways",
			"node", other, "address", address)
	}
}

// kind is the part of a line before its particulars, which keeps the number of
// kinds small.
func kind(text string) string {
	if i := strings.IndexAny(text, ":0123456789'\"("); i > 0 {
		return text[:i]
	}
	return text
}
