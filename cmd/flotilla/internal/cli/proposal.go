package cli

import (
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/flotilla-registry/flotilla/api/client"
)

// LossesYesUsage is the help of --yes for a command that asks only if it takes something away.
const LossesYesUsage = "do not ask for confirmation if the change removes or replaces something"

// UnusedYesUsage is the help of --yes for a command that never asks.
const UnusedYesUsage = "accepted for scripts; the command never asks for confirmation"

// Proposal is a change of a setting whose dry run is the real request, sent with client.DryRun.
type Proposal[T ChangeResponse] struct {
	Preview string // the output of a dry run that the node accepts
	Send    func(*client.Client) (T, error)
	// ReportLosses, if set, prints losses that are not among the warnings, and reports whether there are any.
	// isPreview says that the user can still avoid them. They cause a question on any terminal, also in a script.
	ReportLosses func(isPreview bool) (bool, error)
}

// Submit makes the change. If ReportLosses finds any, it first asks on a terminal. Without one it goes on, because
// scripts need not give --yes. A dry run ends with ErrNotConfirmed, or with the node's refusal.
func (p Proposal[T]) Submit(c *cobra.Command, confirm Confirmation, asJSON bool) (done T, err error) {
	mesh := RemoteOf(c).Client()

	// Even a confirmed change is sent as a dry run first. A node that lacks that route would also ignore the fields
	// that it does not know, and report success for another change than the one that was asked for.
	if done, err = p.Send(mesh.DryRun()); err != nil {
		return done, err
	}

	if confirm.DryRun || (p.ReportLosses != nil && confirm.PrepareQuestion(c)) {
		PreviewWarnings(c, Change(done).Warnings)
	}

	hasLosses := false
	if p.ReportLosses != nil {
		if hasLosses, err = p.ReportLosses(confirm.DryRun || confirm.MayAsk(c)); err != nil {
			return done, err
		}
	}

	if confirm.DryRun {
		return done, confirm.StopWithPreview(c, asJSON, p.Preview)
	}
	if hasLosses && confirm.MayAsk(c) {
		if err := ConfirmOnTerminal(c); err != nil {
			return done, err
		}
	}
	return p.Send(mesh)
}

// CheckChange sends a change as a dry run, for a command that has a preview of its own. It prints the warnings that
// send returns, and returns the node's refusal.
func CheckChange(c *cobra.Command, send func(*client.Client) (warnings []string, _ error)) error {
	warnings, err := send(RemoteOf(c).Client().DryRun())
	PreviewWarnings(c, warnings)
	return err
}

// WarnIfRefused is CheckChange for a preview that scripts also use by itself, such as the check of a backup. It prints
// a refusal as a warning, so that the exit code stays that of the preview, and returns its text.
func WarnIfRefused(c *cobra.Command, send func(*client.Client) error) (refusal string) {
	err := CheckChange(c, func(mesh *client.Client) ([]string, error) { return nil, send(mesh) })
	if err == nil {
		return ""
	}
	Warnf(c, "the real run would be refused: %v", err)
	return err.Error()
}

// PreviewWarnings prints the warnings of a change before it is made. PrintWarnings does not repeat them.
func PreviewWarnings(c *cobra.Command, texts []string) {
	PrintWarnings(c, texts)
	printer := RemoteOf(c).warnings
	printer.previewed = append(printer.previewed, texts...)
}

// PrepareQuestion reports whether the command may ask before it drops stored values. A script is never asked that, even
// on a terminal. Call it after standard input was read: if a person has piped data into the command, it makes the
// terminal the input until the process ends.
func (f Confirmation) PrepareQuestion(c *cobra.Command) bool {
	if c.InOrStdin() != os.Stdin {
		return f.MayAsk(c)
	}
	if !isTypedAtPrompt() {
		return false
	}
	if !IsInteractive(c) && readsDataFromStdin(c) {
		if terminal, err := os.Open("/dev/tty"); err == nil {
			c.SetIn(terminal)
		}
	}
	return f.MayAsk(c)
}

// MayAsk reports whether the input is a terminal, and no flag rules out a question.
func (f Confirmation) MayAsk(c *cobra.Command) bool { return !f.Yes && !f.DryRun && IsInteractive(c) }

func readsDataFromStdin(c *cobra.Command) (reads bool) {
	c.Flags().Visit(func(f *pflag.Flag) {
		reads = reads || strings.HasSuffix(f.Name, "-stdin") || f.Value.String() == "-" || f.Value.String() == "/dev/stdin"
	})
	return reads
}
