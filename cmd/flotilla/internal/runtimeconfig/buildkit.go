package runtimeconfig

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
)

// renderBuildKit returns one table for each host. A node may have the name of a registry, as after a takeover.
func renderBuildKit(s Setup) ([]Fragment, error) {
	if s.Only {
		return nil, errors.New("--only: BuildKit always falls back to the registry itself")
	}
	if s.Username != "" {
		return nil, fmt.Errorf("--username: BuildKit takes logins from the client that starts a build, so run docker login %s there", s.Nodes[0].Host)
	}
	if s.CAFile != "" {
		if err := s.checkOneEntryPerHost(); err != nil {
			return nil, err
		}
	}
	var b strings.Builder
	var hosts []string
	settingsByHost := map[string]string{}
	for _, node := range s.Nodes {
		hosts = append(hosts, quoteString(node.Host))
		settingsByHost[node.Host] += s.renderBuildKitNode(node)
	}
	for _, registry := range s.Registries {
		if registry == "*" {
			return nil, errNoWildcard
		}
		fmt.Fprintf(&b, "[registry.%s]\n  mirrors = [%s]\n%s", quoteString(registry), strings.Join(hosts, ", "), settingsByHost[registry])
	}
	for _, node := range s.Nodes {
		settings := s.renderBuildKitNode(node)
		if settings != "" && !slices.Contains(s.Registries, node.Host) {
			fmt.Fprintf(&b, "[registry.%s]\n%s", quoteString(node.Host), settings)
		}
	}
	return []Fragment{{file: "etc/buildkit/buildkitd.toml", text: b.String()}}, nil
}

// renderBuildKitNode returns the settings with which BuildKit reaches a node, or "" if its defaults do.
func (s Setup) renderBuildKitNode(node *url.URL) string {
	switch {
	case node.Scheme == "http":
		return "  http = true\n"
	case s.hasCA(node):
		return "  ca = [" + quoteString(s.CAFile) + "]\n"
	}
	return ""
}

// inspectBuildKit warns of brackets in a table's name, because BuildKit long had the TOML parser of containerd 1.
func (in *inspection) inspectBuildKit() {
	for _, node := range in.Nodes {
		if isIPv6Node(node) && in.renderBuildKitNode(node) != "" {
			in.warnf("BuildKit before 0.28 cannot read settings for the IPv6 address %s, and then does not start: give a host name with --node", node.Host)
		}
	}
}
