package mirror

import (
	"context"
	"errors"
	"hash/crc32"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/oci"
)

// A tag in the metadata names the image that clients get without the upstream. So a tag that
// is synced or pinned lags behind the upstream until its new image is whole. Meanwhile only the
// coordinator knows the new digest, and tells clients of it for as long as the upstream confirms it.

// errOvertaken says that a tag moved while an image was fetched for it.
var errOvertaken = errors.New("the tag moved while its image was copied")

// moves orders the pulls and syncs that move the same tag at one coordinator.
type moves struct {
	tags       [64]sync.Mutex // by hash; held from reading a tag to writing it
	confirming sync.Mutex     // the same for origin.confirmed
	catching   sync.Map       // the set of lags that catchUp works on
}

// lag is a tag, and the image that it has yet to move to.
type lag struct {
	reference
	to digest.Digest
}

// tagged returns what a tag names in the mesh, or "".
func (m *Mirror) tagged(ctx context.Context, tag reference) (digest.Digest, error) {
	here, err := m.Catalog.Manifest(ctx, tag.repo, oci.Reference{Tag: tag.name})
	if errors.Is(err, oci.ErrManifestUnknown) || errors.Is(err, oci.ErrNameUnknown) {
		return "", nil
	}
	return here.Digest, err
}

// move stores a manifest under a tag that named from before the upstream was asked. If the tag
// has moved since, perhaps to a newer image, it returns errOvertaken.
func (o *upstreamClient) move(ctx context.Context, tag reference, from digest.Digest, to oci.Manifest, body []byte) error {
	mu := &o.moves.tags[crc32.ChecksumIEEE([]byte(tag.repo+tag.name))%uint32(len(o.moves.tags))]
	mu.Lock()
	defer mu.Unlock()
	switch now, err := o.m.tagged(ctx, tag); {
	case err != nil || now == to.Digest:
		return err
	case now != from:
		return errOvertaken
	}
	return o.m.store(ctx, tag.repo, to, body, []string{tag.name})
}

// confirm remembers the upstream's answer about a tag, unless it was asked again since. It
// returns the digest of the later answer.
func (o *upstreamClient) confirm(tag reference, c confirmation) digest.Digest {
	o.moves.confirming.Lock()
	defer o.moves.confirming.Unlock()
	if last, _ := o.confirmed.get(tag); last.at.After(c.at) {
		return last.digest
	}
	o.confirmed.put(tag, c, confirmTime)
	return c.digest
}

// advance stores the manifest that a client's tag names now, and moves the tag there unless it
// has to lag.
func (o *upstreamClient) advance(ctx context.Context, q question, from, to digest.Digest) (fetched, lags bool, err error) {
	tag := reference{q.Repo, q.Reference}
	p, err := o.m.keeping(ctx, tag, from)
	if err != nil {
		return false, false, err
	}
	parsed, body, fetched, err := o.load(ctx, q, to)
	if err != nil {
		return fetched, false, err
	}
	if p == nil {
		if err := o.move(ctx, tag, from, parsed, body); !errors.Is(err, errOvertaken) {
			return fetched, false, err
		}
	}
	if !o.m.holds(q.Repo, to) {
		err = o.m.store(ctx, q.Repo, parsed, body, nil)
	}
	return fetched, true, err
}

// keeping returns what must be copied before a tag leaves the image from: the platforms of its
// syncs, and for a pin those that the mesh has now. It returns nil if the tag may move at once,
// since it is only cached or has no whole image to lose.
func (m *Mirror) keeping(ctx context.Context, tag reference, from digest.Digest) (*syncPlan, error) {
	if from == "" {
		return nil, nil
	}
	plans, err := m.syncPlans()
	if err != nil {
		return nil, err
	}
	p, all := &syncPlan{Sync: api.Sync{Repo: tag.repo, Tags: []string{tag.name}}, pinOnly: true}, false
	for _, one := range plans {
		if one.repos.Match(oci.Components(tag.repo)) && (one.matchesTag(tag.name) || belongs(tag.name)) {
			p.pinOnly, all = false, all || len(one.platforms) == 0
			p.platforms = append(p.platforms, one.platforms...)
		}
	}
	pinned, err := m.Pinned(tag.repo, []string{tag.name})
	if err != nil || p.pinOnly && !pinned {
		return nil, err
	}
	held, _, err := m.platforms(ctx, tag.repo, from)
	if err != nil || len(held) == 0 {
		return nil, err
	}
	for _, image := range held {
		if pinned && image.Platform != nil {
			p.platforms = append(p.platforms, *image.Platform)
		}
	}
	if all {
		p.platforms = nil
	}
	return p, nil
}

// catchUpTries last about an hour. After them the next pull or sync begins anew.
const catchUpTries = 20

// catchUp copies the new image of a tag that lags in the background, and moves the tag.
func (o *upstreamClient) catchUp(ctx context.Context, q question, to digest.Digest) {
	l := lag{reference{q.Repo, q.Reference}, to}
	if _, begun := o.moves.catching.LoadOrStore(l, nil); begun {
		return
	}
	o.m.background(ctx, func(ctx context.Context) {
		defer o.moves.catching.Delete(l)
		for try, pause := 1, o.m.Pause; try <= catchUpTries; try, pause = try+1, min(2*pause, longestPause) {
			err := o.copyLag(ctx, l, q.Name)
			if err == nil || ctx.Err() != nil {
				return
			}
			o.m.Log.Info("a tag keeps its old image until the new one is whole", "repository", l.repo, "tag", l.name, "error", err, "retrying", try < catchUpTries)
			select {
			case <-time.After(pause):
			case <-ctx.Done():
				return
			}
		}
	})
}

// copyLag is one try of catchUp: a sync of that tag alone, unless it is no longer needed.
func (o *upstreamClient) copyLag(ctx context.Context, l lag, there string) error {
	share := o.m.syncs.shareOf(o.u.Folder)
	give, err := take(ctx, share.images)
	if err != nil {
		return err
	}
	defer give()
	last, known := o.confirmed.get(l.reference)
	if u := o.m.upstreamSet().Lookup(l.repo); u == nil || u.Revision != o.u.Revision || known && last.digest != l.to {
		return nil
	}
	from, err := o.m.tagged(ctx, l.reference)
	if err != nil || from == l.to {
		return err
	}
	p, err := o.m.keeping(ctx, l.reference, from)
	if p == nil {
		return err
	}
	r, s := newRun(o.m, p, o.u, o, share), &source{here: l.repo, there: there, copied: map[string]bool{}}
	if !p.pinOnly { // the list tells of signatures
		if _, err := r.list(ctx, s); err != nil {
			return err
		}
	}
	_, err = r.copyTag(ctx, s, l.name)
	return err
}
