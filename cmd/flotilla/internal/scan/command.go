package scan

import (
	"errors"
	"fmt"
	"net/url"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/progress"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

type options struct {
	remote       cli.Remote
	scanner      string
	username     string
	passwordFile string
	patterns     []string
	timeout      time.Duration
	rescan       bool
	reset        bool
	watch        bool
	asJSON       bool
}

// Command returns "flotilla scan".
func Command() *cobra.Command {
	var o options
	c := &cobra.Command{
		Use:   "scan",
		Short: "Scan the images in use with Trivy or Grype",
		Long: `Run an installed Trivy or Grype on each platform of the images that are running, pinned, desired at a site,
or were pushed or pulled in the last 30 days. Images that were scanned with the current database are skipped.
flotilla vulnerabilities searches the result.

Log in as the robot that the section "scanning" of the configuration document names, as a user who cannot read
the mesh's secret. Configure the scanner with its own files and variables, such as TRIVY_SKIP_DB_UPDATE.

Progress is saved every 5 minutes, and on an interrupt. A failed scan keeps the image's earlier findings.
It causes exit code 1, unless the image is blocked or deleted. Findings do not change the exit code.

With --watch, the command keeps running, and scans each newly tagged image within seconds. It updates the database
and retries failed scans every hour. Once it has logged in, errors do not end it, and an interrupt causes exit code 0.`,
		Example: `  flotilla scan --server https://registry.example --username scanner --password-file scan.secret
  flotilla scan --scanner grype --repo 'archive/**'
  flotilla scan --watch --username scanner --password-file scan.secret`,
		Args: cli.NoArguments,
		RunE: func(c *cobra.Command, _ []string) error { return o.run(c) },
	}
	o.remote.AddFlags(c)
	f := c.Flags()
	f.Lookup("secret-file").Usage = "file with the mesh's secret; the command refuses to start a scanner that could read it"
	f.StringVar(&o.scanner, "scanner", "", "trivy or grype (default: the first of them in PATH)")
	f.StringVar(&o.username, "username", "", "the robot that scans (default: the saved login)")
	cli.AddFlagAlias(f, "user", "username")
	f.StringVar(&o.passwordFile, "password-file", "", "file with that robot's secret")
	f.StringArrayVar(&o.patterns, "repo", nil, "also scan the unused images of the repositories that match this pattern; can be repeated")
	cli.MarkRepositoryFlag(c, "repo")
	cli.AddDurationFlag(f, &o.timeout, "timeout", 15*time.Minute, "time limit for each scan, and for the update of the database")
	f.BoolVar(&o.rescan, "rescan", false, "skip no image, as after a change of the scanner's settings")
	f.BoolVar(&o.reset, "reset", false, "discard the stored result, including the findings of blocked and deleted images")
	f.BoolVar(&o.watch, "watch", false, "keep running, and scan after each push; --rescan and --reset apply once, at the start")
	cli.AddJSONFlag(c, &o.asJSON)
	return c
}

func (o *options) run(c *cobra.Command) error {
	if err := o.validate(); err != nil {
		return cli.NewUsageError(err)
	}
	o.remote.ProbeTLS(c.Context())
	config, access, err := o.resolveLogin()
	if err != nil {
		return cli.NewUsageError(err)
	}
	removeDeadWorkDirs(os.TempDir())
	dir, err := createWorkDir(os.TempDir())
	if err != nil {
		return err
	}
	defer dir.remove()
	s, err := newScanner(o.scanner, access, dir.path, o.timeout)
	if err != nil {
		return err
	}
	terminal, _ := c.ErrOrStderr().(*os.File)
	j := &job{
		client: client.New(config), account: config.Account, scanner: s, patterns: o.patterns, rescan: o.rescan, reset: o.reset,
		log: c.ErrOrStderr(), bar: progress.On(terminal),
	}
	printSummary := func() error { return cli.PrintChangeResult(c, o.asJSON, j.summary, j.summary.String()) }
	if o.watch {
		defer j.bar.End()
		w := &watcher{job: j, printSummary: printSummary, reloadLogin: func() error { return o.reloadLogin(j, config, access) }}
		return w.watch(c.Context())
	}
	err = j.run(c.Context())
	j.bar.End()
	if err != nil {
		return err
	}
	if err := printSummary(); err != nil {
		return err
	}
	if j.summary.Failed > 0 {
		return fmt.Errorf("%s failed; earlier findings are kept, and the next run tries again", cli.Pluralize(j.summary.Failed, "scan"))
	}
	return nil
}

func (o *options) validate() error {
	switch {
	case o.scanner != "" && o.scanner != "trivy" && o.scanner != "grype":
		return fmt.Errorf("--scanner must be trivy or grype, not %q", o.scanner)
	case (o.username == "") != (o.passwordFile == ""):
		return errors.New("--username and --password-file must be used together")
	case o.timeout <= 0:
		return errors.New("--timeout must be positive")
	}
	if secret, err := os.Open(o.remote.SecretFile); err == nil {
		secret.Close()
		return fmt.Errorf("the scanner could read the mesh's secret in %s; scan as another user, or on another machine", o.remote.SecretFile)
	}
	return nil
}

// resolveLogin takes the robot from the flags, the server's URL or the saved login, in that order. There may be none.
func (o *options) resolveLogin() (config client.Config, access registryAccess, err error) {
	config = o.remote.ClientConfig()
	config.Token = nil
	server, err := url.Parse(config.Server)
	if err != nil || (server.Path != "" && server.Path != "/") {
		return config, access, errors.New("--server must be a URL without a path, because the scanner pulls from it")
	}
	switch {
	case o.username != "":
		config.Account = o.username
		config.Password, err = readPassword(o.passwordFile)
		if err != nil {
			return config, access, fmt.Errorf("--password-file: %w", err)
		}
	case server.User != nil:
		config.Account = server.User.Username()
		config.Password, _ = server.User.Password()
	}
	server.User = nil
	config.Server = server.String()
	access = registryAccess{
		host: formatHost(server), account: config.Account, password: config.Password,
		caFile: o.remote.CA, isPlaintext: server.Scheme == "http", isInsecure: o.remote.Insecure,
	}
	return config, access, nil
}

// reloadLogin gives the job and its scanner the password that the file has now.
func (o *options) reloadLogin(j *job, config client.Config, access registryAccess) error {
	if o.passwordFile != "" {
		password, err := readPassword(o.passwordFile)
		if err != nil {
			return fmt.Errorf("--password-file: %w", err)
		}
		config.Password = password
		access.password = password
	}
	j.client = client.New(config)
	if j.store != nil {
		j.store.client = j.client
	}
	return access.writeDockerConfig(j.scanner.dir)
}

func readPassword(file string) (string, error) {
	f, err := os.Open(file)
	if err != nil {
		return "", err
	}
	defer f.Close()
	return textfile.FirstLine(f)
}
