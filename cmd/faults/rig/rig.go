package rig

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
)

// Config describes a mesh.
type Config struct {
	Binary   string   // flotilla
	Dir      string   // for disks and logs; exists
	Nodes    int      // at most 200
	DiskSize int64    // of each node's file system
	Flags    []string // for the founder, node 1
	// Apart gives Raft a file system of its own, so that its syncs do not make
	// durable what the blobs' folder forgot to sync.
	Apart bool
	// Zone names the zone of each node, the first being 1; nil leaves all in one.
	Zone func(number int) string
	// Weight is the weight of each node; nil gives all the same.
	Weight func(number int) int
	// Domain names the failure domain of each node; nil or "" names none.
	Domain func(number int) string
	// Network tells apart rigs that exist at the same time, from 0 to 99.
	Network int
}

// Rig is one mesh, its lines and its disks. Methods may be called at once for
// different nodes, and those of the lines at any time.
type Rig struct {
	cfg   Config
	disks bool // each node's folder is on a disk of its own
	nodes []*Node
	lines lines
	links *links // nil until ShapeLinks
}

// New makes lines and disks; no node runs yet. Close takes all back.
func New(ctx context.Context, cfg Config) (*Rig, error) {
	_, none := Lacks()[Disks]
	r := &Rig{cfg: cfg, disks: !none}
	for i := 1; i <= cfg.Nodes; i++ {
		zone := ""
		domain := ""
		weight := 16
		if cfg.Zone != nil {
			zone = cfg.Zone(i)
		}
		if cfg.Weight != nil {
			weight = cfg.Weight(i)
		}
		if cfg.Domain != nil {
			domain = cfg.Domain(i)
		}
		r.nodes = append(r.nodes, &Node{
			Name: fmt.Sprint("n", i), Zone: zone, Domain: domain, Weight: weight, Host: r.address(i, 2), number: i, rig: r, binary: cfg.Binary,
			data: filepath.Join(cfg.Dir, fmt.Sprint("n", i)), image: filepath.Join(cfg.Dir, fmt.Sprintf("n%d.img", i)),
		})
	}
	err := r.makeLines(ctx)
	for _, n := range r.nodes {
		if err == nil {
			err = n.format(ctx)
		}
	}
	if err != nil {
		return nil, errors.Join(err, r.Close())
	}
	return r, nil
}

// Nodes are all nodes that there is room for, whether they run or not.
func (r *Rig) Nodes() []*Node { return r.nodes }

// Router is an address of this process's namespace that all nodes reach, whatever is cut
// between them.
func (r *Rig) Router() string { return r.address(1, 1) }

// address returns the address of one end of a node's line: 1 is the router's, 2 the node's.
func (r *Rig) address(number, end int) string {
	return fmt.Sprintf("10.%d.%d.%d", 77+r.cfg.Network, number, end)
}

// Close kills what runs and removes lines and disks.
func (r *Rig) Close() error {
	ctx := context.Background()
	var all sync.WaitGroup
	errs := make([]error, len(r.nodes))
	for i, n := range r.nodes {
		all.Go(func() {
			n.Kill()
			errs[i] = n.unformat(ctx)
		})
	}
	all.Wait()
	return errors.Join(append(errs, r.removeLinks(ctx), r.removeLines(ctx))...)
}

// Lacks says which of the machine's means are missing, by what they are for.
func Lacks() map[string]string {
	lacks := map[string]string{}
	for what, tools := range map[string][]string{
		Lines: {"ip", "nsenter", "nft"}, Shaping: {"tc"}, Disks: {"mkfs.ext4", "mount", "umount", "losetup"}, Tracing: {"strace"},
	} {
		for _, tool := range tools {
			if _, err := exec.LookPath(tool); err != nil {
				lacks[what] = tool + " is missing"
			}
		}
	}
	if _, missing := lacks[Disks]; !missing && !mayMount() {
		lacks[Disks] = "only root can mount a disk of its own"
	}
	if tun, err := os.OpenFile(tunDevice, os.O_RDWR, 0); err != nil {
		lacks[Links] = err.Error()
	} else {
		tun.Close()
	}
	if why := clockLacks(); why != "" {
		lacks[Clocks] = why
	}
	return lacks
}

// What Lacks tells about.
const (
	Lines   = "lines between nodes"
	Shaping = "slow lines"
	Links   = "links with a delay"
	Disks   = "disks of their own"
	Tracing = "failing system calls"
	Clocks  = "clocks of their own"
)

// command runs a tool of the system; what it complains of becomes the error.
func command(ctx context.Context, stdin, name string, args ...string) error {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Stdin = strings.NewReader(stdin)
	var said bytes.Buffer
	cmd.Stdout = &said
	cmd.Stderr = &said
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, strings.TrimSpace(said.String()))
	}
	return nil
}
