package state

import (
	"bytes"
	"context"
	"errors"

	"github.com/cockroachdb/pebble/v2"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// This file maps a blob to the images that contain it, and an image to its blobs. Here, an image is
// a manifest with everything it references, including the children of an index, plus the
// attachments of these in the same repository: their referrers, and the manifests under tags such as
// sha256-HEX.sig. Both searches read only the records of the images concerned, regardless of the size
// of the database.

// Look is returned by the callback of Homes to steer the search.
type Look uint8

// The values of Look.
const (
	Further   Look = iota // continue with the next tag of this repository
	Elsewhere             // skip to the next repository
	Enough                // stop searching for this digest
)

// AnyTag is reported in place of the remaining tags when a search reaches its limit. It is not a
// valid tag.
const AnyTag = "*"

const (
	maxHomeManifests  = 1000   // manifests that Homes visits per digest and repository
	maxImageManifests = 10_000 // manifests that EachPart visits per image
)

// Homes reports the images that contain each of ds. It calls visit with the digest's index, a
// repository and an empty tag, and then, while visit returns Further, with the tags of the images in
// that repository.
func (s *State) Homes(ds []digest.Digest, visit func(i int, repo, tag string) Look) error {
	return s.visitHomes(ds, false, visit)
}

// HomesWithDigests is like Homes, but also reports the digest of each image as if it were one of its tags.
func (s *State) HomesWithDigests(ds []digest.Digest, visit func(i int, repo, reference string) Look) error {
	return s.visitHomes(ds, true, visit)
}

func (s *State) visitHomes(ds []digest.Digest, withDigests bool, visit func(i int, repo, tag string) Look) error {
	for i, text := range ds {
		d, ok := parseDigest(string(text))
		if !ok {
			return oci.ErrDigestInvalid
		}
		if err := s.visitReposUsing(d, withDigests, func(repo, tag string) Look { return visit(i, repo, tag) }); err != nil {
			return err
		}
	}
	return nil
}

// visitReposUsing calls visit for the repositories that reference d, and on request for their tags. A widely
// referenced digest takes long, so the database is acquired per digest: Close and Restore, and the reads
// queued behind them, then wait for one digest at most.
func (s *State) visitReposUsing(d rawDigest, withDigests bool, visit func(repo, tag string) Look) error {
	db, err := s.acquireDB()
	if err != nil {
		return err
	}
	defer s.mu.RUnlock()
	snap := db.NewSnapshot()
	defer snap.Close()
	it, err := newPrefixIter(snap, []byte{keyDigest})
	if err != nil {
		return err
	}
	return errors.Join(scanReposUsing(snap, it, d, withDigests, visit), it.Close())
}

// scanReposUsing calls visit for each repository with a manifest that references d. If visit returns Further,
// it is also called for the tags that lead to d in that repository. The iterator must cover the keyDigest
// range.
func scanReposUsing(r pebble.Reader, it *pebble.Iterator, d rawDigest, withDigests bool, visit func(repo, tag string) Look) error {
	all := digestKey(d, kindManifest, "")
	for ok := it.SeekGE(all); ok && bytes.HasPrefix(it.Key(), all); {
		name, _, found := bytes.Cut(it.Key()[len(all):], []byte{0})
		if !found {
			return ErrRecord
		}
		repo := string(name)
		next := visit(repo, "")
		if next == Further {
			var err error
			if next, err = visitImageTags(r, repo, d, withDigests, visit); err != nil {
				return err
			}
		}
		if next == Enough {
			return nil
		}
		ok = it.SeekGE(prefixEnd(referenceKey(d, repo, "")))
	}
	return it.Error()
}

// visitImageTags calls visit with the tags in repo that lead to d. It starts at the manifests that reference
// d, and transitively follows parent indexes and the images that a manifest is attached to.
func visitImageTags(r pebble.Reader, repo string, d rawDigest, withDigests bool, visit func(repo, tag string) Look) (Look, error) {
	seen := map[rawDigest]bool{}
	var queue []rawDigest
	add := func(m rawDigest) {
		if m != "" && !seen[m] {
			seen[m] = true
			queue = append(queue, m)
		}
	}
	addParents := func(d rawDigest) error {
		return scanPrefix(r, referenceKey(d, repo, ""), func(m, _ []byte) (bool, error) {
			add(rawDigest(m))
			return len(seen) <= maxHomeManifests, nil
		})
	}
	if err := addParents(d); err != nil {
		return Enough, err
	}
	for len(queue) > 0 {
		if len(seen) > maxHomeManifests {
			return visit(repo, AnyTag), nil
		}
		m := queue[0]
		queue = queue[1:]
		next := Further
		if withDigests {
			next = visit(repo, formatDigest([]byte(m)).String())
			if next != Further {
				return next, nil
			}
		}
		err := scanPrefix(r, repoKey(repo, kindManifestTag, string(m)), func(tag, _ []byte) (bool, error) {
			if subject, ok := parseDigest(oci.AttachedTo(string(tag)).String()); ok {
				add(subject)
			}
			next = visit(repo, string(tag))
			return next == Further, nil
		})
		if err != nil || next != Further {
			return next, err
		}
		if err := addParents(m); err != nil {
			return Enough, err
		}
		subject, err := getSubject(r, repo, m)
		if err != nil {
			return Enough, err
		}
		add(subject)
	}
	return Elsewhere, nil
}

// getSubject returns the subject of manifest m, or "" if it has none. It does not decode the
// references, of which there may be thousands.
func getSubject(r pebble.Reader, repo string, m rawDigest) (subject rawDigest, err error) {
	_, err = get(r, repoKey(repo, kindManifest, string(m)), func(v []byte) error {
		record, err := decodeManifest(v)
		if err != nil {
			return err
		}
		f := recordReader{b: record.refs}
		subject = rawDigest(f.readBytes())
		return f.err()
	})
	return subject, err
}

// EachPart calls fn with the blobs of the image d, one manifest at a time. whole is false if it
// stopped at maxImageManifests.
func (s *State) EachPart(repo string, d digest.Digest, fn func(blobs []digest.Digest) error) (whole bool, err error) {
	first, ok := parseDigest(string(d))
	if !ok {
		return false, oci.ErrDigestInvalid
	}
	seen := map[rawDigest]bool{first: true}
	for queue := []rawDigest{first}; len(queue) > 0; queue = queue[1:] {
		blobs, more, err := s.manifestParts(repo, queue[0])
		if err != nil {
			return false, err
		}
		if len(blobs) > 0 {
			if err := fn(blobs); err != nil {
				return false, err
			}
		}
		for _, m := range more {
			if seen[m] {
				continue
			}
			if len(seen) == maxImageManifests {
				return false, nil
			}
			seen[m] = true
			queue = append(queue, m)
		}
	}
	return true, nil
}

// manifestParts returns the blobs of manifest m, including its own body if that is stored as a blob,
// and its children and attachments.
func (s *State) manifestParts(repo string, m rawDigest) (blobs []digest.Digest, manifests []rawDigest, err error) {
	db, err := s.acquireDB()
	if err != nil {
		return nil, nil, err
	}
	defer s.mu.RUnlock()
	manifest, ok, err := getManifestInfo(db, repo, m)
	if err != nil || !ok {
		return nil, nil, err
	}
	if !manifest.inline {
		blobs = append(blobs, formatDigest([]byte(m)))
	}
	for _, ref := range manifest.refs {
		linked, err := get(db, repoKey(repo, kindLink, string(ref)), nil)
		if err != nil {
			return nil, nil, err
		}
		if linked {
			blobs = append(blobs, formatDigest([]byte(ref)))
		}
		stored, err := get(db, repoKey(repo, kindManifest, string(ref)), nil)
		if err != nil {
			return nil, nil, err
		}
		if stored {
			manifests = append(manifests, ref)
		}
	}
	attached, err := listAttachments(db, repo, m)
	return blobs, append(manifests, attached...), err
}

// Attachments returns the manifests that are directly attached to the manifest d. The list may have
// duplicates, and ends beyond maxImageManifests.
func (s *State) Attachments(repo string, d digest.Digest) (attached []digest.Digest, err error) {
	m, ok := parseDigest(string(d))
	if !ok {
		return nil, oci.ErrDigestInvalid
	}
	db, err := s.acquireDB()
	if err != nil {
		return nil, err
	}
	defer s.mu.RUnlock()
	raw, err := listAttachments(db, repo, m)
	for _, d := range raw {
		attached = append(attached, formatDigest([]byte(d)))
	}
	return attached, err
}

func listAttachments(r pebble.Reader, repo string, m rawDigest) (attached []rawDigest, err error) {
	for _, tag := range oci.AttachmentTags(formatDigest([]byte(m))) {
		_, err := get(r, repoKey(repo, kindTag, tag), func(d []byte) error {
			attached = append(attached, rawDigest(d))
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	err = scanPrefix(r, repoKey(repo, kindReferrer, string(m)), func(d, _ []byte) (bool, error) {
		attached = append(attached, rawDigest(d))
		return len(attached) <= maxImageManifests, nil
	})
	return attached, err
}

// Images calls fn with every manifest, and its tags, in the repositories that visible accepts, until
// fn returns false.
func (s *State) Images(ctx context.Context, visible func(repo string) bool, fn func(repo string, d digest.Digest, tags []string) bool) error {
	return s.ImagesAfter(ctx, Scope{}, "", "", visible, fn)
}

// ImagesAfter is like Images, but reads only the repositories in scope, and starts behind the manifest after of the
// repository from.
func (s *State) ImagesAfter(
	ctx context.Context, scope Scope, from string, after digest.Digest,
	visible func(repo string) bool, fn func(repo string, d digest.Digest, tags []string) bool,
) error {
	if from != "" && (visible == nil || visible(from)) {
		id, ok := parseDigest(string(after))
		if !ok {
			return oci.ErrDigestInvalid
		}
		if on, err := s.visitRepoImages(from, id, fn); !on || err != nil {
			return err
		}
	}
	for last, more := from, true; more; {
		var repos []string
		var err error
		if repos, more, err = s.Repositories(ctx, Page{Last: last, N: defaultPageSize, Scope: scope}, visible); err != nil {
			return err
		}
		for _, repo := range repos {
			last = repo
			if on, err := s.visitRepoImages(repo, "", fn); !on || err != nil {
				return err
			}
		}
	}
	return nil
}

// ManifestsOf returns the manifests of repo, each with its tags.
func (s *State) ManifestsOf(ctx context.Context, repo string) (map[digest.Digest][]string, error) {
	manifests := map[digest.Digest][]string{}
	_, err := s.visitRepoImages(repo, "", func(_ string, d digest.Digest, tags []string) bool {
		manifests[d] = tags
		return ctx.Err() == nil
	})
	if err == nil {
		err = ctx.Err()
	}
	return manifests, err
}

// visitRepoImages calls fn with the digest and tags of each manifest in repo whose digest sorts later than
// after. keepGoing is false if fn stopped the iteration.
func (s *State) visitRepoImages(repo string, after rawDigest, fn func(repo string, d digest.Digest, tags []string) bool) (keepGoing bool, err error) {
	for last, more := string(after), true; more; {
		var page []rawDigest
		page, more, err = listPage(s, repoKey(repo, kindManifest), last, defaultPageSize, func(d, _ []byte) (rawDigest, bool, error) {
			return rawDigest(d), true, nil
		})
		if err != nil {
			return false, err
		}
		for _, m := range page {
			last = string(m)
			d := formatDigest([]byte(m))
			tags, err := s.TagsOn(repo, d)
			if err != nil || !fn(repo, d, tags) {
				return false, err
			}
		}
	}
	return true, nil
}
