package diagnostics

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// Limits of a RecentLog, which therefore holds at most 3 MiB of text.
const (
	linesPerRing = 500
	maxLineSize  = 2 << 10
	maxValueSize = 1 << 10
)

// Each class of lines has its own ring, so that a flood of requests cannot displace an election.
const (
	ringEvents = iota
	ringFailedRequests
	ringRoutine // other requests, and debug lines
	ringCount
)

// RecentLog keeps the last lines of a log. The zero value is empty and ready for use.
type RecentLog struct {
	mu    sync.Mutex
	rings [ringCount]logRing
}

type logRing struct {
	lines []logLine
	added int
}

type logLine struct {
	time  time.Time
	level slog.Level
	text  []byte // reused for the line that replaces this one
}

// Tee returns a handler that keeps each record and passes it to next. It keeps warnings even if next drops them.
func (l *RecentLog) Tee(next slog.Handler) slog.Handler { return teeHandler{log: l, next: next} }

func (l *RecentLog) addLine(ring int, at time.Time, level slog.Level, text []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	r := &l.rings[ring]
	if len(r.lines) < linesPerRing {
		r.lines = append(r.lines, logLine{})
	}
	line := &r.lines[r.added%linesPerRing]
	line.time, line.level, line.text = at, level, append(line.text[:0], text...)
	r.added++
}

// Format returns the lines, oldest first.
func (l *RecentLog) Format() (text []byte) {
	var all []logLine
	l.mu.Lock()
	for _, r := range l.rings {
		for i := r.added - len(r.lines); i < r.added; i++ {
			line := r.lines[i%linesPerRing]
			all = append(all, logLine{line.time, line.level, slices.Clone(line.text)})
		}
	}
	l.mu.Unlock()
	slices.SortStableFunc(all, func(a, b logLine) int { return a.time.Compare(b.time) })
	for _, line := range all {
		text = fmt.Appendf(text, "time=%s level=%s%s\n", line.time.UTC().Format("2006-01-02T15:04:05.000Z"), line.level, line.text)
	}
	return text
}

// teeHandler formats records itself. It runs for every request, and slog's handlers limit no size.
type teeHandler struct {
	log   *RecentLog
	next  slog.Handler
	attrs []byte // from WithAttrs, formatted
	group string // from WithGroup; the prefix of keys
}

// Enabled implements slog.Handler.
func (h teeHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn || h.next.Enabled(ctx, level)
}

// Handle implements slog.Handler.
func (h teeHandler) Handle(ctx context.Context, r slog.Record) error {
	text := appendAttr(make([]byte, 0, 512), "", slog.String("msg", r.Message))
	text = append(text, h.attrs[:min(len(h.attrs), maxLineSize-len(text))]...)
	r.Attrs(func(a slog.Attr) bool {
		text = appendAttr(text, h.group, a)
		return true
	})
	h.log.addLine(chooseRing(r), r.Time, r.Level, text)
	if !h.next.Enabled(ctx, r.Level) {
		return nil
	}
	return h.next.Handle(ctx, r)
}

// WithAttrs implements slog.Handler.
func (h teeHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	h.next, h.attrs = h.next.WithAttrs(attrs), slices.Clone(h.attrs)
	for _, a := range attrs {
		h.attrs = appendAttr(h.attrs, h.group, a)
	}
	return h
}

// WithGroup implements slog.Handler.
func (h teeHandler) WithGroup(name string) slog.Handler {
	h.next, h.group = h.next.WithGroup(name), h.group+name+"."
	return h
}

func chooseRing(r slog.Record) int {
	switch isRequest := r.Message == "request"; {
	case isRequest && r.Level >= slog.LevelWarn:
		return ringFailedRequests
	case isRequest || r.Level < slog.LevelInfo:
		return ringRoutine
	}
	return ringEvents
}

// appendAttr appends " key=value", unless that would make the line too long.
func appendAttr(line []byte, group string, a slog.Attr) []byte {
	longer := append(append(append(append(line, ' '), group...), a.Key...), '=')
	if v := a.Value.Resolve(); v.Kind() == slog.KindInt64 {
		longer = strconv.AppendInt(longer, v.Int64(), 10)
	} else if text := shortenValue(v.String()); strings.ContainsFunc(text, needsQuotes) {
		longer = strconv.AppendQuote(longer, text)
	} else {
		longer = append(longer, text...)
	}
	if len(longer) > maxLineSize {
		return line
	}
	return longer
}

func needsQuotes(r rune) bool { return r <= ' ' || (r > '~' && r != 'µ') || r == '"' || r == '=' }

// shortenValue cuts between words, because redactCredentials would not recognise half of a URL.
func shortenValue(text string) string {
	if len(text) <= maxValueSize {
		return text
	}
	return text[:strings.LastIndexByte(text[:maxValueSize], ' ')+1] + "..."
}
