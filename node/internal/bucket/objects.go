package bucket

import (
	"context"
	"errors"
	"io"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"
)

// maxParallelProbes hides the round trips of an eviction.
const maxParallelProbes = 16

var (
	errDamaged = errors.New("the object does not match its blob")
	errExpires = errors.New("a lifecycle rule will delete it, so it stays on the disks: exempt the folder from the rule")
)

// IsReadable implements mesh.Bucket.
func (s *Service) IsReadable(ctx context.Context, d digest.Digest) bool {
	t := s.findSaved(d)
	return t != nil && s.lastMarker(ctx, t).isReadable() && !t.suspects.isUnreadable(d)
}

// ProbeObject implements mesh.Bucket. During a known outage it answers at once.
func (s *Service) ProbeObject(ctx context.Context, d digest.Digest) bool {
	t := s.findSaved(d)
	if t == nil || s.lastMarker(ctx, t).State != markerOwn || t.suspects.needsHash(d) {
		return false
	}
	err := s.readLastByte(ctx, t, d)
	if err != nil {
		s.noteFailure(ctx, t, d, err)
	}
	return err == nil
}

// RefreshReadable probes the saved blobs among ds, so that IsReadable knows of their faults.
func (s *Service) RefreshReadable(ctx context.Context, ds []digest.Digest) {
	forEachBlob(ds, func(_ int, d digest.Digest) { s.ProbeObject(ctx, d) })
}

// HasFault reports whether this node knows of a fault of the bucket, or of any object.
func (s *Service) HasFault(ctx context.Context) bool {
	t := s.current()
	return t != nil && (!s.lastMarker(ctx, t).isReadable() || t.suspects.describe() != "")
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
	forEachBlob(ds, func(i int, d digest.Digest) { isConfirmed[i] = s.ProbeObject(ctx, d) })
	return isConfirmed
}

// OpenObject implements mesh.Bucket.
func (s *Service) OpenObject(ctx context.Context, d digest.Digest, off int64) (io.ReadCloser, int64, error) {
	t := s.current()
	if t == nil {
		return nil, 0, errNoBucket
	}
	body, size, err := t.reader.OpenBlob(ctx, d, off)
	if err == nil && s.hasOtherSize(d, size) {
		_ = body.Close()
		err = errDamaged
	}
	if err != nil {
		s.noteFailure(ctx, t, d, err)
		return nil, 0, err
	}
	return body, size, nil
}

func (s *Service) hasOtherSize(d digest.Digest, size int64) bool {
	use := s.lookUpUse(d)
	return use.IsWanted && use.Size != size
}

// readLastByte stands in for HEAD, which also succeeds for an archived object.
func (s *Service) readLastByte(ctx context.Context, t *target, d digest.Digest) error {
	size, expires, err := t.reader.ProbeBlob(ctx, d, s.lookUpUse(d).Size)
	switch {
	case err != nil:
		return err
	case s.hasOtherSize(d, size):
		return errDamaged
	case expires:
		return errExpires
	}
	return nil
}

// verifyContent returns errDamaged unless the object matches d.
func (t *target) verifyContent(ctx context.Context, d digest.Digest) error {
	body, _, err := t.reader.OpenBlob(ctx, d, 0)
	if err != nil {
		return err
	}
	defer body.Close()
	verifier := d.Verifier()
	if _, err := io.Copy(verifier, body); err != nil {
		return err
	}
	if !verifier.Verified() {
		return errDamaged
	}
	return nil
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
