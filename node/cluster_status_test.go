package node

import (
	"bytes"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/flotilla-registry/flotilla/node/internal/health"
)

func (c *cluster) awaitWarning(i int, part string) {
	c.t.Helper()
	c.await("the warning "+part, func() error {
		notes := c.nodes[i].Status(c.t.Context()).Notes
		if !slices.ContainsFunc(notes, func(line string) bool { return strings.Contains(line, part) }) {
			return fmt.Errorf("warnings %q", notes)
		}
		return nil
	})
}

// record is a log that tests can read while nodes write it.
type logRecord struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (l *logRecord) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.Write(p)
}

// with returns the lines that hold all of these.
func (l *logRecord) with(parts ...string) (lines []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
next:
	for line := range strings.Lines(l.buf.String()) {
		for _, part := range parts {
			if !strings.Contains(line, part) {
				continue next
			}
		}
		lines = append(lines, line)
	}
	return lines
}

// awaitWarningCode waits until the status of node i has a warning of that code with all parts.
func (c *cluster) awaitWarningCode(i int, code health.Code, parts ...string) {
	c.t.Helper()
	c.await(fmt.Sprintf("the warning %s at node %d", code, i), func() error {
		warnings := c.nodes[i].Status(c.t.Context()).Warnings
		for _, w := range warnings {
			isMatch := w.Code == string(code)
			for _, part := range parts {
				isMatch = isMatch && strings.Contains(w.Message, part)
			}
			if isMatch {
				return nil
			}
		}
		return fmt.Errorf("%+v", warnings)
	})
}

// noted waits until the status of node i has a note with these words, or has none.
func (c *cluster) noted(i int, words string, want bool) {
	c.t.Helper()
	c.await(fmt.Sprintf("a note about %q: %v", words, want), func() error {
		notes := c.nodes[i].Status(c.t.Context()).Notes
		if slices.ContainsFunc(notes, func(line string) bool { return strings.Contains(line, words) }) != want {
			return fmt.Errorf("notes %q", notes)
		}
		return nil
	})
}

func wantText(t *testing.T, got []byte, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !bytes.Contains(got, []byte(part)) {
			t.Errorf("no %q in %.2000s", part, got)
		}
	}
}

func (c *cluster) readPage(status int, path string) string {
	c.t.Helper()
	return string(c.do(0, status, http.MethodGet, path, nil, "Accept", "text/html").body)
}
