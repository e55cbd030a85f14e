package state

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// SettingsMark returns the mark of the view's settings.
func (v *TagView) SettingsMark() (SettingsMark, error) { return computeSettingsMark(v.snapshot) }

// TagsByImage returns all tags of repo, sorted by digest and then by name. It reads sequentially, and
// so is much faster than Tags for a whole repository.
func (v *TagView) TagsByImage(repo string) (tags []TagDetails, err error) {
	err = scanPrefix(v.snapshot, repoKey(repo, kindManifestTag), func(rest, stamp []byte) (bool, error) {
		n := rawDigestLen(rest)
		if n == 0 {
			return false, ErrRecord
		}
		details, err := decodeTagDetails(string(rest[n:]), rest[:n], stamp, v.historyStart)
		tags = append(tags, details)
		return true, err
	})
	return tags, err
}

// ResolveDigest returns the only manifest of repo whose digest starts with prefix.
func (v *TagView) ResolveDigest(repo, prefix string) (digest.Digest, error) {
	d, err := resolveDigestPrefix(v.snapshot, repo, prefix)
	return formatDigest([]byte(d)), err
}

// HasRepository reports whether repo has a manifest or a blob.
func (v *TagView) HasRepository(repo string) (bool, error) {
	return hasKeyWithPrefix(v.snapshot, repoPrefix(repo))
}

// HasManifest reports whether repo has the manifest d.
func (v *TagView) HasManifest(repo string, d digest.Digest) (bool, error) {
	id, _ := parseDigest(string(d))
	return get(v.snapshot, repoKey(repo, kindManifest, string(id)), nil)
}

// Manifests returns the digests of all manifests of repo, in byte order.
func (v *TagView) Manifests(repo string) (all []digest.Digest, err error) {
	err = scanPrefix(v.snapshot, repoKey(repo, kindManifest), func(d, _ []byte) (bool, error) {
		all = append(all, formatDigest(d))
		return true, nil
	})
	return all, err
}

// Holders are the ties that keep a manifest in its repository. Each manifest in them is stored.
type Holders struct {
	Tags    []TagDetails
	Parents []digest.Digest // indexes that list it
	Subject digest.Digest   // the manifest that it refers to, or ""

	UntaggedSince time.Time // when it was last pushed by digest, or lost a tag or an index; zero if it has a tag
}

// Relations are the ties of a manifest to the rest of its repository. Each manifest in them is stored.
type Relations struct {
	Holders
	Children []digest.Digest
	Attached []Attached // its referrers, and the manifests under its attachment tags
}

// Relations returns the relations of the manifest d, or ErrManifestUnknown.
func (v *TagView) Relations(repo string, d digest.Digest) (r Relations, err error) {
	if r.Holders, err = v.Holders(repo, d); err != nil {
		return r, err
	}

	id, _ := parseDigest(string(d))
	children, err := v.listChildren(repo, id)
	if err != nil {
		return r, err
	}
	for _, child := range children {
		r.Children = append(r.Children, formatDigest([]byte(child)))
	}

	r.Attached, err = v.listAttached(repo, id)
	return r, err
}

// Holders returns the holders of the manifest d, or ErrManifestUnknown. Its cost does not grow with the platforms
// and attachments of d, so each of those can afford to look at d.
func (v *TagView) Holders(repo string, d digest.Digest) (h Holders, _ error) {
	id, _ := parseDigest(string(d))
	var subject rawDigest
	isStored, err := get(v.snapshot, repoKey(repo, kindManifest, string(id)), func(value []byte) error {
		m, err := decodeManifest(value)
		refs := recordReader{b: m.refs}
		subject = rawDigest(refs.readBytes())
		return cmp.Or(err, refs.err())
	})
	if err != nil {
		return h, err
	} else if !isStored {
		return h, oci.ErrManifestUnknown
	}

	if subject != "" {
		if isStored, err := get(v.snapshot, repoKey(repo, kindManifest, string(subject)), nil); err != nil {
			return h, err
		} else if isStored {
			h.Subject = formatDigest([]byte(subject))
		}
	}

	err = scanPrefix(v.snapshot, referenceKey(id, repo, ""), func(parent, _ []byte) (bool, error) {
		if rawDigest(parent) != id {
			h.Parents = append(h.Parents, formatDigest(parent))
		}
		return true, nil
	})
	if err != nil {
		return h, err
	}

	err = scanPrefix(v.snapshot, repoKey(repo, kindManifestTag, string(id)), func(tag, stamp []byte) (bool, error) {
		details, err := decodeTagDetails(string(tag), []byte(id), stamp, v.historyStart)
		h.Tags = append(h.Tags, details)
		return true, err
	})
	if err != nil || len(h.Tags) > 0 {
		return h, err
	}

	since, _, err := untaggedSince(v.snapshot, repo, id)
	h.UntaggedSince = fromLogTime(since)
	return h, err
}

// ExclusiveSizes returns for each of the manifests its own size, plus that of the blobs that no
// manifest outside the list references in repo. A shared blob counts for the first manifest that has it.
func (v *TagView) ExclusiveSizes(repo string, manifests []digest.Digest) (sizes []int64, err error) {
	ids := make([]rawDigest, len(manifests))
	isListed := map[rawDigest]bool{}
	for i, d := range manifests {
		ids[i], _ = parseDigest(string(d))
		isListed[ids[i]] = true
	}
	sizes, isCounted := make([]int64, len(ids)), map[rawDigest]bool{}
	for i, id := range ids {
		var refs manifestRefs
		if _, err := get(v.snapshot, repoKey(repo, kindManifest, string(id)), func(value []byte) error {
			m, err := decodeManifest(value)
			if err == nil {
				sizes[i] = m.size
				refs, err = decodeManifestRefs(m.refs)
			}
			return err
		}); err != nil {
			return nil, err
		}
		for _, blob := range refs.refs {
			if isCounted[blob] {
				continue
			}
			isCounted[blob] = true
			size, err := v.sizeIfExclusive(repo, blob, isListed)
			if err != nil {
				return nil, err
			}
			sizes[i] += size
		}
	}
	return sizes, nil
}

// sizeIfExclusive returns the size of a linked blob that only the given manifests reference, or 0.
func (v *TagView) sizeIfExclusive(repo string, blob rawDigest, manifests map[rawDigest]bool) (size int64, err error) {
	isLinked, err := get(v.snapshot, repoKey(repo, kindLink, string(blob)), func(value []byte) error {
		l, err := decodeLink(value)
		size = l.size
		return err
	})
	if !isLinked || err != nil {
		return 0, err
	}
	err = scanPrefix(v.snapshot, referenceKey(blob, repo, ""), func(user, _ []byte) (bool, error) {
		if !manifests[rawDigest(user)] {
			size = 0
		}
		return size != 0, nil
	})
	return size, err
}

// UntaggedImages is State.UntaggedImages as of the view.
func (v *TagView) UntaggedImages(ctx context.Context, repo string) ([]UntaggedImage, error) {
	_, images, err := measureRepo(ctx, v.snapshot, repo)
	return images, err
}

// ImagesThatLostTags returns the manifests of repo from which a tag was removed or moved at or after
// since, as far as the history tells.
func (v *TagView) ImagesThatLostTags(repo string, since time.Time) (images map[digest.Digest]bool, err error) {
	it, err := newPrefixIter(v.snapshot, []byte{keyChange})
	if err != nil {
		return nil, err
	}
	images = map[digest.Digest]bool{}
	for ok := it.Last(); ok; ok = it.Prev() {
		var c changeRecord
		if _, c, err = decodeChangeAt(it); err != nil || c.at < since.UnixNano() {
			break
		}
		if c.repo == repo && c.previous != "" && (c.kind == TagSet || c.kind == TagRemoved) {
			images[formatDigest([]byte(c.previous))] = true
		}
	}
	return images, errors.Join(err, it.Close())
}

// Links returns the blobs that repo links, in byte order.
func (v *TagView) Links(repo string) (blobs []digest.Digest, err error) {
	err = scanPrefix(v.snapshot, repoKey(repo, kindLink), func(d, _ []byte) (bool, error) {
		blobs = append(blobs, formatDigest(d))
		return true, nil
	})
	return blobs, err
}
