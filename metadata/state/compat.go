package state

import "github.com/opencontainers/go-digest"

// StaleManifest reports whether a manifest is past its retention. See Manifest.Stale.
//
// Deprecated: Use [State.IsStaleAfter], because each repository can have its own retention.
func (s *State) StaleManifest(repo string, d digest.Digest) (bool, error) {
	return s.IsStaleAfter(repo, d, s.Cluster().UntaggedAfter)
}

// Verify reads the whole database to check its checksums, which are otherwise checked only on
// access. Raft must not be running.
//
// Deprecated: Use [Examine], which also finds gaps and damaged filters.
func (s *State) Verify() error {
	return Damaged(scanPrefix(s.db, nil, func(_, _ []byte) (bool, error) { return true, nil }))
}
