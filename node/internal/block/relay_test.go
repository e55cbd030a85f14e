package block

import (
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestCopyOfTheCentresBlockOutlastsAnUnreadableList(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.fleet.sites = 1
		f.receive(f.newBlock("amd", fromCentre))
		f.wantSent("amd")
		want(f, "blocks", f.CountBlocks(), 1)

		f.received = nil
		f.receiveErr = errUnreadable

		f.wantSent("amd")
	})
}

func TestEachSourceOfABlockCountsOnce(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.add("amd", admin.NewBlock{})
		f.receive(f.newBlock("amd", fromCentre), f.newBlock("amd", "bundle"))
		want(f, "blocks", f.CountBlocks(), 3)

		f.fleet.sites = 1
		f.wantSent("amd amd")
		want(f, "blocks once that of the centre has a copy", f.CountBlocks(), 3)
	})
}

// The last mesh in Via has sent the block, and has this mesh's ID if both were restored from one backup.
func TestBlockOfASenderWithTheSameIDIsNoEcho(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.fleet.sites = 1
		f.receive(f.newBlock("amd", fromCentre, "far", f.cfg.Catalog.Cluster().ID))

		f.wantSent("amd")
	})
}
