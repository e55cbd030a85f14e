package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/node"
)

// devMesh holds the flags of `flotilla dev`.
type devMesh struct {
	nodes  int
	data   string
	listen string
}

func devCommand() *cobra.Command {
	var d devMesh
	c := &cobra.Command{
		Use:   "dev",
		Short: "Run a local mesh of several nodes in one process, for testing",
		RunE:  func(c *cobra.Command, _ []string) error { return d.run(c.Context(), c.OutOrStdout()) },
	}
	c.Flags().IntVar(&d.nodes, "nodes", 3, "number of nodes")
	cli.AddDataFlag(c, &d.data, "directory for the nodes' data (default: a temporary directory that is removed on exit)")
	c.Flags().StringVar(&d.listen, "listen", "127.0.0.1:5000", "public address of the first node; each further node adds 10 to the port")
	return c
}

// run starts the nodes one after the other, prints the first steps to try, and stops the nodes in
// reverse order when ctx ends.
func (d devMesh) run(ctx context.Context, out io.Writer) error {
	if d.nodes < 1 || d.nodes > 9 {
		return cli.NewUsageError(fmt.Errorf("--nodes %d: must be from 1 to 9", d.nodes))
	}
	if d.data == "" {
		dir, err := os.MkdirTemp("", "flotilla-dev-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		d.data = dir
	}
	var started []*node.Node
	defer func() {
		for i := len(started) - 1; i >= 0; i-- {
			started[i].Stop()
		}
	}()
	for i := range d.nodes {
		cfg, err := d.nodeConfig(i, started)
		if err != nil {
			return err
		}
		n, err := node.Start(ctx, cfg)
		if err != nil {
			return fmt.Errorf("node%d: %w", i+1, err)
		}
		started = append(started, n)
		if err := n.AwaitReady(ctx); err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return fmt.Errorf("node%d: %w", i+1, err)
		}
	}
	d.printWelcome(out, started)
	return waitForNodesToStop(ctx, out, started)
}

// nodeConfig returns the configuration of node i. Later nodes join the first one, with its secret.
func (d devMesh) nodeConfig(i int, started []*node.Node) (node.Config, error) {
	host, port, err := net.SplitHostPort(d.listen)
	if err != nil {
		return node.Config{}, cli.NewUsageError(fmt.Errorf("--listen %q: must be HOST:PORT", d.listen))
	}
	first, err := strconv.Atoi(port)
	if err != nil || first < 1 || first+10*d.nodes > 65535 {
		return node.Config{}, cli.NewUsageError(fmt.Errorf("--listen %q: the port is out of range", d.listen))
	}
	name := fmt.Sprintf("node%d", i+1)
	cfg := node.Config{
		Name:         name,
		Data:         filepath.Join(d.data, name),
		Listen:       net.JoinHostPort(host, strconv.Itoa(first+10*i)),
		PeerListen:   "127.0.0.1:0",
		GossipListen: "127.0.0.1:0",
		Weight:       1,
		Quick:        true,
		Drain:        time.Second,
		Version:      version(),
		Log:          slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError})).With("node", name),
	}
	if len(started) > 0 {
		cfg.Join = []string{started[0].GossipAddr()}
		cfg.SecretFile = d.secretFile()
	}
	return cfg, nil
}

// secretFile returns the file in which the first node stores the mesh's secret.
func (d devMesh) secretFile() string { return filepath.Join(d.data, "node1", "mesh.secret") }

// waitForNodesToStop returns when ctx ends or all nodes have stopped. A node that stops by itself, for
// example after a drain, does not stop the others.
func waitForNodesToStop(ctx context.Context, out io.Writer, nodes []*node.Node) error {
	type end struct {
		node string
		err  error
	}
	ended := make(chan end, len(nodes))
	for i, n := range nodes {
		go func() { ended <- end{fmt.Sprintf("node%d", i+1), n.Wait(ctx)} }()
	}
	var errs []error
	for range nodes {
		e := <-ended
		switch {
		case ctx.Err() != nil:
		case e.err != nil:
			fmt.Fprintf(out, "%s stopped: %v\n", e.node, e.err)
			errs = append(errs, fmt.Errorf("%s: %w", e.node, e.err))
		default:
			fmt.Fprintf(out, "%s has left the mesh\n", e.node)
		}
	}
	if ctx.Err() != nil {
		return nil
	}
	return errors.Join(errs...)
}

func (d devMesh) printWelcome(out io.Writer, nodes []*node.Node) {
	fmt.Fprintf(out, "\nA mesh of %d nodes is running. Push to one node, pull from any other:\n\n", len(nodes))
	for i, n := range nodes {
		fmt.Fprintf(out, "  node%d  http://%s/v2/\n", i+1, n.Addr())
	}
	a := nodes[0].Addr()
	b := nodes[len(nodes)-1].Addr()
	fmt.Fprintf(out, `
  docker pull alpine && docker tag alpine %[1]s/alpine
  docker push %[1]s/alpine && docker pull %[2]s/alpine
  skopeo copy --dest-tls-verify=false docker-archive:image.tar docker://%[1]s/image:v1
  skopeo inspect --tls-verify=false docker://%[2]s/image:v1
  crane copy alpine %[1]s/alpine && crane digest %[2]s/alpine

For the other flotilla commands, set these variables in another terminal:

  export FLOTILLA_SERVER=http://%[1]s FLOTILLA_SECRET_FILE=%[3]s
  %[4]s status
  %[4]s user add ann

The data is in %[5]s. Press Ctrl-C to stop.
`, a, b, d.secretFile(), os.Args[0], d.data)
}
