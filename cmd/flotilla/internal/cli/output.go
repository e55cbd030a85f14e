package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// AddJSONFlag adds the flag --json.
func AddJSONFlag(c *cobra.Command, asJSON *bool) {
	c.Flags().BoolVar(asJSON, "json", false, "print the result as JSON")
}

// PrintResult writes a command's result to standard output, as JSON or with printText.
func PrintResult[T any](c *cobra.Command, asJSON bool, result T, printText func(io.Writer, T) error) error {
	if asJSON {
		return PrintJSON(c.OutOrStdout(), result)
	}
	return printText(c.OutOrStdout(), result)
}

// PrintMatches prints a filtered list as JSON or with printText. If noMatch is not nil, it prints no text and
// returns noMatch. With asJSON, the empty list is still printed for scripts.
func PrintMatches[T any](c *cobra.Command, asJSON bool, list T, printText func(io.Writer, T) error, noMatch error) error {
	if noMatch != nil {
		printText = PrintNothing
	}
	return cmp.Or(PrintResult(c, asJSON, list, printText), noMatch)
}

// PrintChangeResult prints result as JSON if asJSON is set, and otherwise prints text. The text goes to
// standard error, because scripts may rely on these commands leaving standard output empty.
func PrintChangeResult[T any](c *cobra.Command, asJSON bool, result T, text string) error {
	if !asJSON {
		fmt.Fprintln(c.ErrOrStderr(), text)
	}
	return PrintResult(c, asJSON, result, PrintNothing)
}

// Change is the response to a change of a setting, which package admin has under several names.
type Change = struct {
	Everywhere bool     `json:"everywhere"`
	Warnings   []string `json:"warnings,omitempty"`
}

// ChangeResponse is any of the types that have the fields of Change.
type ChangeResponse interface{ ~Change }

// ReportChange prints the outcome and the warnings of a changed setting. It returns an error unless every
// live node has applied the change.
func ReportChange[T ChangeResponse](c *cobra.Command, asJSON bool, done T, text string) error {
	if err := PrintChangeResult(c, asJSON, done, text); err != nil {
		return err
	}
	return WarnAndCheckPropagation(c, Change(done).Warnings, Change(done).Everywhere)
}

// WarnAndCheckPropagation prints the warnings of a committed change. It returns an error unless every live node
// has applied the change.
func WarnAndCheckPropagation(c *cobra.Command, warnings []string, everywhere bool) error {
	PrintWarnings(c, warnings)
	if !everywhere {
		return errors.New("done, but not yet applied on every node")
	}
	return nil
}

// PrintWarnings writes each text to standard error on its own line, unless a preview has shown it.
func PrintWarnings(c *cobra.Command, texts []string) {
	r := RemoteOf(c)
	for _, text := range texts {
		if r != nil && slices.Contains(r.warnings.previewed, text) {
			continue
		}
		fmt.Fprintln(c.ErrOrStderr(), "warning:", text)
	}
}

// Warnf formats one warning for PrintWarnings.
func Warnf(c *cobra.Command, format string, args ...any) {
	PrintWarnings(c, []string{fmt.Sprintf(format, args...)})
}

// PrintNothing is the text form of a result that the command has already told in other words.
func PrintNothing[T any](io.Writer, T) error { return nil }

// MessageWriter returns where progress and dry-run messages go: standard error with --json, so that
// standard output holds only the JSON.
func MessageWriter(c *cobra.Command, asJSON bool) io.Writer {
	if asJSON {
		return c.ErrOrStderr()
	}
	return c.OutOrStdout()
}

// FormatSize formats n bytes with a unit. -1 means an unknown size.
func FormatSize(n int64) string {
	return admin.FormatSize(n)
}

// Pluralize is admin.Pluralize for a noun whose plural adds an s.
func Pluralize[N int | int64](n N, noun string) string { return admin.Pluralize(n, noun, noun+"s") }

// ShortDigest returns the first 12 digits of a digest, or "-" for an empty one.
func ShortDigest(d digest.Digest) string {
	return cmp.Or(admin.ShortDigest(d), "-")
}

// FormatNodeWithZone returns "NAME (ZONE)".
func FormatNodeWithZone(n admin.NodeName) string {
	if n.Zone == "" {
		return n.Name
	}
	return n.Name + " (" + n.Zone + ")"
}

// QuoteIfUnprintable is admin.QuoteIfUnprintable.
func QuoteIfUnprintable(text string) string { return admin.QuoteIfUnprintable(text) }

// FormatTimeLeft returns a phrase such as "12s left", and never less than one second.
func FormatTimeLeft(d time.Duration) string {
	return max(d.Round(time.Second), time.Second).String() + " left"
}

// DescribeUnreadablePasswords returns advice for each upstream whose password cannot be decrypted.
func DescribeUnreadablePasswords(list admin.UpstreamList) (lines []string) {
	for _, u := range list.Upstreams {
		if !u.PasswordUnreadable || u.Removed {
			continue
		}
		secret, flags := "password", "--password-stdin"
		if u.ClientCert != "" && u.Username != "" {
			secret, flags = "password or client key", "--password-stdin and --client-key"
		} else if u.ClientCert != "" {
			secret, flags = "client key", "--client-key"
		}
		lines = append(lines, fmt.Sprintf("the %s for %s was encrypted with another secret, and must be entered again: "+
			"run flotilla upstream set '%s' with %s", secret, u.Host, u.Host, flags))
	}
	return lines
}

// IsOutputDiscarded reports whether standard output goes to the null device, as in a cron job that mails all other output.
func IsOutputDiscarded(c *cobra.Command) bool {
	out, isFile := c.OutOrStdout().(*os.File)
	if !isFile {
		return false
	}
	info, err := out.Stat()
	null, nullErr := os.Stat(os.DevNull)
	return err == nil && nullErr == nil && os.SameFile(info, null)
}

// DescribeUnexpectedLogins returns a line for each upstream that anonymous clients cannot use.
func DescribeUnexpectedLogins(list admin.UpstreamList) (lines []string) {
	for _, u := range list.Upstreams {
		if u.NeedsLogin && !u.ExpectLogin && !u.TakenOver {
			lines = append(lines, fmt.Sprintf("clients without a login cannot pull images of %s; flotilla status says what to do", u.Host))
		}
	}
	return lines
}
