package cli

import (
	"fmt"
	"io"
	"log/slog"
	"strings"

	"github.com/spf13/pflag"
)

// LogOptions holds the flags for a node's log.
type LogOptions struct{ level, format string }

// AddFlags adds --log-level and --log-format.
func (l *LogOptions) AddFlags(f *pflag.FlagSet) {
	f.StringVar(&l.level, "log-level", "info", "log level: debug (adds requests between nodes), info, warn or error")
	f.StringVar(&l.format, "log-format", "text", "log format: text or json")
}

// NewLogger validates the flags, and returns a logger that writes to w.
func (l *LogOptions) NewLogger(w io.Writer) (*slog.Logger, error) {
	levels := map[string]slog.Level{"debug": slog.LevelDebug, "info": slog.LevelInfo, "warn": slog.LevelWarn, "warning": slog.LevelWarn, "error": slog.LevelError}
	level, ok := levels[NormalizeKeyword(l.level)]
	if !ok {
		return nil, NewUsageError(fmt.Errorf("--log-level %q: must be debug, info, warn or error", l.level))
	}
	options := &slog.HandlerOptions{Level: level}
	switch NormalizeKeyword(l.format) {
	case "text":
		return slog.New(slog.NewTextHandler(w, options)), nil
	case "json":
		return slog.New(slog.NewJSONHandler(w, options)), nil
	}
	return nil, NewUsageError(fmt.Errorf("--log-format %q: must be text or json", l.format))
}

// IsJSON reports whether the log has the format json.
func (l *LogOptions) IsJSON() bool { return NormalizeKeyword(l.format) == "json" }

// NormalizeKeyword trims whitespace and converts to lower case, for comparison with a fixed word.
func NormalizeKeyword(s string) string { return strings.ToLower(strings.TrimSpace(s)) }
