package scan

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/gofrs/flock"
)

const (
	workDirPrefix = "flotilla-scan-"
	lockFile      = "run.lock"
	loginFile     = "config.json"
)

// workDir is the private directory of a run, with the robot's login. It is locked while the run lives.
type workDir struct {
	path string
	lock *flock.Flock
}

func createWorkDir(parent string) (workDir, error) {
	path, err := os.MkdirTemp(parent, workDirPrefix)
	if err != nil {
		return workDir{}, err
	}
	dir, err := lockWorkDir(path)
	if err != nil {
		return workDir{}, errors.Join(err, os.RemoveAll(path))
	}
	return dir, nil
}

func lockWorkDir(path string) (workDir, error) {
	lock := flock.New(filepath.Join(path, lockFile))
	isLocked, err := lock.TryLock()
	if err == nil && !isLocked {
		err = fmt.Errorf("another run is using %s", path)
	}
	return workDir{path, lock}, err
}

// remove deletes the login first, so that it never outlasts the lock file. Windows cannot delete that while it is open.
func (d workDir) remove() {
	_ = os.Remove(filepath.Join(d.path, loginFile))
	_ = d.lock.Unlock()
	_ = os.RemoveAll(d.path)
}

// removeDeadWorkDirs removes what killed runs have left. A run writes its login only once it has the lock, so a
// directory without a login may belong to a run that is starting.
func removeDeadWorkDirs(parent string) {
	entries, _ := os.ReadDir(parent)
	for _, entry := range entries {
		path := filepath.Join(parent, entry.Name())
		if !entry.IsDir() || !strings.HasPrefix(entry.Name(), workDirPrefix) || !hasFile(path, loginFile) || !hasFile(path, lockFile) {
			continue
		}
		dir, err := lockWorkDir(path)
		if err == nil {
			dir.remove()
		}
	}
}

func hasFile(dir, name string) bool {
	info, err := os.Lstat(filepath.Join(dir, name))
	return err == nil && info.Mode().IsRegular()
}
