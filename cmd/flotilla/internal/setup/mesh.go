package setup

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/internal/textfile"
	"github.com/flotilla-registry/flotilla/node"
)

const (
	httpsPort   = "443"
	peerPort    = "5001"
	gossipPort  = "5002"
	metricsPort = "5003"
)

// Mesh is what a directory remembers, apart from secrets.
type Mesh struct {
	// ID tells the files of this directory from those of another. Unlike the mesh's secret, it never changes.
	ID       string   `json:"id"`
	Registry string   `json:"registry"` // as in the names of images, without the port 443
	Admin    string   `json:"admin"`    // the first account
	Nodes    []Node   `json:"nodes"`
	TLSNames []string `json:"tlsNames,omitempty"` // further names in the certificate
	// LastWritten is the time in the newest machine file.
	LastWritten time.Time `json:"lastWritten"`
}

// Node is one machine of a Mesh.
type Node struct {
	Name      string `json:"name"`
	Host      string `json:"host"` // the DNS name or IP address at which the others reach it
	Zone      string `json:"zone,omitempty"`
	IsWitness bool   `json:"witness,omitempty"`
}

// FileName returns the name of the node's machine file in the directory.
func (n Node) FileName() string { return n.Name + ".flotilla" }

// decodeMesh holds a stored mesh to the rules for arguments, because the user may have edited it.
func decodeMesh(text string) (Mesh, error) {
	var m Mesh
	decoder := json.NewDecoder(bytes.NewReader(textfile.Normalize([]byte(text))))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&m); err != nil {
		return Mesh{}, err
	}
	if m.ID == "" || len(m.Nodes) == 0 || decoder.More() {
		return Mesh{}, errors.New("it must have one mesh, with an ID and nodes")
	}
	if registry, _ := parseRegistry(m.Registry); registry == "" || registry != m.Registry {
		return Mesh{}, fmt.Errorf("invalid registry %q", m.Registry)
	}
	for _, name := range m.TLSNames {
		if host, _ := parseHost(name); host == "" || host != name {
			return Mesh{}, fmt.Errorf("invalid name %q", name)
		}
	}

	var checked Mesh
	for _, n := range m.Nodes {
		if err := checked.addNodes([]string{n.Name + "=" + n.Host + "@" + n.Zone}, n.IsWitness); err != nil {
			return Mesh{}, err
		}
	}
	m.Nodes = checked.Nodes
	return m, nil
}

// hostPattern wants a letter at the start of the last label, so that a mistyped address is no name.
var hostPattern = regexp.MustCompile(`^([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)*[a-z]([a-z0-9-]{0,61}[a-z0-9])?$`)

// parseHost returns a DNS name in lower case, or an IP address without brackets.
func parseHost(text string) (string, error) {
	address, err := netip.ParseAddr(strings.Trim(text, "[]"))
	if err == nil && address.Zone() == "" && !address.IsUnspecified() {
		return address.Unmap().String(), nil
	}

	host := strings.TrimSuffix(strings.ToLower(text), ".")
	if !hostPattern.MatchString(host) {
		return "", fmt.Errorf("%q is not the DNS name or the IP address of a machine", text)
	}
	return host, nil
}

func splitRegistry(registry string) (host, port string) {
	host, port, err := net.SplitHostPort(registry)
	if err != nil {
		return strings.Trim(registry, "[]"), httpsPort
	}
	return host, port
}

// parseRegistry turns [https://]HOST[:PORT] into the form of Mesh.Registry.
func parseRegistry(text string) (string, error) {
	address := strings.TrimSuffix(strings.TrimPrefix(text, "https://"), "/")
	if strings.Contains(address, "/") {
		return "", fmt.Errorf("the registry %q must be HOST or HOST:PORT; it always has TLS", text)
	}

	host, port := splitRegistry(address)
	host, err := parseHost(host)
	if err != nil {
		return "", fmt.Errorf("the registry: %w", err)
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil || port[0] == '0' {
		return "", fmt.Errorf("the port of the registry %q must be from 1 to 65535", text)
	}
	if slices.Contains([]string{peerPort, gossipPort, metricsPort}, port) {
		return "", fmt.Errorf("the nodes use the ports %s to %s themselves: give the registry another", peerPort, metricsPort)
	}

	registry := strings.TrimSuffix(net.JoinHostPort(host, port), ":"+httpsPort)
	if !strings.ContainsAny(registry, ".:") && registry != "localhost" {
		return "", fmt.Errorf("clients would take %s for an account at Docker Hub: give the registry a name with a dot", registry)
	}
	return registry, nil
}

// parseNode parses [NAME=]HOST[@ZONE].
func parseNode(text string, isWitness bool) (Node, error) {
	rest, zone, _ := strings.Cut(text, "@")
	name, host, hasName := strings.Cut(rest, "=")
	if !hasName {
		host = rest
		name = ""
	}
	host, err := parseHost(host)
	if err != nil {
		return Node{}, fmt.Errorf("%w: write a node as [NAME=]HOST[@ZONE], without a port", err)
	}
	if !hasName && !strings.ContainsAny(host, ".:") && strings.Contains(zone, ".") {
		return Node{}, fmt.Errorf("the node %q looks like USER@HOST: omit the user; if %s is a zone, write NAME=HOST@ZONE", text, zone)
	}
	if isWitness {
		zone = cmp.Or(zone, "witness")
	}

	n := Node{Name: cmp.Or(name, deriveName(host)), Host: host, Zone: zone, IsWitness: isWitness}
	cfg := node.Defaults()
	cfg.Name = n.Name
	cfg.Zone = cmp.Or(n.Zone, cfg.Zone)
	if err := cfg.Check(); err != nil {
		return Node{}, fmt.Errorf("the node %q: %w", text, err)
	}
	return n, nil
}

// deriveName returns the first label of a DNS name, or a name such as node-192-0-2-1.
func deriveName(host string) string {
	if net.ParseIP(host) != nil {
		return "node-" + strings.Trim(strings.NewReplacer(".", "-", ":", "-").Replace(host), "-")
	}
	label, _, _ := strings.Cut(host, ".")
	return label
}

// addNodes adds the nodes that the mesh does not have yet.
func (m *Mesh) addNodes(texts []string, isWitness bool) error {
	for _, text := range texts {
		n, err := parseNode(text, isWitness)
		if err != nil {
			return err
		}
		if slices.Contains(m.Nodes, n) {
			continue
		}

		for _, other := range m.Nodes {
			if err := checkNodesAgree(n, other); err != nil {
				return fmt.Errorf("the node %q: %w", text, err)
			}
		}
		m.Nodes = append(m.Nodes, n)
	}
	return nil
}

// checkNodesAgree returns an error if n cannot be in one mesh with other.
func checkNodesAgree(n, other Node) error {
	switch {
	case n.Host == other.Host:
		return fmt.Errorf("that is the host of %s; to change a node, also give --remove %[1]s", other.Name)
	case strings.EqualFold(n.Name, other.Name): // their files would have one name on macOS and Windows
		return fmt.Errorf("%s has the same name: write NAME=HOST, or replace that node with --remove %s", other.Host, other.Name)
	case (n.Zone == "") != (other.Zone == ""):
		return errors.New("either all nodes have a zone, written as HOST@ZONE, or none has; a witness needs zones")
	case n.Zone != other.Zone && strings.EqualFold(n.Zone, other.Zone):
		return fmt.Errorf("its zone differs only in case from %s", other.Zone)
	case n.Zone == other.Zone && n.IsWitness != other.IsWitness:
		return fmt.Errorf("a witness needs a zone of its own, and %s is in %s too", other.Name, other.Zone)
	}
	return nil
}

// removeNodes returns the nodes that it has removed.
func (m *Mesh) removeNodes(names []string) (removed []Node, _ error) {
	for _, name := range names {
		i := slices.IndexFunc(m.Nodes, func(n Node) bool { return n.Name == name || n.Host == name })
		if i < 0 {
			return nil, fmt.Errorf("--remove: the directory has no node %q", name)
		}
		if len(m.Nodes) == 1 {
			return nil, errors.New("--remove: one node must stay until the new ones have joined, or they would create a second mesh")
		}

		removed = append(removed, m.Nodes[i])
		m.Nodes = slices.Delete(m.Nodes, i, i+1)
	}
	return removed, nil
}

// listHosts returns the names that the certificate should have, in sorted order.
func (m Mesh) listHosts() []string {
	registry, _ := splitRegistry(m.Registry)
	hosts := append([]string{registry}, m.TLSNames...)
	for _, n := range m.Nodes {
		hosts = append(hosts, n.Host)
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// buildSettings returns the settings of n, by the names of their flags. Every node expects all others, also those that
// were added later. So a mesh is created only if all of them answer, and none has one.
func (m Mesh) buildSettings(n Node) map[string]string {
	var names, seeds []string
	for _, other := range m.Nodes {
		names = append(names, other.Name)
		seeds = append(seeds, net.JoinHostPort(other.Host, gossipPort))
	}

	_, port := splitRegistry(m.Registry)
	settings := map[string]string{
		"name":           n.Name,
		"advertise":      n.Host,
		"listen":         ":" + port,
		"metrics-listen": ":" + metricsPort,
		"expect":         strings.Join(names, ","),
		"join":           strings.Join(seeds, ","),
	}
	if n.Zone != "" {
		settings["zone"] = n.Zone
	}
	if n.IsWitness {
		settings["weight"] = "0"
	}
	return settings
}
