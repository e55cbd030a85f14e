package mirror

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// A pull that works at the upstream also works while the mesh can store nothing. Without a quorum, the
// coordinator keeps a manifest in memory, sends it with its answer, and stores it later. The blobs are
// cached as untagged ones meanwhile. A blob that fits on no disk is streamed from the upstream.

// unstoredManifestTTL is how long a manifest that could not be stored is kept in memory.
const unstoredManifestTTL = 24 * time.Hour

// rawManifest is a manifest as it is served.
type rawManifest struct {
	MediaType string `json:"mediaType"`
	Body      []byte `json:"body"`
}

// cannotWrite reports whether a read or write of the metadata failed for lack of a quorum or of space.
func cannotWrite(err error) bool { return isUnavailable(err) || errors.Is(err, oci.ErrDiskFull) }

// UnstoredManifest returns a manifest that Manifest has resolved, if this replica lacks it.
func (m *Mirror) UnstoredManifest(repo string, d digest.Digest) (mediaType string, body []byte, ok bool) {
	key := reference{repo, d.String()}
	raw, ok := m.unstoredManifests.Get(key)
	if ok && m.hasManifest(repo, d) {
		m.unstoredManifests.Remove(key)
		return "", nil, false
	}
	return raw.MediaType, raw.Body, ok
}

// canServeManifest reports whether this node has the manifest d, in its replica or in memory.
func (m *Mirror) canServeManifest(repo string, d digest.Digest) bool {
	_, isInMemory := m.unstoredManifests.Get(reference{repo, d.String()})
	return isInMemory || m.hasManifest(repo, d)
}

// keepInMemory keeps a manifest that this replica lacks, and the sizes of its blobs.
func (m *Mirror) keepInMemory(repo string, parsed oci.Manifest, body []byte) {
	m.unstoredManifests.PutSized(reference{repo, parsed.Digest.String()}, rawManifest{parsed.MediaType, body}, len(body), unstoredManifestTTL)
	for _, b := range parsed.Blobs {
		m.blobSizes.Put(reference{repo, b.Digest.String()}, b.Size, unstoredManifestTTL)
	}
}

// storeOrKeepInMemory stores a manifest without a tag. If the mesh cannot write, it also keeps the manifest in
// memory, so that the caller can pass it through.
func (o *upstreamClient) storeOrKeepInMemory(ctx context.Context, repo string, parsed oci.Manifest, body []byte) error {
	err := o.m.storeManifest(ctx, metadata.Put{Repo: repo, Manifest: parsed, Body: body})
	if cannotWrite(err) {
		o.m.keepInMemory(repo, parsed, body)
	}
	return err
}

// readManifestOrMemory is readManifest, but also finds a manifest that is only in memory.
func (m *Mirror) readManifestOrMemory(ctx context.Context, repo string, d digest.Digest) (oci.Manifest, []byte, error) {
	raw, isInMemory := m.unstoredManifests.Get(reference{repo, d.String()})
	if !isInMemory {
		return m.readManifest(ctx, repo, d)
	}
	parsed, err := oci.ParseManifest(raw.MediaType, d, raw.Body)
	return parsed, raw.Body, err
}

// askForManifest sends a client's manifest lookup to the coordinator. If this node can get the manifest
// neither from its own replica nor from the leader, it takes the manifest from the coordinator's answer and
// keeps it in memory.
func (m *Mirror) askForManifest(ctx context.Context, u *upstreamConfig, q lookupRequest) (lookupResult, error) {
	q.AcceptsManifest = true
	f, err := m.askCoordinator(ctx, u, q)
	if err != nil || m.canServeManifest(q.Repo, f.Digest) {
		return f, err
	}
	if f.Manifest == nil && !q.IsCutOff {
		if _, err := m.Catalog.Manifest(ctx, q.Repo, oci.Reference{Digest: f.Digest}); !isUnavailable(err) {
			return f, nil // the caller reads the manifest again, and reports any other error
		}
		q.IsCutOff = true
		return m.askForManifest(ctx, u, q)
	}
	if f.Manifest == nil {
		return f, oci.ErrUnavailable.Because("this node is disconnected from the mesh, and lacks the manifest").Wrap(errMeshFails)
	}
	parsed, err := oci.ParseManifest(f.Manifest.MediaType, f.Digest, f.Manifest.Body)
	if err == nil {
		m.keepInMemory(q.Repo, parsed, f.Manifest.Body)
	}
	return f, err
}

// errMeshFails is wrapped if the upstream answers, but the mesh cannot pass its image on.
var errMeshFails = errors.New("the failure is in the mesh")

// addManifestToResult adds the body of the manifest f.Digest to f, if the node that sent q cannot read it
// from its own replica. Pins need the manifest to be stored in the mesh, so
// they get an error if it is only in memory.
func (o *upstreamClient) addManifestToResult(ctx context.Context, q lookupRequest, f lookupResult) (lookupResult, error) {
	_, _, isUnstored := o.m.UnstoredManifest(q.Repo, f.Digest)
	switch {
	case isUnstored && !q.AcceptsManifest:
		return lookupResult{}, oci.ErrUnavailable.Because("the mesh cannot store the manifest now")
	case isUnstored || (q.IsCutOff && f.Digest != q.Have):
		parsed, body, err := o.m.readManifestOrMemory(ctx, q.Repo, f.Digest)
		if err != nil {
			return lookupResult{}, oci.ErrUnavailable.Because("the coordinator cannot read the manifest").Wrap(err)
		}
		f.Manifest = &rawManifest{parsed.MediaType, body}
	}
	return f, nil
}

// readTagAndCheckQuorum returns the digest that q's tag names in the mesh, or "". hasQuorum is false if the
// leader did not confirm the read; attempting a write would then only delay the client.
func (o *upstreamClient) readTagAndCheckQuorum(ctx context.Context, q lookupRequest) (d digest.Digest, hasQuorum bool) {
	if q.IsCutOff { // the sender has waited for the leader already
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, staleTimeout/4)
		defer cancel()
	}
	stored, err := o.m.Catalog.Manifest(ctx, q.Repo, oci.Reference{Tag: q.Reference})
	if isUnavailable(err) {
		return q.Have, false
	}
	return stored.Digest, !stored.Degraded
}

// loadIntoMemory makes sure that this node can serve the manifest d without a write. fetched reports
// that it had to be downloaded.
func (o *upstreamClient) loadIntoMemory(ctx context.Context, q lookupRequest, d digest.Digest) (fetched bool, err error) {
	parsed, body, fetched, err := o.loadManifest(ctx, q, d)
	if err == nil && !o.m.hasManifest(q.Repo, d) {
		o.m.keepInMemory(q.Repo, parsed, body)
	}
	return fetched, err
}

// storeLater stores the tag or manifest that was served from memory for q. It retries in the background until
// the mesh can write metadata again.
func (o *upstreamClient) storeLater(ctx context.Context, q lookupRequest) {
	o.deferredStores.TryStart(ctx, o.m.background, reference{q.Repo, q.Reference}, func(ctx context.Context) {
		// A failure is not logged: the status reports its cause, and the next pull tries again.
		_ = retryPolicy{attempts: longRetryAttempts, firstDelay: o.m.Pause, isRetryable: cannotWrite}.do(ctx, func() error { return o.storePassedThrough(ctx, q) })
	})
}

// storePassedThrough stores the tag or manifest that was served from memory for q while the mesh could not
// write metadata. It does not need the upstream.
func (o *upstreamClient) storePassedThrough(ctx context.Context, q lookupRequest) error {
	if err := o.m.Catalog.Sync(ctx); err != nil {
		return err
	}
	key := reference{q.Repo, q.Reference}
	d := digest.Digest(q.Reference)
	from := digest.Digest("")
	isTag := d.Validate() != nil
	if isTag {
		var err error
		if from, err = o.m.storedTagDigest(ctx, key); err != nil { // before the upstream's answer, as moveTag requires
			return err
		}
		last, _ := o.confirmedTags.Get(key)
		d = last.digest
	}
	if !o.isCurrentFor(q.Repo) || !o.m.canServeManifest(q.Repo, d) || d == from {
		return nil
	}
	var err error
	if isTag {
		_, _, err = o.moveOrDeferTag(ctx, q, from, d)
	} else {
		_, err = o.fetchAndStoreManifest(ctx, q, d)
	}
	return err
}

// streamBlob opens a blob that no fetcher could keep on its disk, by streaming it from the upstream. While f
// is open, Mirror.Fetch supplies the upstream's bytes to the mesh, which verifies them as usual. fetched
// reports that the upstream has begun to send the blob.
func (m *Mirror) streamBlob(ctx context.Context, req fetchRequest, read oci.Read) (f io.ReadSeekCloser, size int64, fetched bool, err error) {
	j := &fetchJob{fetchRequest: req, progress: newProgress()}
	j.interest.SetAwaited(true)
	remove := m.streamedBlobs.add(j)
	if f, size, err = m.blobs.OpenFor(ctx, req.Digest, read); err != nil {
		remove()
		return nil, 0, false, err
	}
	return streamedBlob{f, sync.OnceFunc(remove)}, size, j.bodyStarted.Load(), nil
}

// mustStream reports whether this node should call streamBlob after the download j: no disk had room
// for the blob, or it was evicted before the client could open it.
func (m *Mirror) mustStream(u *upstreamConfig, j *fetchJob, openErr error) bool {
	if j == nil || !m.Outside || !slices.Contains(m.rankFetchers(u, j.fetchRequest), m.ID) {
		return false
	}
	select {
	case <-j.done:
		return errors.Is(j.err, oci.ErrDiskFull) || (j.err == nil && errors.Is(openErr, oci.ErrBlobUnknown))
	default:
		return false
	}
}

// streamedBlob ends the job of streamBlob when it is closed.
type streamedBlob struct {
	io.ReadSeekCloser
	removeJob func()
}

// Close implements io.Closer.
func (s streamedBlob) Close() error {
	defer s.removeJob()
	return s.ReadSeekCloser.Close()
}
