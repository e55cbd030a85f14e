package accesscmd

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

// AccessCommand builds the command "access".
func AccessCommand() *cobra.Command {
	c := &cobra.Command{Use: "access", Short: "Check what an account may do, and which rule decides", Args: cli.NoArguments}
	c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	c.AddCommand(accessCheckCommand())
	return c
}

// accessCheckResult is the JSON output of access check.
type accessCheckResult struct {
	Account    string `json:"account"`
	Repository string `json:"repository"`
	admin.ActionDecision
}

func accessCheckCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "check ACCOUNT ACTION REPOSITORY",
		Short: "Tell whether an account may pull, push, delete or list, and name the deciding rule",
		Long: `Tell whether an account may pull, push, delete or list in a repository, and name the
deciding rule. The command exits with 1 if the action is denied. The account "anonymous"
is a client without an account.

Every account may check itself, a team's administrator any account in the team's
folder, and an auditor everything. Immutable tags and quotas can still refuse a push.`,
		Example: `  flotilla access check shop+ci push shop/api`,
		Args: func(c *cobra.Command, args []string) error {
			if len(args) != 3 {
				return cli.NewUsageError(fmt.Errorf("%s needs three arguments: the account, the action and the repository", c.CommandPath()))
			}
			if !slices.Contains([]string{"pull", "push", "delete", "list"}, args[1]) {
				return cli.NewUsageError(fmt.Errorf("the action must be pull, push, delete or list, but is %q", args[1]))
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) (err error) {
			repo := r.ResolveUpstreamHost(c.Context(), args[2])
			if strings.Contains(repo, ":") { // a host without a port stays, because rules name a migrated registry by its host
				if repo, err = frame.StripImageHost(c.Context(), &r, repo, frame.ToRead); err != nil {
					return err
				}
			}
			check, err := r.Client().CheckAccess(c.Context(), args[0], repo)
			if err != nil {
				return err
			}
			i := slices.IndexFunc(check.Actions, func(d admin.ActionDecision) bool { return d.Action == args[1] })
			if i < 0 {
				return fmt.Errorf("the node's response has no decision about %s", args[1])
			}
			result := accessCheckResult{check.Account, check.Repository, check.Actions[i]}
			if err := cli.PrintResult(c, asJSON, result, printAccessCheck); err != nil || result.Allowed {
				return err
			}
			return fmt.Errorf("%s may not %s %s", result.Account, result.Action, result.Repository)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}

func printAccessCheck(out io.Writer, result accessCheckResult) error {
	text := "denied: "
	if result.Allowed {
		text = "allowed: "
	}
	text += result.Reason
	if result.RuleText != "" {
		text += "\n  " + result.RuleText
	}
	_, err := fmt.Fprintln(out, text)
	return err
}
