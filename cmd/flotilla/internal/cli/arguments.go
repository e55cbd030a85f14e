package cli

import (
	"fmt"

	"github.com/spf13/cobra"
)

// NoArguments refuses positional arguments. For a command with subcommands, it reports an unknown
// command.
func NoArguments(c *cobra.Command, args []string) error {
	if len(args) > 0 && c.HasAvailableSubCommands() {
		return unknownCommandError(c, args[0])
	}
	if len(args) > 0 {
		return NewUsageError(fmt.Errorf("%s takes no arguments, but got %q", c.CommandPath(), args[0]))
	}
	return nil
}

// RefuseUndeclaredArguments makes c and its subcommands reject positional arguments, unless they set their
// own Args check. By default, Cobra would ignore the arguments.
func RefuseUndeclaredArguments(c *cobra.Command) {
	if c.Args == nil {
		c.Args = NoArguments
	}
	for _, sub := range c.Commands() {
		RefuseUndeclaredArguments(sub)
	}
}

// OneArgument requires exactly one positional argument. what names it in the error.
func OneArgument(what string) cobra.PositionalArgs {
	return func(c *cobra.Command, args []string) error {
		if len(args) != 1 {
			return NewUsageError(fmt.Errorf("%s needs one argument: the %s", c.CommandPath(), what))
		}
		return nil
	}
}

// AtMostOneArgument accepts zero or one positional argument. what names it in the error.
func AtMostOneArgument(what string) cobra.PositionalArgs {
	return func(c *cobra.Command, args []string) error {
		if len(args) > 1 {
			return NewUsageError(fmt.Errorf("%s takes one %s at most, but got %d; quote a pattern", c.CommandPath(), what, len(args)))
		}
		return nil
	}
}
