package backup

import (
	"os"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/internal/durable"
)

// LastTime returns when this node last completed a backup, in Unix seconds, or 0 if it never has.
// A time in the future counts as never, so that a wrong clock cannot silence alerts about backups.
func (a *Archiver) LastTime() int64 {
	if last := a.last.Load(); last <= time.Now().Add(time.Hour).Unix() {
		return last
	}
	return 0
}

// RecordBackup notes that a current and complete backup was made just now. One without blobs only starts the clock
// of the alert for old backups, if there is no time yet.
func (a *Archiver) RecordBackup(withBlobs bool) {
	if withBlobs || a.LastTime() == 0 {
		a.saveLastTime(time.Now())
	}
}

func (a *Archiver) loadLastTime() {
	text, err := os.ReadFile(a.cfg.TimeFile)
	if err != nil {
		return // no backup yet
	}
	at, err := time.Parse(time.RFC3339, strings.TrimSpace(string(text)))
	if err != nil {
		a.cfg.Log.Warn("the time of the last backup cannot be read", "file", a.cfg.TimeFile, "error", err)
		return
	}
	a.last.Store(at.Unix())
}

func (a *Archiver) saveLastTime(at time.Time) {
	a.last.Store(at.Unix())
	if err := durable.WriteWithCopy(a.cfg.TimeFile, []byte(at.UTC().Format(time.RFC3339)+"\n")); err != nil {
		a.cfg.Log.Warn("could not record the time of the backup", "error", err)
	}
}
