package outcome

import (
	"cmp"
	"fmt"
	"time"
)

const (
	// minFailures is how many requests must have failed. One or two are a passing fault, which clients retry.
	minFailures = 3
	// blobWeight is how many good blobs a failed one cancels. An image has at least two blobs, and fails with any of them.
	blobWeight = 2
	// manifestsPerImage is how many manifests the pull of one image may ask for: by tag, its index, and its platform.
	manifestsPerImage = 3
)

// tally is the vote on one step.
type tally struct {
	goodRequests, goodSubjects     int
	failedRequests, failedSubjects int
	reason                         string // the last error, or else the longest hang
}

// isFailing reports whether failures prevail if each cancels weight successes.
func (t tally) isFailing(weight int) bool {
	return t.failedRequests >= minFailures && t.failedRequests*weight > t.goodRequests && t.failedSubjects*weight > t.goodSubjects
}

// ExplainFailingPushes returns the last error if most recent pushes fail or hang, and otherwise "".
func (r *Recorder) ExplainFailingPushes() string {
	if blobs := r.countVotes(PushBlob); blobs.isFailing(blobWeight) {
		return blobs.reason
	}
	if manifests := r.countVotes(PushManifest); manifests.isFailing(1) {
		return manifests.reason
	}
	return ""
}

// ExplainFailingPulls returns the last error if most recent pulls fail or hang, and otherwise "".
func (r *Recorder) ExplainFailingPulls() string {
	manifests := r.countVotes(PullManifest)
	if manifests.isFailing(1) {
		return manifests.reason
	}
	blobs := r.countVotes(PullBlob)
	// Clients that have an image ask only for its manifest, so a single bad blob may be the only one in demand.
	isOneImageOfMany := blobs.failedSubjects == 1 && manifests.goodSubjects > manifestsPerImage
	if blobs.isFailing(blobWeight) && !isOneImageOfMany {
		return blobs.reason
	}
	return ""
}

func (r *Recorder) countVotes(step Step) tally {
	s := &r.steps[step]
	now := r.readClock()
	current := r.bucketAt(now)
	failed, unbroken, last := r.listFailures(s, now)
	t := tally{goodRequests: s.successes.sum(current), failedRequests: max(s.failures.sum(current), unbroken)}
	if len(failed) > 0 {
		t.reason = fmt.Sprintf("%s, last at %s UTC", last.reason, time.Now().Add(last.at-now).UTC().Format(time.TimeOnly))
	}
	var longest time.Duration
	for i := range s.inFlight {
		a := s.inFlight[i].Load()
		if a == nil {
			continue
		}
		if silence := a.Silence(); silence >= hangTimeout && !a.isAwaitingTransfer() {
			failed[a.subject()] = true
			t.failedRequests += minFailures
			longest = max(longest, silence)
		}
	}
	t.reason = cmp.Or(t.reason, "a request has made no progress for "+longest.Round(time.Second).String())
	t.failedSubjects = len(failed)
	for i := range s.goodSubjects {
		good := &s.goodSubjects[i]
		if bucket(good.bucket.Load()).isRecentAt(current) && !failed[good.subject.Load()] {
			t.goodSubjects++
		}
	}
	return t
}

// listFailures returns the subjects of s that count as failed, and the last of their failures. A subject counts while
// its failure is recent, and for failureTTL if nothing has succeeded since it began to fail. unbroken is the
// number of failed requests of the latter kind.
func (r *Recorder) listFailures(s *stepRecord, now time.Duration) (subjects map[uint64]bool, unbroken int, last failure) {
	subjects = map[uint64]bool{}
	s.mu.Lock()
	defer s.mu.Unlock()
	for subject, f := range s.failedSubjects {
		age := now - f.at
		switch {
		case age >= r.failureTTL() || s.isResolved(subject, f):
			delete(s.failedSubjects, subject)
			continue
		case f.first > s.succeededAfter.Load():
			unbroken += f.streak
		case age >= r.window:
			continue
		}
		subjects[subject] = true
		if f.last > last.last {
			last = f
		}
	}
	return subjects, unbroken, last
}
