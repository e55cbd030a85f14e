package download

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// Open returns the blob d: either the local file, or a copy that grows while it is downloaded from
// other nodes. ErrBlobUnknown means that every member denied having the blob, and ErrUnavailable
// that some could not be asked.
//
// A read tries these steps, and stops at the first that has the blob:
//
//  1. A complete copy on the local disk (Store.Open). If a read of it fails, step 4 supplies the rest.
//  2. A download of d that is already running here (Store.FillFrom joins it), unless no live node can
//     complete it (refuseIfNoLiveHolder).
//  3. A new download, which the store writes and the reader follows. The store calls download.Next
//     for a source, and again with the offset reached whenever one fails. The order is:
//     a. the neighbour that the pull's plan names, else one that the zone head assigns (openFromNeighbour);
//     b. the node that another zone referred this one to;
//     c. the zone head, any holder in the zone, the nearest owners and the next ranks, one by one (searchMembers);
//     d. all other live members, several at once, and then those that seem down or silent;
//     e. nodes that recently sent wrong bytes of d;
//     f. the bucket, if need be through another member; in its zones it comes before the members of others (openBucket);
//     g. the upstream, if this node is assigned to fetch d (openUpstream).
//  4. If the blob does not fit even after eviction, the same sources without a local copy (openProxied).
//
// Bytes from another zone are subject to the zone's rate limit (package link). Of a partial read, only its
// ranges are fetched at once, and the rest in the background.
func (svc *Service) Open(ctx context.Context, d digest.Digest, read oci.Read) (io.ReadSeekCloser, int64, error) {
	if read.IsPassive {
		return svc.OpenUncached(ctx, d, read)
	}
	if read.Partial != nil {
		svc.reconciler.NoteRangeRead(d, read.Partial.Size)
	}
	if joinsQueue(read) {
		svc.pulls.noteRequest(read.Repository, d)
	}
	return svc.openLocalOrRemote(ctx, d, read, svc.openDownload, svc.openProxied)
}

// openDownload is Open for a blob that the local disk does not serve.
func (svc *Service) openDownload(ctx context.Context, d digest.Digest, read oci.Read) (f io.ReadSeekCloser, size int64, err error) {
	if err := svc.refuseIfNoLiveHolder(ctx, d); err != nil {
		return nil, 0, fmt.Errorf("fetch blob: %w", err)
	}
	if err := svc.verifyIfSuspect(ctx, d, read); err != nil {
		return nil, 0, fmt.Errorf("fetch blob: %w", err)
	}
	want := newClientDemand(read)
	image := svc.joinImagePull(d, read)
	release := image.admitRequest(ctx, d)
	removeDemand := svc.demands.add(d, want)
	remove := func() {
		removeDemand()
		release()
	}
	open := func() (io.ReadSeekCloser, int64, error) { return svc.downloadForClient(ctx, d, read, image) }
	if f, size, err = open(); errors.Is(err, errNoReader) {
		f, size, err = open()
	}
	if err != nil {
		remove()
		return nil, 0, fmt.Errorf("fetch blob: %w", peers.AsOCIError(err))
	}
	return svc.holdDemand(f, size, d, want, remove, open), size, nil
}

// downloadForClient joins or starts a download of d, or passes the blob through if it does not fit. image may be nil.
func (svc *Service) downloadForClient(ctx context.Context, d digest.Digest, read oci.Read, image *pull) (io.ReadSeekCloser, int64, error) {
	dl := svc.newDownload(d, purpose{kind: forClient, read: read})
	dl.pull.Store(image)
	f, size, err := svc.local.FillFrom(ctx, d, dl)
	if read.Partial == nil {
		svc.unthrottle(d)
	}
	if errors.Is(err, oci.ErrDiskFull) {
		svc.reconciler.Wake()
		return svc.openProxied(ctx, d, read)
	}
	return f, size, err
}
