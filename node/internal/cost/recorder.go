package cost

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/peer"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/node/backoff"
	"github.com/flotilla-registry/flotilla/node/lock"
)

const (
	peerTimeout = 3 * time.Second
	saveTimeout = 3 * time.Second
	// unknownResult stands for the delta result of a download that ended just before a crash.
	unknownResult = "other"
)

// recordTable holds the encoded record.
func recordTable() settings.Table[json.RawMessage] {
	return settings.Table[json.RawMessage]{Prefix: "edge-cost/", Noun: "costs of updates", Max: 1}
}

// Config holds the dependencies of a Recorder. All fields are required.
type Config struct {
	Meter     *Meter
	Settings  settings.Store
	Actor     string          // the account under which the record is stored
	Peers     *http.Client    // sends requests to members
	ListPeers func() []string // IDs of the other members that are up
	// NewLoader returns a loader of the manifests that the site has in a repository.
	NewLoader func(repo string) oci.ManifestLoader
	Now       func() time.Time
	Log       *slog.Logger
}

// Recorder adds up what the blobs of a site's list take. The node that polls the centre has one. The sums are a setting
// of the site's mesh, so they outlast a restart and a change of that node.
type Recorder struct {
	cfg Config

	saving lock.Mutex // keeps the writes in order; guards stored
	stored []byte

	mu       sync.Mutex // guards the fields below
	record   record
	imagesOf map[digest.Digest]sitelist.Image // for each blob whose download has begun and not succeeded
}

// NewRecorder returns a Recorder that continues the stored record.
func NewRecorder(cfg Config) *Recorder {
	r := &Recorder{cfg: cfg, imagesOf: map[digest.Digest]sitelist.Image{}}
	if rows, _ := recordTable().Rows(cfg.Settings); len(rows) > 0 && json.Unmarshal(rows[0].Value, &r.record) != nil {
		r.record = record{} // one that cannot be read starts anew
	}
	r.stored, _ = json.Marshal(r.record) // it has only plain fields
	return r
}

// Track calls download, which brings a blob of image into the mesh, and counts what has crossed for the blob. That
// includes the pulls of clients that came first, on any node. A blob that the site had already counts for nothing.
func (r *Recorder) Track(ctx context.Context, image sitelist.Image, blob oci.Descriptor, download func() error) error {
	r.mu.Lock()
	if first, isShared := r.imagesOf[blob.Digest]; isShared { // the bytes and the size of a blob must count for the same image
		image = first
	}
	r.imagesOf[blob.Digest] = image
	r.mu.Unlock()
	if err := download(); err != nil {
		return err
	}
	fromPeers := r.takeFromPeers(ctx, blob.Digest)
	isChunked := r.isChunked(ctx, image, blob)
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.imagesOf, blob.Digest)
	r.record.addTransfer(image, blob.Digest, fromPeers.add(r.cfg.Meter.take(blob.Digest)), r.cfg.Now())
	if sum, hasCrossed := r.record.Pending[blob.Digest]; hasCrossed {
		r.record.finishBlob(image, sitelist.WholeLayer{
			Digest: blob.Digest, Size: blob.Size, Bytes: sum.Bytes, Reason: cmp.Or(sum.Result, unknownResult), IsChunked: isChunked,
		})
	}
	return nil
}

// takeFromPeers returns what the other nodes have downloaded of d. Those of an older version have counted nothing.
func (r *Recorder) takeFromPeers(ctx context.Context, d digest.Digest) (sum transfer) {
	answers, _ := peer.Gather(ctx, r.cfg.ListPeers(), nil, peerTimeout, func(ctx context.Context, id string) (t transfer, err error) {
		err = peer.Call(ctx, r.cfg.Peers, peer.Request{Node: id, Path: PeerPath + "?digest=" + d.String()}, &t)
		return t, err
	})
	for _, a := range answers {
		sum = sum.add(a.Value)
	}
	return sum
}

// isChunked reports whether a manifest of image marks blob as zstd:chunked.
func (r *Recorder) isChunked(ctx context.Context, image sitelist.Image, blob oci.Descriptor) (isFound bool) {
	if !strings.HasSuffix(blob.MediaType, "zstd") {
		return false
	}
	load := r.cfg.NewLoader(image.Repo)
	inspect := func(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
		manifest, body, err := load(ctx, d)
		isFound = isFound || IsChunked(body, blob.Digest)
		return manifest, body, err
	}
	for range oci.Walk(ctx, image.Digest, inspect, oci.WalkFilter{Platforms: image.ParsePlatforms()}) {
		if isFound {
			break
		}
	}
	return isFound
}

// collectRunning counts the bytes that this node has received for unfinished blobs. The caller holds r.mu.
func (r *Recorder) collectRunning() {
	for d, image := range r.imagesOf {
		r.record.addTransfer(image, d, r.cfg.Meter.take(d), r.cfg.Now())
	}
}

// FinishUpdate ends the update, and stores it. The next new image begins another one.
func (r *Recorder) FinishUpdate(ctx context.Context) {
	r.mu.Lock()
	r.collectRunning()
	clear(r.imagesOf)
	r.record.Pending = nil
	r.record.IsUnfinished = false
	r.mu.Unlock()
	r.save(ctx)
}

// Summarize returns the sums, within the limits of a report.
func (r *Recorder) Summarize() sitelist.Cost {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.collectRunning()
	return r.record.Trim()
}

// Run stores the record after each interval in which it has changed, and once more when ctx ends. So a crash loses the
// bytes of one interval at most.
func (r *Recorder) Run(ctx context.Context, interval time.Duration) {
	for backoff.Sleep(ctx, interval) {
		r.save(ctx)
	}
	r.save(context.WithoutCancel(ctx))
}

func (r *Recorder) save(ctx context.Context) {
	r.saving.Lock()
	defer r.saving.Unlock()
	r.mu.Lock()
	r.collectRunning()
	encoded, _ := json.Marshal(r.record) // it has only plain fields
	r.mu.Unlock()
	if bytes.Equal(encoded, r.stored) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()
	_, err := settings.Update(ctx, r.cfg.Settings, r.cfg.Actor, func(p *settings.Plan) error { return recordTable().Put(p, "last", encoded) })
	if err != nil {
		r.cfg.Log.Debug("could not store the cost of the update; retrying", "error", err)
		return
	}
	r.stored = encoded
}
