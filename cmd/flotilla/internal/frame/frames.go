package frame

import (
	"context"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// Fetcher is a method of the client that takes no arguments.
type Fetcher[T any] func(*client.Client, context.Context) (T, error)

// ReportCommand turns c into a command that prints the result of fetch. After printing, the command fails if
// the optional check finds a problem that needs an operator.
func ReportCommand[T any](c *cobra.Command, fetch Fetcher[T], printText func(io.Writer, T) error, check func(T) error) *cobra.Command {
	var r cli.Remote
	var asJSON bool
	c.Args = cli.NoArguments
	c.RunE = func(c *cobra.Command, _ []string) error {
		result, err := fetch(r.Client(), c.Context())
		if err == nil {
			err = cli.PrintResult(c, asJSON, result, printText)
		}
		if err != nil || check == nil {
			return err
		}
		return check(result)
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}

// ListCommand builds a "list" command that prints the result of fetch.
func ListCommand[T any](short string, fetch Fetcher[T], printText func(io.Writer, T) error) *cobra.Command {
	return ReportCommand(&cobra.Command{Use: "list", Short: short}, fetch, printText, nil)
}

// AddHelp is the part of the help that the add commands share, after a sentence about an existing entry.
const AddHelp = `Omitted flags change nothing, and a flag that takes a list replaces the whole list. To
clear a setting, give '', or =false for a switch.`

// EditHelp is the part of the help that the set commands share.
const EditHelp = `Omitted flags change nothing, and a flag that takes a list replaces the whole list. To
return a setting to its default, give '', or 0 for a number or a duration, or =false for
a switch. The command prints the difference.`

// Editor describes the set command of one kind of setting.
type Editor[E admin.UpstreamEdit | admin.SyncEdit | admin.WebhookEdit] struct {
	// Read returns the flags that were given as an edit.
	Read func(c *cobra.Command) (E, error)
	Send func(mesh *client.Client, ctx context.Context, name string, edit E) (admin.Applied, error)
}

// BuildCommand adds the behaviour of a set command to c, which must have only the flags of the setting.
func (e Editor[E]) BuildCommand(c *cobra.Command) *cobra.Command {
	var r cli.Remote
	var asJSON bool
	c.Flags().VisitAll(func(f *pflag.Flag) { // an omitted flag does not take its default
		f.Usage, _, _ = strings.Cut(f.Usage, " (default")
		if zero, ok := map[string]string{"string": "", "int": "0", "duration": "0"}[f.Value.Type()]; ok {
			f.DefValue = zero
		}
	})
	c.RunE = func(c *cobra.Command, args []string) error {
		edit, err := e.Read(c)
		if err != nil {
			return err
		}
		if reflect.ValueOf(edit).IsZero() {
			return cli.NewUsageError(errors.New("nothing to change: name a setting with its flag"))
		}
		done, err := e.Send(r.Client(), c.Context(), args[0], edit)
		if err != nil {
			return err
		}
		return ReportApplied(c, asJSON, done, false)
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}

// IfGiven returns the value of a flag for an edit, or nil if the flag was not given.
func IfGiven[T ~string | bool | int | time.Duration](c *cobra.Command, flag string, value T) *T {
	if !c.Flags().Changed(flag) {
		return nil
	}
	return &value
}

// ListIfGiven is IfGiven for a list. An empty value gives a list that is empty, but not nil.
func ListIfGiven(c *cobra.Command, flag string, values []string) []string {
	if !c.Flags().Changed(flag) {
		return nil
	}
	return slices.DeleteFunc(append([]string{}, values...), func(value string) bool { return value == "" })
}

// ReadCertificatesFlag returns the PEM certificates in the file that a flag names, or "" if it names none.
func ReadCertificatesFlag(flag, file string) (string, error) {
	if file == "" {
		return "", nil
	}
	pem, err := textfile.ReadCertificates(file)
	if err != nil {
		return "", cli.NewUsageError(fmt.Errorf("--%s: %w", flag, err))
	}
	return string(pem), nil
}

// Remover describes the remove command of one kind of setting.
type Remover[T cli.ChangeResponse] struct {
	Noun string
	// Name returns the setting's name as the list prints it. If it is nil, that is the only argument.
	Name func(c *cobra.Command, r *cli.Remote, args []string) (string, error)
	Send func(mesh *client.Client, ctx context.Context, name string) (T, error)
	// ReportLosses is optional; see cli.Proposal.ReportLosses.
	ReportLosses func(c *cobra.Command, mesh *client.Client, isPreview bool) (bool, error)
	// Report, if set, replaces cli.ReportChange.
	Report func(c *cobra.Command, asJSON bool, done T, name string) error
}

// BuildCommand adds the flags and the behaviour of a remove command to c. The command never requires a
// confirmation, so that scripts need not give one.
func (m Remover[T]) BuildCommand(c *cobra.Command) *cobra.Command {
	var r cli.Remote
	var confirm cli.Confirmation
	var asJSON bool
	c.Aliases = []string{"rm"}
	c.RunE = func(c *cobra.Command, args []string) (err error) {
		var name string
		if m.Name == nil {
			name = args[0]
		} else if name, err = m.Name(c, &r, args); err != nil {
			return err
		}
		change := cli.Proposal[T]{
			Preview: fmt.Sprintf("The %s %s would be removed.", m.Noun, name),
			Send:    func(mesh *client.Client) (T, error) { return m.Send(mesh, c.Context(), name) },
		}
		if m.ReportLosses != nil {
			change.ReportLosses = func(isPreview bool) (bool, error) { return m.ReportLosses(c, r.Client(), isPreview) }
		}
		done, err := change.Submit(c, confirm, asJSON)
		if err != nil {
			return err
		}
		if m.Report != nil {
			return m.Report(c, asJSON, done, name)
		}
		return cli.ReportChange(c, asJSON, done, fmt.Sprintf("the %s %s was removed", m.Noun, name))
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	yesUsage := cli.UnusedYesUsage
	if m.ReportLosses != nil {
		yesUsage = cli.LossesYesUsage
	}
	confirm.AddFlags(c, yesUsage)
	return c
}

// ValuesAnnotation is the annotation of a flag whose fixed values differ between commands.
const ValuesAnnotation = "values"
