package runtimeconfig

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"path"
	"path/filepath"
	"strings"
)

// Setup describes how a runtime should reach the mesh.
type Setup struct {
	Nodes      []*url.URL // in the order in which the runtime tries them; at least one
	Registries []string   // registry hosts as they appear in image references; "*" for all
	Only       bool       // the runtime never falls back to the registries themselves
	CAFile     string     // absolute path of the CA certificates for the nodes; "" for the system's
	CAPEM      string     // contents of CAFile, for runtimes that need a copy
}

// Fragment is the text that flotilla adds to one configuration file.
type Fragment struct {
	file      string // path relative to the root directory; "" if the runtime has no files
	parentKey string // top-level YAML key that the text belongs under; "" for the top level
	text      string
}

// Runtime is a program that pulls images through the mesh.
type Runtime struct {
	// Render returns the fragments for a setup, or an error if the runtime cannot express it.
	Render func(Setup) ([]Fragment, error)
	// RestartHint tells the user how to activate changed files; "" if no restart is needed.
	RestartHint string
	// Warning describes a setting on this machine that may make the runtime ignore the files.
	Warning string

	name  string
	files []string // glob patterns of all files that may contain fragments
}

// ErrUnknownRuntime is returned by Lookup for a name that is not supported.
var ErrUnknownRuntime = errors.New("unknown container runtime")

// Lookup returns the named runtime, as it is configured below the directory root.
func Lookup(name, root string) (Runtime, error) {
	hostsDir, warning := defaultContainerdHostsDir, ""
	if name == "containerd" {
		config, err := readFileIfExists(filepath.Join(root, "etc/containerd/config.toml"))
		if err != nil {
			return Runtime{}, err
		}
		hostsDir, warning = findContainerdHostsDir(config)
	}
	for _, runtime := range supportedRuntimes(hostsDir) {
		if runtime.name == name {
			runtime.Warning = warning
			return runtime, nil
		}
	}
	return Runtime{}, ErrUnknownRuntime
}

// HasFiles reports whether the runtime is configured through local files. Talos is not: it
// takes a patch through its API.
func (r Runtime) HasFiles() bool { return r.files != nil }

// supportedRuntimes lists all runtimes. containerd reads its hosts.toml files from hostsDir.
func supportedRuntimes(hostsDir string) []Runtime {
	return []Runtime{
		{
			name:   "containerd",
			files:  []string{path.Join(hostsDir, "*/hosts.toml")},
			Render: func(s Setup) ([]Fragment, error) { return renderHostsFiles(hostsDir, s), nil },
		},
		{
			name:   "docker",
			files:  []string{"etc/docker/certs.d/*/hosts.toml"},
			Render: func(s Setup) ([]Fragment, error) { return renderHostsFiles("etc/docker/certs.d", s), nil },
		},
		{
			name:   "podman",
			files:  []string{"etc/containers/registries.conf.d/flotilla.conf", "etc/containers/certs.d/*/ca.crt"},
			Render: renderPodman,
		},
		{
			name: "buildkit", files: []string{"etc/buildkit/buildkitd.toml"}, Render: renderBuildKit,
			RestartHint: "restart buildkitd",
		},
		{
			name:   "k3s",
			files:  []string{"etc/rancher/k3s/registries.yaml", "etc/rancher/k3s/config.yaml.d/flotilla.yaml"},
			Render: renderK3s, RestartHint: "restart k3s",
		},
		{name: "talos", Render: renderTalosPatch},
	}
}

// errNoWildcard is returned for the registry "*" by runtimes that have no default mirror.
var errNoWildcard = errors.New(`this client has no setting for all registries: list them instead of "*"`)

// quoteString quotes s in a form that is valid in both TOML and YAML.
func quoteString(s string) string {
	var b strings.Builder
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	_ = e.Encode(s) // encoding a string into memory cannot fail
	return strings.TrimSuffix(b.String(), "\n")
}

// renderHostsFiles returns one hosts.toml per registry. containerd tries the hosts in file order,
// and then the server, which is the registry itself unless the file names another.
func renderHostsFiles(folder string, s Setup) (all []Fragment) {
	for _, registry := range s.Registries {
		var b strings.Builder
		settings := func(indent string) {
			fmt.Fprintf(&b, "%scapabilities = [\"pull\", \"resolve\"]\n%sdial_timeout = \"1s\"\n", indent, indent)
			if s.CAFile != "" {
				fmt.Fprintf(&b, "%sca = %s\n", indent, quoteString(s.CAFile))
			}
		}
		if s.Only {
			fmt.Fprintf(&b, "server = %s\n", quoteString(s.Nodes[len(s.Nodes)-1].String()))
			settings("")
		}
		for _, node := range s.Nodes {
			fmt.Fprintf(&b, "[host.%s]\n", quoteString(node.String()))
			settings("  ")
		}
		if registry == "*" {
			registry = "_default"
		}
		all = append(all, Fragment{file: path.Join(folder, registry, "hosts.toml"), text: b.String()})
	}
	return all
}

// renderPodman returns a file for registries.conf.d, and the CA certificates for each node's
// directory. podman, buildah, skopeo and CRI-O try the mirrors first and then the location. With
// Setup.Only, the location is a node too.
func renderPodman(s Setup) ([]Fragment, error) {
	var b strings.Builder
	for _, registry := range s.Registries {
		if registry == "*" {
			return nil, errNoWildcard
		}
		location := func(node *url.URL) string {
			text := "location = " + quoteString(node.Host+"/"+strings.ReplaceAll(registry, ":", "_")) + "\n"
			if node.Scheme == "http" {
				text += "insecure = true\n"
			}
			return text
		}
		own, mirrors := "location = "+quoteString(registry)+"\n", s.Nodes
		if s.Only {
			last := len(s.Nodes) - 1
			own, mirrors = location(s.Nodes[last]), s.Nodes[:last]
		}
		fmt.Fprintf(&b, "[[registry]]\nprefix = %s\n%s", quoteString(registry), own)
		for _, node := range mirrors {
			fmt.Fprintf(&b, "[[registry.mirror]]\n%s", location(node))
		}
	}
	all := []Fragment{{file: "etc/containers/registries.conf.d/flotilla.conf", text: b.String()}}
	for _, node := range s.Nodes {
		if s.CAFile != "" && node.Scheme == "https" {
			all = append(all, Fragment{file: path.Join("etc/containers/certs.d", node.Host, "ca.crt"), text: s.CAPEM})
		}
	}
	return all, nil
}

func renderBuildKit(s Setup) ([]Fragment, error) {
	if s.Only {
		return nil, errors.New("--only: BuildKit always falls back to the registry itself")
	}
	var b strings.Builder
	var hosts []string
	for _, node := range s.Nodes {
		hosts = append(hosts, quoteString(node.Host))
	}
	for _, registry := range s.Registries {
		if registry == "*" {
			return nil, errNoWildcard
		}
		fmt.Fprintf(&b, "[registry.%s]\n  mirrors = [%s]\n", quoteString(registry), strings.Join(hosts, ", "))
	}
	for _, node := range s.Nodes {
		switch {
		case node.Scheme == "http":
			fmt.Fprintf(&b, "[registry.%s]\n  http = true\n", quoteString(node.Host))
		case s.CAFile != "":
			fmt.Fprintf(&b, "[registry.%s]\n  ca = [%s]\n", quoteString(node.Host), quoteString(s.CAFile))
		}
	}
	return []Fragment{{file: "etc/buildkit/buildkitd.toml", text: b.String()}}, nil
}

// renderK3s returns registries.yaml, from which K3s generates hosts.toml files. Setup.Only needs a
// second file, because it is a flag of K3s.
func renderK3s(s Setup) ([]Fragment, error) {
	const file = "etc/rancher/k3s/registries.yaml"
	var mirrors, configs strings.Builder
	for _, registry := range s.Registries {
		fmt.Fprintf(&mirrors, "%s:\n  endpoint:\n", quoteString(registry))
		for _, node := range s.Nodes {
			fmt.Fprintf(&mirrors, "    - %s\n", quoteString(node.String()))
		}
	}
	all := []Fragment{{file: file, parentKey: "mirrors", text: mirrors.String()}}
	for _, node := range s.Nodes {
		if s.CAFile != "" && node.Scheme == "https" {
			fmt.Fprintf(&configs, "%s:\n  tls:\n    ca_file: %s\n", quoteString(node.Host), quoteString(s.CAFile))
		}
	}
	if configs.Len() > 0 {
		all = append(all, Fragment{file: file, parentKey: "configs", text: configs.String()})
	}
	if s.Only {
		all = append(all, Fragment{file: "etc/rancher/k3s/config.yaml.d/flotilla.yaml", text: "disable-default-registry-endpoint: true\n"})
	}
	return all, nil
}

// renderTalosPatch returns a patch for the machine configuration, because Talos has no files to
// edit.
func renderTalosPatch(s Setup) ([]Fragment, error) {
	var documents []string
	for _, registry := range s.Registries {
		var b strings.Builder
		fmt.Fprintf(&b, "apiVersion: v1alpha1\nkind: RegistryMirrorConfig\nname: %s\nendpoints:\n", quoteString(registry))
		for _, node := range s.Nodes {
			fmt.Fprintf(&b, "  - url: %s\n", quoteString(node.String()))
		}
		if s.Only {
			b.WriteString("skipFallback: true\n")
		}
		documents = append(documents, b.String())
	}
	for _, node := range s.Nodes {
		if s.CAFile != "" && node.Scheme == "https" {
			documents = append(documents, fmt.Sprintf("apiVersion: v1alpha1\nkind: RegistryTLSConfig\nname: %s\nca: %s\n", quoteString(node.Host), quoteString(s.CAPEM)))
		}
	}
	return []Fragment{{text: strings.Join(documents, "---\n")}}, nil
}
