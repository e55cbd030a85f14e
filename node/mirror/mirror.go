package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/time/rate"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// Catalog is what names mean; metadata.Catalog is one.
type Catalog interface {
	Manifest(ctx context.Context, repo string, ref oci.Reference) (metadata.Manifest, error)
	ManifestHere(repo string, d digest.Digest) (metadata.Manifest, error)
	Tags(ctx context.Context, repo string, p metadata.Page) (metadata.List[string], error)
	Referrers(ctx context.Context, repo string, subject digest.Digest, artifactType string, p metadata.Page) (metadata.List[v1.Descriptor], error)
	BlobHere(repo string, d digest.Digest) (metadata.Blob, error)
	NamedBy(repo string, d digest.Digest) ([]digest.Digest, error)
	Homes(ds []digest.Digest, see func(i int, repo, tag string) metadata.Look) error
	Repositories(ctx context.Context, p metadata.Page, sees func(repo string) bool) (metadata.List[string], error)
	Images(ctx context.Context, sees func(repo string) bool, fn func(repo string, d digest.Digest, tags []string) bool) error
	Sync(ctx context.Context) error
	Cluster() metadata.Cluster
	LogTime() time.Time
	InlineLimit() int
	PutManifest(ctx context.Context, p metadata.Put) error
	LinkBlob(ctx context.Context, repo string, d digest.Digest, size int64, placed time.Time) error
	UnlinkBlob(ctx context.Context, repo string, d digest.Digest) (everywhere bool, err error)
	DeleteTag(ctx context.Context, repo, tag string) (everywhere bool, err error)

	SettingsVersion() uint64
	Settings(prefix string) ([]metadata.Setting, error)
	Change(ctx context.Context, actor string, changes ...metadata.Change) (everywhere bool, err error)
}

// Blobs is the bytes of the mesh; mesh.Blobs is one.
type Blobs interface {
	Open(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error)
	Put(ctx context.Context, d digest.Digest, size int64, r io.Reader) error
	Adopt(ctx context.Context, d digest.Digest) error
	Import(ctx context.Context, d digest.Digest, resume bool, grows func()) error
}

// Config is what a Mirror needs from its node. All fields are required
// but Public, Linking, ProvenanceDir, Pause, Failover, Withdrawn, Loose and Rate.
type Config struct {
	ID      string // this node's UUID
	Zone    string
	Outside bool   // this node may ask registries outside
	Version string // of the program
	Catalog Catalog
	Ring    func() *ring.Ring        // the members now
	Held    func(digest.Digest) bool // whether a blob is whole on this disk
	Client  *http.Client             // sends requests to https://<member UUID>/..., proven both ways
	// Seal and Unseal are for passwords, see trust.Trust.
	Seal   func(use, text string) ([]byte, error)
	Unseal func(use string, sealed []byte) (text string, current bool, err error)
	// CheckUpstreamLevel and AdviseOnUpstream are optional; see upstreams.Config.
	CheckUpstreamLevel func() error
	AdviseOnUpstream   func(admin.Upstream) []string
	// Immutable says which tags never move, so that no upstream need be asked.
	Immutable func(repo, tag string) bool
	// Pinned reports whether any zone pins an image with these tags.
	Pinned func(repo string, tags []string) (bool, error)
	// Public reports whether anonymous clients may pull from a repository. If nil, none is public.
	Public func(repo string) bool
	// Linking lists up to n repositories that link a blob, as metadata.Catalog.Linking does. If
	// nil, only blobs that a manifest names are protected from upstreams.
	Linking func(d digest.Digest, after string, n int) ([]string, error)
	// ProvenanceDir stores for which repositories each blob was obtained. If empty, those
	// records are lost at a restart.
	ProvenanceDir string
	// Pause is how long a registry that gave no answer is left alone at first; 0 is
	// 5 s. It doubles up to 5 minutes.
	Pause time.Duration
	// Failover is for how long a client's question goes on to the next node where one gets no
	// answer from the upstream; 0 is 25 s.
	Failover time.Duration
	// Withdrawn is how long copies are served that an upstream does not let the account of
	// the mesh read any more; 0 is a day.
	Withdrawn time.Duration
	// Loose is how many manifests of an upstream may be here that only their digests name;
	// 0 is 50,000.
	Loose int
	// Rate is how many bytes a second come from outside for no client; 0: no limit.
	Rate int64
	Log  *slog.Logger
}

// Mirror is this node's part in mirroring. It satisfies api.Mirror and mesh.Outside.
type Mirror struct {
	Config
	blobs     Blobs
	settings  settings.Store
	upstreams *upstreams.Store
	syncCache settings.Cache[[]*syncPlan]
	clients   clientPool
	bringing  work // blobs that some node is to fetch for this one
	fetching  work // blobs that this node fetches
	holding   work // blobs that this node has the mesh hold
	syncs     syncer
	pace      *rate.Limiter // of what comes from outside for no client

	tags    memory[reference, answered] // what the coordinator said
	granted memory[reference, int64]    // blobs that a repository has outside, and their sizes
	inside  memory[string, struct{}]    // nodes that may not go out
	astray  memory[reference, struct{}] // folders, and nodes that do not reach their upstream now
	access  memory[string, access]      // repositories that are read by an account

	loose  memory[digest.Digest, struct{}] // blobs that came here though no manifest names them
	failed memory[digest.Digest, struct{}] // blobs that all fetchers gave up

	provenance     provenanceStore
	confirmedBlobs memory[reference, struct{}] // blobs whose proofHead or proofDownload is met
	awaitedProofs  work                        // verifications that this node waits for
	verifying      work                        // verifications that this node runs

	tallies tallies

	mu      sync.Mutex // held while a goroutine begins, or all are to end
	life    context.Context
	end     context.CancelFunc
	running sync.WaitGroup
}

// reference is a tag or digest of a repository.
type reference struct{ repo, name string }

// New returns the Mirror of a node, which begins nothing by itself. Use is to be
// called before anything else.
func New(cfg Config) *Mirror {
	m := &Mirror{Config: cfg, pace: newPace(cfg.Rate)}
	m.Pause, m.Withdrawn = cmp.Or(m.Pause, firstPause), cmp.Or(m.Withdrawn, deniedTime)
	m.Loose, m.loose.most = cmp.Or(m.Loose, maxLoose), maxLooseBlobs
	m.Failover = cmp.Or(m.Failover, failoverTime)
	m.openSettings()
	m.Catalog = guardedCatalog{cfg.Catalog, m}
	m.provenance.dir = cfg.ProvenanceDir
	m.life, m.end = context.WithCancel(context.Background())
	return m
}

// Use says where the bytes are: the mesh's Blobs need the Mirror to be made.
func (m *Mirror) Use(b Blobs) { m.blobs = b }

// Close ends what goes on in the background, and waits for it.
func (m *Mirror) Close() {
	m.mu.Lock()
	m.end()
	m.mu.Unlock()
	m.running.Wait()
	m.clients.close()
}

// patience is how long an upstream is waited for where there is a copy to serve.
const patience = 2 * time.Second

// Manifest implements api.Mirror.
func (m *Mirror) Manifest(ctx context.Context, repo string, ref oci.Reference) (digest.Digest, string, error) {
	u, name, err := m.upstreamFor(repo)
	if err != nil {
		return "", "", err
	}
	f := found{Digest: ref.Digest}
	switch {
	case ref.Tag != "":
		f, err = m.tag(ctx, u, question{Repo: repo, Name: name, Reference: ref.Tag})
	case !u.IsOnline() || m.holds(repo, ref.Digest): // else it is as the catalogue will say
		err = m.readable(ctx, u, question{Repo: repo, Name: name, Reference: ref.String(), Have: ref.Digest})
	default:
		f, err = m.askCoordinator(ctx, u, question{Repo: repo, Name: name, Reference: ref.String()})
	}
	if err != nil {
		return "", "", err
	}
	m.counts(u.Host).served(f.Fetched, f.Warning != "")
	return f.Digest, f.Warning, nil
}

// answered is what the coordinator last said of a tag, and until when that will do.
type answered struct {
	found
	until time.Time
}

// tag returns what a tag names, as the coordinator says. Where nobody can be asked
// the copy of the mesh is served.
func (m *Mirror) tag(ctx context.Context, u *upstreamConfig, q question) (found, error) {
	key := reference{q.Repo, q.Reference}
	last, _ := m.tags.get(key)
	if time.Now().Before(last.until) && m.holds(q.Repo, last.Digest) {
		return last.found, nil
	}
	here, err := m.Catalog.Manifest(ctx, q.Repo, oci.Reference{Tag: q.Reference})
	if !u.IsOnline() || err == nil && m.Immutable(q.Repo, q.Reference) {
		return found{Digest: here.Digest}, err
	}
	if err == nil {
		q.Have = here.Digest
	}
	if last.Digest == q.Have {
		q.Confirmed = last.Confirmed
	}
	f, err := m.askCoordinator(ctx, u, q)
	if q.Have != "" && errors.Is(err, oci.ErrUnavailable) {
		f, err = found{Digest: q.Have, Warning: stale(u, err, q.Confirmed), Confirmed: q.Confirmed, Good: m.Pause}, nil
	}
	if err != nil {
		return found{}, err
	}
	if f.Warning != "" && len(oci.Passed(ctx)) > 0 {
		return f, nil // the request's own header may have caused the warning; see scopedKey
	}
	kept := f
	kept.Fetched = false
	m.tags.put(key, answered{kept, time.Now().Add(f.Good)}, confirmTime)
	return f, nil
}

// holds reports whether this replica has a manifest that the policy keeps.
func (m *Mirror) holds(repo string, d digest.Digest) bool {
	known, err := m.Catalog.ManifestHere(repo, d)
	return err == nil && !known.Stale
}

// grantTime is how long a repository is believed to have a blob that no manifest of
// it names here.
const grantTime = time.Hour

// Blob implements api.Mirror. What a manifest of the repository needs, the repository
// has. Of another blob the upstream is asked, be its bytes here or not: knowing a
// digest is no way around the rules.
func (m *Mirror) Blob(ctx context.Context, repo string, d digest.Digest) (int64, error) {
	u, name, err := m.upstreamFor(repo)
	if err != nil {
		return 0, err
	}
	size, err := m.claimedBlobSize(ctx, u, repo, name, d)
	if err != nil {
		return 0, err
	}
	return size, m.authorizeBlob(ctx, u, order{Repo: repo, Name: name, Digest: d, Size: size}, m.Held(d))
}

// claimedBlobSize returns the size of d according to repo's manifests, or else its upstream.
func (m *Mirror) claimedBlobSize(ctx context.Context, u *upstreamConfig, repo, name string, d digest.Digest) (int64, error) {
	size, err := m.named(ctx, repo, d)
	if size < 0 && err == nil {
		if err = m.Catalog.Sync(ctx); err == nil { // this replica may lag behind
			size, err = m.named(ctx, repo, d)
		}
	}
	if size < 0 || err != nil {
		if granted, ok := m.granted.get(reference{repo, d.String()}); ok {
			size, err = granted, nil
		}
	}
	if size >= 0 && err == nil {
		return size, m.readable(ctx, u, question{Repo: repo, Name: name, Reference: d.String(), Have: d, Blob: true})
	}
	if !u.IsOnline() {
		if err == nil {
			err = oci.ErrBlobUnknown
		}
		return 0, err
	}
	f, err := m.askCoordinator(ctx, u, question{Repo: repo, Name: name, Reference: d.String(), Blob: true})
	if err != nil {
		return 0, err
	}
	m.granted.put(reference{repo, d.String()}, f.Size, grantTime)
	return f.Size, nil
}

// HasHere implements api.Mirror.
func (m *Mirror) HasHere(ctx context.Context, repo string, d digest.Digest) bool {
	if size, err := m.named(ctx, repo, d); err != nil || size < 0 {
		return false
	}
	u, _, err := m.upstreamFor(repo)
	if err != nil {
		return false
	}
	need, err := m.missingProof(u, repo, d)
	if err == nil && need != proofNone {
		m.copyProvenance(ctx, d, m.likelyRecorders(u, d))
		need, err = m.missingProof(u, repo, d)
	}
	return err == nil && need == proofNone
}

// named returns the size of a blob that repo links or an image of it needs, as this
// replica knows it, or -1.
func (m *Mirror) named(ctx context.Context, repo string, d digest.Digest) (int64, error) {
	if link, err := m.Catalog.BlobHere(repo, d); err == nil {
		return link.Size, nil
	}
	by, err := m.Catalog.NamedBy(repo, d)
	if err != nil {
		return -1, err
	}
	for _, name := range by {
		if name == d {
			continue
		}
		parsed, _, err := m.read(ctx, repo, name)
		if err != nil {
			m.Log.Debug("a mirrored manifest cannot be read", "repository", repo, "digest", name, "error", err, "request", oci.RequestID(ctx))
			continue
		}
		for _, b := range parsed.Blobs {
			if b.Digest == d {
				return b.Size, nil
			}
		}
	}
	return -1, nil
}

// read returns a manifest of repo that this replica has.
func (m *Mirror) read(ctx context.Context, repo string, d digest.Digest) (parsed oci.Manifest, body []byte, err error) {
	known, err := m.Catalog.ManifestHere(repo, d)
	if err != nil {
		return parsed, nil, err
	}
	if body = known.Body; body == nil {
		f, size, err := m.blobs.Open(ctx, d)
		if err != nil {
			return parsed, nil, err
		}
		defer f.Close()
		if body, err = io.ReadAll(io.LimitReader(f, min(size, oci.MaxManifest))); err != nil {
			return parsed, nil, err
		}
	}
	parsed, err = oci.ParseManifest(known.MediaType, d, body)
	return parsed, body, err
}

// Open implements api.Mirror. Whatever becomes of the upstream, what the mesh has
// is served.
func (m *Mirror) Open(ctx context.Context, repo string, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	u, name, err := m.upstreamFor(repo)
	if err != nil {
		return nil, 0, err
	}
	brought, fetched := false, false
	if u.IsOnline() && !m.Held(d) {
		if err = oci.CheckPassed(ctx, m.Catalog.Cluster().ID); err == nil {
			var j *job
			o := order{Repo: repo, Name: name, Digest: d}
			o.Size, o.Loose = m.expected(ctx, repo, d)
			if o.Loose {
				m.loose.put(d, struct{}{}, looseTime)
			}
			j, err = m.bring(ctx, u, o)
			brought, fetched = err == nil, j.began.Load()
			if fetched && o.Loose {
				m.confirmBlob(repo, d)
			}
		}
	}
	f, size, opened := m.blobs.Open(ctx, d)
	if opened == nil {
		// Blob could not know whether another node had a copy.
		if err := m.authorizeBlob(ctx, u, order{Repo: repo, Name: name, Digest: d, Size: size}, true); err != nil {
			_ = f.Close()
			return nil, 0, err
		}
		if m.Held(d) {
			m.recordIfAuthorized(ctx, repo, d)
		}
		m.counts(u.Host).served(fetched, false)
		return f, size, nil
	}
	if err != nil {
		return nil, 0, fmt.Errorf("fetch blob from %s: %w", u.Host, outward(u, err))
	}
	if brought && errors.Is(opened, oci.ErrBlobUnknown) { // what came of it went, and another node begins anew
		return nil, 0, oci.ErrUnavailable.Because("the download of the blob from %s broke off: try again", u.Host)
	}
	return nil, 0, opened
}

// expected returns the size of a blob that Blob found, or 0 where that is not known any more,
// and whether no manifest here names it.
func (m *Mirror) expected(ctx context.Context, repo string, d digest.Digest) (size int64, loose bool) {
	if size, err := m.named(ctx, repo, d); err != nil || size >= 0 {
		return max(0, size), false
	}
	size, _ = m.granted.get(reference{repo, d.String()})
	return size, true
}

// outward returns what a client is told where there is no copy: that something is
// not there only where the upstream said so, and else why it could not be asked.
func outward(u *upstreamConfig, err error) error {
	var known *oci.Error
	switch {
	case errors.Is(err, oci.ErrBlobUnknown), errors.Is(err, oci.ErrManifestUnknown), errors.Is(err, oci.ErrNameUnknown),
		errors.Is(err, oci.ErrManifestInvalid), errors.Is(err, oci.ErrUnavailable):
		return err
	case errors.As(err, &known):
		return oci.ErrUnavailable.Because("%s", known.Message).After(known.Wait).Wrap(err)
	}
	return oci.ErrUnavailable.Because("%s cannot be asked", u.Host).Wrap(err)
}

// Mirrored implements mesh.Outside.
func (m *Mirror) Mirrored(ds []digest.Digest) (only, again []bool, err error) {
	all, err := m.loadUpstreams() // first: Homes holds what a read of the settings would wait for
	if err != nil {
		return nil, nil, err
	}
	only, again = make([]bool, len(ds)), make([]bool, len(ds))
	err = m.Catalog.Homes(ds, func(i int, repo, _ string) metadata.Look {
		u := all.Lookup(repo)
		if only[i] = u != nil; !only[i] {
			return metadata.Enough
		}
		again[i] = again[i] || u.IsOnline() && u.Allows(strings.TrimPrefix(repo, u.LocalName("")))
		return metadata.Elsewhere
	})
	return only, again, err
}
