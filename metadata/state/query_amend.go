package state

import (
	"bytes"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// IsComplete reports whether the references of all manifests are fully recorded, including optional
// blobs, which levels below 5 omitted.
func (s *State) IsComplete() (bool, error) {
	db, err := s.acquireDB()
	if err != nil {
		return false, err
	}
	defer s.mu.RUnlock()
	return get(db, []byte{keyComplete}, nil)
}

// ImageManifest is a manifest together with its repository.
type ImageManifest struct {
	Manifest
	Repo string
}

// amendmentScan is one page of the search for manifests with unrecorded references.
type amendmentScan struct {
	Found  []*wire.Amendment
	Placed []ImageManifest // manifests whose bodies are blobs; the caller reads each and calls Look
	Next   []byte          // key to resume from; nil at the end
}

// Look parses the body of m and adds its optional blobs to Found. A body that does not parse is
// skipped: no release has stored one, so it has no known references.
func (p *amendmentScan) Look(m ImageManifest, body []byte) {
	parsed, err := oci.ParseManifest(m.MediaType, m.Digest, body)
	if err == nil && len(parsed.Optional) > 0 {
		p.Found = append(p.Found, &wire.Amendment{Repo: m.Repo, Digest: m.Digest.String(), Blobs: Digests(parsed.Optional)})
	}
}

// Incomplete searches for manifests with optional blobs. It starts at the key from and reads at most
// keys manifests.
func (s *State) Incomplete(from []byte, keys int) (p amendmentScan, err error) {
	db, err := s.acquireDB()
	if err != nil {
		return p, err
	}
	defer s.mu.RUnlock()
	err = walkRepos(db, from, string(kindManifest), func(e repoEntry) (bool, error) {
		keys--
		if keys < 0 {
			p.Next = bytes.Clone(e.key)
			return false, nil
		}
		r, err := decodeManifest(e.value)
		if err != nil {
			return false, err
		}
		m := ImageManifest{Manifest{MediaType: r.mediaType, Digest: formatDigest([]byte(e.digest))}, e.repo}
		if r.inline {
			p.Look(m, r.body)
			return true, nil
		}
		lost, err := isLost(db, e.digest) // skip lost bodies: pushing one again records all its references
		if !lost {
			p.Placed = append(p.Placed, m)
		}
		return true, err
	})
	return p, err
}

// Digests returns the digests of ds as strings.
func Digests(ds []oci.Descriptor) []string {
	out := make([]string, len(ds))
	for i, d := range ds {
		out[i] = d.Digest.String()
	}
	return out
}
