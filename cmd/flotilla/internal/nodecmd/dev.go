package nodecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/archive"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/buildinfo"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/node"
)

const (
	maxDevNodes = 9  // of the mesh, and likewise the number of sites
	DevPortStep = 10 // distance between the ports of two nodes
)

// devMesh holds the flags of `flotilla dev`.
type devMesh struct {
	nodes, sites  int
	data          string
	listen        string
	isOpen        bool
	withSamples   bool
	withoutCentre bool

	host      string // of listen
	firstPort int    // of listen

	isTemporary bool // data is removed on exit
}

// devNode is a running node of the mesh, or the one node of a site.
type devNode struct {
	*node.Node
	name string
}

// devFleet tracks the nodes that `flotilla dev` has started so far.
type devFleet struct {
	nodes, sites []devNode
	samples      []string // names of the sample images
}

// DevCommand builds the command "dev".
func DevCommand() *cobra.Command {
	var d devMesh
	c := &cobra.Command{
		Use:   "dev",
		Short: "Try flotilla on this machine: run a mesh, optionally with sites and sample images",
		Long: `Run a mesh on this machine until you press Ctrl-C. With --data, a later run continues
with the same images and settings.

--sites makes the mesh a centre, and enrols the edge sites shop-1, shop-2 and so on.
Each site is a real node with its own data, and fetches changed layers as deltas. A
centre needs an account, so the mesh gets the administrator "admin". Pushes then need
a login. Pulls stay open to everyone, unless the mesh is from a run without --sites.

--samples pushes pos/pay and pos/till with the tags v1 and v2, unless those tags exist.
These images are generated, need no network, and cannot be run.`,
		Example: `  flotilla dev
  flotilla dev --sites 3 --samples --data fleet
  flotilla dev --sites 3 --data fleet --without-centre`,
		RunE: func(c *cobra.Command, _ []string) error { return d.run(c.Context(), c.OutOrStdout()) },
	}
	c.Flags().IntVar(&d.nodes, "nodes", 3, "number of nodes")
	c.Flags().IntVar(&d.sites, "sites", 0, "number of edge sites that follow the mesh")
	c.Flags().BoolVar(&d.withSamples, "samples", false, "push two sample services in two versions")
	c.Flags().BoolVar(&d.withoutCentre, "without-centre", false, "start only the sites of an earlier run with the same --data, as in an outage of the centre")
	cli.AddDataFlag(c, &d.data, "directory for the nodes' data (default: a temporary directory that is removed on exit)")
	c.Flags().BoolVar(&d.isOpen, "open", false, "let clients on other machines pull, push and delete too; used only when the mesh is created")
	c.Flags().StringVar(&d.listen, "listen", "127.0.0.1:5000", "public address of the first node; each further node adds 10 to the port, and the sites begin 100 above it")
	return c
}

// run starts the mesh and its sites, prints the first steps to try, and stops all nodes when ctx ends.
func (d devMesh) run(ctx context.Context, out io.Writer) error {
	if err := cmp.Or(d.checkFlags(), d.parseListen()); err != nil {
		return cli.NewUsageError(err)
	}
	if d.data == "" {
		dir, err := os.MkdirTemp("", "flotilla-dev-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		d.data = dir
		d.isTemporary = true
	}
	var fleet devFleet
	defer fleet.stop()
	if err := d.startFleet(ctx, &fleet); err != nil {
		if ctx.Err() != nil {
			return nil
		}
		return err
	}
	d.printWelcome(out, fleet)
	return waitForNodesToStop(ctx, out, slices.Concat(fleet.nodes, fleet.sites))
}

func (d devMesh) checkFlags() error {
	switch {
	case d.nodes < 1 || d.nodes > maxDevNodes:
		return fmt.Errorf("--nodes %d: must be from 1 to %d", d.nodes, maxDevNodes)
	case d.sites < 0 || d.sites > maxDevNodes:
		return fmt.Errorf("--sites %d: must be from 0 to %d", d.sites, maxDevNodes)
	case !d.withoutCentre:
		return nil
	case d.sites == 0 || d.data == "":
		return errors.New("--without-centre needs the --sites and --data of an earlier run")
	case d.withSamples:
		return errors.New("--samples pushes to the centre, so it cannot be combined with --without-centre")
	}
	for i := range d.sites {
		if isMissing(d.tokenFile(devSiteName(i))) {
			return fmt.Errorf("--without-centre: %s has no site %s; run the command once without this flag", d.data, devSiteName(i))
		}
	}
	return nil
}

// parseListen sets host and firstPort.
func (d *devMesh) parseListen() error {
	host, port, err := net.SplitHostPort(d.listen)
	if err != nil {
		return fmt.Errorf("--listen %q: must be HOST:PORT", d.listen)
	}
	span := DevPortStep * d.nodes
	if d.sites > 0 {
		span = DevSitePortOffset + DevPortStep*d.sites
	}
	first, err := strconv.Atoi(port)
	if err != nil || first < 1 || first > 65535-span {
		return fmt.Errorf("--listen %q: the port is out of range", d.listen)
	}
	d.host = host
	d.firstPort = first
	return nil
}

// startFleet adds each node to fleet as soon as it runs, so that the caller also stops it after a failure.
func (d devMesh) startFleet(ctx context.Context, fleet *devFleet) error {
	if d.withoutCentre {
		return d.startSites(ctx, fleet)
	}
	isNewMesh := isMissing(d.secretFile())
	if err := d.startNodes(ctx, fleet); err != nil {
		return err
	}
	centre := d.centreClient()
	if d.withSamples {
		names, err := pushSamples(ctx, centre)
		if err != nil {
			return err
		}
		fleet.samples = names
	}
	if d.sites == 0 {
		return nil
	}
	if err := d.addAdministrator(ctx, centre, isNewMesh); err != nil {
		return fmt.Errorf("adding the account %s: %w", devAdmin, err)
	}
	added, err := d.registerSites(ctx, centre)
	if err != nil {
		return err
	}
	if err := d.startSites(ctx, fleet); err != nil {
		return err
	}
	return awaitFirstReports(ctx, centre, added)
}

// startNodes starts the mesh. Later nodes join the first one, with its secret.
func (d devMesh) startNodes(ctx context.Context, fleet *devFleet) error {
	for i := range d.nodes {
		cfg := d.baseConfig(fmt.Sprintf("node%d", i+1), DevPortStep*i)
		if i > 0 {
			cfg.Join = []string{fleet.nodes[0].GossipAddr()}
			cfg.SecretFile = d.secretFile()
		}
		n, err := startDevNode(ctx, cfg)
		if err != nil {
			return err
		}
		fleet.nodes = append(fleet.nodes, n)
	}
	return awaitReady(ctx, fleet.nodes)
}

func (d devMesh) startSites(ctx context.Context, fleet *devFleet) error {
	for i := range d.sites {
		n, err := startDevNode(ctx, d.siteConfig(i))
		if err != nil {
			return err
		}
		fleet.sites = append(fleet.sites, n)
	}
	return awaitReady(ctx, fleet.sites)
}

func startDevNode(ctx context.Context, cfg node.Config) (devNode, error) {
	cfg.NewBucketReader = archive.NewBucketReader
	n, err := node.Start(ctx, cfg)
	if err != nil {
		return devNode{}, fmt.Errorf("%s: %w", cfg.Name, err)
	}
	return devNode{Node: n, name: cfg.Name}, nil
}

// awaitReady must follow the start of all nodes, because those of an earlier run need each other for a quorum.
func awaitReady(ctx context.Context, nodes []devNode) error {
	for _, n := range nodes {
		if err := n.AwaitReady(ctx); err != nil {
			return fmt.Errorf("%s: %w", n.name, err)
		}
	}
	return nil
}

// stop stops the nodes in the reverse order of their start.
func (f *devFleet) stop() {
	for _, n := range slices.Backward(slices.Concat(f.nodes, f.sites)) {
		n.Stop()
	}
}

// baseConfig returns the settings that nodes and sites share. portOffset is added to the port of --listen.
func (d devMesh) baseConfig(name string, portOffset int) node.Config {
	return node.Config{
		Name:         name,
		Data:         filepath.Join(d.data, name),
		Listen:       net.JoinHostPort(d.host, strconv.Itoa(d.firstPort+portOffset)),
		PeerListen:   "127.0.0.1:0",
		GossipListen: "127.0.0.1:0",
		Open:         d.isOpen,
		Weight:       1,
		Quick:        true,
		Drain:        time.Second,
		Version:      buildinfo.Version(),
		Log:          slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError})).With("node", name),
	}
}

// secretFile returns the file in which the first node stores the mesh's secret.
func (d devMesh) secretFile() string { return filepath.Join(d.data, "node1", "mesh.secret") }

// waitForNodesToStop returns when ctx ends or all nodes have stopped. A node that stops by itself, for
// example after a drain, does not stop the others.
func waitForNodesToStop(ctx context.Context, out io.Writer, nodes []devNode) error {
	type end struct {
		node string
		err  error
	}
	ended := make(chan end, len(nodes))
	for _, n := range nodes {
		go func() { ended <- end{n.name, n.Wait(ctx)} }()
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

func (d devMesh) printWelcome(out io.Writer, fleet devFleet) {
	switch {
	case d.withoutCentre:
		fmt.Fprintf(out, "\nRunning %s, and no centre:\n\n", cli.Pluralize(len(fleet.sites), "site"))
	case d.sites > 0:
		fmt.Fprintf(out, "\nRunning a centre of %s, and %s:\n\n", cli.Pluralize(len(fleet.nodes), "node"), cli.Pluralize(len(fleet.sites), "site"))
	default:
		fmt.Fprintf(out, "\nA mesh of %d nodes is running. Push to one node, pull from any other:\n\n", len(fleet.nodes))
	}
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	for _, n := range slices.Concat(fleet.nodes, fleet.sites) {
		fmt.Fprintf(table, "  %s\thttp://%s/v2/\n", n.name, n.Addr())
	}
	_ = table.Flush()
	if len(fleet.samples) > 0 {
		fmt.Fprintf(out, "\nSample images: %s\n", strings.Join(fleet.samples, ", "))
	}
	switch {
	case d.withoutCentre:
	case d.sites > 0:
		d.printCentreSteps(out)
	default:
		d.printMeshSteps(out, fleet.nodes)
	}
	if d.isTemporary {
		fmt.Fprintln(out, "\nStopping deletes all images and settings. To keep them, use --data DIRECTORY.")
	}
	fmt.Fprintf(out, "\nThe data is in %s. Press Ctrl-C to stop.\n", d.data)
}

func (d devMesh) printCentreSteps(out io.Writer) {
	if !isMissing(d.passwordFile()) {
		fmt.Fprintf(out, "\nTo push, or to see the sites in a browser, log in as %s with the password in %s.", devAdmin, d.passwordFile())
	}
	fmt.Fprintf(out, `
For the other flotilla commands, set these variables in another terminal:

  export FLOTILLA_SERVER=%s FLOTILLA_SECRET_FILE=%s
`, d.centreURL(), d.secretFile())
}

func (d devMesh) printMeshSteps(out io.Writer, nodes []devNode) {
	first := nodes[0].Addr()
	last := nodes[len(nodes)-1].Addr()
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
`, first, last, d.secretFile(), os.Args[0])
}
