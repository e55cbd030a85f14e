package repair

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/flotilla-registry/flotilla/internal/durable"
)

const (
	// asideRoot, within Config.Dir, has a numbered directory for each repair.
	asideRoot  = "damaged"
	reportFile = "report.json"
	// maxAsides limits these directories. The oldest stays, because later ones may be repetitions of a failing repair.
	maxAsides = 3
	// reportTTL is how long a repair is reported, and its files are kept.
	reportTTL = 7 * 24 * time.Hour
)

// Report describes one repair. Its field names are the stored JSON format.
type Report struct {
	At             time.Time
	Problem        string
	Repair         string // completes the sentence "this node ..."
	HasLostChanges bool   `json:",omitempty"` // written only by release 0.5.0, in place of a Loss
	IsKept         bool   `json:",omitempty"` // the old files have changes that the mesh lacks, so only an operator deletes them
	Dir            string `json:"-"`          // holds the old files
}

// asideDir receives the files that one repair replaces.
type asideDir struct{ metadataDir, dir string }

// listAsides returns the directories of the repairs in dir, oldest first.
func listAsides(dir string) (paths []string) {
	entries, _ := os.ReadDir(filepath.Join(dir, asideRoot)) // most nodes have none
	for _, e := range entries {
		if _, err := strconv.Atoi(e.Name()); err == nil {
			paths = append(paths, filepath.Join(dir, asideRoot, e.Name()))
		}
	}
	return paths
}

func createAside(dir string, report Report) (asideDir, error) {
	last := 0
	earlier := listAsides(dir)
	for i, path := range earlier {
		last, _ = strconv.Atoi(filepath.Base(path))
		if i > 0 && i <= len(earlier)-maxAsides+1 && !isKept(path) {
			_ = os.RemoveAll(path) // a file that a bad disk cannot delete must not prevent the repair
		}
	}
	a := asideDir{metadataDir: dir, dir: filepath.Join(dir, asideRoot, fmt.Sprintf("%06d", last+1))}
	b, err := json.Marshal(report)
	if err != nil {
		return a, err
	}
	if err := os.MkdirAll(a.dir, 0o700); err != nil {
		return a, err
	}
	return a, errors.Join(durable.WriteFile(filepath.Join(a.dir, reportFile), b), durable.SyncFolder(filepath.Dir(a.dir)))
}

// moveStore durably moves a store into a, if it exists.
func (a asideDir) moveStore(store string) error {
	from := filepath.Join(a.metadataDir, store)
	err := os.Rename(from, filepath.Join(a.dir, filepath.Base(store)))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(err, durable.SyncFolder(a.dir), durable.SyncFolder(filepath.Dir(from)))
}

// ListReports returns the recent repairs of the metadata in dir, oldest first.
func ListReports(dir string, now time.Time) (reports []Report) {
	for _, path := range listAsides(dir) {
		if r, isRecent := readReport(path, now); isRecent {
			reports = append(reports, r)
		}
	}
	return reports
}

func readReport(path string, now time.Time) (r Report, isRecent bool) {
	r.Dir = path
	b, err := os.ReadFile(filepath.Join(path, reportFile))
	isRecent = err == nil && json.Unmarshal(b, &r) == nil && now.Sub(r.At) < reportTTL
	return r, isRecent
}

// isKept reports whether the files in path must stay, or a read failure leaves that unknown.
func isKept(path string) bool {
	var r Report
	b, err := durable.ReadFile(filepath.Join(path, reportFile))
	if err != nil {
		return !durable.IsDamage(err)
	}
	return json.Unmarshal(b, &r) == nil && r.IsKept
}

// DeleteExpired deletes the files of the repairs that ListReports omits, except those with Report.IsKept.
func DeleteExpired(dir string, now time.Time) (err error) {
	for _, path := range listAsides(dir) {
		if _, isRecent := readReport(path, now); !isRecent && !isKept(path) {
			err = errors.Join(err, os.RemoveAll(path))
		}
	}
	return err
}

// FreeSpace deletes the old files of all repairs, but not their reports or those with Report.IsKept. It returns whether there were any.
func FreeSpace(dir string) (hasFreed bool) {
	for _, path := range listAsides(dir) {
		if isKept(path) {
			continue
		}
		entries, _ := os.ReadDir(path)
		for _, e := range entries {
			if e.IsDir() && os.RemoveAll(filepath.Join(path, e.Name())) == nil {
				hasFreed = true
			}
		}
	}
	return hasFreed
}
