package bucket

import (
	"context"
	"errors"
	"io/fs"
	"sync"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/backoff"
)

const (
	// maxSuspects limits the failed probes that a node remembers. It has room for as many failed reads beyond them.
	maxSuspects = 1000
	// retriesPerRound limits the requests for faults that last, such as those of archived objects.
	retriesPerRound = 4
)

// suspect is a saved blob whose object has failed at this node.
type suspect struct {
	fault
	asOf     uint64 // the applied index before the failure; a later mark is for another object
	isShared bool   // the other members have been told
}

// suspectSet holds the suspects until they prove sound, are saved again or lose their marks. The zero value is empty.
type suspectSet struct {
	mu     sync.Mutex
	byBlob map[digest.Digest]suspect
}

// add merges found with what is known of d, and reports whether that is news.
func (set *suspectSet) add(d digest.Digest, found suspect) (isNews bool) {
	set.mu.Lock()
	defer set.mu.Unlock()

	known, isKnown := set.byBlob[d]
	if !isKnown && !set.hasRoom(found.Check) {
		return false
	}
	if set.byBlob == nil {
		set.byBlob = map[digest.Digest]suspect{}
	}

	found.fault = known.merge(found.fault)
	isNews = !isKnown || found.Check > known.Check
	found.asOf = max(found.asOf, known.asOf)
	found.isShared = found.isShared || (known.isShared && !isNews)
	set.byBlob[d] = found
	return isNews
}

// hasRoom always admits wrong bytes, which no later probe would find. The caller holds set.mu.
func (set *suspectSet) hasRoom(check objectCheck) bool {
	switch check {
	case checkLastByte:
		return len(set.byBlob) < maxSuspects
	case checkRange:
		return len(set.byBlob) < 2*maxSuspects
	}
	return true
}

// removeIfCovered forgets d, unless it has failed meanwhile in a way that the check of passed does not cover.
func (set *suspectSet) removeIfCovered(d digest.Digest, passed fault) (isRemoved bool) {
	set.mu.Lock()
	defer set.mu.Unlock()

	if set.byBlob[d].Check > passed.Check {
		return false
	}
	delete(set.byBlob, d)
	return true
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

func (set *suspectSet) listFaults() map[digest.Digest]fault {
	set.mu.Lock()
	defer set.mu.Unlock()

	faults := map[digest.Digest]fault{}
	for d, known := range set.byBlob {
		faults[d] = known.fault
	}
	return faults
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

// newFault returns the zero value for nil.
func newFault(err error, check objectCheck, offset int64) fault {
	if err == nil {
		return fault{}
	}
	if errors.Is(err, errUnclaimedSize) {
		check = checkContent
	}
	return fault{
		Cause:   err.Error(),
		Check:   check,
		Offset:  offset,
		Expires: errors.Is(err, errExpires),
		IsGone:  errors.Is(err, fs.ErrNotExist) || errors.Is(err, errDamaged),
	}
}

// SuspectObject implements mesh.Bucket.
func (s *Service) SuspectObject(d digest.Digest) {
	if t := s.current(); t != nil {
		s.noteFailure(context.Background(), t, d, newFault(errDamaged, checkContent, 0))
	}
}

// noteFailure ignores a read whose caller has left.
func (s *Service) noteFailure(ctx context.Context, t *target, d digest.Digest, f fault) {
	if ctx.Err() == nil && s.Has(d) {
		s.addSuspect(t, d, suspect{fault: f, asOf: s.cfg.Catalog.Applied()})
	}
}

func (s *Service) addSuspect(t *target, d digest.Digest, found suspect) {
	if t.suspects.add(d, found) {
		s.cfg.RecountBlobs([]digest.Digest{d})
		backoff.Wake(s.checkDue)
	}
}

// forgetReplacedSuspects drops the suspects that a save has written and read back since their failure.
func (s *Service) forgetReplacedSuspects(t *target) {
	var replaced []digest.Digest
	for d := range t.suspects.listFaults() {
		if s.lookUpBlob(d).MarkedAt > t.suspects.find(d).asOf {
			replaced = append(replaced, d)
		}
	}
	if len(replaced) > 0 {
		t.suspects.remove(replaced)
		s.cfg.RecountBlobs(replaced)
	}
}
