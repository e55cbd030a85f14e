package accesscmd

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

// SecretCommand builds the command "secret".
func SecretCommand() *cobra.Command {
	c := &cobra.Command{Use: "secret", Short: "Check a rotation of the mesh's secret, or list what to replace after a theft", Args: cli.NoArguments}
	c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	c.AddCommand(secretStatusCommand(), declareTheftCommand(), acceptSecretsCommand())
	return c
}

func secretStatusCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "status",
		Short: "List the members, values and sites that depend on an old or stolen secret",
		Long: `List the members that accept two secrets or do not answer, and the stored values that the
node cannot decrypt, or only with its second secret. After flotilla secret declare-theft,
also list everything that the thief can still use. The exit code is 1 while the command lists
anything that you must still do.`,
	}
	return frame.ReportCommand(c, (*client.Client).SecretStatus, printSecretStatus, func(status admin.SecretStatus) error {
		if len(status.Open) > 0 {
			return fmt.Errorf("items that still need action: %d", len(status.Open))
		}
		return nil
	})
}

// printSecretStatus prints each action once for consecutive items, because a centre can have thousands of sites.
func printSecretStatus(out io.Writer, status admin.SecretStatus) error {
	var text strings.Builder
	if t := status.Theft; t != nil {
		fmt.Fprintf(&text, "theft declared: %s by %s\n", cli.FormatTimestamp(t.Declared), cli.QuoteIfUnprintable(t.By))
		if len(t.Accepted) > 0 {
			fmt.Fprintf(&text, "accepted: %s\n", cli.QuoteIfUnprintable(strings.Join(t.Accepted, " ")))
		}
		text.WriteString("\n")
	}
	for i, item := range status.Open {
		fmt.Fprintf(&text, "%s is %s: %s\n", cli.QuoteIfUnprintable(item.ID), item.State, cli.QuoteIfUnprintable(item.Why))
		if i+1 == len(status.Open) || status.Open[i+1].Action != item.Action {
			fmt.Fprintf(&text, "  to do: %s\n", item.Action)
		}
	}
	if len(status.Open) == 0 {
		text.WriteString("no action is needed: nothing depends on an old or stolen secret\n")
	}
	_, err := io.WriteString(out, text.String())
	return err
}

func declareTheftCommand() *cobra.Command {
	var r cli.Remote
	var confirm cli.Confirmation
	var asJSON bool
	c := &cobra.Command{
		Use:   "declare-theft",
		Short: "Mark the mesh's secret, and all keys and passwords that it has now, as stolen",
		Long: `Mark the mesh's secret, and all keys and passwords that it has now, as stolen. This revokes
nothing: flotilla status warns until each is replaced or accepted. Run it before you create
the new secret. The procedure is in SECURITY.md.`,
		Args: cli.NoArguments,
		RunE: func(c *cobra.Command, _ []string) error {
			if !confirm.Yes {
				if err := cli.CheckChange(c, func(mesh *client.Client) ([]string, error) {
					done, err := mesh.DeclareTheft(c.Context())
					return done.Warnings, err
				}); err != nil {
					return err
				}
				return confirm.StopWithPreview(c, asJSON, "Every secret that a member accepts, and all stored keys and passwords, would count as stolen.\n"+
					"This cannot be undone: the status would warn until the mesh has a new secret, and the rest is replaced or accepted.")
			}
			done, err := r.Client().DeclareTheft(c.Context())
			if err != nil {
				return err
			}
			return cli.ReportChange(c, asJSON, done, "the theft was declared; flotilla secret status lists what to replace")
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	confirm.AddFlags(c, "declare the theft; without this flag, the command only shows what it would do")
	return c
}

func acceptSecretsCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "accept ID...",
		Short: "Dismiss the warning about a stolen secret that you will not replace",
		Long: `Dismiss the warning about a stolen secret that you cannot replace, or have dealt with outside the
mesh. The thief can still use whatever you accept. Name an ID from flotilla secret status, or
its part before the slash for all of that kind. The mesh's secret cannot be accepted.`,
		Example: "  flotilla secret accept webhook-url/chat tls-certificate",
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) == 0 {
				return cli.NewUsageError(errors.New("name what to accept, as flotilla secret status prints it"))
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error {
			done, err := r.Client().AcceptSecrets(c.Context(), args)
			if err != nil {
				return err
			}
			return cli.ReportChange(c, asJSON, done, "accepted: "+strings.Join(args, " "))
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}
