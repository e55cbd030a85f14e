package mirrorcmd

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/runtimeconfig"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// MirrorCommand returns the command mirror.
func MirrorCommand() *cobra.Command {
	c := &cobra.Command{Use: "mirror", Short: "Configure container runtimes to use the mesh as a mirror", Args: cli.NoArguments}
	c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	c.AddCommand(mirrorConfigCommand(lookUpAddresses), mirrorAgentCommand())
	return c
}

// mirrorConfig holds the flags of `flotilla mirror config`.
type mirrorConfig struct {
	cli.Remote
	nodes, registries   []string
	only, write, remove bool
	asJSON              bool
	root                string

	takenOver                []string
	username                 string
	passwordStdin, referrers bool

	lookUp addressLookup
}

func mirrorConfigCommand(lookUp addressLookup) *cobra.Command {
	m := mirrorConfig{lookUp: lookUp}
	c := &cobra.Command{
		Use:   "config containerd|docker|podman|crio|buildkit|k3s|rke2|talos|openshift",
		Short: "Print or install a client's configuration for this mesh",
		Long: `Print the configuration that makes a client pull images of other registries through
the mesh. It lists up to three nodes: the --server first, then nodes of its zone. If no
node can serve an image, the client falls back to the registry itself, unless you pass
--only.

--write installs the configuration on this machine, and replaces what an earlier
--write installed. Other settings are preserved, and a warning names each one that is
copied or no longer applies. If they conflict with the new configuration, nothing is
changed. --remove uninstalls it.

With --username the client logs in to the mesh. Files with the password get the mode
0600. For a registry that the mesh has taken over, containerd and Docker also push to
the mesh.

Use podman also for buildah and skopeo. Docker reads these files only with the
containerd image store, the default for new installations of Docker 29. For Talos 1.12
and later, apply the output as a patch, and for OpenShift with oc apply.`,
		Example: `  flotilla mirror config containerd --registry docker.io,ghcr.io
  flotilla mirror config podman --node https://a.example:5000 --node https://b.example:5000 --write
  flotilla mirror config k3s --username edge --password-stdin --write < secret
  flotilla mirror config podman --remove
  flotilla mirror config talos --server https://a.example:5000 > patch.yaml`,
		Args: cli.OneArgument("client"),
		RunE: func(c *cobra.Command, args []string) error { return m.run(c, args[0]) },
	}
	m.AddFlags(c)
	cli.AddJSONFlag(c, &m.asJSON)
	f := c.Flags()
	f.StringSliceVar(&m.registries, "registry", nil, `registry hosts to mirror, or "*" for all (default: the upstreams of the mesh)`)
	f.StringSliceVar(&m.nodes, "node", nil, "URLs at which the client reaches the nodes (default: --server, and other nodes on the same port)")
	f.BoolVar(&m.only, "only", false, "never fall back to the registries themselves")
	f.StringVar(&m.username, "username", "", "account with which the client logs in to the mesh (default: none)")
	cli.AddFlagAlias(f, "user", "username")
	f.BoolVar(&m.passwordStdin, "password-stdin", false, "read that account's password from standard input")
	f.BoolVar(&m.referrers, "referrers", false, "let containerd 2.2 and later ask the mesh for signatures and other referrers; earlier versions reject the file")
	f.StringSliceVar(&m.takenOver, "taken-over", nil, "registry hosts that the mesh has taken over (default: ask the mesh)")
	f.BoolVar(&m.write, "write", false, "install the configuration in the client's files")
	f.BoolVar(&m.remove, "remove", false, "remove what --write installed")
	f.StringVar(&m.root, "root", "/", "root directory of the client's file system, such as a mounted machine image")
	return c
}

func (m *mirrorConfig) run(c *cobra.Command, name string) error {
	if m.write && m.remove {
		return cli.NewUsageError(errors.New("--write and --remove cannot be used together"))
	}
	runtime, err := runtimeconfig.Lookup(name, m.root)
	if errors.Is(err, runtimeconfig.ErrUnknownRuntime) {
		return cli.NewUsageError(fmt.Errorf("unknown client %q; --help lists the supported clients", name))
	}
	if err != nil {
		return err
	}
	if !runtime.HasFiles() && (m.write || m.remove) {
		return cli.NewUsageError(fmt.Errorf("%s has no files to write: %s", name, runtime.ApplyHint))
	}
	if m.remove {
		return m.install(c, runtime, nil)
	}
	setup, err := m.buildSetup(c, runtime)
	if err != nil {
		return err
	}
	setup, findings := runtime.Inspect(m.root, setup)
	fragments, err := runtime.Render(setup)
	if err != nil {
		return cli.NewUsageError(err)
	}
	if runtime.Warning != "" {
		fmt.Fprintln(c.ErrOrStderr(), "warning:", runtime.Warning)
	}
	if m.write && len(findings.Conflicts) > 0 {
		return fmt.Errorf("%s; nothing was changed", strings.Join(slices.Compact(findings.Conflicts), "\n"))
	}
	cli.PrintWarnings(c, slices.Compact(append(findings.Conflicts, findings.Warnings...)))
	if !m.referrers && (name == "containerd" || name == "docker") {
		fmt.Fprintln(c.ErrOrStderr(), "note: containerd 2.2 and later ask the mesh for signatures only if you add --referrers")
	}
	if name == "docker" {
		printClassicStoreNote(c.ErrOrStderr(), setup)
	}
	if m.write {
		return m.install(c, runtime, fragments)
	}
	return cli.PrintResult(c, m.asJSON, runtimeconfig.Files(fragments), runtimeconfig.Print)
}

// printClassicStoreNote gives the setting for a Docker that ignores the files. Without the path, the mesh would not know
// that Docker Hub is meant, and Docker would silently bypass it.
func printClassicStoreNote(out io.Writer, s runtimeconfig.Setup) {
	if !slices.Contains(s.Registries, "docker.io") && !slices.Contains(s.Registries, "*") {
		return
	}
	mirror := s.Nodes[0]
	if s.Unprefixed != "docker.io" {
		mirror = mirror.JoinPath("docker.io")
	}
	fmt.Fprintf(out, "note: with the classic image store, Docker 24.0.8 and later need this in daemon.json instead: \"registry-mirrors\": [%q]; "+
		"earlier versions need the upstream '*' (see docs/reference/mirror-clients.md)\n", mirror)
}

// install writes the fragments into the runtime's files, and prints which files changed.
func (m *mirrorConfig) install(c *cobra.Command, runtime runtimeconfig.Runtime, fragments []runtimeconfig.Fragment) error {
	done, err := runtime.Install(m.root, fragments)
	if err == nil || len(done) > 0 {
		err = errors.Join(err, cli.PrintResult(c, m.asJSON, done, printChangedFiles))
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

// buildSetup collects the registries, nodes and CA from the flags, and asks the mesh for whatever the flags
// leave out.
func (m *mirrorConfig) buildSetup(c *cobra.Command, runtime runtimeconfig.Runtime) (s runtimeconfig.Setup, err error) {
	s.Only = m.only
	s.Referrers = m.referrers
	if err := m.addLogin(c, &s); err != nil {
		return s, err
	}
	if err := m.addRegistries(c, &s); err != nil {
		return s, err
	}
	for _, host := range s.Registries {
		if !runtimeconfig.IsRegistryHost(host) {
			return s, cli.NewUsageError(fmt.Errorf("--registry: %q is not the host of a registry, such as docker.io", host))
		}
	}
	slices.Sort(s.Registries)
	s.Registries = slices.Compact(s.Registries)
	if m.CA != "" {
		if s.CAFile, err = filepath.Abs(m.CA); err != nil {
			return s, err
		}
		if s.CAPEM, err = readRuntimeCompatibleCAFile(m.CA); err != nil {
			return s, cli.NewUsageError(fmt.Errorf("--ca: %w", err))
		}
	}
	if s.Nodes, err = m.findNodes(c, !runtime.HasFiles()); err != nil {
		return s, err
	}
	s.AddressCounts = countAddresses(c.Context(), m.lookUp, s.Nodes)
	if len(m.nodes) > 0 { // findNodes has checked the nodes that it chose itself
		cli.PrintWarnings(c, describeUncoveredNodes(c.Context(), s))
	}
	for _, node := range s.Nodes {
		if s.Username != "" && m.CheckPasswordTransport(node) != nil {
			return s, cli.NewUsageError(fmt.Errorf("the client would send its password to %s over plain HTTP, where anyone on the network could read it; use https, or add --plaintext", node.Host))
		}
	}
	return s, nil
}

// addLogin sets the account with which the client logs in, if the flags name one.
func (m *mirrorConfig) addLogin(c *cobra.Command, s *runtimeconfig.Setup) (err error) {
	if (m.username != "") != m.passwordStdin {
		return cli.NewUsageError(errors.New("--username and --password-stdin must be used together"))
	}
	if !m.passwordStdin {
		return nil
	}
	s.Username = m.username
	if s.Password, err = cli.ReadPassword(c, true); err == nil && s.Password == "" {
		return cli.NewUsageError(errors.New("--password-stdin: the password is empty"))
	}
	return err
}

// addRegistries sets the registries to mirror, and marks the registries that the mesh has taken over. If both
// --registry and --node are given, it contacts the mesh only if --server is given too.
func (m *mirrorConfig) addRegistries(c *cobra.Command, s *runtimeconfig.Setup) error {
	s.Registries = slices.Concat(m.registries, m.takenOver)
	s.TakenOver = slices.Clone(m.takenOver)
	if slices.Contains(m.takenOver, "*") {
		return cli.NewUsageError(errors.New(`--taken-over needs the hosts of registries, not "*"`))
	}
	if len(m.registries) > 0 && len(m.nodes) > 0 && !c.Flags().Changed("server") {
		return nil
	}
	list, err := m.Client().Upstreams(c.Context())
	switch {
	case err != nil && len(m.registries) == 0:
		return fmt.Errorf("list the upstreams, because --registry was not given: %w", err)
	case err != nil && len(m.takenOver) == 0:
		fmt.Fprintln(c.ErrOrStderr(), "note: the upstreams cannot be listed; if the mesh has taken over a registry, name it with --taken-over")
	}
	for _, u := range list.Upstreams {
		host := u.Host
		if address, err := url.Parse(u.URL); host == "*" && u.TakenOver && err == nil {
			host = strings.ToLower(address.Host)
			s.Unprefixed = host
		}
		isSelected := len(m.registries) == 0 || slices.Contains(s.Registries, host) || slices.Contains(m.registries, "*")
		if u.Removed || !isSelected {
			continue
		}
		if len(m.registries) == 0 || u.TakenOver {
			s.Registries = append(s.Registries, host)
		}
		if u.TakenOver && !slices.Contains(s.TakenOver, host) {
			s.TakenOver = append(s.TakenOver, host)
		}
		if u.NeedsLogin && s.Username == "" {
			fmt.Fprintf(c.ErrOrStderr(), "warning: the mesh serves images of %s only to clients that log in: add --username, or allow anonymous pulls in the access policy\n", host)
		}
	}
	m.addRegistryName(c.Context(), s)
	if len(s.Registries) == 0 {
		return errors.New("the mesh mirrors no registry yet; add one with flotilla upstream add docker.io")
	}
	return nil
}

// addRegistryName adds the mesh's own registry name, if any, to the setup, unless --registry excludes that
// name.
func (m *mirrorConfig) addRegistryName(ctx context.Context, s *runtimeconfig.Setup) {
	ours, _ := m.Identify(ctx) // the request for the upstreams has reported a server that fails
	if name := ours.RegistryName; name != "" && (len(m.registries) == 0 || slices.Contains(m.registries, name) || slices.Contains(m.registries, "*")) {
		s.Registries = append(s.Registries, name)
		s.Name = name
		list, _ := m.Client().Registries(ctx) // without an answer, the name has no fallback
		s.NameIsCentre = list.NameIsCentre
	}
}

// readRuntimeCompatibleCAFile returns the certificates in a PEM file. It fails if container runtimes could
// not parse the unmodified file, because most of them are given the file's path instead of a copy.
func readRuntimeCompatibleCAFile(file string) (string, error) {
	raw, err := os.ReadFile(file)
	if err != nil {
		return "", err
	}
	all, err := textfile.Certificates(raw)
	if err != nil {
		return "", fmt.Errorf("%s %w", file, err)
	}
	decoded := x509.NewCertPool()
	asWritten := x509.NewCertPool()
	decoded.AppendCertsFromPEM(all)
	asWritten.AppendCertsFromPEM(raw)
	if !asWritten.Equal(decoded) {
		return "", fmt.Errorf("clients cannot read %s: save it as PEM in UTF-8, without a byte-order mark or indentation", file)
	}
	return string(all), nil
}
