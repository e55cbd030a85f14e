package accesscmd

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

func userBlockCommand() *cobra.Command {
	var r cli.Remote
	var in admin.NewBlockedName
	var confirm cli.Confirmation
	var asJSON bool
	c := &cobra.Command{
		Use:   "block NAME",
		Short: "Block all logins of an account name, and list the robots and secrets that it created",
		Long: `Block all logins of an account name: passwords and secrets, htpasswd files, client
certificates, single sign-on, workload identity and the token server. Its tokens and
web sessions stop working immediately.

The name can be that of a user or a robot, or have no account. It is not
case-sensitive. The block stays until flotilla user unblock, even if the account is removed
or added again. Nothing is deleted.

The robots, site tokens, sites and webhooks that the account created keep working. The
command lists them, so that you can rotate or remove them.`,
		Example: `  flotilla user block ann@example.com --reason "left in March"`,
		Args:    cli.OneArgument("name"),
		RunE: func(c *cobra.Command, args []string) error {
			in.Name = args[0]
			in.Last = confirm.Yes
			return blockName(c, &r, in, confirm, asJSON)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().StringVar(&in.Reason, "reason", "", "a note for administrators and auditors")
	confirm.AddFlags(c, "allow blocking your own name or the last administrator")
	return c
}

func blockName(c *cobra.Command, r *cli.Remote, in admin.NewBlockedName, confirm cli.Confirmation, asJSON bool) error {
	if (r.UsesLoginOf(in.Name) || r.UsesLoginOf(strings.ToLower(in.Name))) && !confirm.Yes && !confirm.DryRun {
		return cli.NewUsageError(fmt.Errorf("you are logged in as %s, and would lock yourself out; add --yes to block it anyway", in.Name))
	}
	done, err := r.Client().BlockName(c.Context(), in, confirm.DryRun)
	if client.StatusCode(err) == http.StatusConflict && !in.Last {
		return fmt.Errorf("%w; add --yes to block it anyway", err)
	} else if err != nil {
		return err
	}
	err = cli.PrintResult(c, asJSON, done, func(out io.Writer, done admin.NameBlocked) error {
		state := "is blocked"
		if confirm.DryRun {
			state = "would be blocked"
		}
		fmt.Fprintln(out, done.Blocked.Name, state)
		printHandover(out, done.Blocked.Name, done.Handover)
		return nil
	})
	if err != nil {
		return err
	}
	done.Warnings = append(done.Warnings, describeUnconfirmed("block", done.Unconfirmed)...)
	if err := cli.WarnAndCheckPropagation(c, done.Warnings, done.Everywhere); err != nil || !confirm.DryRun {
		return err
	}
	return cli.ErrNotConfirmed
}

// describeUnconfirmed returns the warning about members that have not confirmed the block or the removal of a name.
func describeUnconfirmed(change string, members []string) []string {
	if len(members) == 0 {
		return nil
	}
	const format = "these members have not confirmed the %s, and may let the name pull until they reach the mesh again: %s"
	return []string{fmt.Sprintf(format, change, strings.Join(members, ", "))}
}

// printGrants prints one line for each kind of grant, with the command that ends it.
func printGrants(out io.Writer, grants []admin.AuthoredGrant) {
	for _, row := range []struct {
		kind admin.GrantKind
		text string
	}{
		{admin.GrantSiteToken, "Site tokens that still enrol sites; revoke them with flotilla edge token remove"},
		{admin.GrantPendingSite, "Sites whose tokens are unused; replace the tokens with flotilla edge add NAME --replace"},
		{admin.GrantSite, "Sites that have enrolled with its tokens; remove those that you do not know with flotilla edge remove"},
		{admin.GrantWebhook, "Webhooks that keep sending; check their URLs with flotilla webhook list"},
	} {
		var names []string
		for _, grant := range grants {
			if grant.Kind == row.kind {
				names = append(names, grant.Name)
			}
		}
		if len(names) > 0 {
			fmt.Fprintf(out, "%s: %s\n", row.text, cli.ListFirstNames(names, len(names)))
		}
	}
}

// printHandover prints what keeps working without name, and what to do about it.
func printHandover(out io.Writer, name string, h admin.Handover) {
	if len(h.Accounts) > 0 {
		fmt.Fprintln(out, "These accounts keep working; rotate or remove them:")
	}
	for _, a := range h.Accounts {
		role, deed := "", "added it"
		if a.Admin {
			role = ", an ADMINISTRATOR"
		}
		if a.KnowsSecret {
			deed = "set its " + credentialNoun(a.Kind)
		}
		fmt.Fprintf(out, "  %s %s%s: %s %s\n", a.Kind, a.Name, role, a.By, deed)
	}
	printGrants(out, h.Grants)
	if h.UnknownGrants > 0 {
		fmt.Fprintf(out, "Site tokens, sites and webhooks that have no author on record: %d; see flotilla audit\n", h.UnknownGrants)
	}
	if len(h.Teams) > 0 {
		fmt.Fprintf(out, "Teams that have %s as an administrator; check their robots and rules: %s\n", name, strings.Join(h.Teams, ", "))
	}
	if h.UnknownAuthors > 0 {
		fmt.Fprintf(out, "Robots whose secrets have no author on record: %d; see flotilla robot list\n", h.UnknownAuthors)
	}
}

func userUnblockCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "unblock NAME",
		Short: "Let a blocked name log in again",
		Long: `Let a blocked name log in again. Its passwords, tokens and sessions work as before,
unless they have ended otherwise. If one has leaked, rotate or revoke it first.

For a name that is not blocked, this allows the client certificates and htpasswd lines
that have been refused since its account was removed.`,
		Args: cli.OneArgument("name"),
		RunE: func(c *cobra.Command, args []string) error {
			done, err := r.Client().UnblockName(c.Context(), args[0])
			if err != nil {
				return err
			}
			return cli.ReportChange(c, asJSON, cli.Change{Everywhere: done.Everywhere, Warnings: done.Warnings}, args[0]+" is not blocked any more")
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}

func userReleaseCommand() *cobra.Command {
	var r cli.Remote
	var in admin.NameRelease
	var asJSON bool
	c := &cobra.Command{
		Use:   "release (NAME | --all)",
		Short: "Reconnect accounts of single sign-on after the provider has changed its user IDs",
		Long: `Give an account of single sign-on to the next user who logs in with its name. Run this
after the provider has changed its issuer, or its subjects: its permanent IDs for users.

The account keeps its passwords. To give a name to another person, remove the account first.`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) > 1 || in.All == (len(args) == 1) {
				return cli.NewUsageError(errors.New("either one name or --all is required"))
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error {
			if !in.All {
				in.Name = args[0]
			}
			done, err := r.Client().ReleaseNames(c.Context(), in)
			if err == nil {
				err = cli.PrintChangeResult(c, asJSON, done, fmt.Sprintf("accounts released from their old user IDs: %d; each is linked to the next user who logs in with its name", len(done.Names)))
			}
			if err != nil {
				return err
			}
			return cli.WarnAndCheckPropagation(c, nil, done.Everywhere)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().BoolVar(&in.All, "all", false, "release all accounts of the provider, except blocked ones")
	return c
}
