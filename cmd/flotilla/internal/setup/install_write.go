package setup

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/internal/durable"
)

type owner struct{ uid, gid int }

// fileWrite is the next content of a file on the machine.
type fileWrite struct {
	path  string
	text  string
	mode  fs.FileMode
	owner owner
	flag  string // the flag of serve that names the file, if any
}

// save replaces the file atomically. It has its owner and mode before it has its name, whatever the umask is.
func (w fileWrite) save() error {
	dir := filepath.Dir(w.path)
	f, err := os.CreateTemp(dir, "."+filepath.Base(w.path)+".*")
	if err != nil {
		return err
	}
	err = durable.WriteAndRename(f, w.path, func(to io.Writer) error {
		_, err := io.WriteString(to, w.text)
		return errors.Join(err, f.Chown(w.owner.uid, w.owner.gid), f.Chmod(w.mode))
	})
	if err != nil {
		return err
	}
	return durable.SyncFolder(dir)
}

// isInPlaceWithOtherRights reports whether the path is a file with another owner or mode. A link is the user's choice.
func (w fileWrite) isInPlaceWithOtherRights() bool {
	info, err := os.Lstat(w.path)
	return err == nil && info.Mode().IsRegular() && (info.Mode().Perm() != w.mode || readOwner(info) != w.owner)
}

// validatePlan checks the settings as they will be, with temporary copies of the new files. The copies are beside the
// environment file, because the service cannot see /tmp, and the relative paths of the document start there.
func (in *installation) validatePlan(ctx context.Context) error {
	settings := maps.Clone(in.settings)
	writes := slices.Clone(in.writes)
	if in.secret != nil {
		writes = append(writes, *in.secret)
		settings[in.secret.flag] = in.secret.path
	}

	prefix := ".install-" + rand.Text() + "-"
	copies := map[string]string{}
	for _, w := range writes {
		copies[w.path] = in.locate(prefix + filepath.Base(w.path))
	}
	defer func() {
		for _, path := range copies {
			_ = os.Remove(path)
		}
	}()

	for _, w := range writes {
		isUsed := settings[w.flag] == w.path || in.variables[cli.EnvVarName(w.flag)] == w.path
		if isUsed {
			settings[w.flag] = copies[w.path]
		}
		if w.flag == "apply" {
			w.text = redirectReferences(w.text, filepath.Dir(w.path), copies)
		}
		w.path = copies[w.path]
		if err := w.save(); err != nil {
			return err
		}
	}

	flags := []string{"--strict"}
	for flag, value := range settings {
		if value != "" {
			flags = append(flags, "--"+flag+"="+value)
		}
	}
	_, warnings, err := in.validate(ctx, flags...)
	if err != nil {
		message := strings.ReplaceAll(err.Error(), prefix, "")
		if strings.Contains(message, "From: ") {
			message += "\n" + referenceAdvice
		}
		return errors.New("the node could not start on this machine: " + message)
	}
	for _, warning := range warnings {
		in.Warnings = append(in.Warnings, strings.ReplaceAll(warning, prefix, ""))
	}
	return nil
}

// writePlan writes the secret after the settings. With the secret alone, a node would create an open mesh.
func (in *installation) writePlan() error {
	writes := in.writes
	if len(in.settings) > 0 {
		w, err := in.prepareEnvFile()
		if err != nil {
			return err
		}
		writes = append(writes, w)
	}
	if in.secret != nil {
		if err := in.createDataDir(); err != nil {
			return err
		}
		writes = append(writes, *in.secret)
	}

	for _, w := range writes {
		if err := w.save(); err != nil {
			return err
		}
		in.Written = append(in.Written, w.path)
	}
	return durable.WriteFile(in.locate(recordFile), []byte(encodeJSON(in.record)))
}

func (in *installation) createDataDir() error {
	err := os.Mkdir(in.dataDir(), 0o700)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return os.Lchown(in.dataDir(), in.user.uid, in.user.gid)
}

// prepareEnvFile keeps the file's owner and mode, because it may hold the key of a bucket.
func (in *installation) prepareEnvFile() (fileWrite, error) {
	path, err := filepath.EvalSymlinks(in.envFile)
	if err != nil {
		return fileWrite{}, err
	}
	info, err := os.Stat(path)
	if err != nil {
		return fileWrite{}, err
	}
	content, err := os.ReadFile(path)
	if err != nil {
		return fileWrite{}, err
	}
	return fileWrite{path: path, text: replaceSettings(string(content), in.settings), mode: info.Mode().Perm(), owner: readOwner(info)}, nil
}

// replaceSettings removes the lines of these settings from an environment file, and appends those that have a value.
func replaceSettings(text string, settings map[string]string) string {
	lines := strings.Split(strings.TrimSuffix(text, "\n"), "\n")
	for _, flag := range slices.Sorted(maps.Keys(settings)) {
		variable := cli.EnvVarName(flag)
		lines = slices.DeleteFunc(lines, func(line string) bool {
			name, _, _ := strings.Cut(line, "=")
			return strings.TrimSpace(name) == variable
		})
		if settings[flag] == "" {
			continue
		}

		if len(lines) > 0 && strings.HasSuffix(lines[len(lines)-1], `\`) {
			lines = append(lines, "") // systemd would join the setting to the continued line
		}
		lines = append(lines, variable+"="+settings[flag])
	}
	return strings.Join(lines, "\n") + "\n"
}
