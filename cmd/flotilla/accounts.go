package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/textfile"
)

func userCommand() *cobra.Command {
	return accountCommands(admin.UserAccount, "Manage the accounts of people", `Manage the accounts of people. They are the same on every node.

While there is no account, anyone may do everything. From the first account on,
a client may do only what a rule allows it (see flotilla policy apply). Accounts added
with --admin may do everything.`, userAddCommand())
}

func robotCommand() *cobra.Command {
	return accountCommands(admin.RobotAccount, "Manage the accounts of programs",
		`Manage the accounts of programs, such as CI jobs. The registry makes the secret
of such an account and shows it once. The account may expire.`, robotAddCommand())
}

// accountCommands are what users and robots have in common.
func accountCommands(kind admin.AccountKind, short, long string, add *cobra.Command) *cobra.Command {
	c := &cobra.Command{Use: string(kind), Short: short, Long: long, Args: noArguments}
	c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	c.AddCommand(add, accountListCommand(kind), rotateCommand(kind), accountRemoveCommand(kind))
	return c
}

func userAddCommand() *cobra.Command {
	var r remote
	var isAdmin, stdin, asJSON bool
	c := &cobra.Command{
		Use:   "add NAME",
		Short: "Add a user; asks for the password",
		Args:  oneArgument("name"),
		RunE: func(c *cobra.Command, args []string) error {
			password, err := readPassword(c, stdin)
			if err != nil {
				return err
			}
			in := admin.NewAccount{Name: args[0], Kind: admin.UserAccount, Password: password, Admin: isAdmin}
			return r.addAccount(c, in, asJSON, func(made admin.MadeAccount) {
				fmt.Fprintf(c.OutOrStdout(), "%s was added\n", args[0])
				if made.Account.Admin && !isAdmin {
					fmt.Fprintln(c.OutOrStdout(), "This is the first account, so it is an administrator. From now on, other accounts and clients may do only what the access policy allows (see flotilla policy apply).")
				}
			})
		},
	}
	r.flags(c)
	jsonFlag(c, &asJSON)
	c.Flags().BoolVar(&isAdmin, "admin", false, "administrator: may do everything, whatever the rules say")
	passwordFlag(c, &stdin)
	return c
}

var errNoDuration = errors.New("--expires must be a duration such as 720h or 90d")

func robotAddCommand() *cobra.Command {
	var r remote
	var expires time.Duration
	var isAdmin, asJSON bool
	c := &cobra.Command{
		Use:   "add NAME",
		Short: "Add a robot, and print its secret",
		Args:  oneArgument("name"),
		RunE: func(c *cobra.Command, args []string) error {
			in := admin.NewAccount{Name: args[0], Kind: admin.RobotAccount, Admin: isAdmin}
			if expires < 0 {
				return usageError{errNoDuration}
			}
			if expires > 0 {
				in.Expires = time.Now().Add(expires)
			}
			return r.addAccount(c, in, asJSON, func(made admin.MadeAccount) {
				fmt.Fprintln(c.OutOrStdout(), made.Secret)
			})
		},
	}
	r.flags(c)
	jsonFlag(c, &asJSON)
	c.Flags().Var((*days)(&expires), "expires", "how long the account is valid, such as 90d or 12h (default: it does not expire)")
	c.Flags().BoolVar(&isAdmin, "admin", false, "administrator: may do everything, whatever the rules say")
	return c
}

func accountListCommand(kind admin.AccountKind) *cobra.Command {
	var r remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "list",
		Short: "List the " + string(kind) + "s",
		RunE: func(c *cobra.Command, _ []string) error {
			list, err := r.client().Accounts(c.Context())
			if err != nil {
				return err
			}
			list.Accounts = slices.DeleteFunc(list.Accounts, func(a admin.Account) bool {
				// Those of a htpasswd file, and what this node cannot read, stand among the users.
				return a.Kind != kind && (kind != admin.UserAccount || a.Kind == admin.RobotAccount)
			})
			if err := show(c, asJSON, list, printAccounts); err != nil {
				return err
			}
			for _, a := range list.Accounts {
				if a.Kind == kind && a.Ending(time.Now()) {
					fmt.Fprintf(c.ErrOrStderr(), "%s %s; flotilla robot rotate %s gives it a new secret and renews it for the same time\n", a.Name, ends(a.Expires), a.Name)
				}
			}
			return nil
		},
		Args: noArguments,
	}
	r.flags(c)
	jsonFlag(c, &asJSON)
	return c
}

func printAccounts(out io.Writer, list admin.AccountList) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "NAME\tADMIN\tCREATED\tEXPIRES")
	for _, a := range list.Accounts {
		fmt.Fprintf(w, "%s\t%t\t%s\t%s\n", a.Name, a.Admin, date(a.Made), date(a.Expires))
	}
	return w.Flush()
}

func date(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.Format(time.RFC3339)
}

// ends says when an account ends.
func ends(at time.Time) string {
	switch {
	case at.IsZero():
		return "does not expire"
	case at.Before(time.Now()):
		return "expired at " + date(at)
	}
	return "expires at " + date(at)
}

// secretOf says what accounts of the kind log in with.
func secretOf(kind admin.AccountKind) string {
	if kind == admin.UserAccount {
		return "password"
	}
	return "secret"
}

func rotateCommand(kind admin.AccountKind) *cobra.Command {
	var r remote
	var stdin, asJSON bool
	var expires time.Duration
	c := &cobra.Command{
		Use:   "rotate NAME",
		Short: "Give a " + string(kind) + " a new " + secretOf(kind) + "; the old one and its tokens stop working at once",
		Args:  oneArgument("name"),
		RunE: func(c *cobra.Command, args []string) error {
			in := admin.NewSecret{}
			if kind == admin.UserAccount {
				var err error
				if in.Password, err = readPassword(c, stdin); err != nil {
					return err
				}
			}
			said := c.Flags().Changed("expires")
			switch {
			case expires < 0:
				return usageError{errNoDuration}
			case expires > 0:
				in.Expires = time.Now().Add(expires)
			case said:
				in.Forever = true
			}
			made, err := r.client().RotateSecret(c.Context(), args[0], in)
			if err != nil {
				return err
			}
			return reportAccount(c, asJSON, made, func(made admin.MadeAccount) {
				if made.Secret == "" {
					return
				}
				fmt.Fprintln(c.OutOrStdout(), made.Secret)
				if made.Account.Name != "" {
					fmt.Fprintf(c.ErrOrStderr(), "%s %s\n", args[0], ends(made.Account.Expires))
				} else if said {
					fmt.Fprintf(c.ErrOrStderr(), "%s keeps its expiry date: this node runs an earlier release, which ignores --expires here\n", args[0])
				}
			})
		},
	}
	r.flags(c)
	jsonFlag(c, &asJSON)
	if kind == admin.UserAccount {
		passwordFlag(c, &stdin)
	} else {
		c.Flags().Var((*days)(&expires), "expires", "how long the account is valid, such as 90d or 12h; 0 if it does not expire (default: as long as with the old secret)")
	}
	return c
}

func accountRemoveCommand(kind admin.AccountKind) *cobra.Command {
	var r remote
	var yes, asJSON bool
	c := &cobra.Command{
		Use:   "remove NAME",
		Short: "Remove a " + string(kind) + "; its " + secretOf(kind) + " and tokens stop working at once",
		Args:  oneArgument("name"),
		RunE: func(c *cobra.Command, args []string) error {
			if r.login != nil && r.login.Account == args[0] && !yes {
				return usageError{fmt.Errorf("you are logged in as %s, and would lock yourself out; add --yes to remove it all the same", args[0])}
			}
			done, err := r.client().RemoveAccount(c.Context(), args[0], yes)
			if client.StatusCode(err) == http.StatusConflict {
				return fmt.Errorf("%w; add --yes to remove it all the same", err)
			}
			if err != nil {
				return err
			}
			return reportDone(c, asJSON, done)
		},
	}
	r.flags(c)
	jsonFlag(c, &asJSON)
	c.Flags().BoolVar(&yes, "yes", false, "remove even the last account, after which anyone may do everything")
	return c
}

// addAccount adds an account and reports the result.
func (r *remote) addAccount(c *cobra.Command, in admin.NewAccount, asJSON bool, tell func(admin.MadeAccount)) error {
	made, err := r.client().AddAccount(c.Context(), in)
	if err != nil {
		return err
	}
	return reportAccount(c, asJSON, made, tell)
}

// reportAccount prints an account that was added or given a new secret. tell prints the text form.
func reportAccount(c *cobra.Command, asJSON bool, made admin.MadeAccount, tell func(admin.MadeAccount)) error {
	err := show(c, asJSON, made, func(_ io.Writer, made admin.MadeAccount) error { tell(made); return nil })
	if err != nil {
		return err
	}
	tellAll(c, "this existing rule applies to the account: ", made.Rules)
	return behind(made.Everywhere)
}

// reportDone prints the result of removing an account or revoking tokens.
func reportDone(c *cobra.Command, asJSON bool, done admin.Done) error {
	if err := show(c, asJSON, done, quiet); err != nil {
		return err
	}
	tellAll(c, "this rule still names the account, and will apply to a new account of that name: ", done.Rules)
	return behind(done.Everywhere)
}

// tellAll writes each text to standard error, in a line of its own.
func tellAll(c *cobra.Command, before string, texts []string) {
	for _, text := range texts {
		fmt.Fprintln(c.ErrOrStderr(), before+text)
	}
}

// behind is the error of a change that not all live nodes know of.
func behind(everywhere bool) error {
	if everywhere {
		return nil
	}
	return errors.New("done, but not yet applied on every node")
}

func passwordFlag(c *cobra.Command, stdin *bool) {
	c.Flags().BoolVar(stdin, "password-stdin", false, "read the password from standard input")
}

// readPassword takes one line from standard input, or asks on a terminal, twice.
func readPassword(c *cobra.Command, stdin bool) (string, error) {
	if stdin {
		return textfile.FirstLine(io.LimitReader(c.InOrStdin(), 1024))
	}
	if !term.IsTerminal(int(os.Stdin.Fd())) {
		return "", usageError{errors.New("no terminal to ask for the password; use --password-stdin")}
	}
	var said [2]string
	for i, prompt := range []string{"Password: ", "Again: "} {
		fmt.Fprint(c.ErrOrStderr(), prompt)
		line, err := readHidden(c.Context(), int(os.Stdin.Fd()))
		fmt.Fprintln(c.ErrOrStderr())
		if err != nil {
			return "", err
		}
		said[i] = line
	}
	if said[0] != said[1] {
		return "", usageError{errors.New("the passwords do not match")}
	}
	return said[0], nil
}

// readHidden reads a line from a terminal that does not show it. When ctx ends,
// the terminal is given back as it was; nothing can end the read itself, which
// goes with the process.
func readHidden(ctx context.Context, fd int) (string, error) {
	before, err := term.GetState(fd)
	if err != nil {
		return "", err
	}
	var line []byte
	done := make(chan error, 1)
	go func() {
		var err error
		line, err = term.ReadPassword(fd)
		done <- err
	}()
	select {
	case err := <-done:
		return string(line), err
	case <-ctx.Done():
		return "", errors.Join(context.Cause(ctx), term.Restore(fd, before))
	}
}
