package mirror

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/metadata"
)

// question is what a node asks the coordinator of an upstream.
type question struct {
	Repo      string `json:"repo"`      // here
	Name      string `json:"name"`      // there
	Reference string `json:"reference"` // a tag or a digest
	Blob      bool   `json:"blob,omitempty"`

	// Have is what the tag names in the mesh, if anything, and Confirmed when the
	// node last heard that the upstream says the same. With a digest as Reference, the
	// question is whether the account of the mesh may still read it.
	Have      digest.Digest `json:"have,omitempty"`
	Confirmed time.Time     `json:"confirmed,omitzero"`
	Denied    time.Time     `json:"denied,omitzero"` // since when it may not, as the node heard

	List string `json:"list,omitempty"` // asks for that list: of tags, or what refers to Reference
	// Listed says that the mesh has a list of its own to serve, should the upstream be silent.
	Listed bool `json:"listed,omitempty"`

	// Token asks for a token for the repository, other than the one that the
	// registry refused.
	Token   bool   `json:"token,omitempty"`
	Refused string `json:"refused,omitempty"`

	Cause  string   `json:"cause,omitempty"`  // "" where a client waits
	Passed []string `json:"passed,omitempty"` // the meshes that it comes from
}

func (q question) cause() string { return cmp.Or(q.Cause, CausePull) }

// found is the answer.
type found struct {
	Digest    digest.Digest `json:"digest"`
	Size      int64         `json:"size,omitempty"`    // of a blob
	Fetched   bool          `json:"fetched,omitempty"` // just now, for this question or others like it
	Warning   string        `json:"warning,omitempty"`
	Confirmed time.Time     `json:"confirmed,omitzero"`
	Good      time.Duration `json:"good,omitempty"` // how long the asker need not ask again
	Denied    time.Time     `json:"denied,omitzero"`

	// Silent is set where the upstream gives this node no answer, to how long others are to
	// be asked first.
	Silent  time.Duration   `json:"silent,omitempty"`
	Failure json.RawMessage `json:"failure,omitempty"` // an error, between nodes

	Tags      []string        `json:"tags,omitempty"`
	Referrers []v1.Descriptor `json:"referrers,omitempty"`

	Granted upstream.Token  `json:"granted,omitzero"`
	Budget  upstream.Budget `json:"budget,omitzero"`
}

const (
	askTime      = time.Minute         // for a question to a registry, once asked
	missTime     = time.Minute         // how long it is remembered at most that something is not there
	confirmTime  = 30 * 24 * time.Hour // and when a tag was last confirmed
	firstPause   = 5 * time.Second     // before a registry that gave no answer is asked again, doubling up to
	longestPause = 5 * time.Minute
)

// upstreamClient is what this node knows of one upstream, as its coordinator or as a
// fetcher of blobs.
type upstreamClient struct {
	m        *Mirror
	u        *upstreamConfig
	registry *upstream.Registry // with the account: the coordinator's
	storage  *upstream.Registry // for blobs, with the coordinator's tokens

	checks    flights[found]
	confirmed memory[reference, confirmation]
	lists     memory[reference, found]
	missing   memory[reference, error]
	denied    memory[string, time.Time] // repositories, and since when
	looked    memory[string, error]     // what access heard of them
	loose     loose
	moves     moves

	mu    sync.Mutex // guards the fields below
	pause time.Duration
	until time.Time // no question before
	last  error     // what the last answer was
	at    time.Time // when it came
}

// confirmation is what a tag names outside, as of some time.
type confirmation struct {
	digest digest.Digest
	at     time.Time
	good   time.Duration // how long the upstream need not be asked again
}

// answer answers a question as the coordinator.
func (o *upstreamClient) answer(ctx context.Context, q question) (found, error) {
	switch {
	case q.Token:
		return o.token(ctx, q)
	case q.List != "":
		return o.list(ctx, q)
	}
	ref, err := oci.ParseReference(q.Reference)
	switch {
	case err != nil:
		return found{}, err
	case ref.Digest != "" && q.Have != "":
		return o.access(ctx, q)
	case q.Blob:
		return o.blob(ctx, q, ref.Digest)
	case ref.Digest != "":
		return o.manifest(ctx, q, ref.Digest)
	}
	return o.tag(ctx, q)
}

// tag says what a tag names. Where the mesh has a copy, the upstream is waited for
// briefly, and whatever it says the copy is served.
func (o *upstreamClient) tag(ctx context.Context, q question) (found, error) {
	key := reference{q.Repo, q.Reference}
	last, _ := o.confirmed.get(key)
	if left := last.good - time.Since(last.at); left > 0 && o.m.holds(q.Repo, last.digest) {
		return found{Digest: last.digest, Confirmed: last.at, Good: left}, nil
	}
	f, err := o.briefly(ctx, q, func(ctx context.Context) (found, error) {
		return o.checks.do(ctx, o.m, o.scopedKey(ctx, key), func(ctx context.Context) (found, error) { return o.check(ctx, q) })
	})
	if err == nil {
		o.denied.forget(q.Repo)
		return f, nil
	}
	if q.Have == "" {
		return found{}, outward(o.u, err)
	}
	if o.takenBack(q.Repo, err) {
		return found{}, o.withdrawn()
	}
	if last.digest != q.Have || last.at.Before(q.Confirmed) {
		last.at = q.Confirmed
	}
	return found{Digest: q.Have, Warning: stale(o.u, err, last.at), Confirmed: last.at, Good: o.rest()}, nil
}

// briefly has ask wait for the upstream as long as it pays: where there is a copy that
// is not long, and not at all while the upstream is silent.
func (o *upstreamClient) briefly(ctx context.Context, q question, ask func(context.Context) (found, error)) (found, error) {
	if q.Have == "" {
		return ask(ctx)
	}
	if err := o.resting(); err != nil {
		return found{}, err
	}
	short, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	f, err := ask(short)
	if err != nil && short.Err() != nil && ctx.Err() == nil {
		o.note(err, true) // should an answer come yet, it counts
	}
	return f, err
}

// check asks the upstream what a tag names. What the mesh lacks of that is fetched
// by its digest, which is one pull, and named.
func (o *upstreamClient) check(ctx context.Context, q question) (f found, err error) {
	key := reference{q.Repo, q.Reference}
	if err := o.mayAsk(ctx, key); err != nil {
		return f, err
	}
	here, _ := o.m.tagged(ctx, key) // after an error, move reads it again
	now := time.Now()
	head, err := o.registry.Head(ctx, q.Name, q.Reference)
	if o.heard(err); err != nil {
		return f, o.miss(ctx, key, err)
	}
	lags := false
	if here != head.Digest {
		if f.Fetched, lags, err = o.advance(ctx, q, here, head.Digest); err != nil {
			return f, err
		}
	}
	f.Digest, f.Confirmed, f.Good = head.Digest, now, o.u.CheckAfter
	if lags { // clients need the old image soon after the upstream fails
		f.Good = min(f.Good, o.m.Pause)
	}
	o.confirm(key, confirmation{f.Digest, now, f.Good})
	if lags {
		o.catchUp(ctx, q, f.Digest)
	}
	return f, nil
}

// scopedKey returns the key under which the upstream's response to the request in ctx may be
// cached or shared. See upstream.Registry.CacheScope.
func (o *upstreamClient) scopedKey(ctx context.Context, key reference) reference {
	key.name += o.registry.CacheScope(ctx)
	return key
}

// mayAsk returns an error where the answer to a question is known, or the registry is
// not to be asked now.
func (o *upstreamClient) mayAsk(ctx context.Context, key reference) error {
	if err, known := o.missing.get(o.scopedKey(ctx, key)); known {
		return err
	}
	return o.resting()
}

// miss remembers for a while that the upstream lacks something, or fails to answer for it
// alone.
func (o *upstreamClient) miss(ctx context.Context, key reference, err error) error {
	if errors.Is(err, oci.ErrUnavailable) && !upstream.IsSilent(err) {
		o.missing.put(o.scopedKey(ctx, key), err, o.m.Pause)
	}
	if errors.Is(err, oci.ErrManifestUnknown) || errors.Is(err, oci.ErrNameUnknown) || errors.Is(err, oci.ErrBlobUnknown) {
		o.missing.put(o.scopedKey(ctx, key), err, o.goneFor(key))
	}
	return err
}

// goneFor is how long it is remembered that something is not there. A tag may come as soon as
// it may move.
func (o *upstreamClient) goneFor(key reference) time.Duration {
	if strings.Contains(key.name, ":") { // a digest
		return missTime
	}
	return min(missTime, max(o.u.CheckAfter, o.m.Pause))
}

// bring stores a manifest in the mesh. fetched says that the mesh did not have it.
func (o *upstreamClient) bring(ctx context.Context, q question, d digest.Digest) (fetched bool, err error) {
	parsed, body, fetched, err := o.load(ctx, q, d)
	if err != nil {
		return fetched, err
	}
	return fetched, o.m.store(ctx, q.Repo, parsed, body, nil)
}

// load returns a manifest from the mesh, or else from the upstream.
func (o *upstreamClient) load(ctx context.Context, q question, d digest.Digest) (parsed oci.Manifest, body []byte, fetched bool, err error) {
	parsed, body, err = o.m.read(ctx, q.Repo, d)
	if fetched = err != nil; fetched {
		parsed, body, err = o.registry.Manifest(ctx, q.Name, d.String())
		o.heard(err)
	}
	if err == nil {
		o.m.counts(o.u.Host).received(q.cause(), int64(len(body)), fetched)
	}
	return parsed, body, fetched, err
}

// manifest has the mesh hold a manifest that was asked for by its digest.
func (o *upstreamClient) manifest(ctx context.Context, q question, d digest.Digest) (found, error) {
	known, err := o.m.Catalog.Manifest(ctx, q.Repo, oci.Reference{Digest: d})
	if err == nil && !known.Stale {
		return found{Digest: d}, nil
	}
	loose, err := o.admit(ctx, q.Repo, d)
	if err != nil {
		return found{}, err
	}
	key := reference{q.Repo, q.Reference}
	f, err := o.checks.do(ctx, o.m, o.scopedKey(ctx, key), func(ctx context.Context) (f found, err error) {
		if err := o.mayAsk(ctx, key); err != nil {
			return f, err
		}
		f.Digest = d
		if f.Fetched, err = o.bring(ctx, q, d); err == nil && loose {
			o.loose.add(1)
		}
		return f, o.miss(ctx, key, err)
	})
	if err != nil {
		return found{}, outward(o.u, err)
	}
	return f, nil
}

// blob asks the upstream whether a repository has a blob. No byte of it comes.
func (o *upstreamClient) blob(ctx context.Context, q question, d digest.Digest) (found, error) {
	key := reference{q.Repo, "blob " + q.Reference}
	f, err := o.checks.do(ctx, o.m, o.scopedKey(ctx, key), func(ctx context.Context) (f found, err error) {
		if err := o.mayAsk(ctx, key); err != nil {
			return f, err
		}
		f.Digest = d
		f.Size, err = o.registry.HeadBlob(ctx, q.Name, d)
		if o.heard(err); err == nil && f.Size < 0 {
			err = oci.ErrUnavailable.Because("%s does not say how large the blob is", o.u.Host)
		}
		return f, o.miss(ctx, key, err)
	})
	if err != nil {
		return found{}, outward(o.u, err)
	}
	return f, nil
}

// store names a manifest of an upstream in the mesh. All that it names may be
// absent.
func (m *Mirror) store(ctx context.Context, repo string, of oci.Manifest, body []byte, tags []string) error {
	of.Optional, of.Blobs = slices.Concat(of.Blobs, of.Optional), nil
	const tries = 3
	for try := 1; ; try++ {
		p := metadata.Put{Repo: repo, Tags: tags, Manifest: of, Body: body, Placed: m.Catalog.LogTime()}
		if len(body) > m.Catalog.InlineLimit() {
			if err := m.blobs.Put(ctx, of.Digest, of.Size, bytes.NewReader(body)); err != nil {
				return err
			}
			p.Body = nil
		}
		err := m.Catalog.PutManifest(ctx, p)
		if try == tries || !errors.Is(err, oci.ErrOverdue) {
			return err
		}
	}
}

// heard takes down how the registry answered.
func (o *upstreamClient) heard(err error) { o.note(err, upstream.IsSilent(err)) }

// note is heard where it is known whether the registry is silent. One that fails a single
// request is not: one image that it cannot serve must not keep clients from all others.
func (o *upstreamClient) note(err error, silent bool) {
	if errors.Is(err, context.Canceled) {
		return // the asker went; the registry said nothing
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	now := time.Now()
	o.last, o.at = err, now
	switch {
	case !silent:
		o.pause, o.until = 0, time.Time{}
	case now.After(o.until):
		o.pause = min(max(o.m.Pause, 2*o.pause), longestPause)
		o.until = now.Add(o.pause)
	}
}

// resting returns an error while the registry is not to be asked, since it gave no
// answer just now.
func (o *upstreamClient) resting() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	wait := time.Until(o.until)
	if wait <= 0 {
		return nil
	}
	if known := (*oci.Error)(nil); errors.As(o.last, &known) {
		return known.After(wait)
	}
	return o.last
}

// rest is how long an answer without the registry's word is good: until it may be
// asked again.
func (o *upstreamClient) rest() time.Duration {
	o.mu.Lock()
	defer o.mu.Unlock()
	return max(o.m.Pause, time.Until(o.until))
}

// stale is the warning that goes with a copy which the upstream does not confirm.
func stale(u *upstreamConfig, err error, confirmed time.Time) string {
	why := u.Host + " cannot be reached"
	switch {
	case errors.Is(err, oci.ErrManifestUnknown), errors.Is(err, oci.ErrNameUnknown):
		why = u.Host + " no longer has this tag"
	case errors.Is(err, oci.ErrDenied):
		why = u.Host + " does not let this registry read it"
	case errors.Is(err, oci.ErrTooManyRequests):
		why = u.Host + " asks to wait"
	}
	if confirmed.IsZero() {
		return why + "; when this copy was last confirmed is not known"
	}
	return why + "; this copy was last confirmed " + time.Since(confirmed).Round(time.Second).String() + " ago"
}
