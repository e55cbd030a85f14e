package nodecmd

import (
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/node"
)

// RecoverCommand builds the command "recover".
func RecoverCommand() *cobra.Command {
	var r node.Recovery
	var confirm cli.Confirmation
	var asJSON, isRejoin bool
	c := &cobra.Command{
		Use:   "recover",
		Short: "Recover after permanent loss of quorum",
		Long: `Recover the mesh after it has permanently lost its quorum, the majority of its voters.
If a whole zone is lost and another survives, use flotilla failover, which stops no node.

1. Make sure that the lost nodes stay off: if they are only disconnected, they keep
confirming pushes. Run flotilla backup --with-blobs=false FILE. Then stop all remaining nodes.

2. Run this command without --yes on each of them, and compare the "log" lines.

3. Run it with --yes on each, with the same --voters: the names of all remaining
nodes, starting with the one that has the most recent log.

4. Start the nodes.

The mesh continues with the metadata of the first node, so changes that this node
had not received are lost. Members that are not in --voters are removed. To bring one back,
run this command there with --rejoin in place of --voters, and start the node. That sets
its metadata aside, and keeps its blobs, which may be the only copy of an image. It lists the
changes that the mesh lacks, and keeps that list and a backup beside the old metadata.

A node that has newer changes than the first rejoins only after --accept-loss, and says how to
keep them. With --managed, it keeps running meanwhile: use --rejoin there without stopping it.
The full procedure is in docs/guides/operate/failover.md.`,
		RunE: func(c *cobra.Command, _ []string) error {
			r.Yes = confirm.Yes
			r.Log = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
			if isRejoin && len(r.Voters) > 0 {
				return cli.NewUsageError(fmt.Errorf("--rejoin and --voters exclude each other: --rejoin is for a node that a recovery has left out"))
			}
			if !isRejoin && len(r.Voters) == 0 {
				return cli.NewUsageError(fmt.Errorf("--voters is required: the names of the members to keep; the metadata of the first one is used"))
			}
			if !c.Flags().Changed("data") {
				r.Data = cli.LocalOrServicePath(cli.LocalDataDir, cli.FindLocalNode().DataDir)
			}
			if err := cli.SwitchToDirOwner(r.Data); err != nil {
				return err
			}
			if isRejoin {
				return runRejoin(c, node.Rejoining{Data: r.Data, Yes: r.Yes, AcceptLoss: r.AcceptLoss, Log: r.Log}, asJSON)
			}

			done, err := node.Recover(r)
			if err != nil {
				return err
			}
			if err := cli.PrintResult(c, asJSON, newRecoverResult(done), printRecovered); err != nil {
				return err
			}
			if !r.Yes {
				return cli.ErrNotConfirmed
			}
			return nil
		},
	}
	cli.AddJSONFlag(c, &asJSON)
	r.Data = cli.LocalDataDir
	cli.AddDataFlag(c, &r.Data, "data directory of this node, which must be stopped unless it waits to rejoin; if the default does not exist, the Linux package's directory is used")
	c.Flags().StringSliceVar(&r.Voters, "voters", nil, "names of the members to keep; the metadata of the first one is used")
	c.Flags().BoolVar(&isRejoin, "rejoin", false, "set this node's metadata aside, so that its next start joins the mesh that was recovered without it")
	confirm.AddFlags(c, "recover; without this flag, the command only shows what it would do")
	c.Flags().BoolVar(&r.AcceptLoss, "accept-loss", false, "let this node rejoin even if it has changes that the recovered mesh lacks, or be first with metadata of an earlier epoch; the newer changes are lost")
	return c
}

// recoverResult is the JSON output of `flotilla recover`.
type recoverResult struct {
	Name    string    `json:"name"`
	Mesh    string    `json:"mesh"`
	Epoch   string    `json:"epoch"`
	Index   uint64    `json:"index"` // Index and Term identify the last entry of the Raft log
	Term    uint64    `json:"term"`
	Written time.Time `json:"written"`
	First   bool      `json:"first"`           // the mesh continues with this node's metadata
	Aside   string    `json:"aside,omitempty"` // directory to which this node's metadata was moved, if First is false
	Kept    []string  `json:"kept"`            // Kept and Removed are member names
	Removed []string  `json:"removed"`

	LogDamage string `json:"logDamage,omitempty"` // why the Raft log cannot be used
}

func newRecoverResult(r node.Recovered) recoverResult {
	return recoverResult{r.Name, r.Mesh, r.Epoch.String(), r.Index, r.Term, r.Written, r.First, r.Aside, r.Kept, r.Buried, r.LogDamage}
}

func printRecovered(out io.Writer, r recoverResult) error {
	fmt.Fprintf(out, "node       %s\nmesh       %s, epoch %s\nlog        to entry %d of term %d, last written %s\n",
		r.Name, r.Mesh, r.Epoch, r.Index, r.Term, r.Written.UTC().Format(time.RFC3339))
	if r.LogDamage != "" {
		fmt.Fprintf(out, "warning    later changes may be lost: %s\n", r.LogDamage)
	}
	switch {
	case r.First:
		fmt.Fprintf(out, "metadata   kept: changes that this node has not received are lost\n")
	case r.Aside == "":
		fmt.Fprintf(out, "metadata   to be set aside: this node will copy the first node's\n")
	default:
		fmt.Fprintf(out, "metadata   set aside at %s: this node will copy the first node's\n", r.Aside)
	}
	_, err := fmt.Fprintf(out, "kept       %s\nremoved    %s\n", joinOrNone(r.Kept), joinOrNone(r.Removed))
	return err
}

func joinOrNone(members []string) string {
	if len(members) == 0 {
		return "none"
	}
	return strings.Join(members, ", ")
}
