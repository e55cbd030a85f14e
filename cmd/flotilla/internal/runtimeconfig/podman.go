package runtimeconfig

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2"
)

const (
	podmanRegistries = "etc/containers/registries.conf"
	podmanDropIn     = "etc/containers/registries.conf.d/flotilla.conf"
	crioConfigDir    = "etc/crio"
)

// renderPodman returns a file for registries.conf.d, and the CA certificates and the login for each
// node. podman, buildah, skopeo and CRI-O try the mirrors first and then the location.
func renderPodman(s Setup) ([]Fragment, error) {
	if err := s.checkNodesFitImageNames(); err != nil {
		return nil, err
	}
	var b strings.Builder
	for _, registry := range s.Registries {
		if registry == "*" {
			return nil, errNoWildcard
		}
		entry := s.podmanEntry(registry)
		writeFlag := func(name string, isSet bool) {
			if isSet {
				fmt.Fprintf(&b, "%s = true\n", name)
			}
		}
		fmt.Fprintf(&b, "[[registry]]\nprefix = %s\nlocation = %s\n", quoteString(registry), quoteString(entry.Location))
		writeFlag("insecure", entry.IsInsecure)
		writeFlag("blocked", entry.IsBlocked)
		writeFlag("mirror-by-digest-only", entry.IsDigestOnly)
		for _, mirror := range entry.Mirrors {
			fmt.Fprintf(&b, "[[registry.mirror]]\nlocation = %s\n", quoteString(mirror.Location))
			writeFlag("insecure", mirror.IsInsecure)
			if mirror.PullFromMirror != "" {
				fmt.Fprintf(&b, "pull-from-mirror = %s\n", quoteString(mirror.PullFromMirror))
			}
		}
	}
	all := []Fragment{{file: podmanDropIn, text: b.String()}}
	for _, node := range s.Nodes {
		if s.hasCA(node) {
			all = append(all, Fragment{file: path.Join("etc/containers/certs.d", node.Host, "ca.crt"), text: s.CAPEM})
		}
	}
	if s.Username != "" {
		all = append(all, renderPodmanLogin(s))
	}
	return all, nil
}

// podmanEntry returns the registries.conf entry for a registry. The mirrors are the mesh's nodes, followed by
// the inherited mirrors. Without a fallback, only nodes are used, and the last node is the entry's location.
func (s Setup) podmanEntry(registry string) inheritedSettings {
	var nodes []inheritedMirror
	for _, node := range s.Nodes {
		nodes = append(nodes, inheritedMirror{Location: node.Host + s.meshPath(registry), IsInsecure: node.Scheme == "http"})
	}
	entry := s.inherited[registry]
	if s.hasFallback(registry) {
		entry.Location, entry.Mirrors = cmp.Or(entry.Location, registry), append(nodes, entry.Mirrors...)
		return entry
	}
	// The entry's "insecure" also applies to pushes to the registry itself, so a node must not
	// turn it on. Such a node is a mirror as well, which has a setting of its own.
	last := nodes[len(nodes)-1]
	entry.Location, entry.IsInsecure, entry.IsDigestOnly, entry.Mirrors = last.Location, entry.IsInsecure && last.IsInsecure, false, nodes
	if entry.IsInsecure == last.IsInsecure {
		entry.Mirrors = nodes[:len(nodes)-1]
	}
	return entry
}

// readPodmanEntries returns the entries of one file by prefix. It also reads version 1 of the format.
func (in *inspection) readPodmanEntries(file string) map[string]inheritedSettings {
	type list struct{ Registries []string }
	var conf struct {
		Registry   []inheritedSettings
		Registries struct{ Insecure, Block list }
	}
	in.readForeignSettings(file, toml.Unmarshal, &conf)
	insecure, blocked := conf.Registries.Insecure.Registries, conf.Registries.Block.Registries
	for _, host := range slices.Concat(insecure, blocked) {
		conf.Registry = append(conf.Registry, inheritedSettings{Location: host, IsInsecure: slices.Contains(insecure, host), IsBlocked: slices.Contains(blocked, host)})
	}
	entries := map[string]inheritedSettings{}
	for _, entry := range slices.Backward(conf.Registry) { // within a file, the first entry of a prefix counts
		entry.Location = strings.TrimRight(entry.Location, "/")
		entry.file = file
		entry.Prefix = cmp.Or(strings.TrimRight(entry.Prefix, "/"), entry.Location)
		entries[entry.Prefix] = entry
	}
	return entries
}

// inspectPodman arranges for each registry's existing registries.conf entry to be copied into flotilla's
// drop-in, because a drop-in entry completely replaces an earlier entry with the same prefix. It warns about
// entries with a longer prefix, which take precedence.
func (in *inspection) inspectPodman() {
	entries := in.readPodmanEntries(in.path(podmanRegistries))
	dropIns, _ := filepath.Glob(in.path(path.Dir(podmanDropIn) + "/*.conf")) // sorted, as podman reads them
	for _, file := range dropIns {
		maps.Copy(entries, in.readPodmanEntries(file))
	}
	in.Registries = slices.DeleteFunc(in.Registries, func(registry string) bool {
		old := findPodmanEntry(entries, registry)
		if old.IsBlocked && len(old.Mirrors) == 0 { // "blocked" does not keep podman from pulling at a mirror
			in.warnf("%s is left out, because %s blocks it", registry, old.file)
			return true
		}
		in.inheritPodmanEntry(registry, old)
		for _, prefix := range slices.Sorted(maps.Keys(entries)) {
			if strings.HasPrefix(prefix, registry+"/") && !entries[prefix].IsBlocked {
				in.warnf("%s has an entry of its own in %s, so its images are not pulled through the mesh", prefix, entries[prefix].file)
			}
		}
		return false
	})
	in.warnOfNodesBelowPrefixes(entries)
}

// warnOfNodesBelowPrefixes finds the nodes at another port of a mirrored host. podman takes the prefix HOST to
// match HOST:PORT too, and then rewrites the image's name to an invalid one.
func (in *inspection) warnOfNodesBelowPrefixes(entries map[string]inheritedSettings) {
	for _, node := range in.Nodes {
		_, hasEntry := entries[node.Host]
		if hasEntry || slices.Contains(in.Registries, node.Host) {
			continue
		}
		if slices.Contains(in.Registries, node.Hostname()) {
			in.warnf("this client also applies the entry for %s to images of %s, whose pulls then fail: add a [[registry]] with location = %q to %s",
				node.Hostname(), node.Host, node.Host, in.path(podmanRegistries))
		}
	}
}

// findPodmanEntry returns the entry that applies to a registry as a whole, or the zero value.
func findPodmanEntry(entries map[string]inheritedSettings, registry string) inheritedSettings {
	if entry, ok := entries[registry]; ok {
		return entry
	}
	host, _, _ := strings.Cut(registry, ":")
	for _, domain, ok := strings.Cut(host, "."); ok; _, domain, ok = strings.Cut(domain, ".") {
		if entry, ok := entries["*."+domain]; ok {
			return entry
		}
	}
	return inheritedSettings{}
}

func (in *inspection) inheritPodmanEntry(registry string, old inheritedSettings) {
	isRedirected := old.Location != "" && old.Location != registry
	isHTTPS := in.Nodes[len(in.Nodes)-1].Scheme == "https"
	switch {
	case old.Prefix == registry && old.file != in.path(podmanRegistries) && old.file >= in.path(podmanDropIn):
		in.conflictf("%s has an entry for %s that would replace the mesh's: move it to a file whose name sorts before flotilla.conf", old.file, registry)
	case !old.IsInsecure && !old.IsBlocked && !old.IsDigestOnly && len(old.Mirrors) == 0 && !isRedirected:
		return
	case in.hasFallback(registry):
		in.warnf("the entry for %s in %s is copied, because this one replaces it: run this command again after you change it", old.Prefix, old.file)
		if old.IsDigestOnly {
			in.warnf("that entry has mirror-by-digest-only, so tags of %s are not pulled through the mesh", registry)
		}
	case old.IsInsecure && isHTTPS && !in.isTakenOver(registry):
		in.conflictf("%s is insecure in %s, which --only cannot keep without trusting any certificate of the mesh: leave out --only, or that setting", registry, old.file)
	default:
		in.warnf("the entry for %s in %s is replaced: its location and mirrors are no longer used for %s", old.Prefix, old.file, registry)
	}
	in.inherited[registry] = old
}
