package raftnet

import (
	"context"
	"fmt"
	"io"
	"log"
	"log/slog"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/flotilla-registry/flotilla/internal/loglimit"
)

// raftLogger adapts the node's logger to hclog.Logger, which Raft and raft-wal require. Raft's
// messages are meant for its developers, and it reports a dead member on every attempt. So its
// errors become rate-limited warnings, and everything else is logged at debug level. Package metadata
// logs leader changes itself.
type raftLogger struct {
	log   *slog.Logger
	name  string
	args  []any
	limit *loglimit.Limit
}

// errorLogInterval is the minimum time between two log lines for the same Raft error. The messages
// are constants, so the limiter tracks only a few.
const errorLogInterval = 15 * time.Second

// NewLogger returns a logger for Raft and raft-wal that writes to log.
func NewLogger(log *slog.Logger) hclog.Logger {
	return raftLogger{log: log, limit: loglimit.New(errorLogInterval)}
}

func toSlogLevel(l hclog.Level) slog.Level {
	if l == hclog.Error {
		return slog.LevelWarn
	}
	return slog.LevelDebug
}

func (l raftLogger) Log(lv hclog.Level, msg string, args ...any) {
	ctx := context.Background()
	if !l.log.Enabled(ctx, toSlogLevel(lv)) || (lv == hclog.Error && !l.limit.Allow(msg)) {
		return
	}
	plain := make([]any, len(args))
	for i, a := range args {
		if f, ok := a.(hclog.Format); ok && len(f) > 0 { // hclog.Format is a lazily formatted value
			a = fmt.Sprintf(fmt.Sprint(f[0]), f[1:]...)
		}
		plain[i] = a
	}
	l.log.Log(ctx, toSlogLevel(lv), msg, plain...)
}

func (l raftLogger) Trace(msg string, args ...any) { l.Log(hclog.Trace, msg, args...) }
func (l raftLogger) Debug(msg string, args ...any) { l.Log(hclog.Debug, msg, args...) }
func (l raftLogger) Info(msg string, args ...any)  { l.Log(hclog.Info, msg, args...) }
func (l raftLogger) Warn(msg string, args ...any)  { l.Log(hclog.Warn, msg, args...) }
func (l raftLogger) Error(msg string, args ...any) { l.Log(hclog.Error, msg, args...) }

func (l raftLogger) enabled(lv hclog.Level) bool {
	return l.log.Enabled(context.Background(), toSlogLevel(lv))
}

func (l raftLogger) IsTrace() bool { return false }
func (l raftLogger) IsDebug() bool { return l.enabled(hclog.Debug) }
func (l raftLogger) IsInfo() bool  { return l.enabled(hclog.Info) }
func (l raftLogger) IsWarn() bool  { return l.enabled(hclog.Warn) }
func (l raftLogger) IsError() bool { return l.enabled(hclog.Error) }

func (l raftLogger) ImpliedArgs() []any { return l.args }
func (l raftLogger) Name() string       { return l.name }

func (l raftLogger) With(args ...any) hclog.Logger {
	return raftLogger{l.log.With(args...), l.name, append(l.args[:len(l.args):len(l.args)], args...), l.limit}
}
func (l raftLogger) Named(name string) hclog.Logger {
	return l.ResetNamed(strings.TrimPrefix(l.name+"."+name, "."))
}
func (l raftLogger) ResetNamed(name string) hclog.Logger {
	return raftLogger{l.log, name, l.args, l.limit}
}

// SetLevel does nothing, because the node's logger controls the level.
func (l raftLogger) SetLevel(hclog.Level)  {}
func (l raftLogger) GetLevel() hclog.Level { return hclog.NoLevel }

func (l raftLogger) StandardLogger(*hclog.StandardLoggerOptions) *log.Logger {
	return slog.NewLogLogger(l.log.Handler(), slog.LevelInfo)
}
func (l raftLogger) StandardWriter(o *hclog.StandardLoggerOptions) io.Writer {
	return l.StandardLogger(o).Writer()
}
