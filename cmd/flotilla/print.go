package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strings"

	"github.com/opencontainers/go-digest"
	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/node"
)

// jsonFlag declares the flag of commands whose answer programs may want to read.
func jsonFlag(c *cobra.Command, asJSON *bool) {
	c.Flags().BoolVar(asJSON, "json", false, "print the full answer as JSON")
}

// show prints a node's answer, by print where people read it.
func show[T any](c *cobra.Command, asJSON bool, answer T, print func(io.Writer, T) error) error {
	if asJSON {
		return json.NewEncoder(c.OutOrStdout()).Encode(answer)
	}
	return print(c.OutOrStdout(), answer)
}

// plainListCommand is a "list" command that shows the result of one method of the client.
func plainListCommand[T any](short string, fetch func(*client.Client, context.Context) (T, error), print func(io.Writer, T) error) *cobra.Command {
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
			return show(c, asJSON, list, print)
		},
	}
	r.flags(c)
	jsonFlag(c, &asJSON)
	return c
}

// quiet prints nothing, where a command that did what it was told has no more to say.
func quiet[T any](io.Writer, T) error { return nil }

// aside is where a command says what it would do, or does: with --json, standard output
// has the answer alone.
func aside(c *cobra.Command, asJSON bool) io.Writer {
	if asJSON {
		return c.ErrOrStderr()
	}
	return c.OutOrStdout()
}

// size formats n bytes for people; -1 is an unknown number.
func size(n int64) string {
	return node.FormatSize(n)
}

// count is n things, in the singular or the plural.
func count[N int | int64](n N, thing string) string {
	if n == 1 {
		return "1 " + thing
	}
	return fmt.Sprintf("%d %ss", n, thing)
}

// short returns as much of a digest as people tell digests apart by, "-" for
// none.
func short(d digest.Digest) string {
	if d == "" {
		return "-"
	}
	alg, sum, _ := strings.Cut(d.String(), ":")
	return alg + ":" + sum[:min(len(sum), 12)]
}

// placed is a node with its zone.
func placed(n admin.NodeName) string {
	if n.Zone == "" {
		return n.Name
	}
	return n.Name + " (" + n.Zone + ")"
}
