package commands

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/accesscmd"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/archivecmd"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/buildinfo"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/chartcmd"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/doctor"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/fleetcmd"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/imagecmd"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/mirrorcmd"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/nodecmd"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/scan"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/servecmd"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/setupcmd"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/upstreamcmd"
)

// Exit codes.
const (
	ExitFailed = 1
	ExitUsage  = 2
)

const introduction = `A decentralised container registry. First steps:

  flotilla dev --samples                            # try a mesh on this machine
  flotilla init registry.example {a,b,c}.example    # set up three machines, with TLS and a login
  flotilla login https://registry.example           # work with a mesh that runs

A mesh is a cluster of registry nodes, and a zone is one of its datacenters. An edge site
is a separate small registry that replicates images from a mesh, its centre.

The manual begins at docs/README.md, which the Linux packages put into /usr/share/doc/flotilla.`

// Root builds the tree of all commands.
func Root() *cobra.Command {
	root := &cobra.Command{
		Use:           "flotilla",
		Short:         "A decentralised container registry",
		Long:          introduction,
		Version:       buildinfo.Parse(debug.ReadBuildInfo()).FullVersion(),
		SilenceErrors: true,
		SilenceUsage:  true,
	}
	for _, g := range []struct {
		title    string
		commands []*cobra.Command
	}{
		{"Nodes:", []*cobra.Command{setupcmd.InitCommand(), setupcmd.InstallCommand(), servecmd.ServeCommand(buildinfo.Version()), nodecmd.DevCommand(), nodecmd.StatusCommand(), doctor.Command(buildinfo.Version()), nodecmd.MeshSettingsCommand(), servecmd.ConfigCommand(), nodecmd.DrainCommand(), nodecmd.RemoveNodeCommand(), accesscmd.SecretCommand(), chartcmd.ScaleCommand()}},
		{"Images:", []*cobra.Command{imagecmd.ImagesCommand(), imagecmd.TagsCommand(), imagecmd.InspectCommand(), imagecmd.VerifyCommand(), scan.Command(), imagecmd.VulnerabilitiesCommand(), imagecmd.HistoryCommand(), imagecmd.TagCommand(), fleetcmd.ReleasesCommand(), fleetcmd.RollbackCommand(), imagecmd.RmCommand(), imagecmd.UndeleteCommand(), imagecmd.RetentionCommand(), fleetcmd.WhereCommand(), fleetcmd.BrokenCommand(), fleetcmd.BlockCommand(), fleetcmd.PinCommand(), archivecmd.BundleCommand(), imagecmd.SpaceCommand(), imagecmd.QuotaCommand(), imagecmd.WebhookCommand(), imagecmd.GCCommand()}},
		{"Access:", []*cobra.Command{cli.LoginCommand(), cli.LogoutCommand(), cli.LoginsCommand(), cli.WhoamiCommand(), accesscmd.UserCommand(), accesscmd.RobotCommand(), accesscmd.TeamCommand(), accesscmd.AccessCommand(), accesscmd.PolicyCommand(), accesscmd.TokenCommand(), accesscmd.AuditCommand(), mirrorcmd.CredentialProviderCommand()}},
		{"Edge sites:", []*cobra.Command{fleetcmd.EdgeCommand()}},
		{"Mirroring:", []*cobra.Command{upstreamcmd.UpstreamCommand(), mirrorcmd.MirrorCommand(), upstreamcmd.MachinesCommand(), upstreamcmd.SyncCommand()}},
		{"Declarative configuration:", []*cobra.Command{accesscmd.ApplyCommand("Apply a document with accounts, access policy, upstreams, syncs, pins and settings"),
			accesscmd.GetCommand("Print the configuration as a document for flotilla apply"), accesscmd.SchemaCommand()}},
		{"Backup and recovery:", []*cobra.Command{archivecmd.BackupCommand(), archivecmd.BucketCommand(), archivecmd.RestoreCommand(), nodecmd.FailoverCommand(), nodecmd.RecoverCommand()}},
	} {
		root.AddGroup(&cobra.Group{ID: g.title, Title: g.title})
		for _, c := range g.commands {
			c.GroupID = g.title
			root.AddCommand(c)
		}
	}
	root.AddCommand(benchCommand(), chartcmd.ChartJobsCommand(), versionCommand(), manualCommand())
	root.Args = cli.NoArguments
	root.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	root.SetVersionTemplate("{{.Name}} {{.Version}}\n")
	root.SetFlagErrorFunc(cli.ExplainFlagError)
	cli.RefuseUndeclaredArguments(root)
	cli.ListConnectionFlagsApart(root)
	cli.ShowSwitchesWithoutValues(root)
	addCompletionCommand(root)
	return root
}

// Run executes one command line and returns the exit code. An error is printed as one line on
// stderr.
func Run(ctx context.Context, args []string) int {
	root := Root()
	if len(args) > 0 && strings.HasPrefix(args[0], cobra.ShellCompRequestCmd) { // cobra never frees what this registers
		addValueCompletion(root)
	}
	root.SetArgs(args)
	err := root.ExecuteContext(ctx)
	if err != nil && !errors.As(err, new(cli.LoggedError)) {
		fmt.Fprintln(os.Stderr, "flotilla:", strings.ReplaceAll(explainUnknownRoute(err).Error(), "\n", "; "))
	}
	return ExitCodeOf(err)
}

// ExitCodeOf returns the exit code for the result of a command.
func ExitCodeOf(err error) int {
	switch {
	case err == nil:
		return 0
	case errors.As(err, new(cli.UsageError)):
		return ExitUsage
	}
	return ExitFailed
}

// explainUnknownRoute adds the likely cause if the node lacks the route of a command.
func explainUnknownRoute(err error) error {
	if cli.IsUnknownRoute(err) {
		return fmt.Errorf("%w; the node may run an earlier version: upgrade it, or choose another with --server", err)
	}
	return err
}
