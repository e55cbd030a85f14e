package node

import (
	"context"
	"log/slog"
	"regexp"
	"sync/atomic"

	"github.com/flotilla-registry/flotilla/metadata"
)

// memberNameHandler is a slog.Handler that replaces member UUIDs by names. The components of a node
// know and log members only by UUID.
type memberNameHandler struct {
	slog.Handler
	names *atomic.Pointer[map[string]string] // UUID -> name; holds nil until the members are known
}

// setLogNames updates the names that memberNameHandler uses.
func (n *Node) setLogNames(members []metadata.Member) {
	names := make(map[string]string, len(members))
	for _, m := range members {
		names[m.ID] = m.Name
	}
	n.logNames.Store(&names)
}

// Handle implements slog.Handler.
func (l memberNameHandler) Handle(ctx context.Context, r slog.Record) error {
	names := l.names.Load()
	if names == nil || !hasMemberID(r, *names) {
		return l.Handler.Handle(ctx, r)
	}
	named := slog.NewRecord(r.Time, r.Level, r.Message, r.PC)
	r.Attrs(func(a slog.Attr) bool {
		a, _ = replaceIDsWithNames(a, *names)
		named.AddAttrs(a)
		return true
	})
	return l.Handler.Handle(ctx, named)
}

// hasMemberID reports whether an attribute of r holds a UUID that replaceIDsWithNames would rewrite. Most
// records, including request logs, have none and can be passed on without being copied.
func hasMemberID(r slog.Record, names map[string]string) (found bool) {
	r.Attrs(func(a slog.Attr) bool {
		_, found = replaceIDsWithNames(a, names)
		return !found
	})
	return found
}

// WithAttrs implements slog.Handler.
func (l memberNameHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return memberNameHandler{l.Handler.WithAttrs(attrs), l.names}
}

// WithGroup implements slog.Handler.
func (l memberNameHandler) WithGroup(name string) slog.Handler {
	return memberNameHandler{l.Handler.WithGroup(name), l.names}
}

var uuidPattern = regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)

// replaceIDsWithNames returns a with member UUIDs replaced by names. Errors and reasons are searched
// throughout, because they may contain several UUIDs in URLs. The attribute "id" keeps its UUID.
func replaceIDsWithNames(a slog.Attr, names map[string]string) (_ slog.Attr, hasID bool) {
	switch {
	case a.Key == "error" || a.Key == "reason":
		text := a.Value.String()
		if !uuidPattern.MatchString(text) {
			return a, false
		}
		return slog.String(a.Key, uuidPattern.ReplaceAllStringFunc(text, func(id string) string {
			if name, known := names[id]; known {
				return name
			}
			return id
		})), true
	case a.Key != "id" && a.Value.Kind() == slog.KindString:
		if name, known := names[a.Value.String()]; known {
			return slog.String(a.Key, name), true
		}
	}
	return a, false
}
