package state

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-registry/flotilla/internal/loglimit"
)

// The state directory holds one database (db-000001 or later) and a CURRENT file with its name.
// Restore builds the next database beside it and then replaces the file, so a crash at any point
// leaves either the old or the new one.
const (
	currentFile = "CURRENT"
	dbPrefix    = "db-"
)

// readCurrentDBName returns the database name in the CURRENT file, or "" if the file does not exist.
func (s *State) readCurrentDBName() (string, error) {
	b, err := os.ReadFile(filepath.Join(s.dir, currentFile))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	name, ok := strings.CutSuffix(string(b), "\n")
	if _, err := parseDBName(name); !ok || err != nil {
		return "", fmt.Errorf("%s is damaged", filepath.Join(s.dir, currentFile))
	}
	return name, nil
}

// Find returns nil if dir contains a state.
func Find(dir string) error {
	_, err := os.Stat(filepath.Join(dir, currentFile))
	return err
}

func dbName(n uint64) string { return fmt.Sprintf("%s%06d", dbPrefix, n) }

// parseDBName returns the sequence number in a name made by dbName.
func parseDBName(name string) (n uint64, err error) {
	_, err = fmt.Sscanf(name, dbPrefix+"%d", &n)
	if err == nil && dbName(n) != name {
		err = fs.ErrInvalid
	}
	return n, err
}

// writeCurrent durably replaces the CURRENT file, making name the active database.
func (s *State) writeCurrent(name string) error {
	return s.writeFile(filepath.Join(s.dir, currentFile), []byte(name+"\n"))
}

// removeStaleDBs deletes all databases but the active one. A crash can leave them behind.
func (s *State) removeStaleDBs() {
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		s.log.Warn("cannot list old databases", "error", err)
	}
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), dbPrefix) && e.Name() != s.dbName {
			s.removeDB(e.Name())
		}
	}
}

// removeDB deletes a database that is not open. A failure is only logged.
func (s *State) removeDB(name string) {
	if err := os.RemoveAll(filepath.Join(s.dir, name)); err != nil {
		s.log.Warn("cannot delete an old database", "error", err)
	}
}

// errorLogInterval is the minimum time between two log lines for the same pebble error.
const errorLogInterval = 15 * time.Second

// pebbleLogger adapts the node's logger to pebble.Logger.
type pebbleLogger struct {
	log   *slog.Logger
	fatal func(error)
	limit *loglimit.Limit
}

func (l pebbleLogger) Infof(format string, args ...any) {
	if l.log.Enabled(context.Background(), slog.LevelDebug) {
		l.log.Debug(fmt.Sprintf(format, args...), "from", "pebble")
	}
}

// Errorf logs an error with a rate limit: on a full disk, pebble retries its flush a thousand times
// a second.
func (l pebbleLogger) Errorf(format string, args ...any) {
	if !l.limit.Allow(format) {
		return
	}
	l.log.Error(fmt.Sprintf(format, args...), "from", "pebble")
}

// Fatalf reports a fatal error and blocks until the process exits, because pebble requires that it
// does not return. Pebble calls it when it no longer knows what is on disk, for example after a
// failed sync of its manifest.
func (l pebbleLogger) Fatalf(format string, args ...any) {
	l.fatal(fmt.Errorf("pebble: "+format, args...))
	select {}
}

// eventListener returns a listener that fails the state in two cases:
//
//   - Pebble finds a corrupt record. The reader gets an error, and the node exits to repair its
//     metadata. Without a listener, pebble would call Fatalf inside the read.
//   - The disk refuses a flush before Serve. Pebble retries forever, and its Open waits for that.
func (s *State) eventListener() *pebble.EventListener {
	logger := pebbleLogger{s.log, s.Fatal, loglimit.New(errorLogInterval)}
	return &pebble.EventListener{
		DataCorruption: func(info pebble.DataCorruptionInfo) {
			detail, _, _ := strings.Cut(info.Details.Error(), "\n")
			switch {
			case !s.serving.Load():
			case errors.Is(info.Details, ErrReadFailed):
				s.Fatal(fmt.Errorf("%w: %s: %s", ErrReadFailed, info.Path, detail))
			default:
				s.Fatal(fmt.Errorf("the metadata on this disk is damaged: %s: %s; start the node again to repair it", info.Path, detail))
			}
		},
		BackgroundError: func(err error) {
			logger.Errorf("background error: %s", err)
			if !s.serving.Load() && errors.As(err, new(syscall.Errno)) {
				s.Fatal(fmt.Errorf("pebble: %w", err))
			}
		},
	}
}
