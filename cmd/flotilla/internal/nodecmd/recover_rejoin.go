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
	// LostCount is the number of changes that the recovered mesh lacks, and Lost names the first of them.
	LostCount int      `json:"lostCount"`
	Lost      []string `json:"lost"`
	// MayLoseMore says that the logs could not be compared completely.
	MayLoseMore bool   `json:"mayLoseMore"`
	Aside       string `json:"aside,omitempty"` // directory to which the metadata was moved

	isRunning bool // the node has been waiting, and needs no start
}

func runRejoin(c *cobra.Command, options node.Rejoining, asJSON bool) error {
	done, refusal := node.Rejoin(options)
	if refusal != nil && !errors.Is(refusal, node.ErrLossNotAccepted) {
		return refusal
	}

	result := rejoinResult{
		Mesh: done.Mesh, Epoch: done.Epoch.String(), Aside: done.Aside, isRunning: done.IsRunning,
		LostCount: done.Lost.Images + done.Lost.Settings, Lost: append([]string{}, done.Lost.Names...), MayLoseMore: done.Lost.IsIncomplete,
	}
	if err := cli.PrintResult(c, asJSON, result, printRejoin); err != nil {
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
		fmt.Fprintf(out, "lost       at least %s that the recovered mesh lacks:\n", cli.Pluralize(r.LostCount, "change"))
	default:
		fmt.Fprintf(out, "lost       %s that the recovered mesh lacks:\n", cli.Pluralize(r.LostCount, "change"))
	}

	for _, name := range r.Lost {
		fmt.Fprintf(out, "             %s\n", cli.QuoteIfUnprintable(name))
	}
	if unnamed := r.LostCount - len(r.Lost); unnamed > 0 {
		fmt.Fprintf(out, "             and %d more\n", unnamed)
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
