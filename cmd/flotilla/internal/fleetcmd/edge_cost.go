package fleetcmd

import (
	"fmt"
	"io"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

func printImageCost(out io.Writer, cost admin.LinkCost) {
	fmt.Fprintln(out, "traffic:", cost.SummarizeSites())
	printWholeLayers(out, "downloaded in full by", cost.Whole)
}

// printWholeLayers begins the line of each layer with label, which the number of its sites follows.
func printWholeLayers(out io.Writer, label string, layers []admin.WholeLayer) {
	for i, l := range layers {
		fmt.Fprintf(out, "  %s %s: %s\n", label, cli.Pluralize(l.Sites, "site"), describeWholeLayer(l))
		if showsRemedy(layers, i) {
			fmt.Fprintf(out, "    remedy: %s\n", l.Remedy)
		}
	}
}

// showsRemedy reports whether a remedy follows the layer i. Layers in a row share one line for theirs, and a small layer
// needs no action.
func showsRemedy(layers []admin.WholeLayer, i int) bool {
	if layers[i].Reason == admin.WholeSmall {
		return false
	}
	return i == len(layers)-1 || layers[i+1].Remedy != layers[i].Remedy
}

// describeWholeLayer returns a text such as "2.0 MiB of pos/till:stable, layer 4f2a9c01d3e7: the delta failed".
func describeWholeLayer(l admin.WholeLayer) string {
	return fmt.Sprintf("%s of %s, layer %s: %s", cli.FormatSize(l.Bytes), l.Image, cli.ShortDigest(l.Digest), l.Why)
}

// describeLastUpdate returns the cost of one site with its time.
func describeLastUpdate(cost admin.LinkCost) string {
	text := cost.Summarize()
	if isFirstDownload(cost) {
		text += " (first version at this site, or no similar layer)"
	}

	if cost.Updated.IsZero() {
		return text
	}
	return text + ", " + cli.FormatTimestamp(cost.Updated)
}

// isFirstDownload reports whether a site has downloaded all of an update in full, only because it had no base for a delta.
func isFirstDownload(cost admin.LinkCost) bool {
	lacksBase := func(l admin.WholeLayer) bool { return l.Reason == admin.WholeNoBase }
	hasOtherReason := func(l admin.WholeLayer) bool { return !lacksBase(l) && l.Reason != admin.WholeSmall }

	isFull := cost.HasShare() && cost.Bytes >= cost.Size
	return isFull && slices.ContainsFunc(cost.Whole, lacksBase) && !slices.ContainsFunc(cost.Whole, hasOtherReason)
}
