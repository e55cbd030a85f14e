package cli

import (
	"net/url"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
)

// FormatCommand returns a command line for the user to paste: "flotilla", the arguments, and the connection flags that c was
// given. Without those flags, the pasted command would change another mesh. Settings from the environment or a saved
// login are left out, because they apply to the pasted command too.
func FormatCommand(c *cobra.Command, arguments string) string {
	words := []string{"flotilla", arguments}
	for _, name := range listConnectionFlags() {
		flag := c.Flags().Lookup(name)
		if flag == nil || !flag.Changed {
			continue
		}
		value := flag.Value.String()
		switch {
		case flag.Value.Type() == "bool":
			if value == "true" {
				words = append(words, "--"+name)
			}
		case hasValueOfVariable(flag):
		case name == "server":
			words = append(words, "--server", QuoteForShell(removeAccount(value)))
		default:
			words = append(words, "--"+name, QuoteForShell(value))
		}
	}
	return strings.Join(words, " ")
}

func hasValueOfVariable(flag *pflag.Flag) bool {
	value, isSet := os.LookupEnv(EnvVarName(flag.Name))
	return isSet && trimQuotes(strings.TrimSpace(value)) == flag.Value.String()
}

// removeAccount returns a server's URL without its account and password, because output ends up in logs. If the password
// cannot be told from the rest, it returns a placeholder.
func removeAccount(server string) string {
	if !strings.Contains(server, "@") {
		return server
	}
	u, err := url.Parse(WithScheme(server))
	if err != nil || client.CheckPasswordEncoding(WithScheme(server)) != nil {
		return "URL"
	}
	u.User = nil
	return u.String()
}

// QuoteForShell is admin.QuoteForShell.
func QuoteForShell(text string) string { return admin.QuoteForShell(text) }
