package state

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Meter is the size of what Space.Bytes counts in a set of repositories, with each digest counted once.
// It scans them once, and then follows each commit. Its memory does not grow with the repositories, because
// the index of references tells which of them share a digest.
type Meter struct {
	state    *State
	patterns []string
	selector oci.Selector // compiled from patterns

	bytes     atomic.Int64
	isCounted atomic.Bool // bytes includes the result of the scan
	isClosed  bool        // guarded by spaceTracker.mu
}

// NewMeter returns a meter for the repositories that match one of patterns, which must be valid. If such a meter was
// open when the State was last closed, the new one continues it, and needs no scan.
func (s *State) NewMeter(patterns ...string) *Meter {
	t := &s.space
	t.mu.Lock()
	defer t.mu.Unlock()

	for i, m := range t.unclaimed {
		if slices.Equal(m.patterns, patterns) {
			t.unclaimed = slices.Delete(t.unclaimed, i, i+1)
			return m
		}
	}
	return s.newUncountedMeter(patterns)
}

func (s *State) newUncountedMeter(patterns []string) *Meter {
	selector, _ := oci.NewSelector(patterns, nil) // an invalid one matches nothing
	return &Meter{state: s, patterns: patterns, selector: selector}
}

func (m *Meter) match(repo string) bool { return m.selector.SelectsRepository(oci.Components(repo)) }

// Close stops the updates of m.
func (m *Meter) Close() {
	t := &m.state.space
	t.mu.Lock()
	defer t.mu.Unlock()
	m.isClosed = true
	t.stopFollowing(m)
}

// Peek returns the sum, and false if Bytes would have to scan first.
func (m *Meter) Peek() (bytes int64, ok bool) {
	ok = m.isCounted.Load()
	return m.bytes.Load(), ok
}

// Bytes returns the sum. The first call scans, as does the first after a snapshot was restored.
func (m *Meter) Bytes(ctx context.Context) (int64, error) {
	if bytes, ok := m.Peek(); ok {
		return bytes, nil
	}
	endScan, err := m.state.space.beginScan(ctx)
	if err != nil {
		return 0, err
	}
	defer endScan()
	if !m.isCounted.Load() {
		err = m.scanAndSubscribe(ctx)
	}
	return m.bytes.Load(), err
}

// Includes reports whether the sum includes the blob or manifest d.
func (m *Meter) Includes(d digest.Digest) (bool, error) {
	id, ok := parseDigest(string(d))
	if !ok {
		return false, nil
	}
	db, err := m.state.acquireDB()
	if err != nil {
		return false, err
	}
	defer m.state.mu.RUnlock()
	refs := referenceIndex{r: db}
	holder, _, err := refs.findHolder(id, m.match)
	return holder != "", errors.Join(err, refs.close())
}

// scanAndSubscribe measures the matching repositories in a snapshot, and registers m for updates. Commits
// during the scan already add to m.bytes.
func (m *Meter) scanAndSubscribe(ctx context.Context) error {
	t := &m.state.space
	return m.state.viewBetweenCommits(func() {
		m.bytes.Store(0)
		if !m.isClosed {
			t.meters, t.shared = append(t.meters, m), sharedBlobs{} // removals were not followed for all repositories
		}
	}, func(r pebble.Reader) error {
		sum, err := m.scan(ctx, r)
		m.bytes.Add(sum)
		t.mu.Lock()
		defer t.mu.Unlock()
		if err != nil {
			t.stopFollowing(m)
		}
		m.isCounted.Store(t.isFollowing(m)) // a reset during the scan has dropped some commits
		return err
	})
}

// scan returns the sum in r. A digest counts in the first matching repository that holds it.
func (m *Meter) scan(ctx context.Context, r pebble.Reader) (sum int64, err error) {
	refs := referenceIndex{r: r}
	repeated := map[rawDigest]bool{} // spares a common base layer one search for each repository
	err = eachRepository(r, NewScope(m.patterns...), "", func(repo string) (bool, error) {
		if !m.match(repo) {
			return true, ctx.Err()
		}
		g, err := loadRepoGraph(ctx, r, repo)
		if err != nil {
			return false, err
		}
		isFirst := sum == 0
		for d, size := range g.listHeld() {
			if !isFirst && !repeated[d] {
				holder, _, err := refs.findHolder(d, m.match)
				if err != nil {
					return false, err
				}
				if holder != "" && holder < repo {
					repeated[d] = true
				}
			}
			if !repeated[d] {
				sum += size
			}
		}
		return true, nil
	})
	return sum, errors.Join(err, refs.close())
}

// listHeld yields the manifests of g and the linked blobs that they reference, with their sizes.
func (g *repoGraph) listHeld() iter.Seq2[rawDigest, int64] {
	return func(yield func(rawDigest, int64) bool) {
		for i := range g.manifests {
			g.countNewImageBytes(&g.manifests[i])
			if !yield(g.manifests[i].digest, g.manifests[i].size) {
				return
			}
		}
		for _, b := range g.blobs {
			if b.isCounted && !yield(b.digest, b.size) {
				return
			}
		}
	}
}

// referenceIndex searches the references to digests in all repositories. Its searches share one iterator,
// which costs several times as much to create as to position.
type referenceIndex struct {
	r  pebble.Reader
	it *pebble.Iterator // nil before the first search
}

func (x *referenceIndex) close() error {
	if x.it == nil {
		return nil
	}
	return x.it.Close()
}

// seekFirst positions x.it on the first reference to d, and reports whether there is one. prefix is what
// precedes the repository in the keys of these references.
func (x *referenceIndex) seekFirst(d rawDigest) (prefix []byte, found bool, err error) {
	prefix = referenceKey(d, "", "")
	prefix = prefix[:len(prefix)-1]
	if x.it != nil {
		x.it.SetBounds(prefix, prefixEnd(prefix))
	} else if x.it, err = newPrefixIter(x.r, prefix); err != nil {
		return nil, false, err
	}
	found = x.it.First()
	return prefix, found, x.it.Error()
}

// findHolder returns the first repository that match accepts and in which d adds to Space.Bytes, with the
// size of d there. It returns "" if there is none. It costs one seek for each repository that it passes.
func (x *referenceIndex) findHolder(d rawDigest, match func(repo string) bool) (repo string, size int64, err error) {
	prefix, found, err := x.seekFirst(d)
	if err != nil {
		return "", 0, err
	}
	for ; found; found = x.it.SeekGE(prefixEnd(referenceKey(d, repo, ""))) {
		name, _, _ := bytes.Cut(x.it.Key()[len(prefix):], []byte{0})
		repo = string(name)
		if !match(repo) {
			continue
		}
		if size, err := storedSize(x.r, repo, d); size > 0 || err != nil {
			return repo, size, err
		}
	}
	return "", 0, x.it.Error()
}

// digestChange says how a batch touches the records of one digest in one repository.
type digestChange struct {
	writesRecord  bool // the link or the manifest itself is set or deleted
	addsReference bool
	lastRemoved   string // the greatest manifest whose reference is removed; "" if there is none
}

// meteredChanges collects the changes of a batch, by repository.
type meteredChanges map[string]*repoChanges

type repoChanges struct {
	meters  []*Meter // those that match the repository
	digests map[rawDigest]digestChange
}

// record notes a write of key, if that can change Space.Bytes of a metered repository.
func (c *meteredChanges) record(meters []*Meter, key []byte, isSet bool) {
	repo, d, manifest := parseCountedKey(key)
	if d == nil {
		return
	}
	changes := (*c)[string(repo)]
	if changes == nil {
		changes = c.addRepo(meters, string(repo))
	}
	if len(changes.meters) == 0 {
		return
	}
	change := changes.digests[rawDigest(d)]
	switch {
	case manifest == nil:
		change.writesRecord = true
	case isSet:
		change.addsReference = true
	default:
		change.lastRemoved = max(change.lastRemoved, string(manifest))
	}
	changes.digests[rawDigest(d)] = change
}

func (c *meteredChanges) addRepo(meters []*Meter, repo string) *repoChanges {
	changes := &repoChanges{digests: map[rawDigest]digestChange{}}
	for _, m := range meters {
		if m.match(repo) {
			changes.meters = append(changes.meters, m)
		}
	}
	if *c == nil {
		*c = meteredChanges{}
	}
	(*c)[repo] = changes
	return changes
}

// parseCountedKey splits the key of a link, a manifest or a reference. For any other key below keyRepo or
// keyDigest, d is nil. For a reference, manifest is the manifest that references d; otherwise it is nil.
func parseCountedKey(key []byte) (repo, d, manifest []byte) {
	if key[0] == keyRepo {
		repo, rest, _ := bytes.Cut(key[1:], []byte{0})
		if len(rest) > 1 && (rest[0] == kindLink || rest[0] == kindManifest) {
			return repo, rest[1:], nil
		}
		return nil, nil, nil
	}
	end := 1 + rawDigestLen(key[1:])
	if len(key) <= end || key[end] != kindManifest {
		return nil, nil, nil
	}
	repo, manifest, _ = bytes.Cut(key[end+1:], []byte{0})
	return repo, key[1:end], manifest
}

// sharedBlobs holds some blobs that a manifest of their repository references. Successive images share
// most layers, and a further reference to one of these needs no read.
type sharedBlobs map[repoDigest]bool

// maxSharedBlobs limits sharedBlobs, which is emptied when it is full.
const maxSharedBlobs = 4096

// recordAndCheckShared updates the set of blobs that are known to be referenced. It reports whether c only
// adds a reference to a blob that was already in the set, which leaves the repository's size unchanged.
func (s sharedBlobs) recordAndCheckShared(blob repoDigest, c digestChange) bool {
	if c != (digestChange{addsReference: true}) {
		delete(s, blob)
		return false
	}
	if s[blob] {
		return true
	}
	if len(s) == maxSharedBlobs {
		clear(s)
	}
	s[blob] = true
	return false
}

// newManifestSizes holds the sizes of the manifests that a batch stores and their repositories lacked. The
// rules have already looked them up, so the meters need not.
type newManifestSizes map[repoDigest]int64

// record notes that a manifest is stored. wasStored reports whether the database or the batch had it.
func (s *newManifestSizes) record(manifest repoDigest, size int64, wasStored bool) {
	if wasStored {
		delete(*s, manifest)
		return
	}
	if *s == nil {
		*s = newManifestSizes{}
	}
	(*s)[manifest] = size
}

// holding is the size that one digest adds to Space.Bytes of a repository, before and after a batch.
type holding struct {
	repo          string
	before, after int64
}

// meteredDigest is a digest as one meter counts it.
type meteredDigest struct {
	meter  *Meter
	digest rawDigest
}

// addToMeters adds to each meter its growth between the states before and after a batch.
func (c meteredChanges) addToMeters(before, after pebble.Reader, shared sharedBlobs, added newManifestSizes) (err error) {
	refs := referenceIndex{r: before}
	defer func() { err = errors.Join(err, refs.close()) }()
	// A batch can change a digest in several repositories of a meter, so these changes are combined.
	changed := map[meteredDigest][]holding{}
	isUsed := map[rawDigest]bool{}
	for repo, changes := range c {
		for d, change := range changes.digests {
			if shared.recordAndCheckShared(repoDigest{repo, d}, change) {
				continue
			}
			h, wasUsed, err := change.measure(&refs, after, repo, d, added)
			if err != nil {
				return err
			}
			if h.before == h.after {
				continue
			}
			if wasUsed {
				isUsed[d] = true
			}
			for _, m := range changes.meters {
				changed[meteredDigest{m, d}] = append(changed[meteredDigest{m, d}], h)
			}
		}
	}
	growth := map[*Meter]int64{} // added at once, so that no reader sees half a batch
	for at, holdings := range changed {
		if isUsed[at.digest] {
			repo, size, err := refs.findHolder(at.digest, func(repo string) bool {
				return at.meter.match(repo) && !slices.ContainsFunc(holdings, func(h holding) bool { return h.repo == repo })
			})
			if err != nil {
				return err
			}
			holdings = append(holdings, holding{repo, size, size})
		}
		growth[at.meter] += combineHoldings(holdings)
	}
	for m, n := range growth {
		m.bytes.Add(n)
	}
	return nil
}

// combineHoldings returns the growth of a digest that counts in the first repository that holds it.
func combineHoldings(holdings []holding) int64 {
	slices.SortFunc(holdings, func(a, b holding) int { return strings.Compare(a.repo, b.repo) })
	var before, after int64
	for _, h := range holdings {
		before = cmp.Or(before, h.before)
		after = cmp.Or(after, h.after)
	}
	return after - before
}

// measure returns what d adds to Space.Bytes of repo before and after the change. A digest counts while it is
// stored and referenced, and every manifest references itself. wasUsed is false only if no repository
// referenced d before. Then, as for most uploads and new manifests, one seek suffices.
func (c digestChange) measure(before *referenceIndex, after pebble.Reader, repo string, d rawDigest, added newManifestSizes) (h holding, wasUsed bool, err error) {
	h.repo = repo
	wasUsed = true
	if c.lastRemoved == "" { // among removals, this seek would step over many deleted keys
		_, wasUsed, err = before.seekFirst(d)
	}
	wasReferenced := false
	if wasUsed && err == nil {
		wasReferenced, err = c.hasReference(before.r, repo, d)
	}
	isReferenced := wasReferenced || c.addsReference
	if err == nil && c.lastRemoved != "" {
		isReferenced, err = c.hasReference(after, repo, d)
	}
	if err != nil || (wasReferenced == isReferenced && !c.writesRecord) {
		return h, wasUsed, err
	}
	if wasReferenced {
		h.before, err = storedSize(before.r, repo, d)
	}
	// A deletion of the new manifest in the same batch would have set lastRemoved.
	if size, isNew := added[repoDigest{repo, d}]; isNew && c.lastRemoved == "" {
		h.after = size
	} else if isReferenced && err == nil {
		h.after, err = storedSize(after, repo, d)
	}
	return h, wasUsed, err
}

// hasReference reports whether a manifest of repo references d. It first searches the keys after the last
// removed reference, to avoid stepping over deleted keys.
func (c digestChange) hasReference(r pebble.Reader, repo string, d rawDigest) (bool, error) {
	references := referenceKey(d, repo, "")
	if c.lastRemoved != "" && c.lastRemoved != string(d) { // a deleted manifest seldom has further references
		if found, err := hasKeyAfter(r, references, c.lastRemoved); found || err != nil {
			return found, err
		}
	}
	return hasKeyWithPrefix(r, references)
}

// storedSize returns the size of the manifest or the linked blob d, or 0 if repo has neither.
func storedSize(r pebble.Reader, repo string, d rawDigest) (size int64, err error) {
	readSize := func(v []byte) error { // both records begin with the size
		f := recordReader{b: v}
		size = f.readInt()
		return f.err()
	}
	isManifest, err := get(r, repoKey(repo, kindManifest, string(d)), readSize)
	if !isManifest && err == nil {
		_, err = get(r, repoKey(repo, kindLink, string(d)), readSize)
	}
	return size, err
}
