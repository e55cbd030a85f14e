package main

import (
	"fmt"
	"io"
	"log/slog"
	"strings"

	"github.com/spf13/pflag"
)

// logOptions holds the flags for a node's log.
type logOptions struct{ level, format string }

func (l *logOptions) addFlags(f *pflag.FlagSet) {
	f.StringVar(&l.level, "log-level", "info", "log level: debug (adds requests between nodes), info, warn or error")
	f.StringVar(&l.format, "log-format", "text", "log format: text or json")
}

// newLogger validates the flags, and returns a logger that writes to w.
func (l *logOptions) newLogger(w io.Writer) (*slog.Logger, error) {
	levels := map[string]slog.Level{"debug": slog.LevelDebug, "info": slog.LevelInfo, "warn": slog.LevelWarn, "warning": slog.LevelWarn, "error": slog.LevelError}
	level, ok := levels[normalizeKeyword(l.level)]
	if !ok {
		return nil, usageError{fmt.Errorf("--log-level %q: must be debug, info, warn or error", l.level)}
	}
	options := &slog.HandlerOptions{Level: level}
	switch normalizeKeyword(l.format) {
	case "text":
		return slog.New(slog.NewTextHandler(w, options)), nil
	case "json":
		return slog.New(slog.NewJSONHandler(w, options)), nil
	}
	return nil, usageError{fmt.Errorf("--log-format %q: must be text or json", l.format)}
}

// normalizeKeyword trims whitespace and converts to lower case, for comparison with a fixed word.
func normalizeKeyword(s string) string { return strings.ToLower(strings.TrimSpace(s)) }
