package cost

import (
	"context"
	"crypto/rand"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
)

const (
	peerTimeout = 3 * time.Second
	saveTimeout = 3 * time.Second
)

func recordTable() settings.Table[record] {
	return settings.Table[record]{Prefix: "edge-cost/", Noun: "costs of updates", Max: 1}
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
// of the site's mesh, so they outlast a restart. Two nodes poll for a moment when that role moves, so a Recorder keeps
// only its changes, and applies them to whatever is stored.
type Recorder struct {
	cfg Config
	id  string

	mu      sync.Mutex                    // guards the fields below
	changes []func(*record)               // those that this node's replica does not contain yet
	applied int                           // how many changes precede them
	running map[digest.Digest]pendingBlob // the blobs whose download has begun and not succeeded, without their transfers
}

// NewRecorder returns a Recorder that continues the stored record.
func NewRecorder(cfg Config) *Recorder {
	return &Recorder{cfg: cfg, id: rand.Text()[:12], running: map[digest.Digest]pendingBlob{}}
}

// Track calls download, which brings a blob of image into the mesh, and counts what has crossed for the blob. That
// includes the pulls of clients that came first, on any node. A blob that the site had already counts for nothing.
// list is the hash of the list that names image.
func (r *Recorder) Track(ctx context.Context, list string, image sitelist.Image, blob oci.Descriptor, download func() error) error {
	tracked := pendingBlob{
		Image:     sitelist.Image{Repo: image.Repo, Tag: image.Tag, Digest: image.Digest},
		List:      list,
		Size:      blob.Size,
		IsChunked: r.isChunked(ctx, image, blob),
	}
	r.mu.Lock()
	r.running[blob.Digest] = tracked
	r.mu.Unlock()
	if err := download(); err != nil {
		return err
	}
	fromPeers := r.takeFromPeers(context.WithoutCancel(ctx), blob.Digest) // no later pass will ask for this blob
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.running, blob.Digest)
	tracked.transfer = fromPeers.add(r.cfg.Meter.take(blob.Digest))
	r.addTransfer(blob.Digest, tracked)
	r.changes = append(r.changes, func(sums *record) { sums.finishBlob(blob.Digest) })
	return nil
}

// addTransfer notes a part of a download. The caller holds r.mu.
func (r *Recorder) addTransfer(d digest.Digest, part pendingBlob) {
	if now := r.cfg.Now(); part.transfer != (transfer{}) {
		r.changes = append(r.changes, func(sums *record) { sums.addTransfer(d, part, now) })
	}
}

// takeFromPeers returns what the other nodes have downloaded of d.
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
	for d, blob := range r.running {
		blob.transfer = r.cfg.Meter.take(d)
		r.addTransfer(d, blob)
	}
}

// applyChanges returns the record in from with all of this Recorder's changes, and whether it lacked any.
func (r *Recorder) applyChanges(from settings.Reader) (sums record, isChanged bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.collectRunning()
	if rows, _ := recordTable().Rows(from); len(rows) > 0 { // a record that cannot be read starts anew
		sums = rows[0].Value
	}
	contained := min(max(0, sums.Applied[r.id]-r.applied), len(r.changes))
	r.changes = r.changes[contained:]
	r.applied += contained
	for _, change := range r.changes {
		change(&sums)
	}
	sums.Applied = putWithinLimit(sums.Applied, r.id, r.applied+len(r.changes), maxRecorders)
	return sums, len(r.changes) > 0
}

// FinishUpdate ends the update with the list of this hash, and stores it. The next new image of another list begins
// another update.
func (r *Recorder) FinishUpdate(ctx context.Context, list string) {
	sums, _ := r.applyChanges(r.cfg.Settings)
	r.mu.Lock()
	clear(r.running)
	if sums.IsUnfinished || len(sums.Pending) > 0 { // an idle site writes nothing
		r.changes = append(r.changes, func(sums *record) { sums.finishUpdate(list) })
	}
	r.mu.Unlock()
	r.save(ctx)
}

// Summarize returns the sums, within the limits of a report.
func (r *Recorder) Summarize() sitelist.Cost {
	sums, _ := r.applyChanges(r.cfg.Settings)
	return sums.Trim()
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
	if _, isChanged := r.applyChanges(r.cfg.Settings); !isChanged {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()
	_, err := settings.Update(ctx, r.cfg.Settings, r.cfg.Actor, func(p *settings.Plan) error {
		sums, _ := r.applyChanges(p)
		return recordTable().Put(p, "last", sums)
	})
	if err != nil {
		r.cfg.Log.Debug("could not store the cost of the update; retrying", "error", err)
	}
}
