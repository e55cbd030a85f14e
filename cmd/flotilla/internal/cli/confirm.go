package cli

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

// ErrNotConfirmed ends a command that has only printed what it would do.
var ErrNotConfirmed = errors.New("no changes made; add --yes to proceed")

// DryRunNote ends the output of a dry run.
const DryRunNote = "no changes made: this was a dry run"

// Confirmation holds the flags --yes and --dry-run of a command that destroys something.
type Confirmation struct{ Yes, DryRun bool }

// AddFlags adds --yes and --dry-run to c, and wraps c.RunE, which must already be set. With --dry-run, the
// wrapper turns --yes off, and treats ErrNotConfirmed from RunE as success.
func (f *Confirmation) AddFlags(c *cobra.Command, yesUsage string) {
	c.Flags().BoolVar(&f.Yes, "yes", false, yesUsage)
	c.Flags().BoolVar(&f.DryRun, "dry-run", false, "show what would change, and change nothing")
	run := c.RunE
	c.RunE = func(c *cobra.Command, args []string) error {
		f.Yes = f.Yes && !f.DryRun
		err := run(c, args)
		if errors.Is(err, ErrNotConfirmed) {
			PrintTarget(c)
		}
		if f.DryRun && errors.Is(err, ErrNotConfirmed) {
			fmt.Fprintln(c.ErrOrStderr(), DryRunNote)
			return nil
		}
		return err
	}
}

// previewResult is the JSON output of a dry run that has only a text to show.
type previewResult struct {
	Preview string `json:"preview"`
}

// StopWithPreview prints what the command would do, and returns ErrNotConfirmed.
func (f Confirmation) StopWithPreview(c *cobra.Command, asJSON bool, text string) error {
	if !asJSON || !f.DryRun {
		fmt.Fprintln(MessageWriter(c, asJSON), text)
	} else if err := PrintJSON(c.OutOrStdout(), previewResult{text}); err != nil {
		return err
	}
	return ErrNotConfirmed
}

// IsInteractive reports whether standard input is a terminal.
func IsInteractive(c *cobra.Command) bool {
	f, ok := c.InOrStdin().(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// ConfirmOnTerminal names the server and the account, and prompts for a yes. Without a terminal it returns ErrNotConfirmed.
func ConfirmOnTerminal(c *cobra.Command) error {
	if !IsInteractive(c) {
		return ErrNotConfirmed
	}
	PrintTarget(c)
	fmt.Fprint(c.ErrOrStderr(), "Proceed? [y/N] ")
	stdin := NewCancelableReader(c.Context(), io.LimitReader(c.InOrStdin(), 100))
	defer stdin.Close()
	line, _ := bufio.NewReader(stdin).ReadString('\n')
	if answer := strings.ToLower(strings.TrimSpace(line)); answer != "y" && answer != "yes" {
		return errors.New("no changes made")
	}
	return nil
}
