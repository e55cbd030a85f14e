package port

import (
	"bytes"
	"log/slog"
	"slices"
	"strings"
	"syscall"
	"testing"
)

type logRecord struct{ bytes.Buffer }

// with returns the lines that contain all parts.
func (l *logRecord) with(parts ...string) []string {
	return slices.DeleteFunc(slices.Collect(strings.Lines(l.String())), func(line string) bool {
		return slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(line, part) })
	})
}

// full is a file on a disk that has room for so many bytes.
type full struct {
	bytes.Buffer
	room int
}

func (f *full) Write(p []byte) (int, error) {
	n := min(len(p), f.room)
	f.room -= n
	f.Buffer.Write(p[:n])
	if n < len(p) {
		return n, syscall.ENOSPC
	}
	return n, nil
}

// TestAuditLogOnAFullDisk: that lines are lost is told once, and those that come
// later can be read.
func TestAuditLogOnAFullDisk(t *testing.T) {
	var log logRecord
	disk := &full{room: 8}
	w := &AuditWriter{out: disk, log: slog.New(slog.NewTextHandler(&log, nil))}
	for _, line := range []string{"first\n", "lost\n", "lost too\n"} {
		_, _ = w.Write([]byte(line))
	}
	disk.room = 100
	for _, line := range []string{"later\n", "last\n"} {
		if _, err := w.Write([]byte(line)); err != nil {
			t.Error(err)
		}
	}
	if got, want := disk.String(), "first\nlo\nlater\nlast\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if lost, again := log.with("level=ERROR", "audit log"), log.with("written again"); len(lost) != 1 || len(again) != 1 || strings.Contains(lost[0], "lost too") {
		t.Errorf("told %q and %q", lost, again)
	}
}
