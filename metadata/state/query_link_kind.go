package state

import "github.com/opencontainers/go-digest"

// LinkKind returns the kind of the link from repo to a blob, or LinkUnclassified if there is none.
func (s *State) LinkKind(repo string, d digest.Digest) (kind LinkKind, err error) {
	key, ok := repoDigestKey(repo, kindLink, d)
	if !ok {
		return kind, nil
	}
	db, err := s.acquireDB()
	if err != nil {
		return kind, err
	}
	defer s.mu.RUnlock()
	if cached, isCached, _ := s.readCache.get(repo, string(d)); isCached {
		return cached.link.kind, nil
	}

	_, err = get(db, key, func(v []byte) error {
		l, err := decodeLink(v)
		kind = l.kind
		return err
	})
	return kind, err
}

// HasLinkOfKind reports whether repo has a link of this kind.
func (s *State) HasLinkOfKind(repo string, kind LinkKind) (found bool, err error) {
	db, err := s.acquireDB()
	if err != nil {
		return false, err
	}
	defer s.mu.RUnlock()
	err = scanPrefix(db, repoKey(repo, kindLink), func(_, v []byte) (bool, error) {
		l, err := decodeLink(v)
		found = l.kind == kind
		return !found, err
	})
	return found, err
}
