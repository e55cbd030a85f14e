package state

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Queries read the local replica, which may lag behind the leader. An invalid name or digest is
// treated as not found.

const (
	// LinkAge is the age at which an unused blob link may expire. At half this age HEAD stops
	// reporting the blob, so that clients upload it again in time.
	LinkAge = 24 * time.Hour

	// defaultPageSize applies when the client gives no page size, and maxPageSize caps the size that
	// it gives.
	defaultPageSize = 1_000
	maxPageSize     = 10_000
	// maxPageBytes also ends a page: clients accept an index of at most 4 MiB, and a full page of
	// the largest annotations would take gigabytes.
	maxPageBytes = 3 << 20
)

// Manifest returns a manifest by digest. A manifest whose body is lost is reported as not found. The caller must not
// modify the body.
func (s *State) Manifest(repo string, d digest.Digest) (m Manifest, ok bool, err error) {
	key, ok := repoDigestKey(repo, kindManifest, d)
	if !ok {
		return m, false, nil
	}
	db, err := s.acquireDB()
	if err != nil {
		return m, false, err
	}
	defer s.mu.RUnlock()

	entry := manifestEntryPrefix + string(d)
	cached, ok, generation := s.readCache.get(repo, entry)
	if ok {
		return *cached.manifest, true, nil
	}

	lost := false
	ok, err = get(db, key, func(v []byte) error {
		r, err := decodeManifest(v)
		if err == nil && !r.inline {
			id, _ := parseDigest(string(d))
			lost, err = isLost(db, id)
		}
		m = Manifest{Digest: d, MediaType: r.mediaType, Size: r.size}
		if r.inline {
			m.Body = append(make([]byte, 0, len(r.body)), r.body...)
		}
		return err
	})
	if err != nil {
		return Manifest{}, false, fmt.Errorf("read manifest: %w", err)
	}
	if lost {
		return Manifest{}, false, nil
	}
	if m.Body != nil {
		s.readCache.put(repo, entry, cachedRead{manifest: new(m)}, generation)
	}
	return m, ok, nil
}

// IsStaleAfter reports whether a manifest is past its retention, in a repository that keeps untagged
// manifests for keep. See Manifest.Stale.
func (s *State) IsStaleAfter(repo string, d digest.Digest, keep time.Duration) (bool, error) {
	if keep == 0 {
		return false, nil
	}
	id, ok := parseDigest(string(d))
	if !ok {
		return false, nil
	}
	db, err := s.acquireDB()
	if err != nil {
		return false, err
	}
	defer s.mu.RUnlock()
	f := retentionCheck{r: db, repo: repo, cutoff: s.Now().Add(-keep).UnixNano(), budget: maxRetentionChecks}
	stale, err := f.isStale(id)
	if err != nil {
		return false, fmt.Errorf("read age of manifest: %w", err)
	}
	return stale, nil
}

// resolveTag returns the digest of the manifest that a tag points to.
func (s *State) resolveTag(repo, tag string) (d digest.Digest, ok bool, err error) {
	db, err := s.acquireDB()
	if err != nil {
		return "", false, err
	}
	defer s.mu.RUnlock()
	return readTagDigest(db, repo, tag)
}

// ResolveName returns the manifest that tag names, or without a tag d if repo has that manifest, or else "".
func (s *State) ResolveName(repo, tag string, d digest.Digest) (digest.Digest, error) {
	db, err := s.acquireDB()
	if err != nil {
		return "", err
	}
	defer s.mu.RUnlock()
	return resolveName(db, repo, tag, d)
}

func resolveName(db pebble.Reader, repo, tag string, d digest.Digest) (digest.Digest, error) {
	if tag != "" {
		tagged, _, err := readTagDigest(db, repo, tag)
		return tagged, err
	}

	id, isValid := parseDigest(string(d))
	if !isValid {
		return "", nil
	}
	if exists, err := get(db, repoKey(repo, kindManifest, string(id)), nil); !exists || err != nil {
		return "", err
	}
	return d, nil
}

func readTagDigest(db pebble.Reader, repo, tag string) (d digest.Digest, ok bool, err error) {
	ok, err = get(db, repoKey(repo, kindTag, tag), func(v []byte) error {
		d = formatDigest(v)
		if d == "" {
			return ErrRecord
		}
		return nil
	})
	if err != nil {
		return "", false, fmt.Errorf("read tag: %w", err)
	}
	return d, ok, nil
}

// Tagged returns the manifest that a tag points to. It retries if the tag moves and its old manifest
// is deleted between the two reads.
func (s *State) Tagged(repo, tag string) (m Manifest, ok bool, err error) {
	cached, ok, generation := s.readCache.get(repo, tag)
	if ok && cached.manifest != nil {
		return *cached.manifest, true, nil
	}
	var last digest.Digest
	for {
		d, ok, err := s.resolveTag(repo, tag)
		if !ok || err != nil || d == last {
			return Manifest{}, false, err
		}
		m, ok, err := s.Manifest(repo, d)
		if ok && err == nil && m.Body != nil {
			s.readCache.put(repo, tag, cachedRead{manifest: &m}, generation)
		}
		if ok || err != nil {
			return m, ok, err
		}
		last = d
	}
}

// Blob returns the link from repo to a blob. A lost blob is reported as not found.
func (s *State) Blob(repo string, d digest.Digest) (b Blob, ok bool, err error) {
	id, ok := parseDigest(string(d))
	if !ok {
		return b, false, nil
	}
	db, err := s.acquireDB()
	if err != nil {
		return b, false, err
	}
	defer s.mu.RUnlock()
	l, ok, err := s.readUsableLink(db, repo, d, id)
	b.Size = l.size
	if ok && err == nil && s.Now().Sub(time.Unix(0, l.lastUsed)) > s.linkAge/2 {
		var used bool
		used, err = hasKeyWithPrefix(db, referenceKey(id, repo, ""))
		b.Stale = !used
	}
	if err != nil {
		return Blob{}, false, fmt.Errorf("read link: %w", err)
	}
	return b, ok, nil
}

// readUsableLink returns the link from repo to the blob d, whose raw form is id, unless the blob is lost.
func (s *State) readUsableLink(db pebble.Reader, repo string, d digest.Digest, id rawDigest) (l linkRecord, ok bool, err error) {
	cached, ok, generation := s.readCache.get(repo, string(d))
	if ok {
		return cached.link, true, nil
	}
	ok, err = get(db, repoKey(repo, kindLink, string(id)), func(v []byte) (err error) {
		l, err = decodeLink(v)
		return err
	})
	if !ok || err != nil {
		return linkRecord{}, false, err
	}
	if lost, err := isLost(db, id); lost || err != nil {
		return linkRecord{}, false, err
	}
	s.readCache.put(repo, string(d), cachedRead{link: l}, generation)
	return l, true, nil
}

// TagsOn lists the tags that point to a manifest.
func (s *State) TagsOn(repo string, d digest.Digest) (tags []string, err error) {
	id, ok := parseDigest(string(d))
	if !ok {
		return nil, nil
	}
	db, err := s.acquireDB()
	if err != nil {
		return nil, err
	}
	defer s.mu.RUnlock()
	return listManifestTags(db, repo, id)
}

// Linking lists the repositories that link d.
func (s *State) Linking(d digest.Digest, p Page) (repos []string, err error) {
	id, ok := parseDigest(string(d))
	if !ok {
		return nil, nil
	}
	repos, _, err = listPage(s, linkIndexKey(id, ""), p.Last, pageLimit(p), func(repo, _ []byte) (string, bool, error) {
		return string(repo), true, nil
	})
	return repos, err
}

// RepoKnown reports whether a repository exists, that is, has any link, manifest or tag.
func (s *State) RepoKnown(repo string) (bool, error) {
	db, err := s.acquireDB()
	if err != nil {
		return false, err
	}
	defer s.mu.RUnlock()
	// Every missing child of an index leads here. The search stops at the repository's first record,
	// which may be that large index, and with the race detector Pebble copies it each time.
	_, ok, generation := s.readCache.get(repo, repoExistsEntry)
	if ok {
		return true, nil
	}
	if ok, err = hasKeyWithPrefix(db, repoPrefix(repo)); err != nil {
		return false, fmt.Errorf("read repository: %w", err)
	}
	if ok {
		s.readCache.put(repo, repoExistsEntry, cachedRead{}, generation)
	}
	return ok, nil
}

// pageLimit returns the page size for p, with the default and the maximum applied.
func pageLimit(p Page) int {
	if p.N < 0 {
		return defaultPageSize
	}
	return min(p.N, maxPageSize)
}

// Tags lists the tags of a repository in byte order.
func (s *State) Tags(repo string, p Page) (items []string, more bool, err error) {
	prefix := repoKey(repo, kindTag)
	items, more, err = listPage(s, prefix, p.Last, pageLimit(p), func(tag, _ []byte) (string, bool, error) {
		return string(tag), true, nil
	})
	if err != nil {
		return nil, false, fmt.Errorf("list tags: %w", err)
	}
	return items, more, nil
}

// Referrers lists the manifests of repo that have the given subject, in digest order. A non-empty
// artifactType filters the list. A filtered scan can be long, so it stops when ctx ends.
func (s *State) Referrers(ctx context.Context, repo string, subject digest.Digest, artifactType string, p Page) (items []v1.Descriptor, more bool, err error) {
	id, ok := parseDigest(string(subject))
	last := rawDigest("")
	lastOK := true
	if p.Last != "" {
		last, lastOK = parseDigest(p.Last)
	}
	if !ok || !lastOK {
		return nil, false, oci.ErrDigestInvalid
	}
	prefix := repoKey(repo, kindReferrer, string(id))
	items, more, err = listPage(s, prefix, string(last), pageLimit(p), func(d, v []byte) (v1.Descriptor, bool, error) {
		f := recordReader{b: v}
		if artifactType != "" && string(f.readBytes()) != artifactType {
			return v1.Descriptor{}, false, cmp.Or(f.err(), ctx.Err())
		}
		r, err := decodeReferrer(v)
		return v1.Descriptor{
			MediaType: r.mediaType, Digest: formatDigest(d), Size: r.size,
			ArtifactType: r.artifactType, Annotations: r.annotations,
		}, true, err
	})
	if err != nil {
		return nil, false, fmt.Errorf("list referrers: %w", err)
	}
	return items, more, nil
}

// listPage returns one page from the keys that start with prefix and whose suffix sorts after last.
// The page has at most n items and about maxPageBytes of values. decodeItem converts a record to an
// item, or returns false to skip it.
func listPage[T any](s *State, prefix []byte, last string, n int, decodeItem func(rest, value []byte) (T, bool, error)) (items []T, more bool, err error) {
	items = []T{}
	if n == 0 {
		return items, false, nil
	}
	db, err := s.acquireDB()
	if err != nil {
		return nil, false, err
	}
	defer s.mu.RUnlock()
	from := prefix
	if last != "" {
		from = append(append(bytes.Clone(prefix), last...), 0)
	}
	it, err := db.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: prefixEnd(prefix)})
	if err != nil {
		return nil, false, err
	}
	size := 0
	for ok := it.First(); ok && err == nil && !more; ok = it.Next() {
		var v []byte
		if v, err = it.ValueAndErr(); err != nil {
			break
		}
		one, wanted, itemErr := decodeItem(it.Key()[len(prefix):], v)
		switch {
		case itemErr != nil:
			err = itemErr
		case !wanted:
		case len(items) == n, size > maxPageBytes:
			more = true
		default:
			items = append(items, one)
			size += len(v)
		}
	}
	return items, more, errors.Join(err, it.Close())
}

// Settings returns the settings whose keys start with prefix, in key order.
func (s *State) Settings(prefix string) (all []Setting, err error) {
	db, err := s.acquireDB()
	if err != nil {
		return nil, err
	}
	defer s.mu.RUnlock()
	return listSettings(db, prefix)
}

// SettingValue returns the value of one setting, or nil if there is none.
func (s *State) SettingValue(key string) ([]byte, error) {
	db, err := s.acquireDB()
	if err != nil {
		return nil, err
	}
	defer s.mu.RUnlock()
	one, _, err := getSetting(db, key)
	return one.value, err
}

func listSettings(r pebble.Reader, prefix string) (all []Setting, err error) {
	err = scanPrefix(r, settingKey(prefix), func(rest, v []byte) (bool, error) {
		one, err := decodeSetting(v)
		all = append(all, Setting{Key: prefix + string(rest), Value: one.value, Revision: one.revision})
		return true, err
	})
	return all, err
}
