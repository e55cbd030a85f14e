package runtimeconfig

import (
	"fmt"
	"path"
	"path/filepath"
	"slices"

	"github.com/pelletier/go-toml/v2"
)

// DefaultContainerdConfig is the path of the configuration file in containerd's own packages.
const DefaultContainerdConfig = "/etc/containerd/config.toml"

const defaultContainerdHostsDir = "/etc/containerd/certs.d"

// readContainerdHostsDir reads containerd's configuration file below root, and returns the directory of
// hosts.toml files, with a warning if config_path is missing or unusable. As in containerd, a config_path in
// an imported file takes precedence, and the last import wins.
func readContainerdHostsDir(root, file string) (folder, warning string, err error) {
	config, err := readFileIfExists(filepath.Join(root, file))
	if err != nil {
		return "", "", err
	}
	var main struct{ Imports []string }
	_ = toml.Unmarshal(config, &main) // findContainerdHostsDir reports a file that cannot be parsed
	folder, warning = findContainerdHostsDir(file, config)
	for _, pattern := range main.Imports {
		if !path.IsAbs(pattern) {
			pattern = path.Join(path.Dir(file), pattern)
		}
		imports, _ := filepath.Glob(filepath.Join(root, pattern)) // containerd does not start with a malformed pattern
		for _, imported := range imports {
			if config, err = readFileIfExists(imported); err != nil {
				return "", "", err
			}
			if other, problem := findContainerdHostsDir(file, config); problem == "" {
				folder, warning = other, ""
			}
		}
	}
	return folder, warning, nil
}

// findContainerdHostsDir returns the directory in which containerd looks for hosts.toml files when Kubernetes
// pulls, given the path and text of config.toml. It also returns a warning if containerd may use no directory
// at all: containerd 1 has none by default, and containerd 2 ignores a list of two directories, although such
// a list is its default.
func findContainerdHostsDir(file string, config []byte) (folder, warning string) {
	var all map[string]any
	readable := toml.Unmarshal(config, &all) == nil
	section := "io.containerd.cri.v1.images"
	if version := all["version"]; version == int64(1) || version == int64(2) {
		section = "io.containerd.grpc.v1.cri"
	}
	var folders []string
	for _, name := range []string{section, "io.containerd.grpc.v1.cri", "io.containerd.cri.v1.images"} {
		if value, _ := lookupTree(all, "plugins", name, "registry", "config_path").(string); len(folders) == 0 {
			folders = filepath.SplitList(value)
		}
	}
	if len(folders) == 1 && path.IsAbs(folders[0]) {
		return folders[0], ""
	}
	folder, why := path.Join(path.Dir(file), "certs.d"), "is not set to a directory"
	switch {
	case !readable:
		why = "cannot be read"
	case len(folders) > 1:
		why = "lists two directories, and containerd 2 reads neither"
		if !slices.Contains(folders, folder) {
			folder = folders[0]
		}
	}
	warning = fmt.Sprintf("config_path in %s %s: Kubernetes may bypass the mesh until you set\n  [plugins.%q.registry]\n    config_path = %q",
		file, why, section, folder)
	if mirrors, _ := lookupTree(all, "plugins", section, "registry", "mirrors").(map[string]any); len(mirrors) > 0 {
		warning += "\ncontainerd refuses that beside registry.mirrors, so first move those to hosts.toml files"
	}
	return folder, warning
}
