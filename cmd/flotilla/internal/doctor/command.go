package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// command holds the flags of flotilla doctor.
type command struct {
	cli.Remote
	machine             machine
	version             string
	asJSON              bool
	checksPush          bool
	platform, output    string
	timeout, cpuProfile time.Duration
	hasServerFlag       bool // --server is on the command line, and not merely in the environment
	hasSecretFlag       bool // likewise --secret-file
}

// Command returns the command doctor.
func Command(version string) *cobra.Command {
	home, _ := os.UserHomeDir()
	return newCommand(version, machine{
		lookupHost: net.DefaultResolver.LookupHost, chooseProxy: http.ProxyFromEnvironment, now: time.Now,
		loginFiles: listLoginFiles(home),
		certDirs: []string{
			"/etc/docker/certs.d", "/etc/containers/certs.d", "/etc/containerd/certs.d",
			filepath.Join(home, ".docker", "certs.d"), filepath.Join(home, ".config", "docker", "certs.d"), filepath.Join(home, ".config", "containers", "certs.d"),
		},
	})
}

func newCommand(version string, m machine) *cobra.Command {
	cmd := command{machine: m, version: version}
	c := &cobra.Command{
		Use:   "doctor [IMAGE]",
		Short: "Find out why a pull or push fails, or collect what a bug report needs",
		Long: `Check from this machine what a pull needs: the registry's name, the connection, the
certificate, the clock, the logins that docker and podman have saved, the limits of a
proxy, the image, and the health of the mesh. Each fault comes with its remedy, and
makes the command fail (exit code 1). Nothing changes, and no pull is counted.

--push checks whether a new image would be accepted as IMAGE: the login's rights,
immutable tags, quotas and required signatures. It uploads nothing.

The host in IMAGE names the registry, as it does for docker, and may stand alone. With
--server, IMAGE is a repository of that mesh, such as the mirrored docker.io/library/alpine.

--output also saves the status, settings, metrics, recent log lines and Go profiles of
all nodes, without secrets. It needs an administrator's login or the mesh's secret.`,
		Example: `  flotilla doctor registry.example/team/app:v1
  flotilla doctor --push registry.example/team/app:v2
  flotilla doctor --server https://registry.example --output report.tar.gz`,
		Args: cli.AtMostOneArgument("image"),
		RunE: cmd.run,
	}
	cmd.AddFlags(c)
	completeFlags := c.PreRunE
	c.PreRunE = func(c *cobra.Command, args []string) error {
		cmd.hasServerFlag, cmd.hasSecretFlag = c.Flags().Changed("server"), c.Flags().Changed("secret-file")
		return completeFlags(c, args)
	}
	cli.AddJSONFlag(c, &cmd.asJSON)
	c.Flags().BoolVar(&cmd.checksPush, "push", false, "check a push of a new image under this name, instead of a pull")
	c.Flags().StringVar(&cmd.platform, "platform", "", "platform that the image must have, such as linux/arm64 (default: Linux on this machine's architecture)")
	c.Flags().StringVarP(&cmd.output, "output", "o", "", "file for an archive of all nodes, in the format tar.gz")
	cli.AddDurationFlag(c.Flags(), &cmd.cpuProfile, "cpu-profile", 5*time.Second, "how long each node profiles its CPU for --output; 0 omits the profile")
	cli.AddDurationFlag(c.Flags(), &cmd.timeout, "timeout", 10*time.Second, "how long to wait for each answer")
	return c
}

func (cmd *command) run(c *cobra.Command, args []string) error {
	o, err := cmd.buildOptions(c.Context(), args)
	if err != nil {
		return cli.NewUsageError(err)
	}
	d := &doctor{options: o, machine: cmd.machine, onFinding: func(finding) {}}
	if !cmd.asJSON {
		d.onFinding = newFindingPrinter(c.OutOrStdout())
	}
	if cmd.IsLocalNode() {
		d.chooseProxy = http.ProxyURL(nil)
	}
	if err := d.loadCertificates(); err != nil {
		return cli.NewUsageError(err)
	}
	d.runChecks(c.Context())
	if c.Context().Err() != nil {
		return context.Cause(c.Context())
	}
	r := report{Server: d.server.String(), Image: d.imageName(), Version: cmd.version, Findings: d.findings}
	var archiveErr error
	if cmd.output != "" {
		fmt.Fprintln(c.ErrOrStderr(), "collecting diagnostics from all nodes")
		if summary, err := d.saveArchive(c.Context(), cmd.output, cmd.cpuProfile, r); err != nil {
			archiveErr = fmt.Errorf("%s was not written: %w", cmd.output, err)
		} else {
			r.Archive = &summary
			warnOfGaps(c, summary.Missing)
		}
	}
	return errors.Join(cli.PrintResult(c, cmd.asJSON, r, cmd.printArchive), r.faultError(), archiveErr)
}

func warnOfGaps(c *cobra.Command, gaps []admin.DiagnosticsGap) {
	for _, gap := range gaps {
		cli.Warnf(c, "%s", cli.QuoteIfUnprintable(fmt.Sprintf("the archive lacks %s of %s: %s", cmp.Or(gap.File, "all files"), gap.Node, gap.Reason)))
	}
}

func (cmd *command) printArchive(out io.Writer, r report) (err error) {
	if r.Archive != nil {
		_, err = fmt.Fprintf(out, "wrote %s with the diagnostics of %s; it has names and addresses, but no secrets\n", cmd.output, cli.Pluralize(len(r.Archive.Nodes), "node"))
	}
	return err
}

// hostAlone matches an argument that more likely names a registry than a repository and its tag.
var hostAlone = regexp.MustCompile(`^(localhost|[\w-]+(\.[\w-]+)+|\[[0-9A-Fa-f:]+\])(:[0-9]+)?$`)

// buildOptions checks the command line, and decides which registry is meant and which credentials belong to it.
func (cmd *command) buildOptions(ctx context.Context, args []string) (o options, err error) {
	o.platform = cmp.Or(cmd.platform, "linux/"+runtime.GOARCH)
	o.timeout = cmd.timeout
	switch _, isPlatform := oci.ParsePlatform(o.platform); {
	case !isPlatform:
		return o, fmt.Errorf("--platform %.80q: must be like linux/arm64 or linux/arm/v7", o.platform)
	case cmd.timeout <= 0:
		return o, errors.New("--timeout must be more than 0")
	case cmd.cpuProfile < 0 || cmd.cpuProfile > admin.MaxCPUProfile:
		return o, fmt.Errorf("--cpu-profile must be from 0 to %s", admin.MaxCPUProfile)
	}
	if len(args) > 0 {
		if !cmd.hasServerFlag && hostAlone.MatchString(args[0]) {
			cmd.applyImageHost(args[0] + "/")
		} else if o.repo, o.ref, err = parseImage(cmd.applyImageHost(args[0])); err != nil {
			return o, err
		}
	}
	if cmd.checksPush && o.repo == "" {
		return o, errors.New("--push needs the name of an image, such as registry.example/team/app:v1")
	}
	o.checksPush = cmd.checksPush
	ctx, cancel := context.WithTimeout(ctx, cmd.timeout)
	defer cancel()
	cmd.ProbeTLS(ctx)
	o.isSchemeGuessed = !strings.Contains(cmd.Server, "://")
	config := cmd.ClientConfig()
	u, err := url.Parse(config.Server)
	if err != nil || u.Hostname() == "" || (u.Scheme != "http" && u.Scheme != "https") || client.CheckPasswordEncoding(config.Server) != nil {
		return o, errors.New("the server must be HOST:PORT, or a URL such as https://registry.example")
	}
	o.server = (url.URL{Scheme: u.Scheme, Host: u.Host, Path: strings.TrimSuffix(u.Path, "/")})
	if o.isSchemeGuessed {
		o.server.Scheme = "https"
	}
	if password, ok := u.User.Password(); ok {
		config.Account = u.User.Username()
		config.Password = password
	}
	if config.Account != "" {
		o.ownLogin = &login{program: "flotilla", account: config.Account, password: config.Password}
	}
	o.registryHost = u.Host
	o.caFile = cmd.CA
	o.skipsVerify = cmd.Insecure
	o.allowsPlaintext = config.AllowPlaintext
	o.operatorToken = config.Token
	return o, nil
}

// applyImageHost returns image without the host of its registry, and makes that host the server unless --server names one.
func (cmd *command) applyImageHost(image string) string {
	host, rest, _ := strings.Cut(image, "/")
	if !strings.Contains(image, "/") || (!strings.ContainsAny(host, ".:") && host != "localhost") {
		return image
	}
	switch configured, err := url.Parse(cli.WithScheme(cmd.Server)); {
	case err == nil && strings.EqualFold(configured.Host, host):
	case cmd.hasServerFlag:
		return oci.EscapeHost(host) + "/" + rest // the mesh's name for an upstream with a port
	default:
		cmd.SwitchServer(host, cmd.hasSecretFlag)
	}
	return rest
}

// parseImage splits a name without a host. A digest takes precedence over a tag, as in a pull.
func parseImage(image string) (repo, ref string, err error) {
	named, sum, hasDigest := strings.Cut(image, "@")
	repo, ref, hasTag := strings.Cut(named, ":")
	switch {
	case hasDigest:
		ref = sum
		_, err = oci.ParseDigest(sum)
	case hasTag:
		err = oci.CheckTag(ref)
	default:
		ref = "latest"
	}
	if err = cmp.Or(oci.CheckName(repo), err); err != nil {
		err = fmt.Errorf("%w; name the image like registry.example/team/app:v1, or the registry like registry.example", err)
	}
	return repo, ref, err
}
