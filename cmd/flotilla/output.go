package main

import (
	"context"
	"encoding/json"
	"io"
	"strings"

	"github.com/opencontainers/go-digest"
	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/node"
)

// addJSONFlag adds the flag --json.
func addJSONFlag(c *cobra.Command, asJSON *bool) {
	c.Flags().BoolVar(asJSON, "json", false, "print the result as JSON")
}

// printResult writes a command's result to standard output, as JSON or with printText.
func printResult[T any](c *cobra.Command, asJSON bool, result T, printText func(io.Writer, T) error) error {
	if asJSON {
		return json.NewEncoder(c.OutOrStdout()).Encode(result)
	}
	return printText(c.OutOrStdout(), result)
}

// reportChange prints the result of a change and its notes. It returns an error unless every node has
// applied the change.
func reportChange[T any](c *cobra.Command, asJSON bool, result T, printText func(io.Writer, T) error, notes []string, everywhere bool) error {
	if err := printResult(c, asJSON, result, printText); err != nil {
		return err
	}
	printNotes(c, "note: ", notes)
	return checkAppliedEverywhere(everywhere)
}

// listCommand builds a "list" command that prints the result of one client method.
func listCommand[T any](short string, fetch func(*client.Client, context.Context) (T, error), printText func(io.Writer, T) error) *cobra.Command {
	var r remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "list",
		Short: short,
		Args:  noArguments,
		RunE: func(c *cobra.Command, _ []string) error {
			list, err := fetch(r.client(), c.Context())
			if err != nil {
				return err
			}
			return printResult(c, asJSON, list, printText)
		},
	}
	r.addFlags(c)
	addJSONFlag(c, &asJSON)
	return c
}

// printNothing is the text form for commands that are silent on success.
func printNothing[T any](io.Writer, T) error { return nil }

// messageWriter returns where progress and dry-run messages go: standard error with --json, so that
// standard output holds only the JSON.
func messageWriter(c *cobra.Command, asJSON bool) io.Writer {
	if asJSON {
		return c.ErrOrStderr()
	}
	return c.OutOrStdout()
}

// formatSize formats n bytes with a unit. -1 means an unknown size.
func formatSize(n int64) string {
	return node.FormatSize(n)
}

// pluralize is admin.Pluralize for a noun whose plural adds an s.
func pluralize[N int | int64](n N, noun string) string { return admin.Pluralize(n, noun, noun+"s") }

// shortDigest returns the first 12 digits of a digest, or "-" for an empty one.
func shortDigest(d digest.Digest) string {
	if d == "" {
		return "-"
	}
	alg, sum, _ := strings.Cut(d.String(), ":")
	return alg + ":" + sum[:min(len(sum), 12)]
}

// formatNodeWithZone returns "NAME (ZONE)".
func formatNodeWithZone(n admin.NodeName) string {
	if n.Zone == "" {
		return n.Name
	}
	return n.Name + " (" + n.Zone + ")"
}
