package node

// This file handles a data directory that takes no writes. The node then serves what it holds, like a
// node that is cut off; see metadata/readonly.go and disk/readonly.go. Once the directory
// is writable again, the node restarts.

import (
	"context"
	"errors"

	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
)

// resumeFreeBytes is the free space at which a node restarts whose disk had no room for the metadata.
// It is well above what a start needs, including a segment of the Raft log, so that the node does not
// restart over and over.
const resumeFreeBytes = 64 << 20

// errWritableAgain makes Run restart the node.
var errWritableAgain = errors.New("the disk takes writes again: restart this node")

// checkDisk returns nil if this node's disk can store a push, otherwise the reason.
func (n *Node) checkDisk() error {
	if err := n.checkBlobDisk(); err != nil {
		return err
	}
	return n.catalog.CheckDisk()
}

// metadataDiskProblem returns the health warning for the metadata's disk, or "" if there is none. It also
// returns "" while the blob store's health check reports the same disk.
func (n *Node) metadataDiskProblem() string {
	if err := n.catalog.CheckDisk(); err != nil && n.checkBlobDisk() == nil {
		return err.Error()
	}
	return ""
}

// failUnlessReadOnly handles a failure of the blob store. The error that makes a file system turn
// read-only also fails the sync that met it, but leaves the stored blobs readable.
func (n *Node) failUnlessReadOnly(err error) {
	if !n.dataDir.HasBeenReadOnly() {
		n.fail(err)
	}
}

// restartIfWritableAgain stops a read-only node with errWritableAgain, so that it restarts, once its disk has
// been repaired or has enough free space.
func (n *Node) restartIfWritableAgain(ctx context.Context) {
	if !n.catalog.IsReadOnly() || n.dataDir.RefusesWrites() {
		return
	}
	free, total, err := n.disk.Free()
	// Eviction frees a quarter of a small disk, so that must be enough if a log segment fits into it.
	needed := min(resumeFreeBytes, total/2, max(total/4, resumeFreeBytes*5/8))
	if err != nil || (!n.dataDir.HasBeenReadOnly() && free < needed) {
		return
	}
	defer n.disk.PauseEvictions(ctx)() // HasRoom writes a file as large as a segment of the log
	if metadata.HasRoom(n.dataDir.Path(datadir.CatalogDir)) {
		n.fail(errWritableAgain)
	}
}
