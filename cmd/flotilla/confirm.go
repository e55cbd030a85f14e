package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"
)

// errNotConfirmed ends a command that has only printed what it would do.
var errNotConfirmed = errors.New("no changes made; add --yes to proceed")

const dryRunNote = "no changes made: this was a dry run"

// confirmation holds the flags --yes and --dry-run of a command that destroys something.
type confirmation struct{ yes, dryRun bool }

// addFlags adds --yes and --dry-run to c, and wraps c.RunE, which must already be set. With --dry-run, the
// wrapper turns --yes off, and treats errNotConfirmed from RunE as success.
func (f *confirmation) addFlags(c *cobra.Command, yesUsage string) {
	c.Flags().BoolVar(&f.yes, "yes", false, yesUsage)
	c.Flags().BoolVar(&f.dryRun, "dry-run", false, "show what would change, and change nothing")
	run := c.RunE
	c.RunE = func(c *cobra.Command, args []string) error {
		f.yes = f.yes && !f.dryRun
		err := run(c, args)
		if f.dryRun && errors.Is(err, errNotConfirmed) {
			fmt.Fprintln(c.ErrOrStderr(), dryRunNote)
			return nil
		}
		return err
	}
}

// previewResult is the JSON output of a dry run that has only a text to show.
type previewResult struct {
	Preview string `json:"preview"`
}

// stopWithPreview prints what the command would do, and returns errNotConfirmed.
func (f confirmation) stopWithPreview(c *cobra.Command, asJSON bool, text string) error {
	if !asJSON || !f.dryRun {
		fmt.Fprintln(messageWriter(c, asJSON), text)
	} else if err := printJSON(c.OutOrStdout(), previewResult{text}); err != nil {
		return err
	}
	return errNotConfirmed
}

// isInteractive reports whether standard input is a terminal.
func isInteractive(c *cobra.Command) bool {
	f, ok := c.InOrStdin().(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// confirmOnTerminal prompts for a yes. Without a terminal it returns errNotConfirmed.
func confirmOnTerminal(c *cobra.Command) error {
	if !isInteractive(c) {
		return errNotConfirmed
	}
	fmt.Fprint(c.ErrOrStderr(), "Proceed? [y/N] ")
	stdin := newCancelableReader(c.Context(), io.LimitReader(c.InOrStdin(), 100))
	defer stdin.Close()
	line, _ := bufio.NewReader(stdin).ReadString('\n')
	if answer := strings.ToLower(strings.TrimSpace(line)); answer != "y" && answer != "yes" {
		return errors.New("no changes made")
	}
	return nil
}
