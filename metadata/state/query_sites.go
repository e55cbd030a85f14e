package state

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// UnlistedSitePrefix begins the keys of the site records that are too large to be read together. They sort last.
const UnlistedSitePrefix = "~"

// SiteRecordKeys returns the keys of the site records that begin with prefix, in order.
func (s *State) SiteRecordKeys(prefix string) (keys []string, err error) {
	db, err := s.acquireDB()
	if err != nil {
		return nil, err
	}
	defer s.mu.RUnlock()

	err = scanPrefix(db, siteKey(prefix), func(rest, _ []byte) (bool, error) {
		keys = append(keys, prefix+string(rest))
		return true, nil
	})
	return keys, err
}

// SiteRecords returns those of the site records with the given keys that exist. If keys is nil, it returns all that
// precede UnlistedSitePrefix.
func (s *State) SiteRecords(keys []string) (records []Setting, err error) {
	db, err := s.acquireDB()
	if err != nil {
		return nil, err
	}
	defer s.mu.RUnlock()
	add := func(key string, v []byte) error {
		one, err := decodeSetting(v)
		records = append(records, Setting{Key: key, Value: one.value, Revision: one.revision})
		return err
	}
	if keys == nil {
		err = scanPrefix(db, siteKey(""), func(key, v []byte) (bool, error) {
			if bytes.HasPrefix(key, []byte(UnlistedSitePrefix)) {
				return false, nil
			}
			return true, add(string(key), v)
		})
		return records, err
	}
	for _, key := range keys {
		if _, err := get(db, siteKey(key), func(v []byte) error { return add(key, v) }); err != nil {
			return nil, err
		}
	}
	return records, nil
}

// TagView reads tags, attachments and settings as of one log entry, so that a result never holds half
// of a change.
type TagView struct {
	Index uint64 // of that entry

	snapshot     *pebble.Snapshot
	historyStart int64
	// replayed replaces the stacks of a state that has none yet. It is nil until it is needed.
	replayed *replayedHistory
}

// ViewTags calls fn with a view that is valid until fn returns. fn must not call the State.
func (s *State) ViewTags(fn func(*TagView) error) error {
	db, err := s.acquireDB()
	if err != nil {
		return err
	}
	defer s.mu.RUnlock()
	v := &TagView{snapshot: db.NewSnapshot()}
	defer v.snapshot.Close()
	if v.historyStart, err = readHistoryStart(v.snapshot); err != nil {
		return err
	}
	if _, err := get(v.snapshot, []byte{keyProgress}, func(value []byte) error {
		p, err := decodeProgress(value)
		v.Index = p.index
		return err
	}); err != nil {
		return err
	}
	return fn(v)
}

// Settings returns the settings whose keys start with prefix, in key order.
func (v *TagView) Settings(prefix string) ([]Setting, error) { return listSettings(v.snapshot, prefix) }

// Tags returns the tags of repo that start with prefix and that match accepts, in byte order.
func (v *TagView) Tags(repo, prefix string, match func(tag string) bool) (tags []TagDetails, err error) {
	err = scanPrefix(v.snapshot, repoKey(repo, kindTag, prefix), func(rest, d []byte) (bool, error) {
		tag := prefix + string(rest)
		if !match(tag) {
			return true, nil
		}
		_, err := get(v.snapshot, repoKey(repo, kindManifestTag, string(d), tag), func(stamp []byte) error {
			details, err := decodeTagDetails(tag, d, stamp, v.historyStart)
			tags = append(tags, details)
			return err
		})
		return true, err
	})
	return tags, err
}

// Tag returns the details of a tag, or the zero value if it does not exist.
func (v *TagView) Tag(repo, tag string) (TagDetails, error) {
	return getTagDetails(v.snapshot, repo, tag, v.historyStart)
}

// maxTagLookups is the number of tags from which EachTag reads the whole repository in sequence. That costs a tenth
// for each tag.
const maxTagLookups = 2000

// EachTag is Tags for callers that need no order, and keep few of the tags.
func (v *TagView) EachTag(repo, prefix string, match func(tag string) bool, fn func(TagDetails) error) error {
	matches := 0
	err := scanPrefix(v.snapshot, repoKey(repo, kindTag, prefix), func(rest, _ []byte) (bool, error) {
		if match(prefix + string(rest)) {
			matches++
		}
		return matches < maxTagLookups, nil
	})
	if err != nil || matches == 0 {
		return err
	}

	if matches < maxTagLookups {
		tags, err := v.Tags(repo, prefix, match)
		for i := 0; i < len(tags) && err == nil; i++ {
			err = fn(tags[i])
		}
		return err
	}

	return scanPrefix(v.snapshot, repoKey(repo, kindManifestTag), func(rest, stamp []byte) (bool, error) {
		n := rawDigestLen(rest)
		if n == 0 {
			return false, ErrRecord
		}

		tag := string(rest[n:])
		if !strings.HasPrefix(tag, prefix) || !match(tag) {
			return true, nil
		}

		details, err := decodeTagDetails(tag, rest[:n], stamp, v.historyStart)
		if err != nil {
			return false, err
		}
		return true, fn(details)
	})
}

// Attached is a manifest that is attached to an image.
type Attached struct {
	Digest digest.Digest
	Tag    string // such as sha256-HEX.sig; empty for a referrer
}

// Attachments returns what is attached to the image d, to its children and to these attachments, in
// an order that depends only on the content. It fails for an image of more than maxImageManifests.
func (v *TagView) Attachments(repo string, d digest.Digest) (all []Attached, err error) {
	return v.SelectAttachments(repo, d, nil)
}

// SelectAttachments is like Attachments, but omits those that selects refuses, with what is attached to them. The
// body is empty for a manifest that is stored as a blob, and is valid only during the call. nil selects all.
func (v *TagView) SelectAttachments(repo string, d digest.Digest, selects func(tag string, body []byte) bool) (all []Attached, err error) {
	first, ok := parseDigest(string(d))
	if !ok {
		return nil, oci.ErrDigestInvalid
	}
	seen := map[rawDigest]bool{first: true}
	for queue := []rawDigest{first}; len(queue) > 0; queue = queue[1:] {
		next, err := v.listChildren(repo, queue[0])
		if err != nil {
			return nil, err
		}
		attached, err := v.listAttached(repo, queue[0])
		if err != nil {
			return nil, err
		}
		for _, a := range attached {
			m, _ := parseDigest(string(a.Digest))
			isSelected := selects == nil
			if !isSelected {
				if _, err := get(v.snapshot, repoKey(repo, kindManifest, string(m)), func(record []byte) error {
					manifest, err := decodeManifest(record)
					isSelected = err == nil && selects(a.Tag, manifest.body)
					return err
				}); err != nil {
					return nil, err
				}
			}
			if isSelected {
				all = append(all, a)
				next = append(next, m)
			}
		}
		for _, m := range next {
			if !seen[m] {
				seen[m] = true
				queue = append(queue, m)
			}
		}
		if len(seen) > maxImageManifests {
			return nil, oci.ErrDenied.Because("%s@%s has more than %d manifests and attachments", repo, d, maxImageManifests)
		}
	}
	return all, nil
}

// AbsentParts returns what the image d may lack and repo does lack, in an order that depends only on the
// content: entries of its indexes, and non-distributable layers. It omits the layers of manifests that are
// stored as blobs, and the platforms in those and in nested indexes.
func (v *TagView) AbsentParts(repo string, d digest.Digest) (children, layers []digest.Digest, platforms []v1.Platform, err error) {
	root := d
	seen := map[digest.Digest]bool{}
	for queue := []digest.Digest{d}; len(queue) > 0 && len(seen) <= maxImageManifests; queue = queue[1:] {
		d = queue[0]
		if seen[d] {
			continue
		}
		seen[d] = true
		id, _ := parseDigest(string(d))
		var entries, foreign []digest.Digest
		isStored, err := get(v.snapshot, repoKey(repo, kindManifest, string(id)), func(record []byte) (err error) {
			entries, foreign, err = decodeOptionalParts(d, record)
			return err
		})
		if err == nil && isStored {
			layers, err = v.appendUnlinked(layers, repo, foreign...)
		} else if err == nil {
			children, err = v.appendUnlinked(children, repo, d) // a build cache lists blobs
		}
		if err != nil {
			return nil, nil, nil, err
		}
		queue = append(queue, entries...)
	}
	if len(children) > 0 {
		platforms, err = v.readPlatforms(repo, root, children)
	}
	return children, layers, platforms, err
}

// readPlatforms returns the platforms under which a stored index lists the children.
func (v *TagView) readPlatforms(repo string, index digest.Digest, children []digest.Digest) (platforms []v1.Platform, _ error) {
	id, _ := parseDigest(string(index))
	_, err := get(v.snapshot, repoKey(repo, kindManifest, string(id)), func(record []byte) error {
		m, err := decodeManifest(record)
		if err != nil {
			return err
		}
		var parsed v1.Index                 // oci.ParseManifest drops the platforms
		_ = json.Unmarshal(m.body, &parsed) // an index that is stored as a blob has no body here
		for _, child := range parsed.Manifests {
			if child.Platform != nil && slices.Contains(children, child.Digest) {
				platforms = append(platforms, *child.Platform)
			}
		}
		return nil
	})
	return platforms, err
}

// decodeOptionalParts returns the entries of a stored index, or the non-distributable layers of a stored image.
func decodeOptionalParts(d digest.Digest, record []byte) (entries, foreign []digest.Digest, _ error) {
	m, err := decodeManifest(record)
	switch {
	case err != nil:
	case oci.IsIndexType(m.mediaType):
		var refs manifestRefs
		refs, err = decodeManifestRefs(m.refs)
		for _, ref := range refs.refs {
			entries = append(entries, formatDigest([]byte(ref)))
		}
	case bytes.Contains(m.body, []byte(".foreign.")), bytes.Contains(m.body, []byte(".nondistributable.")): // spares most images the parser
		parsed, _ := oci.ParseManifest(m.mediaType, d, m.body) // it was validated before it was stored
		for _, layer := range parsed.Optional {
			foreign = append(foreign, layer.Digest)
		}
	}
	return entries, foreign, err
}

func (v *TagView) appendUnlinked(list []digest.Digest, repo string, ds ...digest.Digest) ([]digest.Digest, error) {
	for _, d := range ds {
		id, _ := parseDigest(string(d))
		if isLinked, err := get(v.snapshot, repoKey(repo, kindLink, string(id)), nil); err != nil {
			return nil, err
		} else if !isLinked {
			list = append(list, d)
		}
	}
	return list, nil
}

func (v *TagView) listChildren(repo string, m rawDigest) (children []rawDigest, err error) {
	manifest, ok, err := getManifestInfo(v.snapshot, repo, m)
	if err != nil || !ok {
		return nil, err
	}
	for _, ref := range manifest.refs {
		if isStored, err := get(v.snapshot, repoKey(repo, kindManifest, string(ref)), nil); err != nil {
			return nil, err
		} else if isStored {
			children = append(children, ref)
		}
	}
	return children, nil
}

func (v *TagView) listAttached(repo string, m rawDigest) (attached []Attached, err error) {
	for _, tag := range oci.AttachmentTags(formatDigest([]byte(m))) {
		if _, err := get(v.snapshot, repoKey(repo, kindTag, tag), func(d []byte) error {
			attached = append(attached, Attached{Digest: formatDigest(d), Tag: tag})
			return nil
		}); err != nil {
			return nil, err
		}
	}
	err = scanPrefix(v.snapshot, repoKey(repo, kindReferrer, string(m)), func(d, _ []byte) (bool, error) {
		attached = append(attached, Attached{Digest: formatDigest(d)})
		return len(attached) <= maxImageManifests, nil
	})
	return attached, err
}
