package node

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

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
