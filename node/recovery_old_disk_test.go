package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

func (c *cluster) wantBlobsKept(img image) {
	c.t.Helper()
	left := c.listBlobFiles()
	for d := range img.blobs {
		if len(left[d.Encoded()]) == 0 {
			c.t.Errorf("the last copy of %s is deleted", d)
		}
	}
}

// The voter of two returns to a snapshot. The second half follows "Getting dropped changes back" in the manual.
func TestRevertedVoterOfTwo(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		c.keepPorts()
		c.push(0, "app", "gone", newImage(100))
		copied := time.Now()
		<-time.After(7 * time.Second)
		old := c.copyData(0)
		newer := newImage(100)
		c.push(0, "app", "new", newer)
		c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/app/manifests/gone", nil)
		period := fmt.Sprintf("after %s UTC up to %s UTC", copied.UTC().Format(time.DateTime), time.Now().UTC().Format(time.DateTime))
		c.pull(1, "app", "new", newer)

		c.revertData(0, old)
		c.restart(0)
		if err := c.ended("the newer node", c.ending(1)); !strings.Contains(err.Error(), "older copies") {
			t.Fatal(err)
		}
		c.nodes[1].Stop()
		c.awaitWarningCode(0, health.RecoveryLoss, period, "undone") // although the node that knows is silent
		c.restart(1)
		c.awaitWarningCode(1, health.RecoveryLoss, period, "undone")
		c.collectOldBlobs(0, 1)
		c.wantBlobsKept(newer)

		c.stopAll()
		dir := filepath.Join(c.cfgs[1].Data, "raft")
		if err := errors.Join(os.Rename(dir, dir+".old"), os.CopyFS(dir, os.DirFS(filepath.Join(dir+".old", "damaged", "000001")))); err != nil {
			t.Fatal(err)
		}
		for _, i := range []int{1, 0} {
			_, err := Recover(Recovery{Data: c.cfgs[i].Data, Voters: []string{"n1", "n0"}, Yes: true, AcceptLoss: true})
			failOnError(t, err)
		}
		c.restart(1)
		c.restart(0)
		c.await("the dropped push", func() error { return c.tryPull(0, "app", "new", newer) })
		c.do(0, http.StatusNotFound, http.MethodGet, "/v2/app/manifests/gone", nil)
	})
}

// The founder returns to a time at which it was the only voter, while the others run.
func TestRevertedFounderLeadsNoSecondMesh(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		then, now int
		mayVote   bool // the members of that time
	}{
		"alone, and now one of three":  {1, 3, true},
		"one of two, and now of three": {2, 3, true},
		"alone, and now one of two":    {1, 2, true},
		"the only voter of three":      {3, 3, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				c := newCluster(t, 1)
				for len(c.nodes) < row.then {
					c.add(func(cfg *Config) { cfg.NoVote = !row.mayVote })
				}
				<-time.After(7 * time.Second)
				c.awaitVoters(1)
				old := c.copyData(0)
				for len(c.nodes) < row.now {
					c.add()
				}
				c.keepPorts()
				for i := 1; i < row.now && !row.mayVote; i++ {
					c.nodes[i].Stop()
					c.cfgs[i].NoVote = false
					c.restart(i)
				}
				c.awaitVoters(row.now - 1 + row.now%2)
				newer := newImage(100)
				c.push(1, "app", "new", newer)
				c.revertData(0, old)
				for range 2 {
					c.nodes[0].Stop()
					c.nodes[0] = c.start(c.cfgs[0])
					c.awaitWarningCode(0, health.MetadataOutdated, "old copy")
					if c.tryPush(0, "app", "second", newImage(100)) == nil || c.nodes[0].Ready() == nil || c.nodes[0].isLeader() {
						t.Fatal("the founder serves")
					}
				}
				if row.now == 3 {
					c.await("a push to the majority", func() error { return c.tryPush(1, "app", "later", newer) })
					c.awaitWarningCode(c.leader(1, 2), health.LeaderRefused, "n0 refuses")
				}
				for _, i := range c.others(0) {
					if err := c.reopenIfDue(i); err != nil || c.nodes[i].isRemoved(t.Context()) {
						t.Fatalf("node %d ends: %v", i, err)
					}
					c.pull(i, "app", "new", newer)
				}

				t.Log("a recovery makes the old copy serve again")
				c.stopAll()
				c.mustRecover(0, "n0")
				c.restart(0)
				c.push(0, "app", "own", newImage(100))
			})
		})
	}
}

// One voter is gone, and another has lost its log or all its metadata. The recovery keeps both that remain.
func TestRecoverWithDamagedSurvivor(t *testing.T) {
	t.Parallel()
	for name, lost := range map[string]string{"the log": "raft/raft", "everything": "raft"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				c := newCluster(t, 3)
				c.keepPorts()
				img := newImage(100)
				c.push(0, "app", "v1", img)
				c.nodes[2].Stop()
				c.nodes[1].Stop()
				c.deleteData(1, lost)
				c.nodes[1] = c.start(c.cfgs[1])
				<-time.After(10 * time.Second)
				if s := c.nodes[0].Status(t.Context()); s.Health == "ok" {
					t.Errorf("the status without a quorum: %+v", s)
				}
				c.stopAll()
				if _, err := Recover(Recovery{Data: c.cfgs[1].Data, Voters: []string{"n1", "n0"}}); (err != nil) != (lost == "raft") {
					t.Errorf("as the first node: %v", err)
				}
				c.mustRecover(0, "n0", "n1")
				c.mustRecover(1, "n0", "n1")
				c.restart(0)
				c.restart(1)
				c.pull(1, "app", "v1", img)
				c.await("a push", func() error { return c.tryPush(1, "app", "v2", img) })
			})
		})
	}
}

// Managed voters that have all lost their logs serve pulls, and --recover continues from their databases.
func TestManagedRecoveryFromDatabases(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := &copiesLab{cluster: newCluster(t, 3), isDown: []bool{true, true, true}}
		l.keepPorts()
		img := newImage(100)
		l.push(0, "app", "v1", img)
		l.pull(2, "app", "v1", img)
		l.stopAll()
		for i := range l.nodes {
			l.deleteData(i, "raft/raft/wal-meta.db")
			l.cfgs[i].Managed = true
		}
		_ = l.supervise() // no leader can be elected
		l.await("a pull", func() error { return cmp.Or(l.nodes[2].Ready(), l.tryPull(2, "app", "v1", img)) })
		l.awaitWarningCode(2, health.MetadataWaiting, "flotilla recover")
		l.stopAll()
		for i := range l.nodes {
			l.cfgs[i].Recover = "outage"
			l.nodes[i] = l.start(l.cfgs[i])
		}
		l.await("the recovery", func() error {
			for i, n := range l.nodes {
				if err := l.reopenIfDue(i); err != nil {
					l.cfgs[i].isRecoveryDue = errors.Is(err, errRecoveryDue)
					l.nodes[i] = l.start(l.cfgs[i])
				} else if n.dataDir.CurrentState().Epoch.Recoveries() > 0 && !n.catalog.MayLackReferences() {
					return errors.New("a node of the new epoch collects blobs")
				}
			}
			return cmp.Or(l.nodes[0].Ready(), l.nodes[1].Ready(), l.nodes[2].Ready(), l.tryPush(2, "app", "v2", img))
		})
		l.pull(2, "app", "v1", img)
	})
}

// An operator carries blobs/ over to a node of a new mesh, and has yet to restore the backup.
func TestNewMeshKeepsStoredBlobs(t *testing.T) {
	t.Parallel()
	for carrier, name := range []string{"the founder", "a later member"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				c := newCluster(t, 1)
				img := newImage(100)
				c.push(0, "app", "v1", img)
				c.stopAll()
				blobs := filepath.Join(c.dir, "blobs")
				data := c.config(carrier).Data
				err := errors.Join(os.Rename(filepath.Join(c.cfgs[0].Data, "blobs"), blobs), os.RemoveAll(c.cfgs[0].Data),
					os.MkdirAll(data, 0o700), os.Rename(blobs, filepath.Join(data, "blobs")))
				if err != nil {
					t.Fatal(err)
				}
				c.restart(0)
				c.add()
				for i := range c.nodes {
					c.awaitWarningCode(i, health.RecoveryLoss, "brought blobs into a new mesh")
				}
				c.collectOldBlobs(0, 1)
				c.wantBlobsKept(img)

				for i := range c.nodes {
					c.deleteData(i, "raft/loss.json")
				}
				c.collectOldBlobs(0, 1)
				if left := c.listBlobFiles(); len(left) > 0 {
					t.Errorf("without the record, %d blobs stay", len(left))
				}
			})
		})
	}
}

// Run keeps a member in its process while its metadata is replaced.
func TestRunReopensMetadata(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		c.keepPorts()
		c.cfgs[1].Listen = c.nodes[1].Addr()
		img := newImage(100)
		c.push(0, "app", "v1", img)
		c.nodes[1].Stop()
		c.deleteData(1, "raft/raft")
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error)
		go func() { ended <- Run(ctx, c.cfgs[1]) }()
		defer func() {
			stop()
			if err := <-ended; err != nil {
				t.Error(err)
			}
		}()
		c.await("a push through the member", func() error { return c.tryPush(1, "app", "v2", img) })
	})
}

// The reads of a lone node still fail when it restarts because of them.
func TestRestartOutlastsReadFailures(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := &copiesLab{cluster: newCluster(t, 1)}
		l.stopAll()
		name := filepath.Join(l.cfgs[0].Data, "raft", "raft", "wal-meta.db")
		defer time.AfterFunc(20*time.Second, l.breakFile(0, name)).Stop()
		n, err := restartAcrossReadFailures(t.Context(), l.cfgs[0])
		if err != nil {
			t.Fatal(err)
		}
		l.nodes[0] = n
		if repairs, _ := n.catalog.Repairs(); len(repairs) > 0 {
			t.Error(repairs)
		}
	})
}
