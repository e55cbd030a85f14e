package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
)

// Exit codes.
const (
	exitFailed = 1
	exitUsage  = 2
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // the first signal asks the process to stop, a second one ends it
	os.Exit(run(ctx, os.Args[1:]))
}

// rootCommand has all commands below it.
func rootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:           "flotilla",
		Short:         "A decentralised container registry",
		Version:       buildOf(debug.ReadBuildInfo()).long(),
		SilenceErrors: true,
		SilenceUsage:  true,
	}
	for _, g := range []struct {
		title    string
		commands []*cobra.Command
	}{
		{"Nodes:", []*cobra.Command{serveCommand(), devCommand(), statusCommand(), settingsCommand(), configCommand(), drainCommand(), removeCommand()}},
		{"Images:", []*cobra.Command{imagesCommand(), tagsCommand(), historyCommand(), tagCommand(), rmCommand(), whereCommand(), pinCommand(), gcCommand()}},
		{"Accounts:", []*cobra.Command{loginCommand(), forgetLoginCommand(), userCommand(), robotCommand(), policyCommand(), tokenCommand()}},
		{"Other registries:", []*cobra.Command{upstreamCommand(), mirrorCommand(), syncCommand()}},
		{"Backup and recovery:", []*cobra.Command{backupCommand(), restoreCommand(), recoverCommand()}},
		{"Names of earlier releases:", []*cobra.Command{applyCommand("Same as flotilla policy apply"), getCommand("Same as flotilla policy get"),
			revokeCommand("logout-all", "Same as flotilla token revoke-all")}},
	} {
		root.AddGroup(&cobra.Group{ID: g.title, Title: g.title})
		for _, c := range g.commands {
			c.GroupID = g.title
			root.AddCommand(c)
		}
	}
	root.AddCommand(benchCommand(), versionCommand(), manualCommand())
	root.Args = noArguments
	root.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	root.SetVersionTemplate("{{.Name}} {{.Version}}\n")
	root.SetFlagErrorFunc(func(_ *cobra.Command, err error) error { return usageError{err} })
	for _, c := range root.Commands() {
		if c.Args == nil {
			c.Args = noArguments
		}
	}
	completionCommand(root)
	return root
}

// run executes one command line. An error is one line on stderr.
func run(ctx context.Context, args []string) int {
	root := rootCommand()
	root.SetArgs(args)
	err := root.ExecuteContext(ctx)
	if err == nil {
		return 0
	}
	if !errors.As(err, new(loggedError)) {
		fmt.Fprintln(os.Stderr, "flotilla:", strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	var usage usageError
	if errors.As(err, &usage) {
		return exitUsage
	}
	return exitFailed
}

// usageError is an error in the command line itself.
type usageError struct{ error }

func (u usageError) Unwrap() error { return u.error }

// loggedError is an error that is in the node's log already.
type loggedError struct{ error }

func (l loggedError) Unwrap() error { return l.error }

// noArguments is the rule of commands that stand alone, or above others.
func noArguments(c *cobra.Command, args []string) error {
	if len(args) > 0 && c.HasAvailableSubCommands() {
		return unknownCommand(c, args[0])
	}
	if len(args) > 0 {
		return usageError{fmt.Errorf("%s takes no arguments, but got %q", c.CommandPath(), args[0])}
	}
	return nil
}

// synonyms are words of other programs for what is a command here.
var synonyms = map[string]string{"passwd": "rotate", "password": "rotate", "rm": "remove", "delete": "remove", "ls": "list", "create": "add", "new": "add", "start": "serve", "run": "serve",
	"show": "get", "set": "apply", "revoke": "revoke-all"}

// rootSynonyms are those for what stands directly below flotilla, where remove is for nodes.
var rootSynonyms = map[string]string{"ls": "images", "list": "images", "repo": "images", "repos": "images", "image": "images", "catalog": "images",
	"delete": "rm", "rmi": "rm", "untag": "rm", "members": "status", "nodes": "status", "node": "status", "ps": "status", "info": "status", "health": "status",
	"start": "serve", "run": "serve", "join": "serve", "init": "serve", "up": "dev", "passwd": "user rotate", "log": "history", "find": "where", "search": "images"}

// unknownCommand says which command below c was probably meant.
func unknownCommand(c *cobra.Command, name string) error {
	if c.HasParent() {
		return unknownBelow(c, name, synonyms)
	}
	if verb := word(name); verb == "push" || verb == "pull" {
		return usageError{fmt.Errorf("unknown command %q; images are pushed and pulled with docker, podman or another client", name)}
	}
	return unknownBelow(c, name, rootSynonyms)
}

func unknownBelow(c *cobra.Command, name string, synonyms map[string]string) error {
	var known []string
	for _, sub := range c.Commands() {
		if sub.IsAvailableCommand() {
			known = append(known, sub.Name())
		}
	}
	meant := nearest(name, known)
	other := synonyms[word(name)]
	if first, _, _ := strings.Cut(other, " "); slices.Contains(known, first) {
		meant = other
	}
	if meant == "" {
		return usageError{fmt.Errorf("unknown command %q; %s --help lists them", name, c.CommandPath())}
	}
	return usageError{fmt.Errorf("unknown command %q; did you mean \"%s %s\"?", name, c.CommandPath(), meant)}
}
