package setupcmd

import (
	"fmt"
	"io"
	"os"
	"os/exec"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/setup"
)

// InstallCommand returns the command install.
func InstallCommand() *cobra.Command {
	var options setup.InstallOptions
	var starts, asJSON bool
	c := &cobra.Command{
		Use:   "install FILE",
		Short: "Install the file of a node or a site on this machine",
		Long: `Install the file of a node or a site, as root on a machine with the Linux package.
A node's file comes from flotilla init, and a site's from flotilla edge add NAME --file FILE.

The command adds the settings to /etc/flotilla/flotilla.env, and writes the files that
they name. It first makes the checks of flotilla config validate, and changes nothing if
one fails, or if the file is damaged, or is for another machine or another mesh.

Run it again with a newer file, such as one with a renewed certificate. It keeps your
own settings and files, and never replaces the mesh's secret. It refuses a file from a
copy of the directory that lacks an installed change.

With --start, it waits some seconds for the node, and says whether that is ready, or a site
enrolled. The exit code is 1 if the centre refuses the site, and 0 while waiting can help.`,
		Example: `  flotilla install --start hq-1.flotilla`,
		Args:    cli.OneArgument("file of this machine"),
		RunE: func(c *cobra.Command, args []string) error {
			file, err := setup.ReadMachineFile(args[0])
			if err != nil {
				return err
			}
			done, err := setup.Install(c.Context(), file, options)
			if err != nil {
				return err
			}

			if info, err := os.Stat(args[0]); err == nil && info.Mode().IsRegular() && info.Mode()&0o004 != 0 {
				done.Warnings = append(done.Warnings, args[0]+" has secrets, and its mode lets every user read it: delete it, or give it the mode 0600")
			}
			cli.PrintWarnings(c, done.Warnings)
			if err := cli.PrintResult(c, asJSON, done, printInstalled); err != nil {
				return err
			}

			switch {
			case done.HasRun && done.NeedsRestart:
				fmt.Fprintln(c.ErrOrStderr(), "If the node runs, restart it for the new settings: systemctl restart flotilla")
			case !done.HasRun && !starts:
				fmt.Fprintln(c.ErrOrStderr(), "To start it: systemctl enable --now flotilla")
			}
			if starts {
				return startService(c, file, done)
			}
			return nil
		},
	}
	c.Flags().BoolVar(&starts, "start", false, "also enable and start the service; a running node is not restarted")
	c.Flags().BoolVar(&options.IsForced, "force", false, "install a file that is older than the installed one, or from another copy of the directory")
	c.Flags().StringVar(&options.Name, "name", "", "confirm that this machine is that node or site, although its address or its installed token says otherwise")
	cli.AddJSONFlag(c, &asJSON)
	return c
}

func printInstalled(out io.Writer, done setup.Installed) error {
	for _, path := range done.Written {
		fmt.Fprintln(out, "wrote", path)
	}
	if len(done.Written) == 0 {
		fmt.Fprintln(out, "nothing to change")
	}
	_, err := fmt.Fprintf(out, "This machine is %s.\n", done.Role)
	return err
}

// startService starts the node, and says whether it works. It fails only if waiting cannot help: the first node of a
// mesh waits for the others, and a site may be installed before it has a link.
func startService(c *cobra.Command, file setup.MachineFile, done setup.Installed) error {
	mayHaveOldToken := len(done.Written) > 0 && setup.IsRunning(c.Context())

	systemctl := exec.CommandContext(c.Context(), "systemctl", "enable", "--now", "flotilla")
	systemctl.Stdout = c.ErrOrStderr()
	systemctl.Stderr = c.ErrOrStderr()
	if err := systemctl.Run(); err != nil {
		return fmt.Errorf("the file is installed, but the service did not start (%w): see journalctl -u flotilla", err)
	}

	state := setup.AwaitStartup(c.Context(), file, mayHaveOldToken)
	switch {
	case state.IsRefused:
		return fmt.Errorf("the file is installed and the service runs, but %s; after the correction, run systemctl restart flotilla", state.Message)
	case state.IsWorking:
		fmt.Fprintln(c.ErrOrStderr(), state.Message)
	default:
		cli.PrintWarnings(c, []string{state.Message})
	}
	return nil
}
