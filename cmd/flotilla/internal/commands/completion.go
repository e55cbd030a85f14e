package commands

import (
	"io"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// bashFallback is appended to cobra's bash completion, which needs a function of the package
// bash-completion. Without that package, the first Tab would print an error. Bash splits words at ":" and "=",
// so the fallback splits the line itself.
const bashFallback = `
if ! declare -F _init_completion _get_comp_words_by_ref >/dev/null; then
    __flotilla_init_completion()
    {
        COMPREPLY=()
        local line=${COMP_LINE:0:COMP_POINT}
        IFS=$' \t\n' read -ra words <<<"$line"
        [[ $line == *[[:space:]] ]] && words+=("")
        cword=$((${#words[@]} - 1))
        cur=${words[cword]}
        prev=${words[cword-1]}
    }
fi
`

// addCompletionCommand adds cobra's completion command, with argument checks and bashFallback.
func addCompletionCommand(root *cobra.Command) {
	root.InitDefaultCompletionCmd()
	c, _, err := root.Find([]string{"completion"})
	if err != nil {
		return
	}
	c.Args, c.RunE = cli.NoArguments, root.RunE // cobra's own command accepts any argument
	for _, sub := range c.Commands() {
		sub.Args = cli.NoArguments
		if sub.Name() != "bash" {
			continue
		}
		generate := sub.RunE
		sub.RunE = func(c *cobra.Command, args []string) error {
			if err := generate(c, args); err != nil {
				return err
			}
			_, err := io.WriteString(c.OutOrStdout(), bashFallback)
			return err
		}
	}
}
