package systemd

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// Unit holds the [Service] section of a unit and its drop-ins: the values of each directive, in
// order.
type Unit map[string][]string

// searchPath returns the unit directories in order of precedence. As in systemd, SYSTEMD_UNIT_PATH replaces
// the standard directories, or is prepended to them if it ends with a colon.
func searchPath() []string {
	standard := []string{"/etc/systemd/system", "/run/systemd/system", "/usr/local/lib/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"}
	custom := filepath.SplitList(os.Getenv("SYSTEMD_UNIT_PATH"))
	if len(custom) > 0 && custom[len(custom)-1] != "" {
		return custom
	}
	return append(slices.DeleteFunc(custom, func(dir string) bool { return dir == "" }), standard...)
}

// LoadUnit reads an installed unit, such as "flotilla.service". It needs no running systemd. The
// result is empty if there is no such unit.
func LoadUnit(name string) Unit {
	main := ""
	dropIns := map[string]string{}
	for _, dir := range slices.Backward(searchPath()) {
		if _, err := os.Stat(filepath.Join(dir, name)); err == nil {
			main = filepath.Join(dir, name)
		}
		files, _ := filepath.Glob(filepath.Join(dir, name+".d", "*.conf"))
		for _, file := range files {
			dropIns[filepath.Base(file)] = file
		}
	}
	u := Unit{}
	if main == "" {
		return u
	}
	u.mergeDirectivesFromFile(main)
	for _, base := range slices.Sorted(maps.Keys(dropIns)) {
		u.mergeDirectivesFromFile(dropIns[base])
	}
	return u
}

// word matches one value of a directive, in which quotes protect spaces.
var word = regexp.MustCompile(`("[^"]*"|'[^']*'|[^\s"'])+`)

// mergeDirectivesFromFile adds the directives of one file. An empty assignment clears the earlier values.
func (u Unit) mergeDirectivesFromFile(path string) {
	text, _ := os.ReadFile(path) // systemd skips a drop-in that it cannot read, too
	unquote := strings.NewReplacer(`"`, "", `'`, "")
	section := ""
	for line := range strings.Lines(strings.ReplaceAll(string(text), "\\\n", " ")) {
		line = strings.TrimSpace(line)
		if strings.HasPrefix(line, "[") {
			section = line
		}
		key, value, ok := strings.Cut(line, "=")
		key = strings.TrimSpace(key)
		if !ok || section != "[Service]" {
			continue
		}
		words := word.FindAllString(value, -1)
		if len(words) == 0 {
			delete(u, key)
		}
		for _, w := range words {
			u[key] = append(u[key], unquote.Replace(w))
		}
	}
}

// Value returns the last value of a directive, or "".
func (u Unit) Value(directive string) string {
	if values := u[directive]; len(values) > 0 {
		return values[len(values)-1]
	}
	return ""
}

// ReadEnvironment returns the variables of the service, with any quotes that its files have around a value. It
// omits files that it cannot read, and values with a specifier such as %d, which only systemd can expand.
func (u Unit) ReadEnvironment() map[string]string {
	env := map[string]string{}
	for _, variable := range u["Environment"] {
		if name, value, _ := strings.Cut(variable, "="); !strings.Contains(strings.TrimSuffix(value, "%"), "%") {
			env[name] = value
		}
	}
	for _, file := range u["EnvironmentFile"] {
		text, _ := os.ReadFile(strings.TrimPrefix(file, "-"))
		for line := range strings.Lines(string(text)) {
			if name, value, ok := strings.Cut(line, "="); ok && !strings.ContainsAny(name, "#;") {
				env[strings.TrimSpace(name)] = strings.TrimSpace(value)
			}
		}
	}
	return env
}

// Unquote returns a value of an environment file without the blanks and the pair of quotes around it.
func Unquote(value string) string {
	value = strings.TrimSpace(value)
	for _, quote := range []string{`"`, `'`} {
		if len(value) > 1 && strings.HasPrefix(value, quote) && strings.HasSuffix(value, quote) {
			return value[1 : len(value)-1]
		}
	}
	return value
}

// ReadsEnvironmentFile reports whether the service gets its environment from the file at path.
func (u Unit) ReadsEnvironmentFile(path string) bool {
	file, err := os.Stat(path)
	return err == nil && slices.ContainsFunc(u["EnvironmentFile"], func(name string) bool {
		other, err := os.Stat(strings.TrimPrefix(name, "-"))
		return err == nil && os.SameFile(file, other)
	})
}

// ManagedDirs returns the writable directories that systemd creates when it starts the service.
func (u Unit) ManagedDirs() (dirs []string) {
	for directive, parent := range map[string]string{
		"StateDirectory": "/var/lib", "LogsDirectory": "/var/log", "CacheDirectory": "/var/cache", "RuntimeDirectory": "/run",
	} {
		for _, name := range u[directive] {
			name, _, _ = strings.Cut(name, ":")
			dirs = append(dirs, filepath.Join(parent, name))
		}
	}
	return dirs
}

// IsHidden reports whether ProtectHome= or PrivateTmp= hides the absolute path from the service, and
// returns that directive.
func (u Unit) IsHidden(path string) (directive string, isHidden bool) {
	if IsWithin(path, u.listPaths("BindPaths", "BindReadOnlyPaths")...) {
		return "", false
	}
	isOn := func(directive string) bool {
		return slices.Contains([]string{"yes", "true", "on", "1", "tmpfs"}, u.Value(directive))
	}
	path = resolveLinks(path)
	switch {
	case isOn("ProtectHome") && IsWithin(path, "/home", "/root", "/run/user"):
		return "ProtectHome", true
	case isOn("PrivateTmp") && IsWithin(path, "/tmp", "/var/tmp"):
		return "PrivateTmp", true
	}
	return "", false
}

// IsReadOnly reports whether ProtectSystem=strict keeps the service from writing to the absolute path.
func (u Unit) IsReadOnly(path string) bool {
	if u.Value("ProtectSystem") != "strict" || IsWithin(path, "/dev", "/proc") {
		return false
	}
	writable := append(u.ManagedDirs(), u.listPaths("ReadWritePaths", "ReadWriteDirectories", "BindPaths")...)
	return !slices.ContainsFunc(writable, func(dir string) bool { return IsWithin(resolveLinks(path), resolveLinks(dir)) })
}

// listPaths returns the paths of the directives as the service sees them, without the prefixes - and
// +. A bind mount has the form SOURCE[:DESTINATION[:OPTIONS]].
func (u Unit) listPaths(directives ...string) (paths []string) {
	for _, directive := range directives {
		for _, value := range u[directive] {
			parts := strings.Split(strings.TrimLeft(value, "-+"), ":")
			paths = append(paths, parts[min(1, len(parts)-1)])
		}
	}
	return paths
}

// resolveLinks follows the symbolic links in the part of path that exists.
func resolveLinks(path string) string {
	path = filepath.Clean(path)
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		return resolved
	}
	if parent := filepath.Dir(path); parent != path {
		return filepath.Join(resolveLinks(parent), filepath.Base(path))
	}
	return path
}

// IsWithin reports whether path is one of dirs, or below one.
func IsWithin(path string, dirs ...string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool {
		rel, err := filepath.Rel(dir, path)
		return err == nil && filepath.IsLocal(rel)
	})
}
