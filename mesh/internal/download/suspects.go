package download

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

const (
	// suspectTTL is how long a node that sent wrong bytes of a blob is tried last for that blob. Its
	// copy may be repaired in that time. If not, one more download fails and renews the suspicion.
	suspectTTL = 10 * time.Minute
	// maxSuspects limits the entries of a suspectList. When it is full, the oldest entry is dropped.
	maxSuspects = 1024
)

// suspectList records which nodes sent wrong bytes of which blobs, so that one damaged copy does not
// hide the good ones. It affects only the order of sources: a suspect is still asked if no other
// node serves the blob. The zero value is ready to use.
type suspectList struct {
	mu     sync.Mutex
	since  map[suspectKey]time.Time
	newest time.Time // of all entries; no two have the same time, because it orders the sources
}

type suspectKey struct {
	node   string
	digest digest.Digest
}

// add records or renews a suspicion, and reports whether it is new.
func (l *suspectList) add(key suspectKey, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !now.After(l.newest) {
		now = l.newest.Add(time.Nanosecond)
	}
	l.newest = now
	at, known := l.since[key]
	if l.since == nil {
		l.since = map[suspectKey]time.Time{}
	}
	if !known && len(l.since) == maxSuspects {
		oldest := suspectKey{}
		first := now
		for key, at := range l.since {
			if !at.After(first) {
				oldest, first = key, at
			}
		}
		delete(l.since, oldest)
	}
	l.since[key] = now
	return !known || now.Sub(at) >= suspectTTL
}

// forBlob returns the suspects for d, with the time at which each was last marked.
func (l *suspectList) forBlob(d digest.Digest) map[string]time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	var nodes map[string]time.Time
	for key, at := range l.since {
		switch {
		case time.Since(at) >= suspectTTL:
			delete(l.since, key)
		case key.digest == d:
			if nodes == nil {
				nodes = map[string]time.Time{}
			}
			nodes[key.node] = at
		}
	}
	return nodes
}

// markSuspect makes node the last source to try for d. It logs a warning if the suspicion is new.
func (svc *Service) markSuspect(node string, d digest.Digest, reason string) {
	if svc.suspects.add(suspectKey{node, d}, time.Now()) {
		svc.self.Log.Warn("a node may have sent wrong bytes of a blob; it is asked last for this blob",
			"node", node, "digest", d, "why", reason)
	}
}

// Lied implements Sender. It marks every node that contributed to the blob as a suspect, because at
// least one was wrong. If there were several, each is asked to verify its copy, which removes a damaged one. The
// next download takes the whole blob from one node, which also finds one that damages bytes in transit.
func (dl *download) Lied() {
	dl.svc.announceMismatch(dl.digest)
	if dl.hasReadBucket {
		dl.svc.bucket.SuspectObject(dl.digest)
	}
	if f := dl.fetcher.Load(); f != nil {
		f.mu.Lock()
		maps.Copy(dl.contributors, f.senders)
		f.mu.Unlock()
	}
	why := "it sent wrong bytes"
	isShared := len(dl.contributors) > 1
	if isShared {
		why = fmt.Sprintf("it or another of %d nodes sent wrong bytes", len(dl.contributors))
	}
	for id := range dl.contributors {
		dl.svc.markSuspect(id, dl.digest, why)
		if isShared && id != peers.UpstreamID {
			dl.svc.self.Tasks.Start(context.Background(), func(ctx context.Context) { dl.svc.requestCheck(ctx, id, dl.digest, noSize) })
		}
	}
}

// errSourceMismatch ends a download that has ranges of a copy which has failed its verification. The store keeps
// nothing after ErrDigestInvalid.
var errSourceMismatch = oci.ErrUnavailable.Because("the content could not be verified").Wrap(oci.ErrDigestInvalid)

// announceMismatch tells the members that have read ranges of this node's download of d to discard them. A reader of
// the stream finds the mismatch by itself, but these might never have the whole blob.
func (svc *Service) announceMismatch(d digest.Digest) {
	var readers []string
	svc.demands.update(d, func(all *blobDemands) { readers = slices.Collect(maps.Keys(all.peers)) })
	for _, node := range readers {
		svc.self.Tasks.Start(context.Background(), func(ctx context.Context) {
			if _, err := svc.peers.Call(ctx, svc.self.Timeouts.Link, peer.Request{Node: node, Path: "/blobs/" + d.String() + "/mismatch"}); err != nil {
				svc.self.Log.Debug("a member was not told of wrong bytes", "node", node, "digest", d, "error", err)
			}
		})
	}
}

// serveMismatchNotice ends this node's download of a blob if it has ranges from the caller, and passes the notice on.
func (svc *Service) serveMismatchNotice(w http.ResponseWriter, r *http.Request) error {
	d, err := oci.ParseDigest(r.PathValue("digest"))
	if err != nil {
		return err
	}
	sender := peer.Caller(r.Context())
	if f := svc.demands.summarize(d).fetcher; f != nil {
		svc.markSuspect(sender, d, "the copy of which it sent parts was wrong")
		if f.discardIfFrom(sender) {
			svc.announceMismatch(d)
		}
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// discardIfFrom ends the download with errSourceMismatch if node has sent a range, and reports whether that is new.
func (f *rangeFetcher) discardIfFrom(node string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	isNew := f.senders[node] && !errors.Is(f.endErr, oci.ErrDigestInvalid)
	if isNew {
		f.endErr = errSourceMismatch
	}
	return isNew
}

// verifyIfSuspect stores and verifies all of d before a partial read, if wrong bytes of it have arrived lately.
func (svc *Service) verifyIfSuspect(ctx context.Context, d digest.Digest, read oci.Read) error {
	if read.Partial == nil || len(svc.suspects.forBlob(d)) == 0 {
		return nil
	}
	if err := svc.obtainNow(ctx, d); err != nil && !errors.Is(err, oci.ErrDiskFull) {
		return peers.AsOCIError(err)
	}
	return nil
}
