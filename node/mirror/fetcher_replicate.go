package mirror

import (
	"context"
	"errors"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// replicateBlob has one fetcher download a blob if the mesh lacks it, and copy it to its owners as
// after a push. If that fetcher fails, the next one continues.
func (m *Mirror) replicateBlob(ctx context.Context, u *upstreamConfig, req fetchRequest) error {
	// LinkBlob checks this too, but only after the copies are made.
	if err := m.authorizeBlob(ctx, u, req, true); err != nil {
		return err
	}
	_, err := m.fetchOnAnyNode(ctx, u, req, newProgress())
	return err
}

// copyLimitsFor returns the limits that background copies from repo's upstream share on this node.
func (m *Mirror) copyLimitsFor(repo string) *copyLimits {
	if u := m.upstreams.Current().Lookup(repo); u != nil {
		return m.copyLimits.limitsFor(u.Folder)
	}
	return newCopyLimits() // the upstream has just been removed
}

// fetchAndReplicate runs a Hold request on this node. It downloads the blob unless the mesh has it,
// and stores durable copies at its owners.
func (m *Mirror) fetchAndReplicate(ctx context.Context, j *fetchJob) error {
	waiter := m.findRoomWaiter()
	if waiter != nil {
		ctx = oci.WithRoomWaiter(ctx, waiter)
	}
	if !m.Held(j.Digest) {
		var download *fetchJob
		release, err := m.copyLimitsFor(j.Repo).admitBackgroundBlob(ctx, j.Size, func() bool { return download.hasReceivedBody() })
		if err != nil {
			return err
		}
		defer release()
		req := j.fetchRequest
		req.Hold = false
		req.isAdmitted = true
		fetch := func() error {
			download = m.startLocalFetch(ctx, req)
			return download.wait(ctx)
		}
		if err := oci.AwaitRoom(ctx, "", j.Size, fetch(), fetch); err != nil {
			return err
		}
	}
	err := m.blobs.Adopt(ctx, j.Digest)
	if waiter != nil && errors.Is(err, oci.ErrBlobUnknown) { // on a disk full of unsaved blobs, it was the only cached one
		return oci.ErrUnavailable.Because("the blob was evicted right after its download")
	}
	return err
}

func (m *Mirror) findRoomWaiter() oci.RoomWaiter {
	if m.RoomWaiter == nil {
		return nil
	}
	return m.RoomWaiter()
}
