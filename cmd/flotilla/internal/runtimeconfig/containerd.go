package runtimeconfig

import (
	"fmt"
	"path"
	"path/filepath"
	"slices"

	"github.com/pelletier/go-toml/v2"
)

const defaultContainerdHostsDir = "/etc/containerd/certs.d"

// findContainerdHostsDir returns the directory in which Kubernetes' pulls look for hosts.toml files,
// given the text of containerd's config.toml. It returns a warning if they may look nowhere:
// containerd 1 has no directory by default, and containerd 2 ignores a list of two, which is its
// default.
func findContainerdHostsDir(config []byte) (folder, warning string) {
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
	folder, why := defaultContainerdHostsDir, "is not set to a directory"
	switch {
	case !readable:
		why = "cannot be read"
	case len(folders) > 1:
		why = "lists two directories, and containerd 2 reads neither"
		if !slices.Contains(folders, folder) {
			folder = folders[0]
		}
	}
	warning = fmt.Sprintf("config_path in /etc/containerd/config.toml %s: Kubernetes may bypass the mesh until you set\n  [plugins.%q.registry]\n    config_path = %q",
		why, section, folder)
	if mirrors, _ := lookupTree(all, "plugins", section, "registry", "mirrors").(map[string]any); len(mirrors) > 0 {
		warning += "\ncontainerd refuses that beside registry.mirrors, so first move those to hosts.toml files"
	}
	return folder, warning
}
