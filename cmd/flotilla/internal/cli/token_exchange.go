package cli

import (
	"errors"
	"fmt"
	"io"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// maxTokenInput is more than a node accepts, so that the node can say why it refuses a long token.
const maxTokenInput = 9000

// TokenExchangeCommand returns the command token exchange.
func TokenExchangeCommand() *cobra.Command {
	var r Remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "exchange ROBOT",
		Short: "Exchange a CI job's token for a password that lasts longer",
		Long: `Read a workload's token from standard input, and print a password for its robot. The
password is valid for the passwordLifetime of the trust entry, and cannot be exchanged again.`,
		Example: `  echo "$TOKEN" | flotilla token exchange ci --server https://registry.example |
    docker login registry.example --username ci --password-stdin`,
		Args: OneArgument("robot"),
		RunE: func(c *cobra.Command, args []string) error {
			if IsInteractive(c) {
				return NewUsageError(errors.New("pipe the workload's token into this command"))
			}
			token, err := textfile.FirstLine(io.LimitReader(c.InOrStdin(), maxTokenInput))
			if err != nil {
				return err
			}
			if token == "" {
				return NewUsageError(errors.New("standard input has no token"))
			}
			r.login = &savedLogin{Account: args[0], Password: token}
			password, err := r.Client().ExchangeToken(c.Context())
			if err != nil {
				return err
			}
			return PrintResult(c, asJSON, password, func(out io.Writer, p admin.WorkloadPassword) error {
				_, err := fmt.Fprintln(out, p.Password)
				return err
			})
		},
	}
	r.AddFlags(c)
	AddJSONFlag(c, &asJSON)
	c.PreRunE = func(c *cobra.Command, _ []string) error { // unlike other commands, ignore the mesh's secret and saved logins
		if err := r.readConnectionFlags(c, "server", "ca"); err != nil {
			return err
		}
		if _, err := url.Parse(WithScheme(r.Server)); err != nil {
			return r.checkPasswordEncoding()
		}
		r.ignoreSecret()
		return nil
	}
	return c
}
