package runtimeconfig

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// maxFileSize bounds a configuration file. Real ones are far smaller.
const maxFileSize = 1 << 20

// Change is a file that is written or removed.
type Change struct {
	Path    string `json:"file"`
	Removed bool   `json:"removed"`

	content  []byte
	isSecret bool        // the content has a password
	mode     fs.FileMode // permissions to set; zero keeps those of an existing file
}

// Install replaces the fragments in the runtime's files below root; without fragments it
// removes them all. Every file is checked before the first is written. If a write fails,
// Install returns the changes that were made until then.
func (r Runtime) Install(root string, fragments []Fragment) ([]Change, error) {
	changes, err := planChanges(root, r, fragments)
	if err != nil {
		return nil, err
	}
	done := []Change{}
	for _, change := range changes {
		if err := change.apply(); err != nil {
			return done, err
		}
		done = append(done, change)
	}
	return done, nil
}

// planChanges computes the file changes that replace all installed fragments of a runtime below
// root. It writes nothing.
func planChanges(root string, runtime Runtime, fragments []Fragment) ([]Change, error) {
	wanted := map[string][]Fragment{}
	for _, pattern := range runtime.files {
		found, err := filepath.Glob(filepath.Join(root, pattern))
		if err != nil {
			return nil, err
		}
		for _, file := range found {
			wanted[file] = nil
		}
	}
	for _, f := range fragments {
		file := resolveHostFile(filepath.Join(root, f.file))
		wanted[file] = append(wanted[file], f)
	}
	var changes []Change
	for _, file := range slices.Sorted(maps.Keys(wanted)) {
		old, err := readFileIfExists(file)
		if err != nil {
			return nil, err
		}
		content, had, err := removeFragments(old)
		if isJSON(file) {
			content, had = removeLogins(old)
		}
		isSecret := false
		for _, f := range wanted[file] {
			isSecret = isSecret || f.isSecret
			if err == nil {
				content, err = addFragment(content, f)
			}
		}
		if err == nil && len(old) == 0 && len(content) > 0 {
			err = checkNoShadowedCertificates(file)
		}
		if err != nil {
			return nil, fmt.Errorf("%s %w; nothing was changed", file, err)
		}
		if !isInstalled(old, content) || (isSecret && isReadableByOthers(file)) {
			changes = append(changes, Change{Path: file, content: content, isSecret: isSecret, Removed: had && len(content) == 0})
		}
	}
	return changes, nil
}

func isReadableByOthers(file string) bool {
	info, err := os.Stat(file)
	return err == nil && info.Mode().Perm()&0o077 != 0
}

// resolveHostFile returns the path to use for a file in a directory named HOST:PORT. If a directory
// HOST_PORT_ exists, containerd prefers it, so the file goes there.
func resolveHostFile(file string) string {
	folder, name := filepath.Split(file)
	host := filepath.Base(folder)
	other := filepath.Join(filepath.Dir(filepath.Clean(folder)), strings.Replace(host, ":", "_", 1)+"_")
	if !strings.Contains(host, ":") {
		return file
	}
	if _, err := os.Stat(other); err != nil {
		return file
	}
	return filepath.Join(other, name)
}

// checkNoShadowedCertificates refuses a new hosts.toml next to certificate files, which containerd
// reads only while there is no hosts.toml.
func checkNoShadowedCertificates(file string) error {
	if filepath.Base(file) != "hosts.toml" {
		return nil
	}
	if found := findCertificateFile(filepath.Dir(file)); found != "" {
		return fmt.Errorf("would disable %s, which is read only if there is no hosts.toml: create a hosts.toml that refers to it first", found)
	}
	return nil
}

// findCertificateFile returns a certificate that containerd would read from a folder, or "".
func findCertificateFile(folder string) string {
	for _, kind := range []string{"*.crt", "*.cert"} {
		if found, _ := filepath.Glob(filepath.Join(folder, kind)); len(found) > 0 {
			return found[0]
		}
	}
	return ""
}

// readFileIfExists reads a file of up to maxFileSize bytes. It returns nil for a missing file.
func readFileIfExists(file string) ([]byte, error) {
	f, err := os.Open(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxFileSize+1))
	if err == nil && len(b) > maxFileSize {
		err = fmt.Errorf("%s has more than %d bytes", file, maxFileSize)
	}
	return b, err
}

// apply removes the file or replaces it atomically, because the runtime may read it at any moment.
func (c Change) apply() error {
	if c.Removed {
		if err := os.Remove(c.Path); err != nil {
			return err
		}
		// Even an empty folder hides containerd's default one.
		if folder := filepath.Dir(c.Path); filepath.Base(c.Path) == "hosts.toml" || filepath.Base(filepath.Dir(folder)) == "certs.d" {
			_ = os.Remove(folder) // fails unless the directory is empty
		}
		return nil
	}
	path := c.Path
	mode := fs.FileMode(0o644)
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	if info, err := os.Stat(path); err == nil {
		mode = info.Mode().Perm()
	}
	mode = cmp.Or(c.mode, mode)
	folderMode := fs.FileMode(0o755)
	if c.isSecret {
		mode &= 0o600
	}
	if isJSON(path) { // it is in a home directory
		folderMode = 0o700
	}
	if err := os.MkdirAll(filepath.Dir(path), folderMode); err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(path), ".flotilla-*")
	if err != nil {
		return err
	}
	_, err = f.Write(c.content)
	err = errors.Join(err, f.Chmod(mode), f.Sync(), f.Close())
	if err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		_ = os.Remove(f.Name())
	}
	return err
}
