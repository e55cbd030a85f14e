package runtimeconfig

import (
	"encoding/json"
	"net/netip"
	"net/url"
	"slices"
	"strings"
)

const (
	dockerHostsDir   = "etc/docker/certs.d"
	dockerDaemonFile = "etc/docker/daemon.json"
	dockerHub        = "docker.io"
)

// dockerDaemon holds the settings of daemon.json that concern registries.
type dockerDaemon struct {
	Insecure []string        `json:"insecure-registries"` // hosts and networks
	Mirrors  []string        `json:"registry-mirrors"`    // for Docker Hub
	Features map[string]bool `json:"features"`
}

// insecureEntries splits the insecure registries into hosts and networks.
func (d dockerDaemon) insecureEntries() (hosts []string, networks []netip.Prefix) {
	for _, entry := range d.Insecure {
		if network, err := netip.ParsePrefix(entry); err == nil {
			networks = append(networks, network)
		} else if host := strings.TrimPrefix(strings.TrimPrefix(entry, "http://"), "https://"); host != "" && !strings.Contains(host, "/") && host[0] != '.' {
			hosts = append(hosts, host)
		}
	}
	return hosts, networks
}

// isInsecure reports whether daemon.json allows plain HTTP for a host. It resolves no names.
func (d dockerDaemon) isInsecure(host string) bool {
	hosts, networks := d.insecureEntries()
	ip, _ := netip.ParseAddr((&url.URL{Host: host}).Hostname())
	return slices.Contains(hosts, host) || slices.ContainsFunc(networks, func(n netip.Prefix) bool { return n.Contains(ip) })
}

// inspectDocker arranges for the registry settings of daemon.json to be copied into the hosts.toml files, and
// reports the effects of those files. Docker ignores daemon.json for a registry whose hosts.toml names more
// than one host.
func (in *inspection) inspectDocker() {
	var daemon dockerDaemon
	file := in.path(dockerDaemonFile)
	in.readForeignSettings(file, json.Unmarshal, &daemon)
	if isOn, isSet := daemon.Features["containerd-snapshotter"]; isSet && !isOn {
		in.warnf("%s turns off the containerd image store, without which Docker ignores these files", file)
	}
	hosts, networks := daemon.insecureEntries()
	if len(daemon.Mirrors) > 0 {
		hosts = append(hosts, dockerHub)
	}
	if slices.Contains(in.Registries, "*") && !in.Only { // the default folder cannot hold the settings of one host
		for _, host := range hosts {
			if !slices.Contains(in.Registries, host) && !in.readHostFolder(dockerHostsDir, host).isUsed() {
				in.Registries = append(in.Registries, host)
			}
		}
	}
	for _, registry := range in.Registries {
		in.inheritFromDaemon(daemon, registry)
	}
	if len(networks) > 0 && !in.Only {
		in.warnf("the networks in insecure-registries of %s no longer apply to the host names of mirrored registries: list those hosts there by name, and run this command again", file)
	}
	in.inspectHostsDir(dockerHostsDir)
}

func (in *inspection) inheritFromDaemon(daemon dockerDaemon, registry string) {
	old := inheritedSettings{IsInsecure: registry != dockerHub && daemon.isInsecure(registry)}
	for _, mirror := range daemon.Mirrors {
		u, err := url.Parse(strings.TrimSuffix(mirror, "/"))
		if err != nil || registry != dockerHub {
			continue
		}
		isNode := slices.ContainsFunc(in.Nodes, func(node *url.URL) bool { return node.Host == u.Host })
		isRepeated := slices.ContainsFunc(old.Mirrors, func(m inheritedMirror) bool { return m.Location == u.String() })
		if !isNode && !isRepeated {
			old.Mirrors = append(old.Mirrors, inheritedMirror{Location: u.String(), IsInsecure: daemon.isInsecure(u.Host)})
		}
	}
	switch file := in.path(dockerDaemonFile); {
	case !old.IsInsecure && len(old.Mirrors) == 0:
	case in.readHostFolder(dockerHostsDir, registry).hasMirrors(): // Docker ignores daemon.json already
	case !in.hasFallback(registry):
		in.warnf("the settings for %s in %s no longer apply", registry, file)
	default:
		in.inherited[registry] = old
		in.warnf("the settings for %s in %s are copied, because Docker now ignores them there: run this command again after you change them", registry, file)
	}
}
