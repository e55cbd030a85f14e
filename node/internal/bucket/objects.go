package bucket

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// maxParallelProbes hides the round trips of an eviction.
const maxParallelProbes = 16

var (
	errDamaged = errors.New("the object does not match its blob")
	errExpires = errors.New("a lifecycle rule will delete it, so it stays on the disks: exempt the folder from the rule")
	// errUnclaimedSize proves nothing, because no link has confirmed the manifest's claim.
	errUnclaimedSize = errors.New("the object's size is not the one in its manifest")
)

// IsReadable implements mesh.Bucket.
func (s *Service) IsReadable(ctx context.Context, d digest.Digest) bool {
	t := s.findSaved(d)
	return t != nil && s.lastMarker(ctx, t).isReadable() && !t.findFault(s.lastFindings(t), d).isUnreadable()
}

// ProbeObject implements mesh.Bucket.
func (s *Service) ProbeObject(ctx context.Context, d digest.Digest) bool {
	return s.probeDirectly(ctx, d) || s.probeThroughMembers(ctx, d)
}

// probeDirectly is ProbeObject with this node's own key. During a known outage it answers at once.
func (s *Service) probeDirectly(ctx context.Context, d digest.Digest) bool {
	t := s.findSaved(d)
	if t == nil || s.lastMarker(ctx, t).State != markerOwn {
		return false
	}
	found := s.currentFindings(t)
	if t.findFault(found, d).Check > checkLastByte {
		return false
	}

	err := s.readLastByte(ctx, t, d)
	if err != nil {
		s.noteFailure(ctx, t, d, newFault(err, checkLastByte, 0))
		return false
	}
	return found.isReliable()
}

// RefreshReadable probes the saved blobs among ds, so that IsReadable knows of their faults.
func (s *Service) RefreshReadable(ctx context.Context, ds []digest.Digest) {
	forEachBlob(ds, func(_ int, d digest.Digest) { s.probeDirectly(ctx, d) })
}

// HasFault reports whether this node knows of a fault of the bucket, or of any object.
func (s *Service) HasFault(ctx context.Context) bool {
	t := s.current()
	return t != nil && (!s.lastMarker(ctx, t).isReadable() || s.describeObjectFaults(t) != "")
}

// ConfirmObjects implements mesh.Bucket. During a known outage it answers at once, because a pass may ask once for each
// cached copy before it starts its repairs.
func (s *Service) ConfirmObjects(ctx context.Context, ds []digest.Digest) []bool {
	isConfirmed := make([]bool, len(ds))
	if t := s.current(); t == nil || s.lastMarker(ctx, t).State != markerOwn {
		return isConfirmed
	}
	if s.cfg.Catalog.Status().Leader == "" || s.syncCatalog(ctx) != nil {
		return isConfirmed
	}
	t := s.current()
	if t == nil || s.checkMarker(ctx, t, 0).State != markerOwn || !s.updateSiteBlobs(ctx, t, false) {
		return isConfirmed
	}
	forEachBlob(ds, func(i int, d digest.Digest) { isConfirmed[i] = s.probeDirectly(ctx, d) })
	return isConfirmed
}

// OpenObject implements mesh.Bucket. It returns oci.ErrBlobUnknown while known damage lasts, so that no client gets a
// part of the blob, and no download waits for the rest.
func (s *Service) OpenObject(ctx context.Context, d digest.Digest, off int64) (io.ReadCloser, int64, error) {
	t := s.current()
	if t == nil {
		return nil, 0, errNoBucket
	}
	if known := t.findFault(s.lastFindings(t), d); known.Check == checkContent {
		if _, err := s.copyRange(ctx, t, io.Discard, d, known.Offset, 1); err != nil {
			return nil, 0, oci.ErrBlobUnknown.Wrap(err)
		}
	}

	noteFailure := func(err error, offset int64) {
		if s.lastMarker(ctx, t).isReadable() { // an outage must not have all objects examined afterwards
			s.noteFailure(ctx, t, d, newFault(err, checkRange, offset))
		}
	}
	body, size, err := t.reader.OpenBlob(ctx, d, off)
	if err == nil && compareSize(s.lookUpBlob(d), size) == errDamaged {
		_ = body.Close()
		err = errDamaged
	}
	if err != nil {
		noteFailure(err, off)
		return nil, 0, err
	}
	return &watchedBody{body: body, offset: off, size: size, onFailure: noteFailure}, size, nil
}

// watchedBody reports an object that ends early, which is how servers with checksums answer for a damaged file.
type watchedBody struct {
	body         io.ReadCloser
	offset, size int64
	onFailure    func(err error, offset int64)
	isClosed     atomic.Bool // a Read that fails from then on says nothing about the object
}

func (b *watchedBody) Read(p []byte) (int, error) {
	n, err := b.body.Read(p)
	b.offset += int64(n)

	isRestExpected := b.offset < b.size && !b.isClosed.Load()
	if err != nil && isRestExpected {
		b.onFailure(newEarlyEndError(b.offset, b.size, err), b.offset)
	}
	return n, err
}

func (b *watchedBody) Close() error {
	b.isClosed.Store(true)
	return b.body.Close()
}

func newEarlyEndError(offset, size int64, cause error) error {
	return fmt.Errorf("the server stops after %d of %d bytes: %w", offset, size, cause)
}

// compareSize returns nil unless the metadata contradicts an object of that size.
func compareSize(blob metadata.BucketBlob, size int64) error {
	switch {
	case blob.Digest == "", blob.Size < 0, blob.Size == size:
		return nil
	case blob.IsUnlinked:
		return errUnclaimedSize
	}
	return errDamaged
}

// readLastByte stands in for HEAD, which also succeeds for an archived object.
func (s *Service) readLastByte(ctx context.Context, t *target, d digest.Digest) error {
	blob := s.lookUpBlob(d)
	size, expires, err := s.probeBlob(ctx, t, d, max(0, blob.Size))
	if err != nil {
		return err
	}
	if err := compareSize(blob, size); err != nil {
		return err
	}
	if expires {
		return errExpires
	}
	return nil
}

// probeBlob ignores the expiry by a rule that a saver has read, and found harmless.
func (s *Service) probeBlob(ctx context.Context, t *target, d digest.Digest, size int64) (stored int64, expires bool, _ error) {
	isCandidate := t.settingID == "" // no saver has read its rules
	if isCandidate {
		return t.reader.ProbeBlob(ctx, d, size)
	}

	return t.reader.ProbeBlobIgnoring(ctx, d, size, s.currentFindings(t).harmlessRules)
}

// forEachBlob calls visit for several blobs at once, and waits for all.
func forEachBlob(ds []digest.Digest, visit func(i int, d digest.Digest)) {
	var visits errgroup.Group
	visits.SetLimit(maxParallelProbes)
	for i, d := range ds {
		visits.Go(func() error {
			visit(i, d)
			return nil
		})
	}
	_ = visits.Wait() // the goroutines return no errors
}
