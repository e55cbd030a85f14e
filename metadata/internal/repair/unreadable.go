package repair

import (
	"cmp"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/flotilla-registry/flotilla/internal/durable"
)

const (
	// maxExaminations and examinationDelay limit the search for a passing read failure within one start.
	maxExaminations  = 4
	examinationDelay = 100 * time.Millisecond

	// unreadableFile, within Config.Dir, has the time of the first of the consecutive starts that met a read failure.
	unreadableFile = "unreadable"
	// badSectorDelay is how long reads must fail, across starts, before a repair that loses nothing replaces the file.
	badSectorDelay = time.Minute
)

// examineUntilRepeated believes a problem only if it finds it twice. The libraries of the stores report some failed
// reads as invalid data.
func examineUntilRepeated(cfg Config) (f *Findings, err error) {
	previous := ""
	for range maxExaminations {
		f, err = examineStores(cfg)
		switch {
		case durable.IsReadFailure(err), err == nil && f.isUnreadable:
			time.Sleep(examinationDelay)
		case err != nil, !f.hasDamage, f.Problem().Error() == previous:
			return f, err
		default:
			previous = f.Problem().Error()
		}
	}
	return f, err
}

// noteReadFailure records err if it is a read failure, and reports whether it is.
func (f *Findings) noteReadFailure(err error) bool {
	if !durable.IsReadFailure(err) {
		return false
	}
	f.isUnreadable = true
	f.readFailure = cmp.Or(f.readFailure, err)
	return true
}

// IsUnreadable reports whether a read has failed, so that the stores may be whole.
func (f *Findings) IsUnreadable() bool { return f.isUnreadable }

func describeFault(err error) string {
	if durable.IsReadFailure(err) {
		return "cannot be read"
	}
	return "is damaged"
}

// FindReadFailure reads every file of the stores in dir, which may be open, and returns the first read failure.
func FindReadFailure(dir string) (failure error) {
	for _, store := range []string{logDir, logDir + ".mark", stateDir, snapshotsDir} {
		failure = filepath.WalkDir(filepath.Join(dir, store), func(path string, e fs.DirEntry, err error) error {
			if err == nil && !e.IsDir() && e.Name() != "LOCK" { // closing pebble's lock file would release the lock
				err = durable.RetryRead(func() error { return readToEnd(path) })
			}
			if durable.IsReadFailure(err) {
				return err
			}
			return nil
		})
		if failure != nil {
			break
		}
	}
	return failure
}

func readToEnd(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	_, err = io.Copy(io.Discard, file)
	return err
}

func hasLongBeenUnreadable(cfg Config) bool {
	var since time.Time
	text, err := os.ReadFile(cfg.path(unreadableFile))
	return err == nil && since.UnmarshalText(text) == nil && cfg.Now.Sub(since).Abs() >= badSectorDelay
}

// rememberReadFailure maintains unreadableFile. If that fails, the node only goes on refusing a repair.
func (f *Findings) rememberReadFailure() {
	name := f.cfg.path(unreadableFile)
	if !f.isUnreadable {
		_ = os.Remove(name)
		return
	}
	if text, err := os.ReadFile(name); err != nil || new(time.Time).UnmarshalText(text) != nil {
		_ = durable.WriteFile(name, []byte(f.cfg.Now.UTC().Format(time.RFC3339)))
	}
}

// IsLongUnreadable reports whether reads have also failed at a start some time ago, as those of a bad sector do.
func (f *Findings) IsLongUnreadable() bool { return f.isLongUnreadable }
