package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/opencontainers/go-digest"
	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node"
)

// addJSONFlag adds the flag --json.
func addJSONFlag(c *cobra.Command, asJSON *bool) {
	c.Flags().BoolVar(asJSON, "json", false, "print the result as JSON")
}

// printResult writes a command's result to standard output, as JSON or with printText.
func printResult[T any](c *cobra.Command, asJSON bool, result T, printText func(io.Writer, T) error) error {
	if asJSON {
		return printJSON(c.OutOrStdout(), result)
	}
	return printText(c.OutOrStdout(), result)
}

// printMatches prints a filtered list as JSON or with printText. If noMatch is not nil, it prints no text and
// returns noMatch. With asJSON, the empty list is still printed for scripts.
func printMatches[T any](c *cobra.Command, asJSON bool, list T, printText func(io.Writer, T) error, noMatch error) error {
	if noMatch != nil {
		printText = printNothing
	}
	return cmp.Or(printResult(c, asJSON, list, printText), noMatch)
}

// printChangeResult prints result as JSON if asJSON is set, and otherwise prints text. The text goes to
// standard error, because scripts may rely on these commands leaving standard output empty.
func printChangeResult[T any](c *cobra.Command, asJSON bool, result T, text string) error {
	if !asJSON {
		fmt.Fprintln(c.ErrOrStderr(), text)
	}
	return printResult(c, asJSON, result, printNothing)
}

// change is the response to a change of a setting, which package admin has under several names.
type change = struct {
	Everywhere bool     `json:"everywhere"`
	Warnings   []string `json:"warnings,omitempty"`
}

type changeResponse interface{ ~change }

// reportChange prints the outcome and the warnings of a changed setting. It returns an error unless every
// live node has applied the change.
func reportChange[T changeResponse](c *cobra.Command, asJSON bool, done T, text string) error {
	if err := printChangeResult(c, asJSON, done, text); err != nil {
		return err
	}
	return warnAndCheckPropagation(c, change(done).Warnings, change(done).Everywhere)
}

// warnAndCheckPropagation prints the warnings of a committed change. It returns an error unless every live node
// has applied the change.
func warnAndCheckPropagation(c *cobra.Command, warnings []string, everywhere bool) error {
	if printWarnings(c, warnings); !everywhere {
		return errors.New("done, but not yet applied on every node")
	}
	return nil
}

// printWarnings writes each text to standard error on its own line.
func printWarnings(c *cobra.Command, texts []string) {
	for _, text := range texts {
		fmt.Fprintln(c.ErrOrStderr(), "warning:", text)
	}
}

// warnf formats one warning for printWarnings.
func warnf(c *cobra.Command, format string, args ...any) {
	printWarnings(c, []string{fmt.Sprintf(format, args...)})
}

// printNothing is the text form of a result that the command has already told in other words.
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
