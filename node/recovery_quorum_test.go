package node

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// contents returns a hash of each file of a folder.
func contents(t *testing.T, dir string) map[string][32]byte {
	t.Helper()
	files := map[string][32]byte{}
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err == nil && e.Type().IsRegular() {
			var b []byte
			b, err = os.ReadFile(path)
			files[path] = sha256.Sum256(b)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// TestRecover: of three nodes one is left. What it holds is the truth of a new
// epoch, and the others, should they be back, have no part in it.
func TestRecover(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		images := c.pushMany(3, 10<<10, 0, 1, 2)
		c.heal("all copies", c.others(), c.placed(c.others(), images, false))
		for i := range c.cfgs { // so that they find each other
			c.cfgs[i].GossipListen = c.nodes[i].GossipAddr()
		}
		for i := range c.nodes {
			c.nodes[i].Stop()
		}

		look := Recovery{Data: c.cfgs[0].Data, Voters: []string{"n0"}}
		before := contents(t, look.Data)
		seen, err := Recover(look)
		if err != nil {
			t.Fatal(err)
		}
		if !seen.First || seen.Name != "n0" || seen.Epoch != 1 || seen.Index == 0 || seen.Written.IsZero() ||
			!slices.Equal(seen.Kept, []string{"n0"}) || len(seen.Buried) != 2 {
			t.Errorf("a look shows %+v", seen)
		}
		if !maps.Equal(contents(t, look.Data), before) {
			t.Error("looking changed the folder")
		}
		for _, row := range []struct {
			name   string
			voters []string
			want   string
		}{
			{"nobody", nil, "name the members"},
			{"a stranger", []string{"n0", "n9"}, "no member called n9"},
			{"only others", []string{"n1"}, "this node, n0, is not among those that stay"},
		} {
			if _, err := Recover(Recovery{Data: look.Data, Voters: row.voters, Yes: true}); err == nil || !strings.Contains(err.Error(), row.want) {
				t.Errorf("%s stays: %v, want %q", row.name, err, row.want)
			}
		}
		if !maps.Equal(contents(t, look.Data), before) {
			t.Error("a refused recovery changed the folder")
		}

		if out := c.mustRecover(0, "n0"); out.Epoch.Recoveries() != 1 {
			t.Errorf("epoch %s, want one after the first recovery", out.Epoch)
		}
		c.restart(0)
		c.await("writes", func() error { return c.nodes[0].Writable(t.Context()) })
		after := newImage(1000)
		c.push(0, "app", "after", after)
		c.pullMany(images, 0)

		// The two are a majority of the epoch before.
		ends := map[int]<-chan error{}
		for _, i := range []int{1, 2} {
			c.nodes[i] = c.start(c.cfgs[i])
			ends[i] = c.ending(i)
		}
		for i, end := range ends {
			err := c.ended("the end of an old member", end)
			if err == nil || !strings.Contains(err.Error(), "recovered without") || strings.Contains(err.Error(), "\n") {
				t.Errorf("node %d of the old epoch ends with %v", i, err)
			}
		}
		if s := c.nodes[0].catalog.Status(); s.State != "leader" || len(s.Voters) != 1 || len(c.nodes[0].catalog.Members()) != 1 {
			t.Errorf("the recovered node has let others in: %+v", s)
		}
		c.push(0, "app", "later", after)

		c.cfgs[1].Data += "-new"
		c.cfgs[1].Join = []string{c.nodes[0].GossipAddr()}
		c.restart(1)
		c.pull(1, "app", "later", after)
		c.pullMany(images, 1)
	})
}

// TestRecoverTwo: of five nodes two are left. The first one's metadata counts;
// the other gives up its own, comes back with its bytes, and votes again once
// there are enough members. Each step may be repeated.
func TestRecoverTwo(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 5, func(cfg *Config) { cfg.Replicas = 2 })
		const first, second = 0, 1
		images := map[string]image{}
		for lacking := 0; lacking < 2; {
			repo, img := fmt.Sprintf("app%d", len(images)), newImage(10<<10)
			c.push(2, repo, "v1", img)
			c.pull(second, repo, "v1", img)
			images[repo] = img
			if !slices.Contains(c.owners(first, img.layer()), first) {
				lacking++ // at the first survivor
			}
		}
		id := c.nodes[second].id()
		for i := range c.nodes {
			c.nodes[i].Stop()
		}
		voters := []string{c.cfgs[first].Name, c.cfgs[second].Name}

		old, err := os.ReadFile(filepath.Join(c.cfgs[first].Data, "node.json"))
		if err != nil {
			t.Fatal(err)
		}
		done := c.mustRecover(first, voters...)
		if done.Epoch.Recoveries() != 1 || !slices.Equal(done.Kept, voters) || len(done.Buried) != 3 {
			t.Errorf("recovered: %+v", done)
		}
		// As if that had been interrupted before its last step.
		if err := os.WriteFile(filepath.Join(c.cfgs[first].Data, "node.json"), old, 0o600); err != nil {
			t.Fatal(err)
		}
		c.mustEnd(c.cfgs[first], "epoch")
		if out := c.mustRecover(first, voters...); out.Epoch != done.Epoch || !slices.Equal(out.Kept, voters) {
			t.Errorf("repeated: %+v", out)
		}
		half := filepath.Join(c.cfgs[first].Data, datadir.CatalogDir, "recovering")
		if err := os.WriteFile(half, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		c.mustEnd(c.cfgs[first], "begun and not finished: repeat it")
		epoch := c.mustRecover(first, voters...).Epoch
		c.restart(first)
		c.await("writes", func() error { return c.nodes[first].Writable(t.Context()) })

		c.cfgs[second].Join = []string{c.nodes[first].GossipAddr()}
		c.mustEnd(c.cfgs[second], "recovered without")
		out := c.mustRecover(second, voters...)
		if out.First || out.Aside == "" {
			t.Errorf("the second survivor: %+v", out)
		}
		if again := c.mustRecover(second, voters...); !reflect.DeepEqual(again, out) {
			t.Errorf("repeated: %+v, not %+v", again, out)
		}
		if _, err := Recover(Recovery{Data: c.cfgs[second].Data, Voters: voters[1:], Yes: true}); err == nil || !strings.Contains(err.Error(), "was set aside") {
			t.Errorf("to count after all: %v", err)
		}
		if _, err := os.Stat(out.Aside); err != nil {
			t.Errorf("what was set aside: %v", err)
		}
		c.restart(second)
		c.nodes, c.cfgs = c.nodes[:2], c.cfgs[:2]
		if got := c.nodes[second].id(); got != id {
			t.Errorf("the second survivor was %s and is %s", id, got)
		}
		c.pullMany(images, first)
		c.add(func(cfg *Config) { cfg.Data += "-new" })
		c.awaitVoters(3)
		for i, n := range c.nodes {
			if got := n.catalog.Cluster().Epoch; got != epoch {
				t.Errorf("node %d is of epoch %d, want %d", i, got, epoch)
			}
		}
		c.heal("all copies", c.others(), c.placed(c.others(), images, false))
		img := newImage(1000)
		c.push(second, "app", "after", img)
		c.pull(2, "app", "after", img)
	})
}

// TestRecoverRefusesOlderEpoch: after two recoveries, the operator puts back the metadata that the
// first one set aside.
func TestRecoverRefusesOlderEpoch(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.nodes[0].Stop()
		dir := filepath.Join(c.cfgs[0].Data, datadir.CatalogDir)
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		mustRefuse := func(advice string) {
			t.Helper()
			for _, yes := range []bool{false, true} {
				if _, err := Recover(Recovery{Data: c.cfgs[0].Data, Voters: []string{"n0"}, Yes: yes}); err == nil || !strings.Contains(err.Error(), advice) {
					t.Errorf("yes=%t: %v, want %q", yes, err, advice)
				}
			}
		}
		must(os.CopyFS(dir+".aside-1", os.DirFS(dir)))
		c.mustRecover(0, "n0")
		must(os.Rename(dir, dir+".elsewhere"))
		must(os.Rename(dir+".aside-1", dir))
		mustRefuse("leave this node out of --voters")
		must(os.Rename(dir+".elsewhere", dir+".aside-2"))
		mustRefuse("replace it by " + dir + ".aside-2")
		accepted := Recovery{Data: c.cfgs[0].Data, Voters: []string{"n0"}, Yes: true, AcceptLoss: true}
		wantRecoveryRefused(t, accepted, "replace it by "+dir+".aside-2")

		must(os.RemoveAll(dir))
		must(os.Rename(dir+".aside-2", dir))
		if out := c.mustRecover(0, "n0"); out.Epoch.Recoveries() != 2 {
			t.Errorf("epoch %s, want one after the second recovery", out.Epoch)
		}
	})
}

func wantRecoveryRefused(t *testing.T, r Recovery, advice string) {
	t.Helper()
	before := contents(t, r.Data)
	if _, err := Recover(r); err == nil || !strings.Contains(err.Error(), advice) {
		t.Errorf("%+v: %v, want %q", r, err, advice)
	}
	if !maps.Equal(contents(t, r.Data), before) {
		t.Errorf("%+v changed the folder", r)
	}
}

// The survivor with the newer log joins a recovery that named the wrong node first, after --accept-loss. The second half
// follows "Getting dropped changes back" in the manual.
func TestRecoverDroppedChangesAfterRejoin(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const ahead, behind = 0, 1
		c := newCluster(t, 3)
		c.awaitVoters(3)
		c.keepPorts()
		c.nodes[behind].Stop()
		dropped := newImage(1000)
		c.push(ahead, "app", "dropped", dropped)
		c.pull(ahead, "app", "dropped", dropped)
		c.stopAll()
		c.nodes = c.nodes[:2]
		c.cfgs = c.cfgs[:2]

		abandoned := c.mustRecover(behind, "n1", "n0").Epoch
		aside := c.mustRecover(ahead, "n1", "n0").Aside
		c.restart(behind)
		c.mustEnd(c.cfgs[ahead], "run it here again with --accept-loss")
		_, err := Recover(Recovery{Data: c.cfgs[ahead].Data, Voters: []string{"n1", "n0"}, Yes: true, AcceptLoss: true})
		failOnError(t, err)
		c.restart(ahead)
		c.awaitWarningCode(ahead, health.RecoveryLoss, aside)
		c.awaitWritable(ahead, behind)
		if c.tryPull(ahead, "app", "dropped", dropped) == nil {
			t.Fatal("the failover has kept the tag")
		}
		since := newImage(1001)
		c.push(ahead, "app", "since", since)
		c.stopAll()

		data := c.cfgs[ahead].Data
		dir := filepath.Join(data, datadir.CatalogDir)
		if err := errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(aside))); err != nil {
			t.Fatal(err)
		}
		voters := []string{"n0", "n1"}
		wantRecoveryRefused(t, Recovery{Data: data, Voters: voters, Yes: true}, "--accept-loss")
		wantRecoveryRefused(t, Recovery{Data: data, Voters: []string{"n1", "n0"}, Yes: true, AcceptLoss: true}, "name this node first")
		before := contents(t, data)
		if _, err := Recover(Recovery{Data: data, Voters: voters, AcceptLoss: true}); err != nil || !maps.Equal(contents(t, data), before) {
			t.Errorf("the preview failed, or changed the folder: %v", err)
		}
		done, err := Recover(Recovery{Data: data, Voters: voters, Yes: true, AcceptLoss: true})
		if err != nil || done.Epoch.Recoveries() <= abandoned.Recoveries() {
			t.Fatalf("epoch %s, %v; want one after %s", done.Epoch, err, abandoned)
		}
		c.restart(ahead)
		c.mustEnd(c.cfgs[behind], "recovered without") // the only voter of the abandoned epoch
		if _, err := Recover(Recovery{Data: c.cfgs[behind].Data, Voters: voters, Yes: true, AcceptLoss: true}); err != nil {
			t.Fatal(err)
		}
		c.restart(behind)
		c.awaitWritable(ahead, behind)
		for i := range c.nodes {
			c.awaitWarningCode(i, health.RecoveryLoss, "gave up epoch "+abandoned.String())
		}
		c.collectOldBlobs(ahead, behind)
		c.wantBlobsKept(since)
		c.pull(ahead, "app", "dropped", dropped)
		c.pull(behind, "app", "dropped", dropped)
	})
}

// An operator keeps the old copy of a founder, and so drops what the other member has confirmed.
func TestRecoveryOfOutdatedNodeRecordsLoss(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		<-time.After(7 * time.Second)
		old := c.copyData(0)
		c.add()
		c.keepPorts()
		c.push(1, "app", "new", newImage(100))
		c.revertData(0, old)
		c.nodes[0] = c.start(c.cfgs[0])
		c.awaitWarningCode(0, health.MetadataOutdated)
		c.stopAll()
		c.mustRecover(0, "n0")
		c.restart(0)
		c.awaitWarningCode(0, health.RecoveryLoss, "n1 had a later history")
	})
}

// A package starts its node at once, so the operator moves blobs/ into a data directory that already has a mesh.
func TestBlobsAddedAfterFirstStartAreKept(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		img := newImage(100)
		c.push(0, "app", "v1", img)
		c.collectOldBlobs()
		c.stopAll()
		data := c.cfgs[0].Data
		blobs := filepath.Join(data, "blobs")
		saved := filepath.Join(c.dir, "blobs")
		if err := errors.Join(os.Rename(blobs, saved), os.RemoveAll(data)); err != nil {
			t.Fatal(err)
		}
		c.restart(0)
		c.stopAll()
		err := errors.Join(os.RemoveAll(blobs), os.Rename(saved, blobs),
			os.Chtimes(filepath.Join(data, "node.key"), time.Now(), time.Now())) // the file system does not follow simulated time
		if err != nil {
			t.Fatal(err)
		}
		c.restart(0)
		c.awaitWarningCode(0, health.RecoveryLoss, "brought blobs into a new mesh")
		c.collectOldBlobs(0)
		c.wantBlobsKept(img)

		c.stopAll()
		c.deleteData(0, "raft/loss.json")
		c.restart(0)
		<-time.After(time.Second)
		if c.nodes[0].catalog.MayLackReferences() {
			t.Error("the hold that the operator has ended is back")
		}
	})
}
