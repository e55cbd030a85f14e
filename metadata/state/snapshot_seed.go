package state

import (
	"bytes"
	"crypto/sha256"
	"io"
	"slices"
)

// Seed writes a snapshot stream to out: the mesh, its members, and the settings that keepsSetting selects. With
// hasImages it has all other records too. version changes with the mesh, its members, these settings, tags and
// manifests, but not with mere use.
func (s *State) Seed(out io.Writer, hasImages bool, keepsSetting func(key string) bool) (version string, err error) {
	db, err := s.acquireDB()
	if err != nil {
		return "", err
	}
	defer s.mu.RUnlock()
	view := db.NewSnapshot()
	defer view.Close()
	h, err := streamHeaderOf(view)
	if err != nil {
		return "", err
	}
	var w streamWriter
	w.writeHeader(h)
	sum := sha256.New()
	prefixes := [][]byte{{keyProgress}, {keyCluster}, {keyMember}, {keySetting}, {keyComplete}, {keyHistoryStart}, {keyPullsStart}}
	if hasImages {
		prefixes = [][]byte{nil}
	}
	for _, prefix := range prefixes {
		err := scanPrefix(view, prefix, func(rest, value []byte) (_ bool, err error) {
			key := slices.Concat(prefix, rest)
			if key[0] == keySetting && !keepsSetting(string(key[1:])) {
				return true, nil
			}
			w.writeRecord(key, value)
			if changesSeedVersion(key) {
				sum.Write(key)
				sum.Write(value)
			}
			if w.isBufferFull() {
				_, err = w.out.WriteTo(out)
			}
			return true, err
		})
		if err != nil {
			return "", err
		}
	}
	w.writeTrailer()
	_, err = w.out.WriteTo(out)
	return string(sum.Sum(nil)), err
}

func changesSeedVersion(key []byte) bool {
	switch key[0] {
	case keyCluster, keyMember, keySetting, keyComplete, keyHistoryStart, keyPullsStart:
		return true
	case keyRepo:
		_, rest, _ := bytes.Cut(key, []byte{0})
		return len(rest) > 0 && (rest[0] == kindTag || rest[0] == kindManifest)
	}
	return false
}
