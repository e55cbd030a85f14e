package main

import (
	"errors"
	"fmt"
	"io"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func meshSettingsCommand() *cobra.Command {
	var r remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "settings",
		Short: "Show or change the settings of the whole mesh",
		Long: `Show the settings that all nodes of the mesh share. To change the number of copies:

  flotilla settings set copies 3

The settings of one node are flags of flotilla serve.`,
		Args: noArguments,
		RunE: func(c *cobra.Command, _ []string) error {
			s, err := r.client().Status(c.Context())
			if err != nil {
				return err
			}
			return printResult(c, asJSON, s.Cluster, printMeshSettings)
		},
	}
	r.addFlags(c)
	addJSONFlag(c, &asJSON)
	c.AddCommand(setCopiesCommand())
	return c
}

func printMeshSettings(out io.Writer, s admin.ClusterStatus) error {
	keep := "forever"
	if s.UntaggedAfter > 0 {
		keep = s.UntaggedAfter.Round(time.Second).String()
	}
	_, err := fmt.Fprintf(out, "copies         %d of each blob\nkeep-untagged  %s; change it with flotilla gc --keep-untagged\nallow-sparse   %v; it was set when the mesh was created\n", s.Replicas, keep, s.AllowSparse)
	return err
}

func setCopiesCommand() *cobra.Command {
	var r remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "set copies NUMBER",
		Short: "Change how many copies the mesh keeps of each blob",
		Long: `Change how many copies the mesh keeps of each blob, from 1 to 15. Nodes start to
create missing copies immediately, limited by --repair-rate; flotilla status shows the
progress. If you lower the number, surplus copies become cached copies, and are evicted
when space is needed.`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 2 || args[0] != "copies" {
				return usageError{errors.New("use flotilla settings set copies NUMBER")}
			}
			if n, err := strconv.Atoi(args[1]); err != nil || n < 1 {
				return usageError{fmt.Errorf("copies %q: must be a number from 1 to 15", args[1])}
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error {
			copies, _ := strconv.Atoi(args[1]) // Args has checked it
			if err := r.client().SetCopies(c.Context(), copies); err != nil {
				return err
			}
			s, err := r.client().Status(c.Context())
			if err != nil {
				return fmt.Errorf("the number of copies was set, but the status could not be read: %w", err)
			}
			if n := countOwningMembers(s); n < s.Cluster.Replicas {
				fmt.Fprintf(c.ErrOrStderr(), "warning: only %s can own blobs, with one copy each; the other copies are made when nodes join\n", pluralize(n, "node"))
			}
			return printResult(c, asJSON, s.Cluster, func(out io.Writer, s admin.ClusterStatus) error {
				_, err := fmt.Fprintf(out, "copies is now %d; flotilla status shows the progress\n", s.Replicas)
				return err
			})
		},
	}
	r.addFlags(c)
	addJSONFlag(c, &asJSON)
	return c
}

// countOwningMembers returns the number of members that can own blobs.
func countOwningMembers(s admin.Status) (n int) {
	for _, m := range s.Members {
		if m.Weight > 0 && m.Standing == "in" {
			n++
		}
	}
	return n
}
