package runtimeconfig

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// Findings says how a setup affects the settings that others have made on a machine.
type Findings struct {
	// Conflicts are reasons not to install the setup: it would defeat a setting, or a setting it.
	Conflicts []string
	// Warnings are changes in behaviour that the operator may not expect.
	Warnings []string
}

// inheritedSettings are a registry's existing settings that its fragment would hide, and so repeats.
// The tags are those of podman's registries.conf.
type inheritedSettings struct {
	Prefix       string            `toml:"prefix"`
	Location     string            `toml:"location"` // where the runtime finds the registry
	IsInsecure   bool              `toml:"insecure"` // plain HTTP and unverified certificates are allowed
	IsBlocked    bool              `toml:"blocked"`
	IsDigestOnly bool              `toml:"mirror-by-digest-only"`
	Mirrors      []inheritedMirror `toml:"mirror"`

	file string // where the settings are
}

// inheritedMirror is another mirror of a registry, which the runtime tries after the nodes.
type inheritedMirror struct {
	Location       string `toml:"location"`
	IsInsecure     bool   `toml:"insecure"`
	PullFromMirror string `toml:"pull-from-mirror"`
}

// inspection is one comparison of a setup with the files below root. It may change the setup.
type inspection struct {
	Setup
	Findings
	root string
}

// Inspect compares a setup with the runtime's existing settings below root. It returns the setup to
// render, which repeats the settings that would otherwise be lost. It may also have other registries:
// fewer if some are blocked, and more if "*" would hide the settings of some.
func (r Runtime) Inspect(root string, s Setup) (Setup, Findings) {
	in := &inspection{Setup: s, root: root}
	in.Registries = slices.Clone(s.Registries)
	in.inherited = map[string]inheritedSettings{}
	if r.inspect != nil {
		r.inspect(in)
	}
	if r.readsCAFile && slices.ContainsFunc(s.Nodes, s.hasCA) {
		in.inspectCAFile()
	}
	if len(s.TakenOver) > 0 && !r.canPush {
		in.warnf("%s applies this configuration only to pulls: for pushes to %s, point the name at the mesh in DNS (see docs/guides/mirror/mirror-migration.md)",
			r.name, strings.Join(s.TakenOver, ", "))
	}
	return in.Setup, in.Findings
}

// inspectCAFile warns if the CA file is not at the same path below root, as with a mounted machine image.
func (in *inspection) inspectCAFile() {
	if _, err := os.Lstat(in.path(in.CAFile)); err != nil {
		in.warnf("the client will read %s in its own file system: copy the file to %s", in.CAFile, in.path(in.CAFile))
	}
}

func (f *Findings) warnf(format string, args ...any) {
	f.Warnings = append(f.Warnings, fmt.Sprintf(format, args...))
}

func (f *Findings) conflictf(format string, args ...any) {
	f.Conflicts = append(f.Conflicts, fmt.Sprintf(format, args...))
}

// path returns the path of a file of the runtime, for reading and for messages.
func (in *inspection) path(file string) string { return filepath.Join(in.root, file) }

// readForeignSettings decodes the file at path, leaving out the fragments that flotilla wrote. A missing file
// has no settings. An unreadable file is recorded as a conflict.
func (in *inspection) readForeignSettings(path string, unmarshal func([]byte, any) error, into any) {
	text, err := readFileIfExists(path)
	if err == nil {
		text, _, err = removeFragments(text)
	}
	if err == nil && len(strings.TrimSpace(string(text))) > 0 {
		err = unmarshal(text, into)
	}
	if err != nil {
		in.conflictf("%s cannot be read, so the effect on its settings is unknown: %v", path, err)
	}
}
