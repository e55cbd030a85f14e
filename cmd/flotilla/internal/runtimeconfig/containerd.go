package runtimeconfig

import (
	"cmp"
	"fmt"
	"path"
	"path/filepath"
	"slices"

	"github.com/pelletier/go-toml/v2"
)

// DefaultContainerdConfig is the path of the configuration file in containerd's own packages.
const DefaultContainerdConfig = "/etc/containerd/config.toml"

const defaultContainerdHostsDir = "/etc/containerd/certs.d"

// The plugin sections that have config_path in versions 1, 2 and 3 of config.toml.
const criSectionV1, criSectionV2, criSectionV3 = "cri", "io.containerd.grpc.v1.cri", "io.containerd.cri.v1.images"

// Diagnosis has the findings from containerd's configuration files about its directory of hosts.toml files. They cannot
// show that pulls use the directory: that also depends on containerd's version, and on when it was started.
type Diagnosis struct {
	HostsDir string // absolute path on the machine
	Problem  string // why pulls by Kubernetes may ignore HostsDir, and what to change; "" if nothing was found
	IsFatal  bool   // Problem holds for every version of containerd
}

// containerdConfig is config.toml, or a file that it imports.
type containerdConfig struct {
	file    string // path on the machine
	version int64  // of the file's format
	tree    map[string]any
}

// diagnoseContainerd reads containerd's configuration file below root. As in containerd, a config_path in an
// imported file takes precedence, and the last import wins.
func diagnoseContainerd(root, file string) (Diagnosis, error) {
	text, err := readFileIfExists(filepath.Join(root, file))
	if err != nil {
		return Diagnosis{}, err
	}
	main := containerdConfig{file: file}
	defaultDir := path.Join(path.Dir(file), "certs.d")
	if toml.Unmarshal(text, &main.tree) != nil {
		return Diagnosis{HostsDir: defaultDir, Problem: main.describeProblem("cannot be read", defaultDir)}, nil
	}
	main.version, _ = main.tree["version"].(int64)
	imports, err := main.readImports(root)
	if err != nil {
		return Diagnosis{}, err
	}
	d := main.diagnoseConfigPath(defaultDir)
	for _, imported := range imports {
		_, registry := imported.findRegistrySettings()
		switch {
		case registry["config_path"] != nil || (registry["mirrors"] != nil && d.Problem != ""):
			d = imported.diagnoseConfigPath(defaultDir)
		case d.Problem == "" && main.version < 3 && lookupTree(imported.tree, "plugins", main.section()) != nil:
			d.Problem = imported.describeProblem("is missing, and in containerd 1 that file replaces the whole section", d.HostsDir)
		}
	}
	if main.disablesCRI() {
		d.IsFatal, d.Problem = true, file+" disables the CRI, so it does not belong to the containerd of Kubernetes: give the agent the right file "+
			"with --containerd-config (chart: machines.containerd.directory)\nTalos allows no agent: "+
			"set machines.enabled=false, and apply the patch that flotilla mirror config talos prints"
	}
	return d, nil
}

// ReadPauseImage returns the image of pod sandboxes that containerd's configuration names, or "" if it names none
// or cannot be read.
func (m Managed) ReadPauseImage() (name string) {
	main := containerdConfig{file: m.ConfigFile}
	text, _ := readFileIfExists(filepath.Join(m.Root, m.ConfigFile))
	_ = toml.Unmarshal(text, &main.tree)
	imports, _ := main.readImports(m.Root)
	for _, c := range slices.Insert(imports, 0, main) {
		old, _ := lookupTree(c.tree, "plugins", criSectionV2, "sandbox_image").(string)
		current, _ := lookupTree(c.tree, "plugins", criSectionV3, "pinned_images", "sandbox").(string)
		name = cmp.Or(old, current, name)
	}
	return name
}

// readImports returns the files that c imports, directly or through others, in containerd's order: breadth
// first, and each file once. It leaves out those that cannot be parsed, with which containerd does not start.
func (c containerdConfig) readImports(root string) (all []containerdConfig, err error) {
	isSeen := map[string]bool{c.file: true}
	for queue := c.listImportedFiles(root); len(queue) > 0; queue = queue[1:] {
		imported := containerdConfig{file: queue[0], version: c.version}
		if isSeen[imported.file] {
			continue
		}
		isSeen[imported.file] = true
		text, err := readFileIfExists(filepath.Join(root, imported.file))
		if err != nil {
			return nil, err
		}
		if toml.Unmarshal(text, &imported.tree) != nil {
			continue
		}
		if version, ok := imported.tree["version"].(int64); ok {
			imported.version = version
		}
		all = append(all, imported)
		queue = append(queue, imported.listImportedFiles(root)...)
	}
	return all, nil
}

// listImportedFiles returns the paths on the machine that c itself imports. Relative ones begin at c's directory.
func (c containerdConfig) listImportedFiles(root string) (all []string) {
	for _, pattern := range listStrings(c.tree["imports"]) {
		if !path.IsAbs(pattern) {
			pattern = path.Join(path.Dir(c.file), pattern)
		}
		files, _ := filepath.Glob(filepath.Join(root, path.Clean(pattern))) // containerd does not start with a malformed pattern
		for _, file := range files {
			onMachine, _ := filepath.Rel(filepath.Join(root, "/"), file) // the pattern began with root
			all = append(all, path.Join("/", filepath.ToSlash(onMachine)))
		}
	}
	return all
}

func (c containerdConfig) disablesCRI() bool {
	return slices.ContainsFunc(listStrings(c.tree["disabled_plugins"]), func(name string) bool {
		return name == criSectionV1 || name == criSectionV2 || name == criSectionV3
	})
}

// section returns the plugin section in which every containerd that accepts the file reads config_path. A file
// of version 1 without such a section should become one of version 2.
func (c containerdConfig) section() string {
	switch {
	case c.version >= 3:
		return criSectionV3
	case c.version < 2 && lookupTree(c.tree, "plugins", criSectionV1) != nil:
		return criSectionV1
	}
	return criSectionV2
}

// findRegistrySettings returns the table "registry" and its section. containerd 2 also reads a newer section than
// the file's version has, unless an older one replaces it.
func (c containerdConfig) findRegistrySettings() (section string, settings map[string]any) {
	sections := []string{criSectionV1, criSectionV2, criSectionV3}
	for _, section := range sections[slices.Index(sections, c.section()):] {
		if settings, ok := lookupTree(c.tree, "plugins", section, "registry").(map[string]any); ok {
			return section, settings
		}
	}
	return "", nil
}

// diagnoseConfigPath judges the config_path of one file. containerd 1 has no directory by default. containerd 2
// reads a list, which is its default, only with settings such as discard_unpacked_layers.
func (c containerdConfig) diagnoseConfigPath(defaultDir string) Diagnosis {
	section, registry := c.findRegistrySettings()
	value, _ := registry["config_path"].(string)
	mirrors, _ := registry["mirrors"].(map[string]any)
	dirs := filepath.SplitList(value)
	d := Diagnosis{HostsDir: defaultDir}
	why := ""
	if len(dirs) > 0 && path.IsAbs(dirs[0]) && !slices.Contains(dirs, defaultDir) {
		d.HostsDir = dirs[0]
	}
	switch {
	case len(dirs) > 1:
		why = "lists two directories, of which containerd 2 may read neither"
	case len(dirs) == 0 || !path.IsAbs(dirs[0]):
		why = "is not set to a directory"
	case section != c.section() || (c.version < 2 && section != criSectionV1):
		why = "is in a section that containerd 1 ignores"
	default:
		return d
	}
	d.Problem = c.describeProblem(why, d.HostsDir)
	d.IsFatal = len(mirrors) > 0
	if d.IsFatal {
		d.Problem += "\ncontainerd refuses that beside registry.mirrors, so first move those to hosts.toml files; " +
			"GKE rewrites config.toml, so there use registryHosts in the node pool's containerd configuration"
	}
	return d
}

func (c containerdConfig) describeProblem(why, dir string) string {
	var version string
	if c.version < 2 && c.section() == criSectionV2 {
		version = "\n  version = 2"
	}
	return fmt.Sprintf("config_path in %s %s: Kubernetes may bypass the mesh until you set%s\n  [plugins.%q.registry]\n    config_path = %q",
		c.file, why, version, c.section(), dir)
}

// listStrings returns the strings in a decoded TOML array.
func listStrings(value any) (all []string) {
	items, _ := value.([]any)
	for _, item := range items {
		if text, ok := item.(string); ok {
			all = append(all, text)
		}
	}
	return all
}
