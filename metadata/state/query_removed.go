package state

// WasRemoved reports whether id belonged to a member that has been removed.
func (s *State) WasRemoved(id string) (removed bool, err error) {
	db, err := s.acquireDB()
	if err != nil {
		return false, err
	}
	defer s.mu.RUnlock()
	_, err = get(db, memberKey(id), func(v []byte) error {
		m, err := decodeMember(id, v)
		removed = m.removed
		return err
	})
	return removed, err
}
