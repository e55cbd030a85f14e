package state

import (
	"encoding/hex"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Outline describes a manifest with its tags, parent indexes and children in one repository.
type Outline struct {
	Digest   digest.Digest
	Tags     []string
	Indexes  []Outline       // parent indexes, at most maxParents; only Digest and Tags are set
	Children []digest.Digest // referenced manifests that exist in the repository
}

// Outline describes the manifest of repo whose digest starts with prefix. The prefix must be
// unambiguous.
func (s *State) Outline(repo, prefix string) (o Outline, err error) {
	db, err := s.acquireDB()
	if err != nil {
		return o, err
	}
	defer s.mu.RUnlock()
	d, err := resolveDigestPrefix(db, repo, prefix)
	if err != nil {
		return o, err
	}
	o.Digest = formatDigest([]byte(d))
	if o.Tags, err = listManifestTags(db, repo, d); err != nil {
		return o, err
	}
	m, _, err := getManifestInfo(db, repo, d)
	if err != nil {
		return o, err
	}
	for _, ref := range m.refs {
		there, err := get(db, repoKey(repo, kindManifest, string(ref)), nil)
		if err != nil {
			return o, err
		}
		if there {
			o.Children = append(o.Children, formatDigest([]byte(ref)))
		}
	}
	err = scanPrefix(db, referenceKey(d, repo, ""), func(index, _ []byte) (bool, error) {
		if rawDigest(index) == d { // every manifest is indexed as referencing itself
			return true, nil
		}
		tags, err := listManifestTags(db, repo, rawDigest(index))
		o.Indexes = append(o.Indexes, Outline{Digest: formatDigest(index), Tags: tags})
		return len(o.Indexes) < maxParents, err
	})
	return o, err
}

// ExpandDigest returns the digest of the manifest of repo that starts with prefix. The prefix must be
// unambiguous.
func (s *State) ExpandDigest(repo, prefix string) (digest.Digest, error) {
	db, err := s.acquireDB()
	if err != nil {
		return "", err
	}
	defer s.mu.RUnlock()
	d, err := resolveDigestPrefix(db, repo, prefix)
	return formatDigest([]byte(d)), err
}

// LinksPrefix reports whether repo links a blob whose digest starts with prefix.
func (s *State) LinksPrefix(repo, prefix string) (bool, error) {
	db, err := s.acquireDB()
	if err != nil {
		return false, err
	}
	defer s.mu.RUnlock()
	found, err := matchDigestPrefix(db, repo, kindLink, prefix)
	return len(found) > 0, err
}

// matchDigestPrefix returns up to two manifests or links of repo whose digests start with prefix.
func matchDigestPrefix(r pebble.Reader, repo string, kind byte, prefix string) (found []rawDigest, err error) {
	name, hash, _ := strings.Cut(prefix, ":")
	alg, known := map[string]byte{"sha256": algSHA256, "sha512": algSHA512}[name]
	// Keys hold whole bytes, so a trailing odd hex digit is compared as text below.
	start, err := hex.AppendDecode([]byte{alg}, []byte(hash[:len(hash)&^1]))
	if !known || err != nil || len(hash) < 4 {
		return nil, oci.ErrDigestInvalid.Because("%.160q is not a digest, or its first 4 digits or more", prefix)
	}
	err = scanPrefix(r, repoKey(repo, kind, string(start)), func(rest, _ []byte) (bool, error) {
		if d := rawDigest(start) + rawDigest(rest); strings.HasPrefix(formatDigest([]byte(d)).String(), prefix) {
			found = append(found, d)
		}
		return len(found) < 2, nil
	})
	return found, err
}

// resolveDigestPrefix returns the manifest of repo whose digest starts with prefix. It fails unless
// exactly one matches.
func resolveDigestPrefix(r pebble.Reader, repo, prefix string) (rawDigest, error) {
	found, err := matchDigestPrefix(r, repo, kindManifest, prefix)
	switch {
	case err != nil:
		return "", err
	case len(found) == 0:
		return "", oci.ErrManifestUnknown.Because("%s has no image %.160s", repo, prefix)
	case len(found) > 1:
		return "", oci.ErrDigestInvalid.Because("several digests in %s begin with %s; give more digits", repo, prefix)
	}
	return found[0], nil
}
