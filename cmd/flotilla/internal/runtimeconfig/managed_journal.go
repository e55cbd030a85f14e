package runtimeconfig

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"

	"github.com/flotilla-registry/flotilla/internal/durable"
)

// journal records what Managed found before it changed something. An entry is saved before the change,
// and dropped after the change is reversed, so a crash at any moment loses none. Its paths are
// absolute on the machine.
type journal struct {
	Owner   string                  `json:"owner"`
	Files   map[string]originalFile `json:"files"`
	Folders []string                `json:"folders,omitempty"` // directories that did not exist

	root    string
	file    string   // the journal itself, with root
	saved   []byte   // the content of file
	changes []Change // made since the journal was opened
}

// originalFile records the properties of a file that removing its fragments would not restore.
type originalFile struct {
	Existed bool        `json:"existed,omitempty"`
	Mode    fs.FileMode `json:"mode,omitempty"`
	Content []byte      `json:"content,omitempty"` // only if it had a fragment of Runtime.Install
}

// journalFile is beside config.toml, where it is still found after a change of config_path.
func (m Managed) journalFile() string {
	return path.Join(path.Dir(m.ConfigFile), ".flotilla-agent.json")
}

// openJournal reads the journal, and adds an entry for each managed file in dir that is not yet recorded.
// This rebuilds a journal that was deleted.
func (m Managed) openJournal(dir string) (j *journal, err error) {
	j = &journal{Owner: m.Owner, root: m.Root, file: filepath.Join(m.Root, m.journalFile())}
	if j.saved, err = readFileIfExists(j.file); err != nil {
		return nil, err
	}
	if len(j.saved) > 0 {
		if err := json.Unmarshal(j.saved, j); err != nil {
			return nil, fmt.Errorf("%s is damaged, so delete it: %w", m.journalFile(), err)
		}
	}
	if j.Files == nil {
		j.Files = map[string]originalFile{}
	}
	entries, _ := os.ReadDir(j.path(dir)) // the directory may not exist yet
	for _, entry := range entries {
		file := path.Join(dir, entry.Name())
		if entry.IsDir() {
			file = path.Join(file, "hosts.toml")
		}
		if _, isKnown := j.Files[file]; isKnown {
			continue
		}
		if content, _ := readFileIfExists(j.path(file)); hasManagedFragment(content) { // what cannot be read was not written here
			j.Files[file] = originalFile{}
			if entry.IsDir() {
				j.Folders = append(j.Folders, path.Dir(file))
			}
		}
	}
	return j, nil
}

func (j *journal) path(file string) string { return filepath.Join(j.root, file) }

// save writes the journal if it has changed, and removes it once it is empty.
func (j *journal) save() error {
	if len(j.Files) == 0 {
		if j.saved == nil {
			return nil
		}
		return os.Remove(j.file)
	}
	slices.Sort(j.Folders)
	j.Folders = slices.Compact(j.Folders)
	content, err := json.Marshal(j)
	if err != nil || bytes.Equal(content, j.saved) {
		return err
	}
	if err := durable.WriteFile(j.file, content); err != nil {
		return err
	}
	j.saved = content
	return nil
}

// install replaces the fragments in a file by f.
func (j *journal) install(f Fragment) error {
	file := j.path(f.file)
	old, err := readFileIfExists(file)
	if err != nil {
		return err
	}
	f.text = managedRemark + f.text
	content, hadFragment, err := removeFragments(old)
	if err == nil {
		content, err = addFragment(content, f)
	}
	if err != nil {
		return fmt.Errorf("%s %w", f.file, err)
	}
	if isInstalled(old, content) && !(f.isSecret && isReadableByOthers(file)) {
		return nil
	}
	if !hasManagedFragment(old) { // the first change, or someone has replaced the file since
		var original originalFile
		if info, err := os.Stat(file); err == nil {
			original.Existed, original.Mode = true, info.Mode().Perm()
		}
		if hadFragment {
			original.Content = old
		}
		j.Files[f.file] = original
	}
	for folder := path.Dir(f.file); folder != path.Dir(folder); folder = path.Dir(folder) {
		if _, err := os.Lstat(j.path(folder)); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		j.Folders = append(j.Folders, folder)
	}
	if err := j.save(); err != nil {
		return err
	}
	change := Change{Path: file, content: content, isSecret: f.isSecret}
	if err := change.apply(); err != nil {
		return err
	}
	j.changes = append(j.changes, change)
	return nil
}

// restoreExcept restores all recorded files but those in keep, and removes the recorded directories
// that are then empty.
func (j *journal) restoreExcept(keep map[string]bool) error {
	var errs []error
	// The copy of the CA goes last, because the other files name it.
	files := slices.Sorted(maps.Keys(j.Files))
	if i := slices.IndexFunc(files, func(file string) bool { return path.Base(file) == managedCAFile }); i >= 0 {
		files = slices.Concat(files[:i], files[i+1:], files[i:i+1])
	}
	for _, file := range files {
		if keep[file] || (len(errs) > 0 && path.Base(file) == managedCAFile) {
			continue
		}
		if err := j.restoreFile(file); err != nil {
			errs = append(errs, fmt.Errorf("restore %s: %w", file, err))
		} else {
			delete(j.Files, file)
		}
	}
	// Even an empty folder hides containerd's default one. Children sort after their parents.
	slices.Sort(j.Folders)
	var remaining []string
	for _, folder := range slices.Backward(j.Folders) {
		if err := os.Remove(j.path(folder)); err != nil && !errors.Is(err, fs.ErrNotExist) { // it is not empty
			remaining = append(remaining, folder)
		}
	}
	j.Folders = remaining
	return errors.Join(append(errs, j.save())...)
}

// restoreFile removes the managed fragment from a file. It keeps any edits that others made after the
// fragment was installed.
func (j *journal) restoreFile(file string) error {
	original := j.Files[file]
	change := Change{Path: j.path(file)}
	current, err := readFileIfExists(change.Path)
	if err != nil || !hasManagedFragment(current) {
		return err
	}
	if change.content, _, err = removeFragments(current); err != nil {
		return err
	}
	if rest, hadFragment, _ := removeFragments(original.Content); hadFragment && bytes.Equal(rest, change.content) {
		change.content = original.Content
	}
	change.mode, change.Removed = original.Mode, !original.Existed && len(change.content) == 0
	if change.Removed {
		err = os.Remove(change.Path) // Change.apply would also remove a folder that existed before
	} else {
		err = change.apply()
	}
	if err == nil {
		j.changes = append(j.changes, change)
	}
	return err
}
