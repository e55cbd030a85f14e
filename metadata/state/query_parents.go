package state

import (
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// maxParents limits how many manifests are listed as referencing one digest.
const maxParents = 100

// NamedBy lists the manifests of repo that reference d. If d is a manifest, it is included.
func (s *State) NamedBy(repo string, d digest.Digest) (all []digest.Digest, err error) {
	id, ok := parseDigest(string(d))
	if !ok {
		return nil, oci.ErrDigestInvalid
	}
	db, err := s.acquireDB()
	if err != nil {
		return nil, err
	}
	defer s.mu.RUnlock()
	err = scanPrefix(db, referenceKey(id, repo, ""), func(m, _ []byte) (bool, error) {
		all = append(all, formatDigest(m))
		return len(all) < maxParents, nil
	})
	return all, err
}
