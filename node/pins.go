package node

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// Each pin is a setting of the mesh. The blobs that it covers are not stored anywhere:
// they are looked up in the metadata, one by one when a pass checks the blobs, and for a
// manifest when it is stored.

const (
	pinPrefix = "pin/" // and a hash of the pin: an api.Pin in JSON

	maxPins  = 256  // in a mesh; each may be tried on every blob
	maxNamed = 1000 // stored manifests that wait to be fetched; a pass fetches the others
	maxRepos = 1000 // repositories whose pins are remembered while blobs are checked
)

// pin is a parsed Pin.
type pin struct {
	Pin
	repos oci.Pattern
}

// takes reports whether the pin covers an image with this tag, in a repository that it
// matches; "" stands for an image without a tag.
func (p *pin) takes(tag string) bool {
	return p.Tag == "" || tag == metadata.AnyTag || tag != "" && oci.MatchTag(p.Tag, tag)
}

// pinSet is one reading of all pins; it never changes.
type pinSet struct {
	all []pin // in order
	own []pin // those of this node's zone
}

// pins has the pins as they are in this node's metadata, and fetches pinned images as soon
// as they are named.
type pins struct {
	zone    string
	log     *slog.Logger
	catalog *metadata.Catalog // set before any method but onNamed is called

	set auth.Versioned[*pinSet]

	named   chan named    // manifests to fetch
	changed chan struct{} // capacity 1: pins may have changed, or manifests were missed
	missed  atomic.Bool

	incomplete chan struct{} // capacity 1: a part of a mirrored image did not come
	passed     chan struct{} // capacity 1: other nodes may be the keepers now
}

// named is a manifest that was stored, or given a tag.
type named struct {
	repo   string
	digest digest.Digest
}

func newPins(zone string, log *slog.Logger) *pins {
	p := &pins{zone: zone, log: log, named: make(chan named, maxNamed), changed: make(chan struct{}, 1), incomplete: make(chan struct{}, 1), passed: make(chan struct{}, 1)}
	p.changed <- struct{}{}
	return p
}

// onNamed is metadata.Config.OnNamed. It does nothing where this zone has no pin for the
// repository.
func (p *pins) onNamed(repo string, d digest.Digest) {
	if repo != "" {
		set := p.set.Last()
		if set == nil || len(set.own) == 0 || len(about(set.own, repo)) == 0 {
			return
		}
		select {
		case p.named <- named{repo, d}:
			return
		default:
			p.missed.Store(true)
		}
	}
	signal(p.changed)
}

// signal says something once for however many reasons.
func signal(to chan<- struct{}) {
	select {
	case to <- struct{}{}:
	default:
	}
}

// follow calls wake to make a pass due when the pins of this zone have changed, or when
// more manifests were named than can wait, until ctx ends.
func (p *pins) follow(ctx context.Context, wake func(), m *mirror.Mirror) {
	var own []Pin
	var again <-chan time.Time
	incomplete, failed, looked := false, time.Time{}, time.Now()
	for pause := wantPause; ; {
		select {
		case <-ctx.Done():
			return
		case <-p.incomplete:
			if time.Since(failed) > 2*longestWantPause { // all went well since
				pause = wantPause
			}
			if incomplete, failed = true, time.Now(); again == nil {
				again = time.After(pause)
			}
			continue
		case <-p.passed:
			if again == nil && time.Since(looked) > longestWantPause { // a pass may be due since an image is incomplete
				looked = time.Now()
				p.nameMirrored(ctx, m)
			}
			continue
		case <-again:
			if pause = min(2*pause, longestWantPause); incomplete {
				incomplete = false
				p.nameMirrored(ctx, m)
			}
			again = p.want(ctx, m, pause)
			continue
		case <-p.changed:
		}
		set, err := p.current()
		if err != nil {
			p.log.Warn("could not read the pins", "error", err)
			continue
		}
		was := own
		own = nil
		for _, one := range set.own {
			own = append(own, one.Pin)
		}
		if p.missed.Swap(false) || !slices.Equal(own, was) {
			wake()
			p.nameMirrored(ctx, m)
		}
		pause = wantPause
		again = p.want(ctx, m, pause) // upstreams may have changed too
	}
}

// How long an upstream is left alone that did not give a pinned image, or a part of it.
const (
	wantPause        = 5 * time.Second
	longestWantPause = 10 * time.Minute
)

// names reports whether the pin names one image, be it here or not.
func (p *pin) names() bool {
	return p.Tag != "" && !strings.Contains(p.Repo, "*") && !strings.Contains(p.Tag, "*")
}

// want has the images come that this zone pins by their names, where an upstream has them.
// It returns when to try again, or nil.
func (p *pins) want(ctx context.Context, m *mirror.Mirror, pause time.Duration) (again <-chan time.Time) {
	set, err := p.current()
	if err != nil {
		return time.After(pause)
	}
	for _, one := range set.own {
		if !one.names() || ctx.Err() != nil {
			continue
		}
		if err := m.Want(ctx, one.Repo, oci.Reference{Tag: one.Tag}, nil); err != nil && ctx.Err() == nil {
			p.log.Info("a pinned image cannot be had from the upstream yet; retrying", "repository", one.Repo, "tag", one.Tag, "error", err)
			again = time.After(pause)
		}
	}
	return again
}

// nameMirrored has fetch look at the images here of other registries that this zone
// pins. A pass would not: it makes copies only of what has a link.
func (p *pins) nameMirrored(ctx context.Context, m *mirror.Mirror) {
	set, err := p.current()
	if err != nil || len(set.own) == 0 {
		return
	}
	var all []named
	mirrored := m.Names() // first: Images holds what a read of the settings would wait for
	err = p.catalog.Images(ctx, func(repo string) bool {
		return mirrored(repo) && len(about(set.own, repo)) > 0
	}, func(repo string, d digest.Digest, tags []string) bool {
		if slices.ContainsFunc(about(set.own, repo), func(j int) bool {
			return set.own[j].takes("") || slices.ContainsFunc(tags, set.own[j].takes)
		}) {
			all = append(all, named{repo, d})
		}
		return true
	})
	if err != nil && ctx.Err() == nil {
		p.log.Warn("could not list the pinned images of other registries", "error", err)
	}
	for _, one := range all {
		select {
		case p.named <- one:
		case <-ctx.Done():
			return
		}
	}
}

// fetch has this node fetch its part of each pinned image that was named, until ctx ends.
// A later pass fetches what is not available now; what an upstream did not give is asked for
// again by follow, since a pass makes copies only of what has a link.
func (p *pins) fetch(ctx context.Context, blobs *mesh.Blobs, m *mirror.Mirror) {
	for {
		select {
		case <-ctx.Done():
			return
		case image := <-p.named:
			failed := m.Keep(ctx, image.repo, image.digest)
			whole, err := p.catalog.Parts(image.repo, image.digest, func(ds []digest.Digest) error {
				failed = cmp.Or(blobs.Keep(ctx, ds), failed)
				return ctx.Err()
			})
			if err = cmp.Or(err, failed); (err != nil || !whole) && ctx.Err() == nil {
				p.log.Info("a pinned image is still incomplete; retrying", "repository", image.repo, "digest", image.digest, "error", err)
				blobs.Wake()
				if failed != nil {
					signal(p.incomplete)
				}
			}
		}
	}
}

// Pinned implements mesh.Pins.
func (p *pins) Pinned(ds []digest.Digest) ([]bool, error) {
	set, err := p.current()
	if err != nil || len(set.own) == 0 {
		return nil, err
	}
	pinned := make([]bool, len(ds))
	err = p.match(set.own, ds, 1, func(i, _ int) { pinned[i] = true })
	return pinned, err
}

// match calls found with the indexes of a digest and of a pin that covers it, for at most
// so many pins of each digest.
func (p *pins) match(pins []pin, ds []digest.Digest, most int, found func(i, j int)) error {
	repos := map[string][]int{} // repository -> the pins for it
	at, hits := -1, make([]bool, len(pins))
	n := 0
	return p.catalog.Homes(ds, func(i int, repo, tag string) metadata.Look {
		if i != at {
			at, n = i, 0
			clear(hits)
		}
		of, known := repos[repo]
		if !known {
			if len(repos) == maxRepos {
				clear(repos)
			}
			of = about(pins, repo)
			repos[repo] = of
		}
		next := metadata.Elsewhere
		for _, j := range of {
			switch {
			case hits[j]:
			case pins[j].takes(tag):
				hits[j] = true
				found(i, j)
				if n++; n == most {
					return metadata.Enough
				}
			default:
				next = metadata.Further // another tag may do
			}
		}
		return next
	})
}

// about returns the indexes of the pins that match a repository.
func about(pins []pin, repo string) (of []int) {
	name := oci.Components(repo)
	for j := range pins {
		if pins[j].repos.Match(name) {
			of = append(of, j)
		}
	}
	return of
}

// current returns the pins as they are in this node's metadata now.
func (p *pins) current() (*pinSet, error) {
	return p.set.Get(p.catalog.SettingsVersion, p.read)
}

func (p *pins) read() (*pinSet, error) {
	all, err := p.catalog.Settings(pinPrefix)
	if err != nil {
		return nil, err
	}
	s := &pinSet{}
	for _, one := range all {
		ready, err := readPin(one.Value)
		if err != nil {
			p.log.Error("ignored a pin that this version cannot read; its images may be deleted from this zone", "key", one.Key, "error", err)
			continue
		}
		s.all = append(s.all, ready)
	}
	slices.SortFunc(s.all, func(a, b pin) int {
		return cmp.Or(cmp.Compare(a.Zone, b.Zone), cmp.Compare(a.Repo, b.Repo), cmp.Compare(a.Tag, b.Tag))
	})
	for _, one := range s.all {
		if one.Zone == p.zone {
			s.own = append(s.own, one)
		}
	}
	return s, nil
}

func readPin(value []byte) (ready pin, err error) {
	if err := json.Unmarshal(value, &ready.Pin); err != nil {
		return ready, err
	}
	if err := ready.Check(); err != nil {
		return ready, err
	}
	ready.repos, err = oci.ParsePattern(ready.Repo)
	return ready, err
}

// pinKey returns the key of a pin's setting.
func pinKey(p Pin) string {
	sum := sha256.Sum256([]byte(p.Zone + "\x00" + p.Repo + "\x00" + p.Tag))
	return pinPrefix + hex.EncodeToString(sum[:16])
}

// Pins implements api.Pinner.
func (n *Node) Pins(ctx context.Context) ([]Pin, error) {
	if err := n.catalog.Sync(ctx); err != nil {
		return nil, err
	}
	set, err := n.pins.current()
	if err != nil {
		return nil, err
	}
	var all []Pin
	for _, one := range set.all {
		all = append(all, one.Pin)
	}
	return all, nil
}

// AddPin implements api.Pinner. A pin may name a zone without members: its first node may
// join later.
func (n *Node) AddPin(ctx context.Context, actor string, p Pin) (done PinChange, err error) {
	if !nameRule.MatchString(p.Zone) {
		return done, oci.ErrUnsupported.Because("%.80q is not a valid zone: use letters, digits, dots, dashes and underscores, at most 63", p.Zone)
	}
	if err := p.Check(); err != nil {
		return done, err
	}
	all, err := n.Pins(ctx)
	if err != nil {
		return done, err
	}
	if !slices.ContainsFunc(n.catalog.Members(), func(m metadata.Member) bool { return m.Zone == p.Zone }) {
		done.Warnings = append(done.Warnings, fmt.Sprintf("no member is in zone %s: the pin has no effect until one joins", p.Zone))
	}
	if empty, err := n.matchesNothing(ctx, p); err != nil {
		return done, err
	} else if empty {
		done.Warnings = append(done.Warnings, "no image matches the pin now; check the patterns, unless the images are pushed later")
	}
	if slices.Contains(all, p) {
		done.Everywhere = true
		return done, nil
	}
	if len(all) >= maxPins {
		return done, oci.ErrDenied.Because("there are %d pins already, which is the maximum", len(all))
	}
	value, err := json.Marshal(p)
	if err != nil {
		return done, fmt.Errorf("encode pin: %w", err)
	}
	done.Everywhere, err = n.catalog.Change(ctx, actor, metadata.Change{Key: pinKey(p), Value: value})
	return done, err
}

// matchesNothing reports whether no image is pinned by p.
func (n *Node) matchesNothing(ctx context.Context, p Pin) (bool, error) {
	repos, err := oci.ParsePattern(p.Repo)
	if err != nil {
		return false, err
	}
	one, found := pin{Pin: p, repos: repos}, false
	if _, mirrored := n.mirror.Resolve("", p.Repo); mirrored && one.names() {
		return false, nil // it may come from outside
	}
	err = n.catalog.Images(ctx, func(repo string) bool {
		return !found && repos.Match(oci.Components(repo))
	}, func(_ string, _ digest.Digest, tags []string) bool {
		found = found || p.Tag == "" || slices.ContainsFunc(tags, one.takes)
		return !found
	})
	return !found, err
}

// RemovePin implements api.Pinner.
func (n *Node) RemovePin(ctx context.Context, actor string, p Pin) (done PinChange, err error) {
	all, err := n.Pins(ctx)
	if err != nil {
		return done, err
	}
	if !slices.Contains(all, p) {
		return done, oci.ErrNotFound.Because("there is no pin %.400s", p)
	}
	if done.Everywhere, err = n.catalog.Change(ctx, actor, metadata.Change{Key: pinKey(p)}); err != nil {
		return done, err
	}
	if repos, err := oci.ParsePattern(p.Repo); err == nil {
		n.mirror.Release(ctx, repos, n.pins.held)
	}
	return done, nil
}

// held reports whether a zone pins an image with these tags.
func (p *pins) held(repo string, tags []string) (bool, error) {
	set, err := p.current()
	if err != nil {
		return false, err
	}
	return slices.ContainsFunc(about(set.all, repo), func(j int) bool {
		return set.all[j].takes("") || slices.ContainsFunc(tags, set.all[j].takes)
	}), nil
}
