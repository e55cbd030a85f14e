package bucket

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/node/backoff"
)

const (
	// maxSuspects limits the objects with faults that a node remembers.
	maxSuspects = 1000
	// retriesPerRound limits the requests for faults that last, such as those of archived objects.
	retriesPerRound = 4
)

// suspect is a saved blob whose object has failed.
type suspect struct {
	cause     error
	needsHash bool // its bytes have been wrong once, so its last byte proves nothing
	isShared  bool // the other members have been told
}

// suspectSet holds the suspects until they prove sound or lose their marks. The zero value is empty.
type suspectSet struct {
	mu     sync.Mutex
	byBlob map[digest.Digest]suspect
}

// add merges found with what is known of d, and reports whether d is new.
func (set *suspectSet) add(d digest.Digest, found suspect) (isNew bool) {
	set.mu.Lock()
	defer set.mu.Unlock()
	known, isKnown := set.byBlob[d]
	if !isKnown && len(set.byBlob) >= maxSuspects && !found.needsHash { // no later probe would find wrong bytes
		return false
	}
	if set.byBlob == nil {
		set.byBlob = map[digest.Digest]suspect{}
	}
	set.byBlob[d] = suspect{found.cause, found.needsHash || known.needsHash, found.isShared || known.isShared}
	return !isKnown
}

func (set *suspectSet) remove(ds []digest.Digest) {
	set.mu.Lock()
	defer set.mu.Unlock()
	for _, d := range ds {
		delete(set.byBlob, d)
	}
}

func (set *suspectSet) find(d digest.Digest) suspect {
	set.mu.Lock()
	defer set.mu.Unlock()
	return set.byBlob[d]
}

func (set *suspectSet) needsHash(d digest.Digest) bool { return set.find(d).needsHash }

func (set *suspectSet) isUnreadable(d digest.Digest) bool {
	cause := set.find(d).cause
	return cause != nil && !errors.Is(cause, errExpires)
}

// listDue returns all new suspects, and a few of the others at random.
func (set *suspectSet) listDue() (due []digest.Digest) {
	set.mu.Lock()
	defer set.mu.Unlock()
	retries := 0
	for d, known := range set.byBlob {
		if known.isShared {
			retries++
		}
		if !known.isShared || retries <= retriesPerRound {
			due = append(due, d)
		}
	}
	return due
}

// describe returns "" if there are no suspects.
func (set *suspectSet) describe() string {
	set.mu.Lock()
	defer set.mu.Unlock()
	if len(set.byBlob) == 0 {
		return ""
	}
	first := slices.Min(slices.Collect(maps.Keys(set.byBlob)))
	count := admin.Pluralize(len(set.byBlob), "object has", "objects have")
	return fmt.Sprintf("at least %s a fault, such as %s: %v", count, admin.ShortDigest(first), set.byBlob[first].cause)
}

// SuspectObject implements mesh.Bucket.
func (s *Service) SuspectObject(d digest.Digest) {
	if t := s.findSaved(d); t != nil {
		s.addSuspect(t, d, suspect{cause: errDamaged, needsHash: true})
	}
}

func (s *Service) noteFailure(ctx context.Context, t *target, d digest.Digest, cause error) {
	if ctx.Err() == nil && s.Has(d) {
		s.addSuspect(t, d, suspect{cause: cause})
	}
}

func (s *Service) addSuspect(t *target, d digest.Digest, found suspect) {
	if t.suspects.add(d, found) {
		s.cfg.RecountBlobs([]digest.Digest{d})
		backoff.Wake(s.checkDue)
	}
}

func (s *Service) examineSuspects(ctx context.Context, t *target) {
	if err := s.examineObjects(ctx, t, t.suspects.listDue()); err != nil {
		s.cfg.Log.Debug("objects of the bucket could not be examined", "error", err)
	}
}

// examineObjects reads the objects of ds, and removes the marks of those that prove to be gone or damaged. All members
// learn of the others that fail, so that none calls their images complete.
func (s *Service) examineObjects(ctx context.Context, t *target, ds []digest.Digest) error {
	asOf := s.cfg.Catalog.Applied()
	failures := make([]error, len(ds))
	isHashed := make([]bool, len(ds))
	forEachBlob(ds, func(i int, d digest.Digest) {
		isHashed[i] = t.suspects.needsHash(d)
		failures[i] = s.examineObject(ctx, t, d)
	})
	if cmp.Or(failures...) != nil {
		if marker := s.checkMarker(ctx, t, 0); !marker.isReadable() {
			return oci.ErrUnavailable.Because("%s", marker.Reason)
		}
	}
	var sound, gone, unshared []digest.Digest
	for i, d := range ds {
		switch err := failures[i]; {
		case err == nil && !isHashed[i] && t.suspects.needsHash(d): // it has sent wrong bytes meanwhile
		case err == nil:
			sound = append(sound, d)
		case errors.Is(err, fs.ErrNotExist), errors.Is(err, errDamaged):
			gone = append(gone, d)
		default:
			if !t.suspects.find(d).isShared {
				unshared = append(unshared, d)
			}
			s.addSuspect(t, d, suspect{cause: err, isShared: true})
		}
	}
	if len(sound) > 0 {
		t.suspects.remove(sound)
		s.cfg.RecountBlobs(sound)
		s.wakeRepairAndEviction()
		backoff.Wake(s.checkDue) // the other suspects may have recovered too
	}
	if len(unshared) > 0 {
		s.askMembers(ctx, memberRequest{Suspects: unshared, Cause: fmt.Sprint(t.suspects.find(unshared[0]).cause)})
	}
	if err := s.recordLoss(ctx, gone, asOf); err != nil {
		return err
	}
	t.suspects.remove(gone)
	return nil
}

func (s *Service) examineObject(ctx context.Context, t *target, d digest.Digest) error {
	if !s.Has(d) {
		return nil
	}
	if marker := s.lastMarker(ctx, t); !marker.isReadable() { // each of many requests would wait for its timeout
		return errors.New(marker.Reason)
	}
	if t.suspects.needsHash(d) {
		return t.verifyContent(ctx, d)
	}
	return s.readLastByte(ctx, t, d)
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
