package nodecmd

import (
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/node"
)

// rejoinResult is the JSON output of `flotilla recover --rejoin`.
type rejoinResult struct {
	Mesh  string `json:"mesh"`
	Epoch string `json:"epoch"` // the one that the node gives up
	// LostCount is the number of changes that the recovered mesh lacks. Lost has their names, and Changes their details.
	LostCount int               `json:"lostCount"`
	Lost      []string          `json:"lost"`
	Changes   []node.LostChange `json:"changes"`
	// MayLoseMore says that the logs could not be compared completely.
	MayLoseMore bool   `json:"mayLoseMore"`
	Aside       string `json:"aside,omitempty"` // directory to which the metadata was moved
	// List and Backup are the files that keep the changes once the metadata is set aside.
	List    string   `json:"list,omitempty"`
	Backup  string   `json:"backup,omitempty"`
	Restore []string `json:"restore,omitempty"` // the commands that bring the images back

	report    node.LostReport
	isRunning bool // the node has been waiting, and needs no start
}

func newRejoinResult(done node.Rejoined) rejoinResult {
	report := done.Report
	result := rejoinResult{
		Mesh: done.Mesh, Epoch: done.Epoch.String(), Aside: done.Aside,
		LostCount: done.Lost.Images + done.Lost.Settings, Lost: []string{}, Changes: report.Changes, MayLoseMore: report.IsIncomplete,
		List: report.File, Backup: report.Backup, Restore: report.Restore,
		report: report, isRunning: done.IsRunning,
	}
	for _, change := range report.Changes {
		result.Lost = append(result.Lost, change.Name())
	}

	// A comparison of version 0.10.0 has only names.
	if len(report.Changes) == 0 {
		result.Lost = append(result.Lost, done.Lost.Names...)
	}
	return result
}

func runRejoin(c *cobra.Command, options node.Rejoining, asJSON bool) error {
	done, refusal := node.Rejoin(options)
	if refusal != nil && !errors.Is(refusal, node.ErrLossNotAccepted) {
		return refusal
	}

	if err := cli.PrintResult(c, asJSON, newRejoinResult(done), printRejoin); err != nil {
		return err
	}

	if refusal == nil && !options.Yes {
		return cli.ErrNotConfirmed
	}
	return refusal
}

func printRejoin(out io.Writer, r rejoinResult) error {
	fmt.Fprintf(out, "mesh       %s, epoch %s\n", r.Mesh, r.Epoch)
	switch {
	case r.LostCount == 0 && r.MayLoseMore:
		fmt.Fprintln(out, "lost       unknown: the logs have not been compared; a start of the node does that, once it reaches the recovered mesh")
	case r.LostCount == 0:
		fmt.Fprintln(out, "lost       nothing")
	case r.MayLoseMore:
		fmt.Fprintf(out, "lost       at least %s that the recovered mesh lacks\n", cli.Pluralize(r.LostCount, "change"))
	default:
		fmt.Fprintf(out, "lost       %s that the recovered mesh lacks\n", cli.Pluralize(r.LostCount, "change"))
	}

	if len(r.Changes) == 0 && len(r.Lost) > 0 {
		for _, name := range r.Lost {
			fmt.Fprintf(out, "             %s\n", cli.QuoteIfUnprintable(name))
		}
		if r.Aside == "" && !r.isRunning {
			fmt.Fprintln(out, "           an earlier version has made this list; start the node once for the details and the commands")
		}
	}
	if text := r.report.Format(); text != "" {
		fmt.Fprintln(out, text)
	}

	state := "written to"
	if r.Aside == "" {
		state = "to be written to"
	}
	if r.List != "" {
		fmt.Fprintf(out, "list       %s %s\n", state, r.List)
	}
	if r.Backup != "" {
		fmt.Fprintf(out, "backup     %s %s\n", state, r.Backup)
	}

	if r.Aside == "" {
		_, err := fmt.Fprintln(out, "metadata   to be set aside; the blobs stay")
		return err
	}

	nextStep := "Start the node. It joins the recovered mesh."
	if r.isRunning {
		nextStep = "The running node now joins the recovered mesh."
	}
	_, err := fmt.Fprintf(out, "metadata   set aside at %s; the blobs stay\n%s\n", r.Aside, nextStep)
	return err
}
