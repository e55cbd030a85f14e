package main

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/textfile"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/runtimeconfig"
)

// maxMirrorNodes limits the nodes in a client's configuration, because during an outage the client
// waits for each one in turn.
const maxMirrorNodes = 3

func mirrorCommand() *cobra.Command {
	c := &cobra.Command{Use: "mirror", Short: "Configure container runtimes to use the mesh as a mirror", Args: noArguments}
	c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	c.AddCommand(mirrorConfigCommand())
	return c
}

// mirrorConfig holds the flags of `flotilla mirror config`.
type mirrorConfig struct {
	remote
	nodes, registries   []string
	only, write, remove bool
	asJSON              bool
	root                string
}

func mirrorConfigCommand() *cobra.Command {
	var m mirrorConfig
	c := &cobra.Command{
		Use:   "config containerd|docker|podman|buildkit|k3s|talos",
		Short: "Print or install a client's configuration for this mesh",
		Long: `Print the configuration that makes a client pull images of other registries through
the mesh. It lists up to three nodes: the --server first, then nodes of its zone. If no
node can serve an image, the client falls back to the registry itself, unless you pass
--only.

--write installs the configuration on this machine, and replaces what an earlier
--write installed. Other settings in the files are preserved. If they conflict with the
new configuration, nothing is changed. --remove uninstalls it.

Use podman also for buildah, skopeo and CRI-O. Docker reads these files only with the
containerd image store, the default for new installations of Docker 29. For Talos 1.12
and later, apply the output as a patch.`,
		Example: `  flotilla mirror config containerd --registry docker.io,ghcr.io
  flotilla mirror config podman --node https://a.example:5000 --node https://b.example:5000 --write
  flotilla mirror config podman --remove
  flotilla mirror config talos --server https://a.example:5000 > patch.yaml`,
		Args: oneArgument("client"),
		RunE: func(c *cobra.Command, args []string) error { return m.run(c, args[0]) },
	}
	m.addFlags(c)
	addJSONFlag(c, &m.asJSON)
	f := c.Flags()
	f.StringSliceVar(&m.registries, "registry", nil, `registry hosts to mirror, or "*" for all (default: the upstreams of the mesh)`)
	f.StringSliceVar(&m.nodes, "node", nil, "URLs at which the client reaches the nodes (default: --server, and other nodes on the same port)")
	f.BoolVar(&m.only, "only", false, "never fall back to the registries themselves")
	f.BoolVar(&m.write, "write", false, "install the configuration in the client's files")
	f.BoolVar(&m.remove, "remove", false, "remove what --write installed")
	f.StringVar(&m.root, "root", "/", "root directory of the client's file system, such as a mounted machine image")
	return c
}

func (m *mirrorConfig) run(c *cobra.Command, name string) error {
	if m.write && m.remove {
		return usageError{errors.New("--write and --remove cannot be used together")}
	}
	runtime, err := runtimeconfig.Lookup(name, m.root)
	if errors.Is(err, runtimeconfig.ErrUnknownRuntime) {
		return usageError{fmt.Errorf("unknown client %q; --help lists the supported clients", name)}
	}
	if err != nil {
		return err
	}
	if !runtime.HasFiles() && (m.write || m.remove) {
		return usageError{errors.New("talos has no files to write: print the patch, and apply it with talosctl patch machineconfig")}
	}
	if m.remove {
		return m.install(c, runtime, nil)
	}
	setup, err := m.buildSetup(c, runtime)
	if err != nil {
		return err
	}
	fragments, err := runtime.Render(setup)
	if err != nil {
		return usageError{err}
	}
	if runtime.Warning != "" {
		fmt.Fprintln(c.ErrOrStderr(), "warning:", runtime.Warning)
	}
	if m.write {
		return m.install(c, runtime, fragments)
	}
	return printResult(c, m.asJSON, runtimeconfig.Files(fragments), runtimeconfig.Print)
}

// install writes the fragments into the runtime's files, and prints which files changed.
func (m *mirrorConfig) install(c *cobra.Command, runtime runtimeconfig.Runtime, fragments []runtimeconfig.Fragment) error {
	done, err := runtime.Install(m.root, fragments)
	if err == nil || len(done) > 0 {
		err = errors.Join(err, printResult(c, m.asJSON, done, printChangedFiles))
	}
	if err != nil {
		return err
	}
	if len(done) > 0 && runtime.RestartHint != "" {
		fmt.Fprintf(c.ErrOrStderr(), "note: %s to apply the change\n", runtime.RestartHint)
	}
	return nil
}

func printChangedFiles(out io.Writer, files []runtimeconfig.Change) error {
	if len(files) == 0 {
		_, err := fmt.Fprintln(out, "nothing to change")
		return err
	}
	for _, f := range files {
		verb := "wrote"
		if f.Removed {
			verb = "removed"
		}
		if _, err := fmt.Fprintln(out, verb, f.Path); err != nil {
			return err
		}
	}
	return nil
}

// registryHost matches a registry host with an optional port, or "*".
var registryHost = regexp.MustCompile(`^([a-z0-9]([a-z0-9.-]*[a-z0-9])?(:[0-9]{1,5})?|\*)$`)

// buildSetup collects the registries, nodes and CA from the flags, and asks the mesh for what they
// omit.
func (m *mirrorConfig) buildSetup(c *cobra.Command, runtime runtimeconfig.Runtime) (s runtimeconfig.Setup, err error) {
	s.Only, s.Registries = m.only, m.registries
	if len(s.Registries) == 0 {
		if s.Registries, err = m.fetchUpstreamHosts(c.Context()); err != nil {
			return s, err
		}
	}
	for _, host := range s.Registries {
		if !registryHost.MatchString(host) {
			return s, usageError{fmt.Errorf("--registry: %q is not the host of a registry, such as docker.io", host)}
		}
	}
	slices.Sort(s.Registries)
	s.Registries = slices.Compact(s.Registries)
	if m.ca != "" {
		if s.CAFile, err = filepath.Abs(m.ca); err != nil {
			return s, err
		}
		if s.CAPEM, err = readPlainCAFile(m.ca); err != nil {
			return s, usageError{fmt.Errorf("--ca: %w", err)}
		}
	}
	for _, text := range m.nodes {
		u, err := parseNodeURL(text)
		if err != nil {
			return s, usageError{fmt.Errorf("--node: %w", err)}
		}
		s.Nodes = append(s.Nodes, u)
	}
	if len(s.Nodes) > 0 {
		return s, nil
	}
	server, err := parseNodeURL(m.server)
	if err != nil {
		return s, usageError{fmt.Errorf("--server: %w", err)}
	}
	status, err := m.client().Status(c.Context())
	if err != nil {
		return s, err
	}
	if s.Nodes = selectMirrorNodes(server, status, !runtime.HasFiles()); len(s.Nodes) > 1 {
		fmt.Fprintf(c.ErrOrStderr(), "note: assuming that the other nodes also serve clients on port %s; use --node if they do not\n", server.Port())
	}
	return s, nil
}

// fetchUpstreamHosts returns the hosts of the registries that the mesh mirrors.
func (m *mirrorConfig) fetchUpstreamHosts(ctx context.Context) (hosts []string, err error) {
	list, err := m.client().Upstreams(ctx)
	if err != nil {
		return nil, fmt.Errorf("list the upstreams, because --registry was not given: %w", err)
	}
	for _, u := range list.Upstreams {
		if !u.Removed {
			hosts = append(hosts, u.Host)
		}
	}
	if len(hosts) == 0 {
		return nil, errors.New("the mesh mirrors no registry yet; add one with flotilla upstream add docker.io")
	}
	return hosts, nil
}

// parseNodeURL parses the URL of a node's public port, and adds the default scheme and port. It
// refuses a path, which runtimes cannot use.
func parseNodeURL(text string) (*url.URL, error) {
	if !strings.Contains(text, "://") {
		text = "http://" + text
	}
	u, err := url.Parse(text)
	if err != nil {
		return nil, err
	}
	if u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || u.User != nil || strings.Trim(u.Path, "/") != "" || u.RawQuery != "" || u.Fragment != "" {
		return nil, fmt.Errorf("%q is not the URL of a node, such as https://a.example:5000", u.Redacted())
	}
	if u.Port() == "" {
		u.Host += map[string]string{"http": ":80", "https": ":443"}[u.Scheme]
	}
	return &url.URL{Scheme: u.Scheme, Host: u.Host}, nil
}

// selectMirrorNodes returns server and up to two other nodes, preferring its zone. It takes the
// nodes whose names follow the server's, so that clients of different nodes choose different ones.
// If forOtherMachine is set, a loopback address of the server is replaced by its member address.
func selectMirrorNodes(server *url.URL, s admin.Status, forOtherMachine bool) []*url.URL {
	near := []*url.URL{server}
	memberURL := func(m admin.MemberStatus) (*url.URL, bool) {
		host, _, err := net.SplitHostPort(m.Address)
		return &url.URL{Scheme: server.Scheme, Host: net.JoinHostPort(host, server.Port())}, err == nil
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
		ip := net.ParseIP(server.Hostname())
		switch {
		case !ok:
		case m.ID == s.Node.ID:
			if forOtherMachine && (server.Hostname() == "localhost" || ip != nil && ip.IsLoopback()) {
				near[0] = u
			}
		case m.State == "up" && m.Standing == "in" && len(near) < maxMirrorNodes &&
			!slices.ContainsFunc(near, func(n *url.URL) bool { return n.Host == u.Host }):
			near = append(near, u)
		}
	}
	return near
}

// readPlainCAFile returns the certificates of a PEM file, and fails if runtimes could not parse the
// file as it is. Most runtimes get the file's path and not a copy.
func readPlainCAFile(file string) (string, error) {
	raw, err := os.ReadFile(file)
	if err != nil {
		return "", err
	}
	all, err := textfile.Certificates(raw)
	if err != nil {
		return "", fmt.Errorf("%s %w", file, err)
	}
	decoded, asWritten := x509.NewCertPool(), x509.NewCertPool()
	decoded.AppendCertsFromPEM(all)
	if asWritten.AppendCertsFromPEM(raw); !asWritten.Equal(decoded) {
		return "", fmt.Errorf("clients cannot read %s: save it as PEM in UTF-8, without a byte-order mark or indentation", file)
	}
	return string(all), nil
}
