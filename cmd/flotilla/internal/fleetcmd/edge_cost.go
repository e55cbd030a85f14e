package fleetcmd

import (
	"fmt"
	"io"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

func printImageCost(out io.Writer, cost admin.LinkCost) {
	fmt.Fprintln(out, "on the links:", cost.SummarizeSites())
	printWholeLayers(out, cost.Whole)
}

func printWholeLayers(out io.Writer, layers []admin.WholeLayer) {
	for i, l := range layers {
		fmt.Fprintf(out, "  whole at %s: %s\n", cli.Pluralize(l.Sites, "site"), describeWholeLayer(l))
		if isLastWithRemedy(layers, i) {
			fmt.Fprintf(out, "    remedy: %s\n", l.Remedy)
		}
	}
}

// isLastWithRemedy reports whether the next layer has another remedy, so that layers in a row share one line for theirs.
func isLastWithRemedy(layers []admin.WholeLayer, i int) bool {
	return i == len(layers)-1 || layers[i+1].Remedy != layers[i].Remedy
}

// describeWholeLayer returns a text such as "2.0 MiB of pos/till:stable, layer 4f2a9c01d3e7: the delta failed".
func describeWholeLayer(l admin.WholeLayer) string {
	return fmt.Sprintf("%s of %s, layer %s: %s", cli.FormatSize(l.Bytes), l.Image, cli.ShortDigest(l.Digest), l.Why)
}

// describeLastUpdate returns the cost of one site with its time.
func describeLastUpdate(cost admin.LinkCost) string {
	if cost.Updated.IsZero() {
		return cost.Summarize()
	}
	return cost.Summarize() + ", " + cli.FormatTimestamp(cost.Updated)
}
