package mirrorcmd

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"math"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/runtimeconfig"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// maxMirrorNodes limits the nodes in a client's configuration, because during an outage the client
// waits for each one in turn.
const maxMirrorNodes = 3

// certificateProbeTimeout bounds the connection that fetches a node's certificate.
const certificateProbeTimeout = 2 * time.Second

// addressLookupTimeout bounds the DNS lookups of one step together.
const addressLookupTimeout = 5 * time.Second

// findNodes returns the URLs of --node, or else asks the mesh for nodes near the server.
func (m *mirrorConfig) findNodes(c *cobra.Command, forOtherMachine bool) (nodes []*url.URL, err error) {
	for _, text := range m.nodes {
		u, err := parseNodeURL(text)
		if err != nil {
			return nil, cli.NewUsageError(fmt.Errorf("--node: %w", err))
		}
		isRepeated := slices.ContainsFunc(nodes, func(other *url.URL) bool { return *other == *u })
		if !isRepeated { // containerd ignores a file that has a host twice
			nodes = append(nodes, u)
		}
	}
	if len(nodes) > 0 {
		return nodes, nil
	}
	server, err := parseNodeURL(m.Server)
	if err != nil {
		return nil, cli.NewUsageError(fmt.Errorf("--server: %w", err))
	}
	status, err := m.Client().Status(c.Context())
	if err != nil {
		return nil, err
	}
	if strings.HasPrefix(m.Server, "https://") { // the request may have found that the default server uses TLS
		server.Scheme = "https"
	}
	if !isAddressOfMember(c.Context(), server.Hostname(), status.Members) {
		fmt.Fprintf(c.ErrOrStderr(), "note: %s is not a member's own address, so no other nodes are listed; name them with --node\n", server.Host)
		status.Members = nil
	}
	nodes = selectMirrorNodes(server, status, forOtherMachine)
	if server.Scheme == "https" {
		var warnings []string
		nodes, warnings = useCertificateHostNames(c.Context(), nodes, status, certificateProbeTimeout)
		cli.PrintWarnings(c, warnings)
	}
	if len(nodes) > 1 {
		fmt.Fprintf(c.ErrOrStderr(), "note: assuming that the other nodes also serve clients on port %s; use --node if they do not\n", portOrDefault(server))
	}
	return nodes, nil
}

// addressLookup returns the IP addresses of a host, or none if it does not resolve.
type addressLookup func(ctx context.Context, host string) []net.IP

func lookUpAddresses(ctx context.Context, host string) []net.IP {
	ips, _ := net.DefaultResolver.LookupIP(ctx, "ip", host)
	return ips
}

// countAddresses returns the number of addresses of each node's host. Only the larger family counts, because clients
// try IPv4 and IPv6 at the same time.
func countAddresses(ctx context.Context, lookUp addressLookup, nodes []*url.URL) map[string]int {
	ctx, cancel := context.WithTimeout(ctx, addressLookupTimeout)
	defer cancel()

	counts := map[string]int{}
	for _, node := range nodes {
		var v4, v6 int
		for _, ip := range lookUp(ctx, node.Hostname()) {
			if ip.To4() != nil {
				v4++
			} else {
				v6++
			}
		}
		counts[node.Hostname()] = max(v4, v6)
	}
	return counts
}

const certificateAdvice = "the certificate must name each node; add the names to it, or give --node names that it has"

// describeUncoveredNodes returns a warning for each node whose certificate lacks its name. A node that does not answer
// gets none, because the file may be for another network.
func describeUncoveredNodes(ctx context.Context, s runtimeconfig.Setup) (warnings []string) {
	for _, node := range s.Nodes {
		if node.Scheme != "https" || s.AddressCounts[node.Hostname()] == 0 {
			continue
		}
		certificate := fetchCertificate(ctx, network.Network{}, node, certificateProbeTimeout)
		if certificate != nil && certificate.VerifyHostname(node.Hostname()) != nil {
			warnings = append(warnings, describeUncoveredNode(node))
		}
	}
	return warnings
}

func describeUncoveredNode(node *url.URL) string {
	return fmt.Sprintf("the certificate of %s is not for that name, so clients will refuse it: %s", node.Host, certificateAdvice)
}

// isAddressOfMember reports whether host leads directly to a member's machine. Any other host is a proxy, a
// Kubernetes Service or a forwarded port, which reveals nothing about how clients reach the members.
func isAddressOfMember(ctx context.Context, host string, members []admin.MemberStatus) bool {
	ctx, cancel := context.WithTimeout(ctx, addressLookupTimeout)
	defer cancel()
	interfaces, _ := net.InterfaceAddrs() // without them, only loopback addresses are local
	isLocal := func(ip net.IP) bool {
		return ip.IsLoopback() || slices.ContainsFunc(interfaces, func(a net.Addr) bool {
			network, ok := a.(*net.IPNet)
			return ok && network.IP.Equal(ip)
		})
	}
	serverIPs := lookUpAddresses(ctx, host)
	isServerLocal := slices.ContainsFunc(serverIPs, isLocal)
	isSameMachine := func(ip net.IP) bool {
		return slices.ContainsFunc(serverIPs, ip.Equal) || (isServerLocal && isLocal(ip))
	}
	return slices.ContainsFunc(members, func(m admin.MemberStatus) bool {
		memberHost, _, _ := net.SplitHostPort(m.Address)
		return strings.EqualFold(memberHost, host) || slices.ContainsFunc(lookUpAddresses(ctx, memberHost), isSameMachine)
	})
}

func portOrDefault(u *url.URL) string {
	return cmp.Or(u.Port(), map[string]string{"http": "80", "https": "443"}[u.Scheme])
}

// nodeURL returns the URL of a node's public port. It normally adds no default port, because clients look up
// a login by the exact host. A host name without a dot does get the default port, because podman would
// otherwise mistake it for a Docker Hub repository.
func nodeURL(scheme, host, port string) *url.URL {
	u := &url.URL{Scheme: scheme}
	if port == "" && !strings.ContainsAny(host, ".:") && host != "localhost" {
		port = portOrDefault(u)
	}
	u.Host = strings.TrimSuffix(net.JoinHostPort(host, port), ":")
	return u
}

// parseNodeURL parses the URL of a node's public port, and adds the default scheme. It refuses a
// path, which runtimes cannot use.
func parseNodeURL(text string) (*url.URL, error) {
	if !strings.Contains(text, "://") {
		text = "http://" + text
	}
	u, err := url.Parse(text)
	if err != nil {
		return nil, err
	}
	if (u.Scheme != "http" && u.Scheme != "https") || u.Hostname() == "" || u.User != nil || strings.Trim(u.Path, "/") != "" || u.RawQuery != "" || u.Fragment != "" {
		return nil, fmt.Errorf("%q is not the URL of a node, such as https://a.example:5000", u.Redacted())
	}
	port, _ := strconv.Atoi(portOrDefault(u)) // it has only digits, and an overflow gives the largest int
	if port < 1 || port > math.MaxUint16 {
		return nil, fmt.Errorf("the port of %s must be between 1 and 65535", u.Host)
	}
	return nodeURL(u.Scheme, u.Hostname(), u.Port()), nil
}

// selectMirrorNodes returns server and up to two other nodes, preferring the server's zone. It picks the
// nodes whose names sort after the server's, so that clients of different servers pick different nodes. If
// forOtherMachine is set, a loopback address of the server is replaced by the server's member address.
func selectMirrorNodes(server *url.URL, s admin.Status, forOtherMachine bool) []*url.URL {
	near := []*url.URL{server}
	memberURL := func(m admin.MemberStatus) (*url.URL, bool) {
		host, _, err := net.SplitHostPort(m.Address)
		return nodeURL(server.Scheme, host, server.Port()), err == nil
	}
	members := slices.Clone(s.Members)
	rank := func(m admin.MemberStatus) int {
		rank := 0
		if m.Zone != s.Node.Zone {
			rank = 2
		}
		if m.Name < s.Node.Name {
			rank++
		}
		return rank
	}
	slices.SortFunc(members, func(a, b admin.MemberStatus) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(a.Name, b.Name))
	})
	for _, m := range members {
		u, ok := memberURL(m)
		switch {
		case !ok:
		case m.ID == s.Node.ID:
			if forOtherMachine && oci.IsLoopbackHost(server.Hostname()) {
				near[0] = u
			}
		case m.State == "up" && m.Standing == "in" && len(near) < maxMirrorNodes &&
			!slices.ContainsFunc(near, func(n *url.URL) bool { return n.Host == u.Host }):
			near = append(near, u)
		}
	}
	return near
}

// useCertificateHostNames rewrites the nodes' URLs to use host names that their certificates cover. Members
// are known by their peer addresses, whereas certificates are often issued for host names. A node for which
// no covered name is found is dropped, unless it is the first node. A node that is unreachable from here
// within the timeout keeps its URL.
func useCertificateHostNames(
	ctx context.Context, nodes []*url.URL, s admin.Status, timeout time.Duration,
) (usable []*url.URL, warnings []string) {
	_, domain, _ := strings.Cut(nodes[0].Hostname(), ".")
	for i, node := range nodes {
		certificate := fetchCertificate(ctx, network.Network{}, node, timeout)
		if certificate == nil || certificate.VerifyHostname(node.Hostname()) == nil {
			usable = append(usable, node)
			continue
		}
		var names []string
		for _, m := range s.Members {
			if host, _, _ := net.SplitHostPort(m.Address); host == node.Hostname() || (i == 0 && m.ID == s.Node.ID) {
				names = append(names, m.Name+"."+domain, m.Name)
			}
		}
		found := slices.IndexFunc(names, func(name string) bool {
			return certificate.VerifyHostname(name) == nil &&
				certificate.Equal(fetchCertificate(ctx, network.Network{}, nodeURL("https", name, node.Port()), timeout))
		})
		switch {
		case found >= 0:
			named := nodeURL("https", names[found], node.Port())
			if !slices.ContainsFunc(usable, func(u *url.URL) bool { return u.Host == named.Host }) {
				usable = append(usable, named)
			}
		case i == 0:
			usable = append(usable, node)
			warnings = append(warnings, describeUncoveredNode(node))
		default:
			warnings = append(warnings, fmt.Sprintf("%s is left out, because its certificate is not for that name: %s", node.Host, certificateAdvice))
		}
	}
	return usable, warnings
}

// fetchCertificate returns the certificate that a node presents, or nil if it cannot be reached. The
// certificate is not verified, and nothing is sent over the connection.
func fetchCertificate(ctx context.Context, on network.Network, node *url.URL, timeout time.Duration) *x509.Certificate {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var presented atomic.Pointer[x509.Certificate] // handshakes with several addresses can overlap
	transport := on.NewTransport(network.Command, &tls.Config{InsecureSkipVerify: true, VerifyConnection: func(state tls.ConnectionState) error {
		presented.Store(state.PeerCertificates[0])
		return nil
	}})
	if conn, err := transport.DialTLSContext(ctx, "tcp", net.JoinHostPort(node.Hostname(), portOrDefault(node))); err == nil {
		_ = conn.Close()
	}
	return presented.Load()
}
