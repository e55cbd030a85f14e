package state

import "github.com/opencontainers/go-digest"

// StaleManifest reports whether a manifest is past its retention. See Manifest.Stale.
//
// Deprecated: Use [State.IsStaleAfter], because each repository can have its own retention.
func (s *State) StaleManifest(repo string, d digest.Digest) (bool, error) {
	return s.IsStaleAfter(repo, d, s.Cluster().UntaggedAfter)
}
