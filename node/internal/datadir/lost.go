package datadir

import (
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/backup"
	"github.com/flotilla-registry/flotilla/node/internal/lost"
)

// These suffixes follow the name of a directory with metadata that was set aside.
const (
	lostListSuffix   = ".txt"
	lostBackupSuffix = ".tar"
)

// LostReport is the list of the changes that a node gives up.
type LostReport struct {
	lost.Report
	// File is where the list is kept once the metadata is set aside, or "" if nothing is lost.
	File string
}

// ReportLost returns the changes that p gives up. Until p is carried out, it names files that are yet to be written.
func (p RejoinPlan) ReportLost() LostReport {
	if p.Lost.IsEmpty() {
		return LostReport{Report: lost.NewReport(nil, false, "")}
	}

	backupFile := p.files + lostBackupSuffix
	if exists(p.files+lostListSuffix) && !exists(backupFile) {
		backupFile = ""
	}
	return LostReport{Report: p.newReport(backupFile), File: p.files + lostListSuffix}
}

func (p RejoinPlan) newReport(backupFile string) lost.Report {
	// A comparison of version 0.10.0 has only the numbers and some names.
	isIncomplete := p.Lost.IsIncomplete || len(p.listed) < p.Lost.Images+p.Lost.Settings
	return lost.NewReport(p.listed, isIncomplete, backupFile)
}

// findLostFiles returns the absolute path of the files of a plan, without their suffixes. aside is as in RejoinPlan.
func (f *Dir) findLostFiles(aside string) string {
	if aside == "" {
		aside = metadata.NextAside(f.Path(CatalogDir))
	}
	if absolute, err := filepath.Abs(aside); err == nil {
		return absolute
	}
	return aside
}

// saveLost writes the files of plan.ReportLost. Metadata that cannot be backed up does not keep a node from rejoining, because
// it is only set aside.
func (f *Dir) saveLost(plan RejoinPlan, log *slog.Logger) error {
	if plan.Lost.IsEmpty() || (plan.aside != "" && exists(plan.files+lostListSuffix)) {
		return nil
	}

	source := plan.aside
	if source == "" {
		source = f.Path(CatalogDir)
	}
	backupFile := plan.files + lostBackupSuffix
	if err := f.backUpStopped(source, backupFile, log); err != nil {
		log.Warn("cannot write a backup of the metadata that is set aside; push its lost images again", "error", err)
		backupFile = ""
	}

	text := fmt.Sprintf("The recovered mesh lacks %s.\n%s", CountChanges(plan.Lost), plan.newReport(backupFile).Format())
	if err := durable.WriteFile(plan.files+lostListSuffix, []byte(text)); err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	return nil
}

// backUpStopped writes the metadata in dir to path. The caller syncs the directory.
func (f *Dir) backUpStopped(dir, path string, log *slog.Logger) error {
	return metadata.ReadStoppedBackup(dir, f.CurrentState().ID, log, func(b *metadata.Backup, lastChange time.Time) error {
		file, err := os.OpenFile(path+".tmp", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
		if err != nil {
			return err
		}
		return durable.WriteAndRename(file, path, func(w io.Writer) error { return backup.WriteStale(w, b, lastChange) })
	})
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
