package bucket

import (
	"context"
	"fmt"
	"io"
	"math"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// checkedRangeSize is how far an examination reads beyond the place where a body has ended. It exceeds what socket buffers
// hold, because a reset connection loses the bytes before the damage too.
const checkedRangeSize = 16 << 20

// examineSuspects examines this node's suspects, and a few of the recorded faults that are its turn.
func (s *Service) examineSuspects(ctx context.Context, t *target) {
	due := t.suspects.listDue()
	limit := len(due) + retriesPerRound
	for d := range s.lastFindings(t).faults {
		if len(due) == limit {
			break
		}
		if s.ranksFirst(d) && t.suspects.find(d).Cause == "" {
			due = append(due, d)
		}
	}

	if err := s.examineObjects(ctx, t, due, s.noteLoss); err != nil {
		s.cfg.Log.Debug("objects of the bucket could not be examined", "error", err)
	}
}

// ranksFirst reports whether this node is the one that acts for d, so that one object is not read by all.
func (s *Service) ranksFirst(d digest.Digest) bool {
	for _, n := range s.cfg.Ring().Rank(d) {
		if !n.Down {
			return n.ID == s.cfg.ID
		}
	}
	return true
}

// examination is the reading of one object.
type examination struct {
	blob         digest.Digest
	known, found fault
}

// examineObjects reads the objects of ds, and removes the marks of those that prove to be gone or damaged. All members
// learn of the others that fail, so that none relies on them. Without a readable marker, a failure says nothing.
// onLoss, unless nil, is called for a loss that was neither recorded before, nor found by a saver that reads all objects.
func (s *Service) examineObjects(ctx context.Context, t *target, ds []digest.Digest, onLoss func(context.Context, *target) error) error {
	asOf := s.cfg.Catalog.Applied()
	recorded := s.currentFindings(t)
	results := make([]examination, len(ds))
	forEachBlob(ds, func(i int, d digest.Digest) {
		known := t.findFault(recorded, d)
		results[i] = examination{blob: d, known: known, found: recorded.faults[d]}
		isSettled := recorded.faults[d].isProvenDamaged() && t.suspects.find(d).isProvenDamaged()
		if !isSettled { // each further read would fetch the whole object
			results[i].found = s.examineObject(ctx, t, d, known)
		}
	})

	if slices.ContainsFunc(results, func(e examination) bool { return e.found.Cause != "" }) {
		if marker := s.checkMarker(ctx, t, 0); !marker.isReadable() {
			return oci.ErrUnavailable.Because("%s", marker.Reason)
		}
	}

	var gone []digest.Digest
	hasNewLoss := false
	news := map[digest.Digest]fault{}
	for _, e := range results {
		before := recorded.faults[e.blob]
		isExpected := before.IsGone || before.isFromSaver()
		hasNewLoss = hasNewLoss || (e.found.IsGone && !isExpected)

		// No metadata can record the loss of a last copy, so it keeps its mark, and its fault tells of the loss.
		isUnmarked := e.found.IsGone && !s.isLastCopy(e.blob)
		if isUnmarked {
			gone = append(gone, e.blob)
		} else if s.applyExamination(t, e, before, asOf) {
			news[e.blob] = e.found
		}
	}

	// This comes before the marks go, because nothing finds the loss of a blob without a mark again.
	if hasNewLoss && onLoss != nil {
		if err := onLoss(ctx, t); err != nil {
			return err
		}
	}
	if err := s.shareFaults(ctx, t, news, asOf); err != nil {
		return err
	}
	if err := s.recordLoss(ctx, gone, asOf); err != nil {
		return err
	}
	t.suspects.remove(gone)
	return nil
}

// applyExamination updates this node's suspect, and reports whether the mesh must hear of the result. A node tells of a
// fault once, so that one which only it has is not recorded and ended in turns.
func (s *Service) applyExamination(t *target, e examination, recorded fault, asOf uint64) (isNews bool) {
	isRecorded := recorded.Cause != ""
	hasRecovered := e.found.Cause == "" || (e.found.Expires && !e.known.Expires)
	if hasRecovered {
		if !t.suspects.removeIfCovered(e.blob, e.known) {
			return false
		}
		s.cfg.RecountBlobs([]digest.Digest{e.blob})
		s.wakeRepairAndEviction()
	}

	if e.found.Cause != "" {
		s.addSuspect(t, e.blob, suspect{fault: e.found, asOf: asOf, isShared: isRecorded})
	}

	switch {
	case e.found.Cause == "" && isRecorded:
		return true
	case e.found.Cause == "":
		backoff.Wake(s.checkDue) // the other suspects may have recovered too
		return false
	case isRecorded:
		recorded.Cause = e.found.Cause // its text may have a port or a request's ID
		return recorded != e.found
	}
	return !t.suspects.find(e.blob).isShared
}

// shareFaults makes faults known to all members. The zero value ends a recorded one.
func (s *Service) shareFaults(ctx context.Context, t *target, faults map[digest.Digest]fault, asOf uint64) error {
	if len(faults) == 0 {
		return nil
	}

	if err := s.recordFaults(ctx, faults, asOf); err != nil {
		return err
	}

	for d, f := range faults {
		if f.Cause == "" {
			backoff.Wake(s.checkDue) // the other objects may have recovered too
		} else {
			t.suspects.add(d, suspect{fault: f, asOf: asOf, isShared: true})
		}
	}
	return nil
}

// examineObject returns the zero value if the object passes the check of known. It begins where the object has failed, so
// that lasting damage costs one short request.
func (s *Service) examineObject(ctx context.Context, t *target, d digest.Digest, known fault) fault {
	if !s.Has(d) {
		return fault{}
	}
	if marker := s.lastMarker(ctx, t); !marker.isReadable() { // each of many requests would wait for its timeout
		return fault{Cause: marker.Reason, Check: known.Check, Offset: known.Offset}
	}

	probeErr := s.readLastByte(ctx, t, d)
	probed := newFault(probeErr, known.Check, known.Offset)
	if probed.isUnreadable() && probeErr != errUnclaimedSize {
		return probed
	}

	check := max(known.Check, probed.Check)
	if check == checkRange || known.Offset > 0 {
		if reached, err := s.copyRange(ctx, t, io.Discard, d, known.Offset, checkedRangeSize); err != nil {
			return newFault(err, checkContent, reached)
		}
	}
	if check == checkContent {
		if reached, err := s.verifyContent(ctx, t, d); err != nil {
			return newFault(err, checkContent, reached)
		}
	}

	if probed.Expires {
		return newFault(errExpires, checkLastByte, 0)
	}
	return fault{}
}

// verifyContent returns errDamaged unless the object matches d. reached is as for copyRange.
func (s *Service) verifyContent(ctx context.Context, t *target, d digest.Digest) (reached int64, _ error) {
	verifier := d.Verifier()
	if reached, err := s.copyRange(ctx, t, verifier, d, 0, math.MaxInt64); err != nil {
		return reached, err
	}
	if !verifier.Verified() {
		return 0, errDamaged
	}
	return 0, nil
}

// copyRange copies up to length bytes from off. It resumes while it makes progress, so that a bad link condemns no
// object. With an error, reached is the first byte that cannot be read.
func (s *Service) copyRange(ctx context.Context, t *target, w io.Writer, d digest.Digest, off, length int64) (reached int64, _ error) {
	for {
		body, size, err := t.reader.OpenBlob(ctx, d, off)
		if err != nil {
			return off, err
		}
		// Only a probe proves a wrong size. This response may be a proxy's page.
		if compareSize(s.lookUpBlob(d), size) == errDamaged {
			_ = body.Close()
			return off, fmt.Errorf("a download has %d bytes, which is not the object's size: check any proxy before the server", size)
		}

		n, err := io.CopyN(w, body, min(length, size-off))
		_ = body.Close()

		off += n
		length -= n
		if err == nil {
			return off, nil
		}
		if n == 0 {
			return off, newEarlyEndError(off, size, err)
		}
	}
}

// recordLoss gives ds their homes back. Repair then copies each, or records it as lost.
func (s *Service) recordLoss(ctx context.Context, ds []digest.Digest, asOf uint64) error {
	if len(ds) == 0 {
		return nil
	}
	for batch := range slices.Chunk(ds, admin.MaxBucketBlobs) {
		if err := s.cfg.Catalog.RecordBucketLoss(ctx, batch, asOf); err != nil {
			return err
		}
	}
	s.cfg.Log.Error("saved blobs are missing or damaged in the bucket", "blobs", len(ds), "first", ds[0])
	s.askMembers(ctx, memberRequest{HasNews: true})
	return nil
}
