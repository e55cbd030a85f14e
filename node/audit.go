package node

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync"
	"syscall"
	"time"
)

// openAudit opens the stream of the audit log, nil where there is none.
func (n *Node) openAudit() (*slog.Logger, error) {
	switch n.cfg.AuditLog {
	case "":
		return nil, nil
	case "-":
		n.audit = &auditWriter{to: os.Stdout, log: n.log}
	default:
		f, err := openAuditFile(n.cfg.AuditLog)
		if err != nil {
			return nil, fmt.Errorf("%w: --audit-log: %w", ErrConfig, err)
		}
		n.audit = &auditWriter{path: n.cfg.AuditLog, to: f, log: n.log}
	}
	return slog.New(slog.NewJSONHandler(n.audit, nil)), nil
}

// openAuditFile does not block, since a pipe that has no reader would hold up
// the start.
func openAuditFile(path string) (*os.File, error) {
	return os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE|syscall.O_NONBLOCK, 0o600)
}

// How long a line waits for the reader of a pipe, and the next lines while there is
// no reader.
const (
	auditPatience = time.Second
	auditRetry    = time.Millisecond
)

// auditWriter writes the lines of the audit log, one at a time. Where that fails,
// as on a full disk or a pipe that is full, requests continue, and the node logs a
// warning.
type auditWriter struct {
	path string // "" where there is no file to open again
	log  *slog.Logger

	mu     sync.Mutex // guards the fields below
	to     io.Writer
	failed bool  // the last line did not go out
	torn   bool  // a part of it did
	stuck  error // why the last reopen failed
}

// Write implements io.Writer.
func (w *auditWriter) Write(line []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.torn { // what comes must be a line of its own
		line = append([]byte{'\n'}, line...)
	}
	if to, ok := w.to.(interface{ SetWriteDeadline(time.Time) error }); ok {
		patience := auditPatience
		if w.failed {
			patience = auditRetry
		}
		_ = to.SetWriteDeadline(time.Now().Add(patience)) // files have none, and need none
	}
	n, err := w.to.Write(line)
	w.torn = n < len(line) && (n > 0 || w.torn)
	switch {
	case err != nil && !w.failed:
		w.log.Error("could not write to the audit log; its lines are lost", "error", err)
	case err == nil && w.failed:
		w.log.Warn("the audit log can be written again")
	}
	w.failed = err != nil
	return n, err
}

// failing reports whether the last line was lost.
func (w *auditWriter) failing() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.failed
}

// notes returns the lines of the status about the audit log, which may be nil.
func (w *auditWriter) notes() (lines []string) {
	if w == nil {
		return nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.failed {
		lines = append(lines, "this node cannot write its audit log, and the lines are lost: its own log has the reason")
	}
	if w.stuck != nil {
		lines = append(lines, fmt.Sprintf("this node still writes to its old audit log (%v): correct that, and send it SIGHUP again", w.stuck))
	}
	return lines
}

// reopen writes the next line into the file that has the log's name by then.
// Until the new file is open the old one stays in use, so that no line is lost.
func (w *auditWriter) reopen() error {
	if w.path == "" {
		return nil
	}
	f, err := openAuditFile(w.path)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stuck = err; err != nil {
		return err
	}
	old := w.to
	w.to, w.torn = f, false
	return closeFile(old)
}

func (w *auditWriter) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.path != "" {
		_ = closeFile(w.to)
	}
}

func closeFile(to io.Writer) error { return to.(io.Closer).Close() }

// Reload has the node use files that were replaced: it reopens the audit log, as log
// rotation needs. The certificate of the public port and the
// htpasswd file need no call: the node notices a change within a second of the
// next request.
func (n *Node) Reload() {
	if n.audit == nil {
		return
	}
	if err := n.audit.reopen(); err != nil {
		n.log.Error("the audit log could not be reopened; the node keeps writing to the old file", "error", err)
		return
	}
	n.log.Info("reloaded", "auditLog", n.cfg.AuditLog)
}

// reloadWhenAsked reloads for each signal until ctx ends.
func (n *Node) reloadWhenAsked(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-n.cfg.Reload:
			n.Reload()
		}
	}
}
