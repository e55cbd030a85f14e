package main

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// remote is the connection of a command. This package's requests of several steps are its methods.
type remote struct{ cli.Remote }

// fetcher is a method of the client that takes no arguments.
type fetcher[T any] func(*client.Client, context.Context) (T, error)

// reportCommand turns c into a command that prints the result of fetch. After printing, the command fails if
// the optional check finds a problem that needs an operator.
func reportCommand[T any](c *cobra.Command, fetch fetcher[T], printText func(io.Writer, T) error, check func(T) error) *cobra.Command {
	var r remote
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

// listCommand builds a "list" command that prints the result of fetch.
func listCommand[T any](short string, fetch fetcher[T], printText func(io.Writer, T) error) *cobra.Command {
	return reportCommand(&cobra.Command{Use: "list", Short: short}, fetch, printText, nil)
}

// remover describes the remove command of one kind of setting.
type remover[T cli.ChangeResponse] struct {
	noun string
	// name returns the setting's name as the list prints it. If it is nil, that is the only argument.
	name func(c *cobra.Command, r *remote, args []string) (string, error)
	// exists serves --dry-run. The node cannot do that, because an earlier release would ignore the
	// parameter and remove the setting.
	exists func(mesh *client.Client, ctx context.Context, name string) (bool, error)
	send   func(mesh *client.Client, ctx context.Context, name string) (T, error)
	// report, if set, replaces cli.ReportChange.
	report func(c *cobra.Command, asJSON bool, done T, name string) error
}

// buildCommand adds the flags and the behaviour of a remove command to c. The command never asks for
// confirmation, because scripts written for earlier releases give none.
func (m remover[T]) buildCommand(c *cobra.Command) *cobra.Command {
	var r remote
	var confirm cli.Confirmation
	var asJSON bool
	c.Aliases = []string{"rm"}
	c.RunE = func(c *cobra.Command, args []string) (err error) {
		var name string
		if m.name == nil {
			name = args[0]
		} else if name, err = m.name(c, &r, args); err != nil {
			return err
		}
		if confirm.DryRun {
			if exists, err := m.exists(r.Client(), c.Context(), name); err != nil {
				return err
			} else if !exists {
				return fmt.Errorf("there is no %s %s; --dry-run needs the name as %s list prints it", m.noun, name, c.Parent().CommandPath())
			}
			return confirm.StopWithPreview(c, asJSON, fmt.Sprintf("The %s %s would be removed.", m.noun, name))
		}
		done, err := m.send(r.Client(), c.Context(), name)
		if err != nil {
			return err
		}
		if m.report != nil {
			return m.report(c, asJSON, done, name)
		}
		return cli.ReportChange(c, asJSON, done, fmt.Sprintf("the %s %s was removed", m.noun, name))
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	confirm.AddFlags(c, "no effect: the command does not ask for confirmation")
	return c
}
