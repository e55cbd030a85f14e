package node

import (
	"cmp"
	"errors"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/address"
)

// stopUnlessStuck stops the node, and returns nil once it has stopped. If the node fails meanwhile, it
// waits only failureShutdownTimeout longer, and then returns that failure.
func (n *Node) stopUnlessStuck() error {
	stopped := n.stopInBackground()
	for {
		select {
		case <-stopped:
			return nil
		case err := <-n.fatal: // most likely a hung disk, which also blocks the shutdown
			if errors.Is(err, errWritableAgain) || errors.Is(err, metadata.ErrReopen) || n.isRepairedAtStart(err) {
				continue
			}
			if n.stopWithTimeout() {
				return nil
			}
			return err
		}
	}
}

// stopAfterFailure stops the node after the fatal error err, and returns the error for Wait to return. That
// is nil if err only reports the removal at the end of a drain.
func (n *Node) stopAfterFailure(err error) error {
	if errors.Is(err, ErrRemoved) && n.mayRenewIdentity() {
		if err := n.dataDir.RetireIdentity(); err != nil {
			n.log.Warn("could not record that this node has left the mesh; the next start finds that out again", "error", err)
		}
	}
	if errors.Is(err, ErrRemoved) && n.isDrained.Load() {
		n.log.Info("drained: this node has left the mesh")
		n.stopOnce()
		return nil
	}
	if moved := (address.ChangedError{}); errors.As(err, &moved) {
		n.log.Warn("the address of this machine has changed; restarting the node", "old", moved.From, "new", moved.To)
		n.shutdownTimeout = min(n.shutdownTimeout, failureShutdownTimeout) // most connections broke with the old address
		n.stopOnce()
		return err
	}
	if n.isRepairedAtStart(err) {
		if errors.Is(err, ErrRemoved) {
			n.log.Warn("this node was removed; restarting it as a new member")
		} else {
			n.log.Warn("restarting the node for a recovery of the mesh")
		}
		n.shutdownTimeout = min(n.shutdownTimeout, failureShutdownTimeout) // the mesh no longer answers this node
		n.isPortKept = n.cfg.isRestartable && n.front.IsRestartExpected()
		return cmp.Or(n.stopUnlessStuck(), err)
	}
	if errors.Is(err, errWritableAgain) {
		n.log.Info("the disk takes writes again; restarting the node")
		n.shutdownTimeout = min(n.shutdownTimeout, failureShutdownTimeout) // new clients are refused meanwhile
		return cmp.Or(n.stopUnlessStuck(), err)
	}
	if errors.Is(err, metadata.ErrReopen) {
		return n.stopForReopen(err)
	}
	n.stopWithTimeout()
	return err
}

// stopInBackground starts the shutdown and returns a channel that is closed when it is complete.
func (n *Node) stopInBackground() <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		n.stopOnce()
	}()
	return done
}

// failureShutdownTimeout limits the graceful shutdown of a node that has failed.
const failureShutdownTimeout = 5 * time.Second

// stopWithTimeout stops the node and reports whether that finished within failureShutdownTimeout.
// Goroutines that are blocked on a hung disk are left to end with the process.
func (n *Node) stopWithTimeout() bool {
	select {
	case <-n.stopInBackground():
		return true
	case <-time.After(failureShutdownTimeout):
		n.log.Error("graceful shutdown timed out; exiting")
		return false
	}
}
