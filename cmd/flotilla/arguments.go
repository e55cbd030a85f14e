package main

import (
	"fmt"

	"github.com/spf13/cobra"
)

// noArguments refuses positional arguments. For a command with subcommands, it reports an unknown
// command.
func noArguments(c *cobra.Command, args []string) error {
	if len(args) > 0 && c.HasAvailableSubCommands() {
		return unknownCommandError(c, args[0])
	}
	if len(args) > 0 {
		return usageError{fmt.Errorf("%s takes no arguments, but got %q", c.CommandPath(), args[0])}
	}
	return nil
}

// refuseUndeclaredArguments makes c and its subcommands reject positional arguments, unless they set their
// own Args check. By default, Cobra would ignore the arguments.
func refuseUndeclaredArguments(c *cobra.Command) {
	if c.Args == nil {
		c.Args = noArguments
	}
	for _, sub := range c.Commands() {
		refuseUndeclaredArguments(sub)
	}
}

// oneArgument requires exactly one positional argument. what names it in the error.
func oneArgument(what string) cobra.PositionalArgs {
	return func(c *cobra.Command, args []string) error {
		if len(args) != 1 {
			return usageError{fmt.Errorf("%s needs one argument: the %s", c.CommandPath(), what)}
		}
		return nil
	}
}

// atMostOneArgument accepts zero or one positional argument. what names it in the error.
func atMostOneArgument(what string) cobra.PositionalArgs {
	return func(c *cobra.Command, args []string) error {
		if len(args) > 1 {
			return usageError{fmt.Errorf("%s takes one %s at most, but got %d; quote a pattern", c.CommandPath(), what, len(args))}
		}
		return nil
	}
}
