package accesscmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// UserCommand builds the command "user".
func UserCommand() *cobra.Command {
	return accountCommands(admin.UserAccount, "Manage user accounts", `Manage user accounts. Accounts are shared by all nodes.

A mesh without accounts serves only clients on a node's own machine, unless it is open
(see flotilla settings set). Once it has an account, a client may do only what the access
policy allows (see flotilla apply). Administrators may do everything; --admin makes one.`, userAddCommand(), userRevokeCommand(),
		userBlockCommand(), userUnblockCommand(), userReleaseCommand(), cli.PasswordCommand())
}

// RobotCommand builds the command "robot".
func RobotCommand() *cobra.Command {
	return accountCommands(admin.RobotAccount, "Manage robot accounts, for CI jobs and other programs",
		`Manage robot accounts, for CI jobs and other programs. The registry generates a
robot's secret and shows it once, unless you supply one with --secret-stdin. A robot
account can have an expiry date.

A name such as shop+ci is a robot of the team shop, which that team's administrators
manage too; see flotilla team. A team's robot is never an administrator.`, robotAddCommand(), robotRevokeOldCommand())
}

// accountCommands builds the user or robot command, with the subcommands that both share.
func accountCommands(kind admin.AccountKind, short, long string, own ...*cobra.Command) *cobra.Command {
	c := &cobra.Command{Use: string(kind), Short: short, Long: long, Args: cli.NoArguments}
	c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	c.AddCommand(own...)
	c.AddCommand(accountListCommand(kind), accountUpdateCommand(kind), accountRotateCommand(kind), accountRemoveCommand(kind))
	return c
}

func userAddCommand() *cobra.Command {
	var r cli.Remote
	var isAdmin, stdin, asJSON bool
	c := &cobra.Command{
		Use:   "add NAME",
		Short: "Add a user, and prompt for the password",
		Args:  cli.OneArgument("name"),
		RunE: func(c *cobra.Command, args []string) error {
			password, err := cli.ReadPassword(c, stdin)
			if err != nil {
				return err
			}
			in := admin.NewAccount{Name: args[0], Kind: admin.UserAccount, Password: password, Admin: isAdmin}
			return addAccount(c, &r, in, asJSON, func(admin.MadeAccount) {
				fmt.Fprintf(c.OutOrStdout(), "%s was added\n", args[0])
			})
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().BoolVar(&isAdmin, "admin", false, "make the account an administrator, which the access policy does not restrict")
	cli.AddPasswordStdinFlag(c, &stdin)
	return c
}

var errInvalidExpiry = errors.New("--expires must be a duration such as 720h or 90d")

func robotAddCommand() *cobra.Command {
	var r cli.Remote
	var expires time.Duration
	var isAdmin, stdin, asJSON bool
	c := &cobra.Command{
		Use:   "add NAME",
		Short: "Add a robot, and print its secret",
		Args:  cli.OneArgument("name"),
		RunE: func(c *cobra.Command, args []string) error {
			in := admin.NewAccount{Name: args[0], Kind: admin.RobotAccount, Admin: isAdmin}
			if expires < 0 {
				return cli.NewUsageError(errInvalidExpiry)
			}
			if expires > 0 {
				in.Expires = time.Now().Add(expires)
			}
			var err error
			if in.Password, err = readRobotSecret(c, stdin); err != nil {
				return err
			}
			return addAccount(c, &r, in, asJSON, func(made admin.MadeAccount) {
				fmt.Fprintln(c.OutOrStdout(), cmp.Or(made.Secret, args[0]+" was added"))
			})
		},
	}
	r.AddFlags(c)
	addSecretStdinFlag(c, &stdin)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().Var((*cli.DayDuration)(&expires), "expires", "how long the account is valid, such as 90d or 12h (default: no expiry)")
	c.Flags().BoolVar(&isAdmin, "admin", false, "make the account an administrator, which the access policy does not restrict")
	return c
}

func accountListCommand(kind admin.AccountKind) *cobra.Command {
	var r cli.Remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "list",
		Short: "List the " + string(kind) + "s",
		RunE: func(c *cobra.Command, _ []string) error {
			list, err := r.Client().Accounts(c.Context())
			if err != nil {
				return err
			}
			list.Blocked = slices.DeleteFunc(list.Blocked, func(b admin.BlockedName) bool {
				isRobot := slices.ContainsFunc(list.Accounts, func(a admin.Account) bool { return a.Name == b.Name && a.Kind == admin.RobotAccount })
				return isRobot != (kind == admin.RobotAccount)
			})
			list.Accounts = slices.DeleteFunc(list.Accounts, func(a admin.Account) bool { return userOrRobotKind(a) != kind })
			maps.DeleteFunc(list.Groups, func(name string, _ []string) bool {
				return !slices.ContainsFunc(list.Accounts, func(a admin.Account) bool { return a.Name == name })
			})
			if err := cli.PrintResult(c, asJSON, list, printAccounts); err != nil {
				return err
			}
			for _, a := range list.Accounts {
				if a.Kind == kind && a.Ending(time.Now()) {
					fmt.Fprintf(c.ErrOrStderr(), "warning: %s %s; %s issues a new secret with the same lifetime\n",
						a.Name, formatExpiry(a.Expires), cli.FormatCommand(c, "robot rotate "+a.Name))
				}
				if !a.OldSecretExpires.IsZero() {
					fmt.Fprintf(c.ErrOrStderr(), "note: an old secret of %s works until %s\n", a.Name, cli.FormatTimestamp(a.OldSecretExpires))
				}
			}
			return nil
		},
		Args: cli.NoArguments,
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}

// userOrRobotKind returns the kind under which the commands manage an account: "flotilla user" or "flotilla
// robot". Accounts from an htpasswd file, and accounts of an unknown kind, count as users.
func userOrRobotKind(a admin.Account) admin.AccountKind {
	if a.Kind == admin.RobotAccount {
		return admin.RobotAccount
	}
	return admin.UserAccount
}

// fetchAccountKind returns whether the stored account name is a user or a robot, or "" if the node lists no
// stored account of that name.
func fetchAccountKind(ctx context.Context, r *cli.Remote, name string) (admin.AccountKind, error) {
	list, err := r.Client().Accounts(ctx)
	for _, a := range list.Accounts {
		if a.Name == name && a.Kind != admin.FileAccount {
			return userOrRobotKind(a), nil
		}
	}
	return "", err
}

func printAccounts(out io.Writer, list admin.AccountList) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "NAME\tADMIN\tCREATED\tEXPIRES\tLAST USED\tGROUPS\tADDED BY\tSECRET SET BY\tSTATE")
	for _, a := range list.Accounts {
		lastUsed := "-"
		if !a.LastUsed.IsZero() {
			lastUsed = a.LastUsed.UTC().Format(time.DateOnly)
		}
		fmt.Fprintf(w, "%s\t%t\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", a.Name, a.Admin, cli.FormatTimestamp(cmp.Or(a.Added, a.Made)), cli.FormatTimestamp(a.Expires), lastUsed,
			joinOrDash(list.Groups[a.Name]), cmp.Or(a.AddedBy, "-"), cmp.Or(a.SecretSetBy, "-"), describeAccountState(a))
	}
	if err := w.Flush(); err != nil || len(list.Blocked) == 0 {
		return err
	}
	fmt.Fprintln(w, "\nBLOCKED NAME\tSINCE\tBY\tREASON")
	for _, b := range list.Blocked {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", b.Name, cli.FormatTimestamp(b.Since), cmp.Or(b.By, "-"), cmp.Or(b.Reason, "-"))
	}
	return w.Flush()
}

func describeAccountState(a admin.Account) string {
	switch {
	case a.Blocked:
		return "blocked"
	case a.Released:
		return "released"
	}
	return "-"
}

// formatExpiry returns a phrase such as "expires at TIME".
func formatExpiry(at time.Time) string {
	switch {
	case at.IsZero():
		return "does not expire"
	case at.Before(time.Now()):
		return "expired at " + cli.FormatTimestamp(at)
	}
	return "expires at " + cli.FormatTimestamp(at)
}

// credentialNoun returns "password" for users and "secret" for robots.
func credentialNoun(kind admin.AccountKind) string {
	if kind == admin.UserAccount {
		return "password"
	}
	return "secret"
}

func accountRotateCommand(kind admin.AccountKind) *cobra.Command {
	var r cli.Remote
	var stdin, asJSON bool
	var expires, keepOld time.Duration
	c := &cobra.Command{
		Use:   "rotate NAME",
		Short: "Replace a " + string(kind) + "'s " + credentialNoun(kind) + "; the old one and its tokens stop working immediately",
		Args:  cli.OneArgument("name"),
		RunE: func(c *cobra.Command, args []string) error {
			if keepOld < 0 {
				return cli.NewUsageError(errors.New("--keep-old must be a duration such as 24h or 7d"))
			}
			in := admin.NewSecret{KeepOld: keepOld}
			read := cli.ReadPassword
			if kind == admin.RobotAccount {
				in.Kind = kind
				read = readRobotSecret
			}
			var err error
			if in.Password, err = read(c, stdin); err != nil {
				return err
			}
			switch {
			case expires < 0:
				return cli.NewUsageError(errInvalidExpiry)
			case expires > 0:
				in.Expires = time.Now().Add(expires)
			case c.Flags().Changed("expires"):
				in.Forever = true
			}
			made, err := r.Client().RotateSecret(c.Context(), args[0], in)
			if err != nil {
				return err
			}
			return reportAccountChange(c, asJSON, made, func(made admin.MadeAccount) {
				if made.Secret != "" {
					fmt.Fprintln(c.OutOrStdout(), made.Secret)
				} else {
					fmt.Fprintf(c.ErrOrStderr(), "the %s of %s was replaced\n", credentialNoun(kind), args[0])
				}
				fmt.Fprintf(c.ErrOrStderr(), "%s %s\n", args[0], formatExpiry(made.Account.Expires))
				if until := made.Account.OldSecretExpires; !until.IsZero() {
					fmt.Fprintf(c.ErrOrStderr(), "the old secret works until %s; %s ends it earlier\n", cli.FormatTimestamp(until), cli.FormatCommand(c, "robot revoke-old "+args[0]))
				} else if keepOld > 0 {
					cli.PrintWarnings(c, []string{"the old secret had expired, so it was not kept"})
				}
			})
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	if kind == admin.UserAccount {
		cli.AddPasswordStdinFlag(c, &stdin)
	} else {
		addSecretStdinFlag(c, &stdin)
		c.Flags().Var((*cli.DayDuration)(&expires), "expires", "how long the account is valid, such as 90d or 12h; 0 for no expiry (default: the lifetime of the old secret)")
		c.Flags().Var((*cli.DayDuration)(&keepOld), "keep-old", "keep the old secret and its tokens valid for this long, such as 24h; at most 90d")
		c.Short += ", unless you use --keep-old"
	}
	return c
}

func robotRevokeOldCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "revoke-old NAME",
		Short: "Revoke the old secrets that rotate --keep-old has kept, and their tokens",
		Args:  cli.OneArgument("name"),
		RunE: func(c *cobra.Command, args []string) error {
			done, err := r.Client().EndOldSecrets(c.Context(), args[0])
			if err != nil {
				return err
			}
			return cli.ReportChange(c, asJSON, cli.Change{Everywhere: done.Everywhere}, "only the newest secret of "+args[0]+" works now")
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}

func accountUpdateCommand(kind admin.AccountKind) *cobra.Command {
	var r cli.Remote
	var isAdmin, asJSON bool
	var groups []string
	c := &cobra.Command{
		Use:   "update NAME (--admin[=false] | --groups GROUPS)",
		Short: "Make a " + string(kind) + " an administrator or an ordinary account, or set its groups",
		Long: "Make a " + string(kind) + ` an administrator, or with --admin=false an ordinary account.
The account's tokens and web sessions are revoked; its ` + credentialNoun(kind) + ` stays valid.
The last administrator cannot be made an ordinary account.

--groups replaces the account's groups, which rules name as group:NAME. To make auditors,
who may read all settings and change none, allow audit for "**" in the access policy.`,
		Args: cli.OneArgument("name"),
		RunE: func(c *cobra.Command, args []string) error {
			if c.Flags().Changed("admin") == c.Flags().Changed("groups") { // both would be two changes, of which one could fail
				return cli.NewUsageError(errors.New("either --groups, or --admin or --admin=false is required"))
			}
			if actual, err := fetchAccountKind(c.Context(), &r, args[0]); err != nil {
				return err
			} else if actual != "" && actual != kind {
				return fmt.Errorf("%s is a %s, not a %s; use flotilla %[2]s update", args[0], actual, kind)
			}
			if c.Flags().Changed("groups") {
				return setGroups(c, &r, args[0], groups, asJSON)
			}
			return setAdmin(c, &r, args[0], isAdmin, asJSON)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().BoolVar(&isAdmin, "admin", false, "administrator: may do everything, whatever the rules say")
	c.Flags().StringSliceVar(&groups, "groups", nil, "the account's groups, separated by commas; --groups= removes all")
	return c
}

func setAdmin(c *cobra.Command, r *cli.Remote, name string, isAdmin, asJSON bool) error {
	updated, err := r.Client().SetAdmin(c.Context(), name, isAdmin)
	if err != nil {
		return err
	}
	return reportAccountChange(c, asJSON, updated, func(updated admin.MadeAccount) {
		role := "an ordinary account"
		if updated.Account.Admin {
			role = "an administrator"
		}
		fmt.Fprintf(c.OutOrStdout(), "%s is %s\n", name, role)
	})
}

func setGroups(c *cobra.Command, r *cli.Remote, name string, groups []string, asJSON bool) error {
	done, err := r.Client().SetGroups(c.Context(), name, append([]string{}, groups...))
	if err != nil {
		return err
	}
	return cli.ReportChange(c, asJSON, cli.Change{Everywhere: done.Everywhere, Warnings: done.Warnings}, name+" is in "+cmp.Or(strings.Join(groups, ", "), "no group"))
}

func accountRemoveCommand(kind admin.AccountKind) *cobra.Command {
	var r cli.Remote
	var confirm cli.Confirmation
	var asJSON bool
	c := &cobra.Command{
		Use:     "remove NAME",
		Aliases: []string{"rm"},
		Short:   "Remove a " + string(kind) + "; its " + credentialNoun(kind) + " and tokens stop working immediately",
		Args:    cli.OneArgument("name"),
		RunE: func(c *cobra.Command, args []string) error {
			return removeAccount(c, &r, kind, args[0], confirm, asJSON)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	confirm.AddFlags(c, "never ask, and allow removing your own account or the last one")
	return c
}

// removeAccount removes the account whether it is a user or a robot, because scripts may rely on that. If the
// account is not of the expected kind, it prints a warning, and on a terminal asks for confirmation first.
func removeAccount(c *cobra.Command, r *cli.Remote, expected admin.AccountKind, name string, confirm cli.Confirmation, asJSON bool) error {
	if r.UsesLoginOf(name) && !confirm.Yes && !confirm.DryRun {
		return cli.NewUsageError(fmt.Errorf("you are logged in as %s, and would lock yourself out; add --yes to remove it anyway", name))
	}
	kind, err := fetchAccountKind(c.Context(), r, name)
	if err != nil {
		return err
	}
	isUnexpected := kind != "" && kind != expected
	if isUnexpected {
		cli.PrintWarnings(c, []string{fmt.Sprintf("%s is a %s, not a %s; the command for it is flotilla %[2]s remove", name, kind, expected)})
	}
	switch {
	case confirm.DryRun && kind == "":
		return fmt.Errorf("there is no account %q", name)
	case confirm.DryRun:
		if err := checkAccountRemoval(c, r, name); err != nil {
			return err
		}
		return confirm.StopWithPreview(c, asJSON, fmt.Sprintf("The %s %s would be removed. Its %s and tokens would stop working.", kind, name, credentialNoun(kind)))
	case isUnexpected && !confirm.Yes && cli.IsInteractive(c):
		if err := cli.ConfirmOnTerminal(c); err != nil {
			return err
		}
	}
	done, err := r.Client().RemoveAccount(c.Context(), name, confirm.Yes)
	if client.StatusCode(err) == http.StatusConflict {
		return fmt.Errorf("%w; add --yes to remove it anyway", err)
	}
	if err == nil {
		err = cli.PrintChangeResult(c, asJSON, done, fmt.Sprintf("the %s %s was removed", cmp.Or(kind, expected), name))
	}
	if err != nil {
		return err
	}
	printHandover(c.ErrOrStderr(), name, done.Handover)
	cli.PrintWarnings(c, append(done.Warnings, describeUnconfirmed("removal", done.Unconfirmed)...))
	return cli.WarnAndCheckPropagation(c, cli.PrefixAll(staleRulePrefix, done.Rules), done.Everywhere)
}

const staleRulePrefix = "this rule still names the account, and will apply to a new account of that name: "

// checkAccountRemoval prints the warnings of a removal, and says if it needs --yes.
func checkAccountRemoval(c *cobra.Command, r *cli.Remote, name string) error {
	if r.UsesLoginOf(name) {
		cli.Warnf(c, "without --yes, the real run would be refused: you are logged in as %s, and would lock yourself out", name)
	}
	return cli.CheckChange(c, func(mesh *client.Client) ([]string, error) {
		done, err := mesh.RemoveAccount(c.Context(), name, false)
		if client.StatusCode(err) == http.StatusConflict {
			cli.Warnf(c, "without --yes, the real run would be refused: %v", err)
			done, err = mesh.RemoveAccount(c.Context(), name, true)
		}
		printHandover(c.ErrOrStderr(), name, done.Handover)
		return append(done.Warnings, cli.PrefixAll(staleRulePrefix, done.Rules)...), err
	})
}

func addAccount(c *cobra.Command, r *cli.Remote, in admin.NewAccount, asJSON bool, printText func(admin.MadeAccount)) error {
	made, err := r.Client().AddAccount(c.Context(), in)
	if err != nil {
		return err
	}
	list, _ := r.Client().Accounts(c.Context()) // the account was added, so a failure here is not the command's
	isFirst := len(list.Accounts) == 1

	err = reportAccountChange(c, asJSON, made, printText)
	if actor := auth.ActorName(in.Name); actor != in.Name {
		cli.Warnf(c, "the mesh records its own changes as %s, so the history and the logs call this account %s", in.Name, actor)
	}
	if made.Account.Blocked {
		cli.Warnf(c, "the name %s is blocked, so the account cannot log in until you run flotilla user unblock NAME", in.Name)
	}
	if isFirst && !in.Admin {
		cli.Warnf(c, "clients must log in from now on, and %s may do only what the access policy allows; "+
			"flotilla %s update NAME --admin makes an administrator", in.Name, in.Kind)
	}
	if isFirst { // it ends the pulls without a login
		upstreams, _ := r.Client().Upstreams(c.Context())
		cli.PrintWarnings(c, cli.DescribeUnexpectedLogins(upstreams))
	}
	return err
}

// reportAccountChange prints an account that was added or changed. It prints JSON if asJSON is set, and
// otherwise calls printText.
func reportAccountChange(c *cobra.Command, asJSON bool, made admin.MadeAccount, printText func(admin.MadeAccount)) error {
	err := cli.PrintResult(c, asJSON, made, func(_ io.Writer, made admin.MadeAccount) error { printText(made); return nil })
	if err != nil {
		return err
	}
	return cli.WarnAndCheckPropagation(c, cli.PrefixAll("this existing rule applies to the account: ", made.Rules), made.Everywhere)
}

func addSecretStdinFlag(c *cobra.Command, stdin *bool) {
	c.Flags().BoolVar(stdin, "secret-stdin", false, "read the robot's secret from standard input instead of generating one; 16 to 72 random characters")
}

// readRobotSecret returns the secret from standard input, or "" if the registry is to generate one.
func readRobotSecret(c *cobra.Command, stdin bool) (string, error) {
	if !stdin {
		return "", nil
	}
	line, err := cli.ReadPassword(c, true)
	line = strings.TrimSpace(line)
	if err == nil && line == "" { // a document also drops these blanks
		err = errors.New("the secret on standard input is empty")
	}
	return line, err
}
