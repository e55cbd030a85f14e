package state

import "crypto/sha256"

// Seed returns a snapshot stream without repositories: the mesh, its members, and the settings that keepsSetting
// selects. version changes with these records, but not with the applied position.
func (s *State) Seed(keepsSetting func(key string) bool) (stream []byte, version string, err error) {
	db, err := s.acquireDB()
	if err != nil {
		return nil, "", err
	}
	defer s.mu.RUnlock()
	view := db.NewSnapshot()
	defer view.Close()
	h, err := streamHeaderOf(view)
	if err != nil {
		return nil, "", err
	}
	var w streamWriter
	w.writeHeader(h)
	sum := sha256.New()
	for _, kind := range []byte{keyProgress, keyCluster, keyMember, keySetting, keyComplete, keyHistoryStart, keyPullsStart} {
		err := scanPrefix(view, []byte{kind}, func(rest, value []byte) (bool, error) {
			if kind == keySetting && !keepsSetting(string(rest)) {
				return true, nil
			}
			key := append([]byte{kind}, rest...)
			w.writeRecord(key, value)
			if kind != keyProgress {
				sum.Write(key)
				sum.Write(value)
			}
			return true, nil
		})
		if err != nil {
			return nil, "", err
		}
	}
	w.writeTrailer()
	return w.out.Bytes(), string(sum.Sum(nil)), nil
}
