package state

import (
	"bytes"
	"math"
	"time"

	"github.com/opencontainers/go-digest"
)

// Use is the mesh's record of the pulls of a manifest. It is zero below level 8.
type Use struct {
	// Pulled is the first pull on the last day that had one, or zero if none is known.
	Pulled time.Time
	// KnownSince is when the mesh began to record the manifest's pulls: at an upgrade, a restore or a migration.
	KnownSince time.Time
}

// Uses holds the Use of each manifest of one repository.
type Uses struct {
	start   int64
	records map[digest.Digest]useRecord
}

// Of returns the Use of the manifest d.
func (u Uses) Of(d digest.Digest) Use { return u.records[d].toUse(u.start) }

func (u useRecord) toUse(start int64) Use {
	return Use{Pulled: fromLogTime(u.pulled), KnownSince: fromLogTime(max(start, u.copied))}
}

func (v *TagView) readPullsStart() (start int64, err error) {
	_, err = get(v.snapshot, []byte{keyPullsStart}, func(value []byte) (err error) {
		start, err = decodeTime(value)
		return err
	})
	return start, err
}

// Use returns the Use of the manifest d.
func (v *TagView) Use(repo string, d digest.Digest) (Use, error) {
	start, err := v.readPullsStart()
	id, ok := parseDigest(string(d))
	if !ok || err != nil {
		return Use{}, err
	}
	record, err := getUse(v.snapshot, repo, id)
	return record.toUse(start), err
}

// Uses returns the Use of all manifests of repo. It reads sequentially.
func (v *TagView) Uses(repo string) (u Uses, err error) {
	if u.start, err = v.readPullsStart(); err != nil {
		return u, err
	}
	u.records = map[digest.Digest]useRecord{}
	return u, scanPrefix(v.snapshot, useKey(repo, ""), func(d, value []byte) (_ bool, err error) {
		u.records[formatDigest(d)], err = decodeUse(value)
		return true, err
	})
}

// UnreferencedManifests returns the manifests of repo that no tag, index or subject keeps, sorted by digest.
// Bytes is not set.
func (v *TagView) UnreferencedManifests(repo string) (all []UntaggedImage, err error) {
	err = scanPrefix(v.snapshot, repoKey(repo, kindUntagged), func(d, value []byte) (bool, error) {
		since, err := decodeTime(value)
		if err != nil {
			return false, err
		}
		_, isUnreferenced, err := isManifestExpired(v.snapshot, repo, rawDigest(d), since, math.MaxInt64)
		if isUnreferenced {
			all = append(all, UntaggedImage{Digest: formatDigest(d), Since: fromLogTime(since)})
		}
		return true, err
	})
	return all, err
}

// HasTag reports whether repo has a tag that match accepts.
func (v *TagView) HasTag(repo string, match func(tag string) bool) (found bool, err error) {
	err = scanPrefix(v.snapshot, repoKey(repo, kindTag), func(tag, _ []byte) (bool, error) {
		found = match(string(tag))
		return !found, nil
	})
	return found, err
}

// DeclaredSubject returns the subject that the manifest d names, whether or not repo has it.
func (v *TagView) DeclaredSubject(repo string, d digest.Digest) (digest.Digest, error) {
	id, _ := parseDigest(string(d))
	m, _, err := getManifestInfo(v.snapshot, repo, id)
	return formatDigest([]byte(m.subject)), err
}

// RepositoriesOf returns the repositories that have the manifest d, in byte order.
func (v *TagView) RepositoriesOf(d digest.Digest) (repos []string, err error) {
	err = v.VisitManifestsUsing(d, func(repo string, manifest digest.Digest) (bool, error) {
		if manifest == d {
			repos = append(repos, repo)
		}
		return true, nil
	})
	return repos, err
}

// VisitManifestsUsing calls visit with the manifests that are d or reference it, until visit returns false.
func (v *TagView) VisitManifestsUsing(d digest.Digest, visit func(repo string, manifest digest.Digest) (bool, error)) error {
	id, ok := parseDigest(string(d))
	if !ok {
		return nil
	}
	return scanPrefix(v.snapshot, digestKey(id, kindManifest, ""), func(rest, _ []byte) (bool, error) {
		repo, manifest, _ := bytes.Cut(rest, []byte{0})
		return visit(string(repo), formatDigest(manifest))
	})
}
