package state

import (
	"bytes"
	"context"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// Meter is the sum of Space.Bytes over a set of repositories. It scans them once, and then follows
// each commit at a cost that depends only on the commit.
type Meter struct {
	state *State
	match func(repo string) bool

	bytes     atomic.Int64
	isCounted atomic.Bool // bytes includes the result of the scan
	isClosed  bool        // guarded by spaceTracker.mu
}

// NewMeter returns a meter for the repositories that match accepts. match must be quick, must always
// give the same answers, and must not call the State.
func (s *State) NewMeter(match func(repo string) bool) *Meter { return &Meter{state: s, match: match} }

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

// scanAndSubscribe measures the matching repositories in a snapshot, and registers m for updates. Commits
// during the scan already add to m.bytes.
func (m *Meter) scanAndSubscribe(ctx context.Context) error {
	t := &m.state.space
	return m.state.viewBetweenCommits(func() {
		if m.bytes.Store(0); !m.isClosed {
			t.meters, t.shared = append(t.meters, m), sharedBlobs{} // removals were not followed for all repositories
		}
	}, func(r pebble.Reader) error {
		err := eachRepository(r, func(repo string) error {
			if !m.match(repo) {
				return ctx.Err()
			}
			space, _, err := measureRepo(ctx, r, repo)
			m.bytes.Add(space.Bytes)
			return err
		})
		t.mu.Lock()
		defer t.mu.Unlock()
		if err != nil {
			t.stopFollowing(m)
		}
		m.isCounted.Store(t.isFollowing(m)) // a reset during the scan has dropped some commits
		return err
	})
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

// addToMeters adds the growth of each repository between the states before and after a batch.
func (c meteredChanges) addToMeters(before, after pebble.Reader, shared sharedBlobs, added newManifestSizes) error {
	for repo, changes := range c {
		var growth int64
		for d, change := range changes.digests {
			if shared.recordAndCheckShared(repoDigest{repo, d}, change) {
				continue
			}
			n, err := change.measureGrowth(before, after, repo, d, added)
			if err != nil {
				return err
			}
			growth += n
		}
		for _, m := range changes.meters {
			m.bytes.Add(growth)
		}
	}
	return nil
}

// measureGrowth returns how many bytes the change adds to Space.Bytes. A digest counts while it is stored and
// referenced, and every manifest references itself. An upload or a shared layer costs one seek.
func (c digestChange) measureGrowth(before, after pebble.Reader, repo string, d rawDigest, added newManifestSizes) (n int64, err error) {
	// A deletion in the same batch would have set lastRemoved, so before can have d only as a blob.
	if size, isNew := added[repoDigest{repo, d}]; isNew && c.lastRemoved == "" {
		if isLinked, err := get(before, repoKey(repo, kindLink, string(d)), nil); !isLinked || err != nil {
			return size, err
		}
	}
	wasReferenced, err := c.hasReference(before, repo, d)
	isReferenced := wasReferenced || c.addsReference
	if err == nil && c.lastRemoved != "" {
		isReferenced, err = c.hasReference(after, repo, d)
	}
	if err != nil || wasReferenced == isReferenced && !c.writesRecord {
		return 0, err
	}
	var oldSize, newSize int64
	if wasReferenced {
		oldSize, err = storedSize(before, repo, d)
	}
	if isReferenced && err == nil {
		newSize, err = storedSize(after, repo, d)
	}
	return newSize - oldSize, err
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
