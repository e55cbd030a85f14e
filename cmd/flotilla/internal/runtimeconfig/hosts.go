package runtimeconfig

import (
	"fmt"
	"net"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pelletier/go-toml/v2"
)

// defaultHostFolder holds the settings of all registries that have no folder of their own.
const defaultHostFolder = "_default"

// hostsFile returns the path of a registry's hosts.toml in a directory.
func hostsFile(dir, registry string) string {
	if registry == "*" {
		registry = defaultHostFolder
	}
	return path.Join(dir, registry, "hosts.toml")
}

// renderHostsFiles returns one hosts.toml per registry. containerd tries the hosts in file order,
// and then the server, which is the registry itself unless the file names another.
func renderHostsFiles(dir string, s Setup) (all []Fragment) {
	for _, registry := range s.Registries {
		var b strings.Builder
		old := s.inherited[registry]
		if !s.hasFallback(registry) {
			address, settings := s.hostEntry(registry, s.Nodes[len(s.Nodes)-1])
			fmt.Fprintf(&b, "server = %s\n%s", address, settings)
		} else if old.IsInsecure { // with http:// and a TLS setting, containerd tries HTTPS first
			fmt.Fprintf(&b, "server = %s\nskip_verify = true\n", quoteString("http://"+registry))
		}
		for _, node := range s.Nodes {
			address, settings := s.hostEntry(registry, node)
			if !s.needsDottedKeys(registry) {
				fmt.Fprintf(&b, "[host.%s]\n%s", address, indentLines(settings, 2))
				continue
			}
			for setting := range strings.Lines(settings) {
				fmt.Fprintf(&b, "host.%s.%s", address, setting)
			}
		}
		for _, mirror := range old.Mirrors {
			fmt.Fprintf(&b, "[host.%s]\n  capabilities = [\"pull\", \"resolve\"]\n", quoteString(mirror.Location))
			if mirror.IsInsecure {
				b.WriteString("  skip_verify = true\n")
			}
		}
		all = append(all, Fragment{file: hostsFile(dir, registry), text: b.String(), isSecret: s.Username != ""})
	}
	return all
}

// needsDottedKeys reports whether a registry's hosts are written as dotted keys instead of tables. containerd 1
// rejects a file with the brackets of an IPv6 address in a table's name. containerd 2 ignores dotted keys, which
// does no harm if the only node is also the server.
func (s Setup) needsDottedKeys(registry string) bool {
	suitsAllVersions := len(s.Nodes) == 1 && !s.hasFallback(registry)
	return s.hasIPv6Node() && (s.ContainerdMajor == 1 || (s.ContainerdMajor == 0 && suitsAllVersions))
}

// hostEntry returns the quoted address of a node in a registry's hosts.toml, and its settings.
func (s Setup) hostEntry(registry string, node *url.URL) (address, settings string) {
	address = node.String()
	switch {
	case s.isTakenOver(registry):
		// Without a list a host has every capability that this containerd knows, including push.
		// The path names the registry, because containerd 1 does not name it in a push.
		if folder := s.meshPath(registry); folder != "" {
			address = address + "/v2" + folder
			settings = "override_path = true\n"
		}
	case s.Referrers:
		settings = `capabilities = ["pull", "resolve", "referrers"]` + "\n"
	default:
		settings = `capabilities = ["pull", "resolve"]` + "\n"
	}
	settings += "dial_timeout = " + quoteString(s.chooseDialTimeout(node).String()) + "\n"
	if s.hasCA(node) {
		settings += "ca = " + quoteString(s.CAFile) + "\n"
	}
	if s.SkipVerify && node.Scheme == "https" {
		settings += "skip_verify = true\n"
	}
	if s.Username != "" { // an inline table, so that keys after the fragment do not become headers
		settings += "header = { Authorization = " + quoteString("Basic "+s.basicCredentials()) + " }\n"
	}
	return quoteString(address), settings
}

const (
	// addressDialTimeout is the least time that Go's dialer gives an address before it tries the next of the same name.
	addressDialTimeout = 2 * time.Second
	// minAddressesOfLastName allows for addresses that DNS gets later, or that only the client sees.
	minAddressesOfLastName = 3
)

// chooseDialTimeout returns how long containerd tries to connect to all addresses of a node's host together. A single
// machine is given up quickly if another entry follows.
func (s Setup) chooseDialTimeout(node *url.URL) time.Duration {
	addresses := max(1, s.AddressCounts[node.Hostname()])
	isLast := node == s.Nodes[len(s.Nodes)-1]
	if !isLast && addresses == 1 {
		return time.Second
	}

	if isLast && net.ParseIP(node.Hostname()) == nil {
		addresses = max(addresses, minAddressesOfLastName)
	}
	return time.Duration(addresses) * addressDialTimeout
}

// hostFolder describes the files that others have put into a registry's folder.
type hostFolder struct {
	file            string         // path of its hosts.toml
	settings        map[string]any // the content of that file
	hasCertificates bool
}

func (f hostFolder) isUsed() bool { return len(f.settings) > 0 || f.hasCertificates }

func (f hostFolder) hasMirrors() bool { return f.settings["host"] != nil }

// hasServerSettings reports whether the folder changes how the registry itself is reached. Settings that only
// repeat containerd's defaults, as K3s and RKE2 write them, do not.
func (f hostFolder) hasServerSettings() bool {
	for key, value := range f.settings {
		switch capabilities := listStrings(value); {
		case key == "host", key == "server" && value == "", value == false:
		case key == "capabilities" && slices.Contains(capabilities, "pull") && slices.Contains(capabilities, "resolve") && slices.Contains(capabilities, "push"):
		default:
			return true
		}
	}
	return len(f.settings) == 0 && f.hasCertificates
}

func (in *inspection) readHostFolder(dir, registry string) (f hostFolder) {
	f.file = resolveHostFile(in.path(hostsFile(dir, registry)))
	in.readForeignSettings(f.file, toml.Unmarshal, &f.settings)
	f.hasCertificates = findCertificateFile(filepath.Dir(f.file)) != ""
	return f
}

// inspectContainerd adds to inspectHostsDir what depends on the version of containerd.
func (in *inspection) inspectContainerd(dir string) {
	in.inspectHostsDir(dir)
	hasTables := func(registry string) bool { return !in.needsDottedKeys(registry) }
	if in.hasIPv6Node() && in.ContainerdMajor == 0 && slices.ContainsFunc(in.Registries, hasTables) {
		in.warnf("containerd 1 ignores a hosts.toml with a mirror at an IPv6 address: use a host name, or run the agent with --runtime-socket")
	}
}

// inspectHostsDir records the warnings and conflicts that writing new hosts.toml files below dir would cause.
// containerd reads only one folder per registry: the registry's own folder if it exists, and otherwise the
// default folder.
func (in *inspection) inspectHostsDir(dir string) {
	defaults := in.readHostFolder(dir, "*")
	var withoutPushes []string
	for _, registry := range in.Registries {
		own := defaults
		if registry != "*" {
			own = in.readHostFolder(dir, registry)
		}
		switch {
		case own.hasMirrors() && !in.hasFallback(registry):
			in.warnf("%s names other hosts, which are still asked for images of %s that the mesh cannot serve", own.file, registry)
		case own.isUsed() || !defaults.isUsed():
		case defaults.hasServerSettings() && in.hasFallback(registry):
			in.conflictf("%s says how registries are reached, and would no longer apply to %s: copy its files to %s first, or use --only",
				filepath.Dir(defaults.file), registry, filepath.Dir(own.file))
		default:
			in.warnf("%s no longer applies to %s; to keep its hosts after the mesh, copy them to %s", defaults.file, registry, own.file)
		}
		if in.Only && !in.isTakenOver(registry) {
			withoutPushes = append(withoutPushes, registry)
		}
	}
	if len(withoutPushes) > 0 {
		in.warnf("with --only, this client can no longer push to %s", strings.Join(withoutPushes, ", "))
	}
	if slices.Contains(in.Registries, "*") {
		in.warnOfOtherHostFolders(dir)
	}
}

// warnOfOtherHostFolders warns about each registry outside the setup that has its own folder in dir.
// containerd does not apply the default folder to such a registry.
func (in *inspection) warnOfOtherHostFolders(dir string) {
	isOurs := map[string]bool{}
	for _, registry := range in.Registries {
		isOurs[filepath.Base(filepath.Dir(resolveHostFile(in.path(hostsFile(dir, registry)))))] = true
	}
	entries, _ := os.ReadDir(in.path(dir)) // the directory may not exist yet
	for _, entry := range entries {
		if name := entry.Name(); entry.IsDir() && !isOurs[name] && in.readHostFolder(dir, name).isUsed() {
			in.warnf(`%s has settings of its own, so "*" does not apply there: to use the mesh, add that registry to --registry`, in.path(path.Join(dir, name)))
		}
	}
}
