package node

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
)

// damagedMember is a mesh of three with an image under many tags. Node 2 is stopped, and a bit
// has flipped in each file of its database, at that share of its length.
func damagedMember(t *testing.T, at float64) (*cluster, image) {
	t.Helper()
	c := newCluster(t, 3)
	var img image
	for i := range 60 {
		img = newImage(100)
		c.push(2, "app", fmt.Sprint("v", i), img)
	}
	c.push(2, "app", "last", img)
	c.nodes[2].Stop()
	c.restart(2) // moves the database's log into its files
	c.nodes[2].Stop()
	files, _ := filepath.Glob(filepath.Join(c.cfgs[2].Data, datadir.CatalogDir, "state", "db-*", "*.sst"))
	if len(files) == 0 {
		t.Fatal("nothing to damage")
	}
	for _, file := range files {
		b, err := os.ReadFile(file)
		if err == nil {
			b[int(at*float64(len(b)))] ^= 1
			err = os.WriteFile(file, b, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return c, img
}

// TestDamagedListOfMembers: the first block has the members. The node asks for them again,
// at the addresses that it remembers if the node of --join is gone.
func TestDamagedListOfMembers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, img := damagedMember(t, 0)
		c.cfgs[2].Join = []string{c.nodes[2].GossipAddr()} // nothing listens there any more
		c.nodes[2] = c.start(c.cfgs[2])
		c.await("the metadata", func() error { return cmp.Or(c.reopenIfDue(2), c.tryPull(2, "app", "last", img)) })
		c.awaitVoters(3)
		c.push(2, "app", "next", newImage(100))
	})
}

// TestRecoverFromDamaged: the others give up their metadata for that of the first node, so all
// of it must be readable. That of a later node need not be.
func TestRecoverFromDamaged(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, _ := damagedMember(t, 0.5)
		for _, yes := range []bool{false, true} {
			_, err := Recover(Recovery{Data: c.cfgs[2].Data, Voters: []string{"n2", "n1"}, Yes: yes})
			if err == nil || !strings.Contains(err.Error(), "name another node first") {
				t.Fatalf("with --yes=%v: %v", yes, err)
			}
		}
		if done, err := Recover(Recovery{Data: c.cfgs[2].Data, Voters: []string{"n1", "n2"}, Yes: true}); err != nil || done.Aside == "" {
			t.Errorf("as the second node: %+v, %v", done, err)
		}
	})
}

// TestMissingIdentity: the node takes no new id and key over its old metadata.
func TestMissingIdentity(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { // a new disk for the metadata is not metadata
			if err := os.MkdirAll(filepath.Join(cfg.Data, datadir.CatalogDir, "lost+found"), 0o700); err != nil {
				t.Fatal(err)
			}
		})
		c.nodes[0].Stop()
		for _, name := range []string{"node.json", "node.json.copy"} {
			if err := os.Remove(filepath.Join(c.cfgs[0].Data, name)); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := datadir.Open(c.cfgs[0].Data); err == nil || !strings.Contains(err.Error(), "node.json is missing") {
			t.Error(err)
		}
	})
}
