package metadata

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// A power cut takes the last writes to the state and to the marks, and destroys an entry that the voter has acknowledged.
func TestHoleInLogAfterPowerCut(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 3, 3)
		n := m.follower()
		n.stop()
		synced := t.TempDir()
		copyDir(t, synced, n.dir)
		n.start(nil)
		for i, tag := range []string{"destroyed", "second", "third"} {
			must(t, n.push("r", tag, i))
		}
		n.stop()
		for _, name := range []string{"state", "raft.mark", commitMarkFile} {
			must(t, removeAll(n.dir, name))
			must(t, os.Rename(filepath.Join(synced, name), filepath.Join(n.dir, name)))
		}
		rewriteFiles(t, n.dir, "raft/*.wal", func(b []byte) []byte {
			at := bytes.Index(b, []byte("destroyed"))
			clear(b[at : at+512])
			return b
		})
		m.setPartition([]*testNode{n}, m.nodes, true)
		n.start(nil)
		if !n.isAbstaining() {
			t.Error("the voter has not noticed its loss")
		}
		m.setPartition([]*testNode{n}, m.nodes, false)
		m.restartUntilEqual(t)
	})
}
