package runtimeconfig

import (
	"fmt"
	"maps"
	"net/url"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// k3sFlavor is K3s or RKE2, which is built on it. They differ only in the name of their directory.
type k3sFlavor string

const k3s, rke2 k3sFlavor = "K3s", "RKE2"

func (k k3sFlavor) name() string           { return strings.ToLower(string(k)) }
func (k k3sFlavor) registriesFile() string { return "etc/rancher/" + k.name() + "/registries.yaml" }
func (k k3sFlavor) configFile() string     { return "etc/rancher/" + k.name() + "/config.yaml" }
func (k k3sFlavor) dropInFile() string     { return k.configFile() + ".d/flotilla.yaml" }

func (k k3sFlavor) newRuntime(restartHint string) Runtime {
	return Runtime{
		name: k.name(), files: []string{k.registriesFile(), k.dropInFile()}, Render: k.render,
		inspect: k.inspect, readsCAFile: true, RestartHint: restartHint,
	}
}

// render returns the fragments for registries.yaml, from which K3s generates hosts.toml files. With
// Setup.Only it also returns a configuration drop-in, because disabling the fallback is a K3s flag.
func (k k3sFlavor) render(s Setup) ([]Fragment, error) {
	if s.Username != "" {
		if err := s.checkOneEntryPerHost(); err != nil {
			return nil, err
		}
	}
	var mirrors, configs strings.Builder
	for _, registry := range s.Registries {
		fmt.Fprintf(&mirrors, "%s:\n  endpoint:\n", quoteString(registry))
		for _, node := range s.Nodes {
			fmt.Fprintf(&mirrors, "    - %s\n", quoteString(node.String()))
		}
	}
	all := []Fragment{{file: k.registriesFile(), parentKey: "mirrors", text: mirrors.String()}}
	for _, node := range s.Nodes {
		if needsConfigEntry(s, node) {
			fmt.Fprintf(&configs, "%s:\n", quoteString(node.Host))
		}
		if s.Username != "" {
			fmt.Fprintf(&configs, "  auth:\n    username: %s\n    password: %s\n", quoteString(s.Username), quoteString(s.Password))
		}
		if s.hasCA(node) {
			fmt.Fprintf(&configs, "  tls:\n    ca_file: %s\n", quoteString(s.CAFile))
		}
	}
	if configs.Len() > 0 {
		all = append(all, Fragment{file: k.registriesFile(), parentKey: "configs", text: configs.String(), isSecret: s.Username != ""})
	}
	if s.Only {
		all = append(all, Fragment{file: k.dropInFile(), text: "disable-default-registry-endpoint: true\n"})
	}
	return all, nil
}

// needsConfigEntry reports whether registries.yaml gets an entry for the node under configs.
func needsConfigEntry(s Setup, node *url.URL) bool { return s.hasCA(node) || s.Username != "" }

// inspect reports how existing entries of registries.yaml interact with the mesh's entries. K3s
// gives every host in that file its own folder, so "*" does not apply to the host. For a host listed under
// configs, K3s always keeps the registry itself as an endpoint.
func (k k3sFlavor) inspect(in *inspection) {
	var old struct{ Mirrors, Configs map[string]any }
	file := in.path(k.registriesFile())
	in.readForeignSettings(file, yaml.Unmarshal, &old)
	mirrors := slices.Sorted(maps.Keys(old.Mirrors))
	for _, host := range in.Registries {
		if slices.Contains(mirrors, host) {
			in.conflictf("%s already has an entry for %s under mirrors: remove it, or add the nodes to its endpoints by hand", file, host)
		}
	}
	for _, node := range in.Nodes {
		if _, exists := old.Configs[node.Host]; exists && needsConfigEntry(in.Setup, node) {
			in.conflictf("%s already has an entry for %s under configs: remove it, or add the login and the CA to it by hand", file, node.Host)
		}
	}
	hasAll := slices.Contains(in.Registries, "*")
	for _, host := range slices.Sorted(maps.Keys(old.Configs)) {
		isNode := slices.ContainsFunc(in.Nodes, func(node *url.URL) bool { return node.Host == host })
		switch isListed := slices.Contains(in.Registries, host); {
		case isListed && in.Only:
			in.conflictf("--only would not hold for %s, because %s falls back to every registry under configs in %s: remove that entry", host, k, file)
		case !isListed && hasAll && !isNode && !slices.Contains(mirrors, host):
			in.warnf(`%s is under configs in %s, so "*" does not apply to it: to use the mesh, add it to --registry`, host, file)
		}
	}
	mirrors = slices.DeleteFunc(mirrors, func(host string) bool { return slices.Contains(in.Registries, host) }) // those are conflicts
	switch others := strings.Join(mirrors, ", "); {
	case others == "":
	case hasAll:
		in.warnf(`%s has other mirrors for %s, to which "*" does not apply`, file, others)
	case slices.Contains(mirrors, "*"):
		in.warnf(`the mirrors for "*" in %s no longer apply to %s`, file, strings.Join(in.Registries, ", "))
	}
	if in.Only && len(mirrors) > 0 {
		in.warnf("--only also ends the fallback for the other mirrors in %s: %s", file, strings.Join(mirrors, ", "))
	}
	if in.hasIPv6Node() {
		in.warnf("%s with containerd 1 ignores all mirrors if one has an IPv6 address: give the nodes' host names with --node", k)
	}
	k.inspectFlags(in)
}

// inspectFlags records a conflict for each K3s flag that would make flotilla's fragments ineffective, or
// that the fragments would override.
func (k k3sFlavor) inspectFlags(in *inspection) {
	dropIns, _ := filepath.Glob(in.path(k.configFile() + ".d/*.y*ml"))
	for _, file := range append([]string{in.path(k.configFile())}, dropIns...) {
		var flags map[string]any
		in.readForeignSettings(file, yaml.Unmarshal, &flags)
		if other, ok := flags["private-registry"].(string); ok && other != "/"+k.registriesFile() {
			in.conflictf("%s makes %s read %s instead of /%s: print the configuration without --write, and add it there", file, k, other, k.registriesFile())
		}
		if isOn, ok := flags["disable-default-registry-endpoint"].(bool); ok && !isOn && in.Only {
			in.conflictf("%s sets disable-default-registry-endpoint to false, and --only to true: remove one of them", file)
		}
	}
}
