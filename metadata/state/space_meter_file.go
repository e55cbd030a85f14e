package state

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// metersFile carries the sums of the meters from Close to the next Open, so that no push after a restart waits for a
// scan. It holds a checksum and a list of savedMeter in JSON. It is only a cache: if it is missing or does not fit the
// database, as after a crash, the meters scan.
const metersFile = "METERS"

type savedMeter struct {
	Patterns []string `json:"patterns"`
	Bytes    int64    `json:"bytes"`
}

// checksumMeters also covers the database's progress record, which changes with every write. So the file fits only
// the state for which it was written.
func checksumMeters(db *pebble.DB, encoded []byte) ([]byte, error) {
	h := sha256.New()
	h.Write(encoded)
	_, err := get(db, []byte{keyProgress}, func(progress []byte) error {
		h.Write(progress)
		return nil
	})
	return h.Sum(nil), err
}

// saveMeters writes metersFile, if a meter in use has its sum. No commit may follow.
func (s *State) saveMeters() error {
	t := &s.space
	t.mu.Lock()
	defer t.mu.Unlock()

	var saved []savedMeter
	for _, m := range t.meters {
		if sum, isCounted := m.Peek(); isCounted && !slices.Contains(t.unclaimed, m) {
			saved = append(saved, savedMeter{m.patterns, sum})
		}
	}
	if len(saved) == 0 {
		return nil
	}

	encoded, err := json.Marshal(saved)
	if err != nil {
		return err
	}
	checksum, err := checksumMeters(s.db, encoded)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(s.dir, metersFile), append(checksum, encoded...), 0o600)
}

// resumeMeters lets the meters in metersFile follow the commits again. It must precede the first commit.
func (s *State) resumeMeters() {
	name := filepath.Join(s.dir, metersFile)
	content, err := os.ReadFile(name)
	if err != nil {
		return
	}

	// The file goes, because a repair may replace a wrong database with a right one of the same progress.
	if os.Remove(name) != nil || len(content) < sha256.Size {
		return
	}

	encoded := content[sha256.Size:]
	checksum, err := checksumMeters(s.db, encoded)
	if err != nil || !bytes.HasPrefix(content, checksum) {
		return
	}

	var saved []savedMeter
	if json.Unmarshal(encoded, &saved) != nil {
		return
	}

	for _, one := range saved {
		m := s.newUncountedMeter(one.Patterns)
		m.bytes.Store(one.Bytes)
		m.isCounted.Store(true)
		s.space.meters = append(s.space.meters, m)
	}
	s.space.shared = sharedBlobs{}
	s.space.unclaimed = slices.Clone(s.space.meters)
}
