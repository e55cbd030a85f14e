package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"runtime/debug"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/archivecmd"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/chartcmd"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/doctor"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/mirrorcmd"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/scan"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/servecmd"
)

// Exit codes.
const (
	exitFailed = 1
	exitUsage  = 2
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // the first signal starts a graceful stop; a second one kills the process
	os.Exit(run(ctx, os.Args[1:]))
}

// rootCommand builds the tree of all commands.
func rootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:           "flotilla",
		Short:         "A decentralised container registry",
		Version:       parseBuildInfo(debug.ReadBuildInfo()).fullVersion(),
		SilenceErrors: true,
		SilenceUsage:  true,
	}
	for _, g := range []struct {
		title    string
		commands []*cobra.Command
	}{
		{"Nodes:", []*cobra.Command{servecmd.ServeCommand(version()), devCommand(), statusCommand(), doctor.Command(version()), meshSettingsCommand(), servecmd.ConfigCommand(), drainCommand(), removeNodeCommand(), secretCommand(), chartcmd.ScaleCommand()}},
		{"Images:", []*cobra.Command{imagesCommand(), tagsCommand(), inspectCommand(), verifyCommand(), scan.Command(), vulnerabilitiesCommand(), historyCommand(), tagCommand(), releasesCommand(), rollbackCommand(), rmCommand(), undeleteCommand(), retentionCommand(), whereCommand(), brokenCommand(), blockCommand(), pinCommand(), archivecmd.BundleCommand(), spaceCommand(), quotaCommand(), webhookCommand(), gcCommand()}},
		{"Access:", []*cobra.Command{cli.LoginCommand(), cli.LogoutCommand(), cli.LoginsCommand(), cli.WhoamiCommand(), userCommand(), robotCommand(), teamCommand(), accessCommand(), policyCommand(), tokenCommand(), auditCommand(), mirrorcmd.CredentialProviderCommand()}},
		{"Edge sites:", []*cobra.Command{edgeCommand()}},
		{"Mirroring:", []*cobra.Command{upstreamCommand(), mirrorcmd.MirrorCommand(), machinesCommand(), syncCommand()}},
		{"Configuration as a document:", []*cobra.Command{applyCommand("Apply a document with accounts, access policy, upstreams, syncs, pins and settings"),
			getCommand("Print the configuration as a document for flotilla apply"), schemaCommand()}},
		{"Backup and recovery:", []*cobra.Command{archivecmd.BackupCommand(), archivecmd.RestoreCommand(), recoverCommand()}},
		{"Names of earlier releases:", []*cobra.Command{revokeAllTokensCommand("logout-all", "Same as flotilla token revoke-all")}},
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
	addCompletionCommand(root)
	return root
}

// run executes one command line and returns the exit code. An error is printed as one line on
// stderr.
func run(ctx context.Context, args []string) int {
	root := rootCommand()
	if len(args) > 0 && strings.HasPrefix(args[0], cobra.ShellCompRequestCmd) { // cobra never frees what this registers
		addValueCompletion(root)
	}
	root.SetArgs(args)
	err := root.ExecuteContext(ctx)
	if err != nil && !errors.As(err, new(cli.LoggedError)) {
		fmt.Fprintln(os.Stderr, "flotilla:", strings.ReplaceAll(explainUnknownRoute(err).Error(), "\n", "; "))
	}
	return exitCodeOf(err)
}

func exitCodeOf(err error) int {
	switch {
	case err == nil:
		return 0
	case errors.As(err, new(cli.UsageError)):
		return exitUsage
	}
	return exitFailed
}

// explainUnknownRoute adds the likely cause if the node lacks the route of a command.
func explainUnknownRoute(err error) error {
	if cli.IsUnknownRoute(err) {
		return fmt.Errorf("%w; the node may run an earlier release: upgrade it, or choose another with --server", err)
	}
	return err
}
