package port

import (
	"cmp"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/flotilla-registry/flotilla/internal/durable"
)

// OpenAuditWriter opens the audit log at path, or standard output for "-".
func OpenAuditWriter(path string, log *slog.Logger) (*AuditWriter, error) {
	if path == "-" {
		return &AuditWriter{out: os.Stdout, log: log}, nil
	}
	f, err := openAuditFile(path)
	if err != nil && !durable.IsUnwritable(err) {
		return nil, err
	}
	w := &AuditWriter{path: path, out: f, log: log}
	if err != nil { // the node serves as it would if the disk had stopped taking writes later
		w.out = unwritableFile{err}
	}
	return w, nil
}

// openAuditFile opens path for appending. It uses O_NONBLOCK, because a pipe without a reader would
// otherwise block the node's start.
func openAuditFile(path string) (*os.File, error) {
	return os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE|syscall.O_NONBLOCK, 0o600)
}

// unwritableFile stands in for an audit log that a read-only or full disk kept from being opened.
type unwritableFile struct{ err error }

func (f unwritableFile) Write([]byte) (int, error) { return 0, f.err }
func (unwritableFile) Close() error                { return nil }

// Write deadlines for an audit log that is a pipe. The short one applies after a failed write, so
// that a stalled reader does not slow down every request.
const (
	auditWriteTimeout   = time.Second
	auditFailingTimeout = time.Millisecond
)

// AuditWriter serializes writes to the audit log. If a write fails, for example on a full disk or
// pipe, the line is lost, the failure is logged, and requests continue.
type AuditWriter struct {
	path string // file to reopen on Reload; "" for standard output
	log  *slog.Logger

	writingSince atomic.Pointer[time.Time] // nil between writes

	mu              sync.Mutex // guards the fields below
	out             io.Writer
	lastWriteFailed bool  // the last line was lost
	hasPartialLine  bool  // the output ends in the middle of a line
	reopenErr       error // error of the last reopen, or nil
}

// Write implements io.Writer.
func (w *AuditWriter) Write(line []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.hasPartialLine { // end the partial line, so that this one can be parsed
		line = append([]byte{'\n'}, line...)
	}
	if to, ok := w.out.(interface{ SetWriteDeadline(time.Time) error }); ok {
		timeout := auditWriteTimeout
		if w.lastWriteFailed {
			timeout = auditFailingTimeout
		}
		_ = to.SetWriteDeadline(time.Now().Add(timeout)) // regular files neither support nor need deadlines
	}
	w.writingSince.Store(new(time.Now()))
	n, err := w.out.Write(line)
	w.writingSince.Store(nil)
	w.hasPartialLine = n < len(line) && (n > 0 || w.hasPartialLine)
	switch {
	case err != nil && !w.lastWriteFailed:
		w.log.Error("could not write to the audit log; its lines are lost", "error", err)
	case err == nil && w.lastWriteFailed:
		w.log.Warn("the audit log can be written again")
	}
	w.lastWriteFailed = err != nil
	return n, err
}

// IsBlocked reports whether audited requests wait for an output that has no deadline, such as a file or standard
// output. w may be nil.
func (w *AuditWriter) IsBlocked() bool {
	if w == nil {
		return false
	}
	since := w.writingSince.Load()
	return since != nil && time.Since(*since) > 2*auditWriteTimeout
}

// IsFailing reports whether the last line was lost, or is blocked.
func (w *AuditWriter) IsFailing() bool {
	if w.IsBlocked() {
		return true
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.lastWriteFailed
}

// Warnings returns the status warnings about the audit log. w may be nil.
func (w *AuditWriter) Warnings() (lines []string) {
	if w == nil {
		return nil
	}
	if w.IsBlocked() { // the write holds w.mu
		return []string{"a write to this node's audit log hangs, and audited requests wait for it: check its reader or its disk"}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.lastWriteFailed {
		lines = append(lines, "this node cannot write its audit log, and the lines are lost: its own log has the reason")
	}
	if w.reopenErr != nil {
		lines = append(lines, fmt.Sprintf("this node still writes to its old audit log (%v): correct that, and send it SIGHUP again", w.reopenErr))
	}
	return lines
}

// reopen switches to the file that is now at w.path, for log rotation. The old file stays in use
// until the new one is open, so that no line is lost.
func (w *AuditWriter) reopen() error {
	if w.path == "" {
		return nil
	}
	f, err := openAuditFile(w.path)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.reopenErr = err
	if err != nil {
		return err
	}
	old := w.out
	w.out = f
	w.hasPartialLine = false
	return closeFile(old)
}

// Close closes the file, unless it is standard output.
func (w *AuditWriter) Close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.path != "" {
		_ = closeFile(w.out)
	}
}

func closeFile(to io.Writer) error { return to.(io.Closer).Close() }

// ReopenAndLog calls reopen, and logs the result. w may be nil.
func (w *AuditWriter) ReopenAndLog() {
	if w == nil {
		return
	}
	if err := w.reopen(); err != nil {
		w.log.Error("the audit log could not be reopened; the node keeps writing to the old file", "error", err)
		return
	}
	w.log.Info("reloaded", "auditLog", cmp.Or(w.path, "-"))
}
