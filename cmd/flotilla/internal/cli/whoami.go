package cli

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"text/tabwriter"

	"github.com/spf13/cobra"
)

// WhoamiCommand returns the command whoami.
func WhoamiCommand() *cobra.Command {
	var r Remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "whoami",
		Short: "Show which server and account commands use, and why",
		Long: `Show which server and account commands use, and what has chosen them. The command then
fails (exit code 1) if the server does not answer, or refuses these credentials.`,
		RunE: func(c *cobra.Command, _ []string) error {
			_, refusal := r.Client().Status(c.Context())
			err := PrintResult(c, asJSON, r.describeTarget(), func(out io.Writer, t target) error {
				_, err := fmt.Fprintln(out, t)
				return err
			})
			return cmp.Or(err, refusal)
		},
	}
	r.AddFlags(c)
	AddJSONFlag(c, &asJSON)
	return c
}

// loginList is the JSON output of logins.
type loginList struct {
	Logins []listedLogin `json:"logins"`
}

type listedLogin struct {
	loginResult
	IsCurrent bool `json:"current"` // a command without flags uses it
}

// LoginsCommand returns the command logins.
func LoginsCommand() *cobra.Command {
	var asJSON bool
	c := &cobra.Command{
		Use:   "logins",
		Short: "List the saved logins",
		Long:  "List the saved logins, and mark the one that commands use. flotilla login SERVER switches\nto another without a password. No server is contacted.",
		RunE: func(c *cobra.Command, _ []string) error {
			all, readErr := readLogins()
			current, err := chooseDefaultTarget(c.Context())
			if err := cmp.Or(readErr, err); err != nil {
				return err
			}
			t := current.describeTarget()
			usesLogin := t.CredentialsSource == sourceLogin
			list := loginList{Logins: []listedLogin{}}
			for _, server := range slices.Sorted(maps.Keys(all.Logins)) {
				list.Logins = append(list.Logins, listedLogin{loginResult{server, all.Logins[server].Account}, usesLogin && server == current.loginOrigin})
			}
			if !usesLogin && len(list.Logins) > 0 {
				Warnf(c, "commands use no saved login, but %s", t)
			}
			return PrintResult(c, asJSON, list, printLogins)
		},
	}
	AddJSONFlag(c, &asJSON)
	return c
}

func printLogins(out io.Writer, list loginList) error {
	if len(list.Logins) == 0 {
		_, err := fmt.Fprintln(out, "no saved logins")
		return err
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "CURRENT\tSERVER\tACCOUNT")
	for _, l := range list.Logins {
		mark := ""
		if l.IsCurrent {
			mark = "*"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\n", mark, l.Server, l.Account)
	}
	return w.Flush()
}
