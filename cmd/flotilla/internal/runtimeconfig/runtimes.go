package runtimeconfig

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Setup describes how a runtime should reach the mesh.
type Setup struct {
	Nodes      []*url.URL // in the order in which the runtime tries them; at least one
	Registries []string   // registry hosts as they appear in image references; "*" for all
	Only       bool       // the runtime never falls back to the registries themselves
	CAFile     string     // absolute path of the CA certificates for the nodes; "" for the system's
	CAPEM      string     // contents of CAFile, for runtimes that need a copy

	// AddressCounts has the number of IP addresses of each node's host name, where that is known.
	AddressCounts map[string]int

	// Username and Password are the runtime's account at the mesh; "" for none.
	Username, Password string
	// Referrers lets containerd ask the nodes for referrers. Versions before 2.2 reject such a file.
	Referrers bool
	// TakenOver lists those Registries that the mesh has replaced. The runtime never falls back to
	// them, and pushes their images to the mesh if it can.
	TakenOver []string
	// Unprefixed is the registry in TakenOver whose repositories have the same names in the mesh, or "".
	Unprefixed string
	// Name is the one of Registries that means the mesh's own repositories, or "". It has no fallback, unless
	// NameIsCentre is set: a site must be able to get its own image from its centre.
	Name         string
	NameIsCentre bool
	// MeshOnly lists further Registries to which Only applies.
	MeshOnly []string
	// SkipVerify makes containerd and Docker accept any certificate from the nodes.
	SkipVerify bool
	// ContainerdMajor is the major version of containerd, or 0 if that is unknown.
	ContainerdMajor int

	inherited map[string]inheritedSettings // by registry; set by Runtime.Inspect
}

var registryHost = regexp.MustCompile(`^([a-z0-9]([a-z0-9.-]*[a-z0-9])?(:[0-9]{1,5})?|\*)$`)

// IsRegistryHost reports whether text is a registry host with an optional port, or "*". Only such
// text may be in Setup.Registries, because it becomes the name of a directory.
func IsRegistryHost(text string) bool { return registryHost.MatchString(text) }

func (s Setup) isTakenOver(registry string) bool { return slices.Contains(s.TakenOver, registry) }

// hasFallback reports whether the runtime asks the registry itself if no node can serve an image.
func (s Setup) hasFallback(registry string) bool {
	return !s.Only && (registry != s.Name || s.NameIsCentre) && !s.isTakenOver(registry) && !slices.Contains(s.MeshOnly, registry)
}

// meshPath returns the path of a registry's repositories in the mesh, with a leading slash, or "".
func (s Setup) meshPath(registry string) string {
	if registry == s.Unprefixed || registry == s.Name {
		return ""
	}
	return "/" + oci.EscapeHost(registry)
}

// hasCA reports whether the runtime needs Setup.CAFile for a node.
func (s Setup) hasCA(node *url.URL) bool { return s.CAFile != "" && node.Scheme == "https" }

func (s Setup) hasIPv6Node() bool { return slices.ContainsFunc(s.Nodes, isIPv6Node) }

func isIPv6Node(node *url.URL) bool { return strings.HasPrefix(node.Host, "[") }

// imageHostName matches the host names that the library of podman and CRI-O accepts in the name of an image.
var imageHostName = regexp.MustCompile(`^[a-zA-Z0-9]+((\.|-+)[a-zA-Z0-9]+)*$`)

// checkNodesFitImageNames is for runtimes that put a mirror's host into the image's name. One invalid name
// fails the whole pull, before any mirror or the registry is tried.
func (s Setup) checkNodesFitImageNames() error {
	for _, node := range s.Nodes {
		if !imageHostName.MatchString(node.Hostname()) {
			return fmt.Errorf("%s cannot be part of an image's name, so every pull would fail: "+
				"give the nodes' host names with --node, without an IPv6 address, an underscore or a final dot", node.Host)
		}
	}
	return nil
}

// checkOneEntryPerHost is for runtimes that keep a node's settings under its host, and reject a repeated key.
func (s Setup) checkOneEntryPerHost() error {
	isSeen := map[string]bool{}
	for _, node := range s.Nodes {
		if isSeen[node.Host] {
			return fmt.Errorf("--node: this client cannot have settings for both http and https at %s: leave one out", node.Host)
		}
		isSeen[node.Host] = true
	}
	return nil
}

// basicCredentials returns the account in the encoding of HTTP Basic authentication.
func (s Setup) basicCredentials() string {
	return base64.StdEncoding.EncodeToString([]byte(s.Username + ":" + s.Password))
}

// Fragment is the text that flotilla adds to one configuration file.
type Fragment struct {
	file      string // path relative to the root directory; "" if the runtime has no files
	parentKey string // top-level YAML key that the text belongs under; "" for the top level
	text      string
	isSecret  bool // the text has a password, so only the owner may read the file
}

// Runtime is a program that pulls images through the mesh.
type Runtime struct {
	// Render returns the fragments for a setup, or an error if the runtime cannot express it.
	Render func(Setup) ([]Fragment, error)
	// RestartHint tells the user how to activate changed files; "" if no restart is needed.
	RestartHint string
	// ApplyHint tells the user what to do with the output, for a runtime without files.
	ApplyHint string
	// Warning describes a setting on this machine that may make the runtime ignore the files.
	Warning string

	name        string
	files       []string          // glob patterns of all files that may contain fragments
	inspect     func(*inspection) // reads the settings that the fragments affect; nil if there are none
	readsCAFile bool              // the fragments name Setup.CAFile, instead of holding a copy
	canPush     bool              // the fragments also direct the pushes for a registry that was taken over
}

// ErrUnknownRuntime is returned by Lookup for a name that is not supported.
var ErrUnknownRuntime = errors.New("unknown container runtime")

// Lookup returns the named runtime, as it is configured below the directory root.
func Lookup(name, root string) (Runtime, error) {
	containerd := Diagnosis{HostsDir: defaultContainerdHostsDir}
	if name == "containerd" {
		var err error
		if containerd, err = diagnoseContainerd(root, DefaultContainerdConfig); err != nil {
			return Runtime{}, err
		}
	}
	if _, err := os.Stat(filepath.Join(root, crioConfigDir)); err == nil && name == "podman" {
		name = "crio" // it reads the same files
	}
	for _, runtime := range supportedRuntimes(containerd.HostsDir) {
		if runtime.name == name {
			runtime.Warning = containerd.Problem
			return runtime, nil
		}
	}
	return Runtime{}, ErrUnknownRuntime
}

// HasFiles reports whether the runtime is configured through local files. Talos and OpenShift
// are configured through their APIs.
func (r Runtime) HasFiles() bool { return r.files != nil }

// supportedRuntimes lists all runtimes. containerd reads its hosts.toml files from hostsDir.
func supportedRuntimes(hostsDir string) []Runtime {
	podmanFiles := []string{podmanDropIn, "etc/containers/certs.d/*/ca.crt", podmanAuthFile}
	return []Runtime{
		{
			name:   "containerd",
			files:  []string{path.Join(hostsDir, "*/hosts.toml")},
			Render: func(s Setup) ([]Fragment, error) { return renderHostsFiles(hostsDir, s), nil },

			inspect: func(in *inspection) { in.inspectContainerd(hostsDir) }, canPush: true, readsCAFile: true,
		},
		{
			name:   "docker",
			files:  []string{dockerHostsDir + "/*/hosts.toml"},
			Render: func(s Setup) ([]Fragment, error) { return renderHostsFiles(dockerHostsDir, s), nil },

			inspect: (*inspection).inspectDocker, canPush: true, readsCAFile: true,
		},
		{name: "podman", files: podmanFiles, Render: renderPodman, inspect: (*inspection).inspectPodman},
		{
			name: "crio", files: podmanFiles, Render: renderPodman, inspect: (*inspection).inspectPodman,
			RestartHint: "run systemctl reload crio",
		},
		{
			name: "buildkit", files: []string{"etc/buildkit/buildkitd.toml"}, Render: renderBuildKit,
			inspect: (*inspection).inspectBuildKit, readsCAFile: true, RestartHint: "restart buildkitd",
		},
		k3s.newRuntime("restart k3s"),
		rke2.newRuntime("restart rke2-server or rke2-agent"),
		{name: "talos", Render: renderTalosPatch, ApplyHint: "print the patch, and apply it with talosctl patch machineconfig"},
		{
			name: "openshift", Render: renderMirrorSets, inspect: (*inspection).inspectOpenShift,
			ApplyHint: "print the mirror sets, and apply them with oc apply",
		},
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

// renderTalosPatch returns a patch for the machine configuration, because Talos has no files to
// edit.
func renderTalosPatch(s Setup) ([]Fragment, error) {
	if s.Username != "" {
		if err := s.checkOneEntryPerHost(); err != nil {
			return nil, err
		}
	}
	var documents []string
	for _, registry := range s.Registries {
		var b strings.Builder
		fmt.Fprintf(&b, "apiVersion: v1alpha1\nkind: RegistryMirrorConfig\nname: %s\nendpoints:\n", quoteString(registry))
		for _, node := range s.Nodes {
			fmt.Fprintf(&b, "  - url: %s\n", quoteString(node.String()))
		}
		if !s.hasFallback(registry) {
			b.WriteString("skipFallback: true\n")
		}
		documents = append(documents, b.String())
	}
	for _, node := range s.Nodes {
		if s.Username != "" {
			documents = append(documents, fmt.Sprintf("apiVersion: v1alpha1\nkind: RegistryAuthConfig\nname: %s\nusername: %s\npassword: %s\n",
				quoteString(node.Host), quoteString(s.Username), quoteString(s.Password)))
		}
		if s.hasCA(node) {
			documents = append(documents, fmt.Sprintf("apiVersion: v1alpha1\nkind: RegistryTLSConfig\nname: %s\nca: %s\n", quoteString(node.Host), quoteString(s.CAPEM)))
		}
	}
	return []Fragment{{text: strings.Join(documents, "---\n"), isSecret: s.Username != ""}}, nil
}
