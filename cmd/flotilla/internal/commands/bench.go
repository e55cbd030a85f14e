package commands

import (
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/bench"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

func benchCommand() *cobra.Command {
	var o bench.Options
	var about strings.Builder
	for _, w := range bench.Workloads() {
		fmt.Fprintf(&about, "\n  %-18s %s", w.Name, w.About)
	}
	c := &cobra.Command{
		Use:   "bench [NAME=]URL[,URL...]...",
		Short: "Benchmark an OCI registry, or compare several",
		Long: `Measure any OCI registry. Several registries are measured in turn within each
round, so that other load on the machine affects all of them alike. The table
shows medians, and the median of each round's ratio to the first registry.
Several URLs of one registry, separated by commas, share its load. The command
deletes what it pushed, if the registry allows that.

Workloads:` + about.String(),
		Args: cobra.ArbitraryArgs,
		RunE: func(c *cobra.Command, targets []string) error {
			o.Targets = targets
			o.Progress = os.Stderr
			if err := o.Check(); err != nil {
				return cli.NewUsageError(err)
			}
			return bench.Run(c.Context(), o, c.OutOrStdout())
		},
	}
	f := c.Flags()
	d := bench.Defaults()
	f.StringSliceVar(&o.Workloads, "workloads", nil, "workloads to measure (default all)")
	f.StringArrayVar(&o.PIDs, "pid", nil, "process IDs of each registry's server, in the order of the URLs, to report its CPU time and memory (Linux)")
	f.BoolVar(&o.Settle, "settle", false, "after each turn, wait until the processes in --pid are idle, and count their CPU time until then")
	f.BoolVar(&o.Quick, "quick", false, "use small sizes, to check that everything works")
	f.BoolVar(&o.JSON, "json", false, "print the report as JSON")
	f.BoolVar(&o.InsecureTLS, "insecure-tls", false, "do not verify certificates")
	f.BoolVar(&o.HTTP2, "http2", false, "use one HTTP/2 connection to each node, instead of HTTP/1.1; requires https://")
	f.IntVar(&o.Rounds, "rounds", 0, fmt.Sprintf("measured rounds of each workload (default %d)", d.Rounds))
	f.IntVar(&o.Workers, "workers", 0, fmt.Sprintf("concurrent clients, for workloads with several (default %d)", d.Workers))
	cli.AddDurationFlag(f, &o.Duration, "duration", 0, fmt.Sprintf("length of a round, for workloads that count requests (default %s)", d.Duration))
	f.Var(&o.Size, "size", fmt.Sprintf("size of the blob in the monolithic, chunked and whole workloads (default %s)", d.Size))
	f.Var(&o.Chunk, "chunk", fmt.Sprintf("size of a chunk in a chunked push (default %s)", d.Chunk))
	f.IntVar(&o.Parts, "parts", 0, fmt.Sprintf("number of blobs in the parallel workloads (default %d)", d.Parts))
	f.Var(&o.PartSize, "part-size", fmt.Sprintf("size of each blob in the parallel workloads (default %s)", d.PartSize))
	f.IntVar(&o.Tags, "tags", 0, fmt.Sprintf("number of tags in the repository with many tags (default %d)", d.Tags))
	f.IntVar(&o.Layers, "layers", 0, fmt.Sprintf("number of layers in the image (default %d)", d.Layers))
	f.Var(&o.LayerSize, "layer-size", fmt.Sprintf("size of each layer (default %s)", d.LayerSize))
	for _, name := range []string{"size", "chunk", "part-size", "layer-size"} {
		f.Lookup(name).DefValue = "" // the usage text states the default, which a zero Size selects
	}
	return c
}
