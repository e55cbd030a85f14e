package pulls

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	// maxImages limits the images that a Recorder remembers, and separately those that wait for a commit, to about
	// 10 MB each.
	maxImages = 50_000
	// commitTimeout keeps a flush without a leader from delaying the next one.
	commitTimeout = 10 * time.Second
)

// Catalog is the part of metadata.Catalog that a Recorder uses.
type Catalog interface {
	Members() []metadata.Member
	Sync(ctx context.Context) error
	LogTime() time.Time
	ViewTags(fn func(*metadata.TagView) error) error
	RecordPulls(ctx context.Context, pulls []metadata.Pull, isIncomplete bool) error
}

// Config connects a Recorder. All fields but Now are required.
type Config struct {
	ID      string // this node's UUID
	Catalog Catalog
	Client  *http.Client     // sends requests to https://<member UUID>/
	File    string           // holds the pulls that could not be committed
	Day     time.Duration    // the period within which only the first pull of an image is recorded
	Now     func() time.Time // nil means time.Now
	Log     *slog.Logger
}

// backlog is the pulls that wait for a commit, and the content of Config.File.
type backlog struct {
	Pulls        []metadata.Pull `json:"pulls"`
	IsIncomplete bool            `json:"incomplete,omitempty"` // there were more than maxImages
}

func (b backlog) isEmpty() bool { return len(b.Pulls) == 0 && !b.IsIncomplete }

// notedImages are the images whose pull has been noted during one day. Reading them takes no lock.
type notedImages struct {
	day    time.Time
	images sync.Map // the keys are of type image
	count  int      // guarded by Recorder.mu
}

func (n *notedImages) has(day time.Time, i oci.ImageID) bool {
	_, isNoted := n.images.Load(i)
	return isNoted && n.day.Equal(day)
}

// Recorder records the pulls at one node. It is safe for concurrent use.
type Recorder struct {
	cfg   Config
	noted atomic.Pointer[notedImages] // changed under mu

	mu           sync.Mutex
	pending      map[oci.ImageID]time.Time // the latest noted pull, until it is committed
	isIncomplete bool
	changes      uint64 // counts the changes of pending and isIncomplete

	flushing     chan struct{} // admits one flush at a time, and guards the fields below
	savedChanges uint64        // the value of changes that Config.File has
	hasFile      bool
}

// Open returns a Recorder with the pulls that an earlier process has left in cfg.File.
func Open(cfg Config) *Recorder {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	r := &Recorder{cfg: cfg, pending: map[oci.ImageID]time.Time{}, flushing: make(chan struct{}, 1)}
	r.noted.Store(new(notedImages))
	content, _, err := durable.ReadWithCopy(cfg.File, json.Valid)
	if errors.Is(err, fs.ErrNotExist) {
		return r
	}
	var left backlog
	if err == nil {
		err = json.Unmarshal(content, &left)
	}
	r.hasFile = true
	r.isIncomplete = left.IsIncomplete || err != nil
	if err != nil {
		cfg.Log.Warn("could not read the pulls that were not recorded before the restart; all images count as pulled today", "error", err)
	}
	for _, p := range left.Pulls {
		r.pending[oci.ImageID{Repository: p.Repo, Digest: p.Digest}] = p.At
	}
	return r
}

// Note notes that a client has asked for a manifest. For an image that it has noted today, it neither locks nor
// allocates.
func (r *Recorder) Note(repo string, d digest.Digest) {
	now := r.cfg.Now()
	day := now.Truncate(r.cfg.Day)
	if r.noted.Load().has(day, oci.ImageID{Repository: repo, Digest: d}) {
		return
	}
	if logged := r.cfg.Catalog.LogTime(); logged.After(now) { // a clock that is behind must not age the image
		now = logged
	}
	// Copies do not keep the request alive.
	pulled := oci.ImageID{Repository: strings.Clone(repo), Digest: digest.Digest(strings.Clone(d.String()))}
	r.mu.Lock()
	defer r.mu.Unlock()
	noted := r.noted.Load()
	if noted.has(day, pulled) { // by a concurrent request
		return
	}
	if !noted.day.Equal(day) || noted.count == maxImages {
		noted = &notedImages{day: day}
		r.noted.Store(noted)
	}
	noted.images.Store(pulled, nil)
	noted.count++
	r.changes++
	if _, isPending := r.pending[pulled]; isPending || len(r.pending) < maxImages {
		r.pending[pulled] = now.Round(0)
	} else {
		r.isIncomplete = true
	}
}

func (r *Recorder) readBacklog() (b backlog, changes uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, at := range r.pending {
		b.Pulls = append(b.Pulls, metadata.Pull{Repo: i.Repository, Digest: i.Digest, At: at})
	}
	b.IsIncomplete = r.isIncomplete
	return b, r.changes
}

// Flush commits the pulls that were noted before the call. If that fails, it keeps them in Config.File.
func (r *Recorder) Flush(ctx context.Context) error {
	select {
	case r.flushing <- struct{}{}:
		defer func() { <-r.flushing }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	b, changes := r.readBacklog()
	if b.isEmpty() {
		return nil
	}
	if err := r.commit(ctx, b); err != nil {
		r.save()
		return err
	}
	r.forget(b, changes)
	if r.hasFile { // a file that stays is harmless: times never go back
		r.hasFile = durable.RemoveWithCopy(r.cfg.File) != nil
	}
	return nil
}

// Close keeps the pulls that are not committed in Config.File. Call it after the last Note and Flush.
func (r *Recorder) Close() {
	r.flushing <- struct{}{}
	defer func() { <-r.flushing }()
	r.save()
}

// commit stores the pulls of b that are news.
func (r *Recorder) commit(ctx context.Context, b backlog) error {
	var news []metadata.Pull
	if err := r.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		for _, p := range b.Pulls {
			use, err := view.Use(p.Repo, p.Digest)
			if err != nil {
				return err
			}
			if use.Pulled.Before(p.At.Truncate(r.cfg.Day)) {
				news = append(news, p)
			}
		}
		return nil
	}); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	return r.cfg.Catalog.RecordPulls(ctx, news, b.IsIncomplete)
}

// forget drops the committed backlog, which was read at the given count of changes.
func (r *Recorder) forget(committed backlog, changes uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.changes == changes {
		r.pending = map[oci.ImageID]time.Time{}
		r.isIncomplete = false
		return
	}
	times := make(map[oci.ImageID]time.Time, len(committed.Pulls))
	for _, p := range committed.Pulls {
		times[oci.ImageID{Repository: p.Repo, Digest: p.Digest}] = p.At
	}
	maps.DeleteFunc(r.pending, func(i oci.ImageID, at time.Time) bool { return at.Equal(times[i]) })
	r.isIncomplete = r.isIncomplete && !committed.IsIncomplete
}

// save writes the backlog to Config.File, unless that has it already. The caller holds r.flushing.
func (r *Recorder) save() {
	b, changes := r.readBacklog()
	if b.isEmpty() || (r.hasFile && changes == r.savedChanges) {
		return
	}
	content, err := json.Marshal(b)
	if err == nil {
		err = durable.WriteWithCopy(r.cfg.File, content)
	}
	if err != nil {
		r.cfg.Log.Debug("could not save the pulls that are not recorded yet", "error", err)
		return
	}
	r.hasFile = true
	r.savedChanges = changes
}
