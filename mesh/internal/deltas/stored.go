package deltas

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/gob"
	"fmt"
	"io"
	"strings"
	"time"
)

// DerivedFile is a file in the disk's cache of derived files. Package disk declares the same interface, and describes it.
type DerivedFile = interface {
	io.ReaderAt
	Size() int64
	Touch() bool
}

// DerivedStore keeps what can be computed again, through restarts and for as long as the disk has room. disk.Store implements it.
type DerivedStore interface {
	SaveDerived(ctx context.Context, key [sha256.Size]byte, r io.Reader, size int64) (DerivedFile, error)
	OpenDerived(key [sha256.Size]byte) (DerivedFile, error)
	// FitsScratch reports whether n bytes of scratch files fit on the disk.
	FitsScratch(ctx context.Context, n int64) bool
}

// storedKey names a derived file by all that its content depends on.
type storedKey = [sha256.Size]byte

// storedVersion is a part of every storedKey. Raise it when a stored type changes, or what recipes, samples or surveys yield.
const storedVersion = "1"

// newStoredKey returns the key for the given parts, of which only the last may contain a newline.
func newStoredKey(parts ...string) storedKey {
	return sha256.Sum256([]byte(storedVersion + "\n" + strings.Join(parts, "\n")))
}

// saveDerived writes a derived file. Keep-alives report it if the disk holds that up.
func (s *Service) saveDerived(ctx context.Context, key storedKey, r io.Reader, size int64) (DerivedFile, error) {
	source, end := s.writes.begin(ctx, r)
	defer end()
	return s.derived.SaveDerived(ctx, key, source, size)
}

// finding is a stored result of reading a layer.
type finding interface {
	recipeFinding | targetFinding | probeFinding | roomFinding
}

// loadFinding returns the value that saveFinding has stored under key, and whether it is still there.
func loadFinding[T finding](s *Service, key storedKey) (value T, isFound bool) {
	file, err := s.derived.OpenDerived(key)
	if err != nil {
		return value, false
	}
	err = gob.NewDecoder(io.NewSectionReader(file, 0, file.Size())).Decode(&value)
	return value, err == nil
}

// saveFinding stores value if it can. Without it, the layer is read again.
func saveFinding[T finding](ctx context.Context, s *Service, key storedKey, value T) {
	var content bytes.Buffer
	err := gob.NewEncoder(&content).Encode(value)
	if err == nil {
		_, err = s.saveDerived(ctx, key, &content, int64(content.Len()))
	}
	if err != nil {
		s.self.Log.Debug("the survey of a layer is not kept", "error", err)
	}
}

// storedDelta is a complete delta on disk. Its file has the number of checkpoints in 4 bytes, the checkpoints, and the records.
type storedDelta struct {
	file        DerivedFile
	records     *io.SectionReader
	checkpoints []deltaCheckpoint
}

// saveDelta stores the complete delta m under key.
func (s *Service) saveDelta(ctx context.Context, key storedKey, m *cachedDelta) (*storedDelta, error) {
	checkpoints := m.checkpoints.list()
	head := binary.BigEndian.AppendUint32(nil, uint32(len(checkpoints)))
	for _, c := range checkpoints {
		head = c.appendTo(head)
	}
	content := io.MultiReader(bytes.NewReader(head), &spoolReader{spool: m.spool})
	file, err := s.saveDerived(ctx, key, content, int64(len(head))+m.spool.length())
	if err != nil {
		return nil, err
	}
	return &storedDelta{file, io.NewSectionReader(file, int64(len(head)), m.spool.length()), checkpoints}, nil
}

// loadDelta returns the delta that saveDelta has stored under key.
func (s *Service) loadDelta(key storedKey) (*storedDelta, error) {
	file, err := s.derived.OpenDerived(key)
	if err != nil {
		return nil, err
	}
	var count [4]byte
	if _, err := file.ReadAt(count[:], 0); err != nil {
		return nil, err
	}
	headSize := int64(len(count)) + checkpointSize*int64(binary.BigEndian.Uint32(count[:]))
	if headSize >= file.Size() {
		return nil, fmt.Errorf("%w: its file has no records", errMalformedDelta)
	}
	head := make([]byte, headSize)
	if _, err := file.ReadAt(head, 0); err != nil {
		return nil, err
	}
	return &storedDelta{file, io.NewSectionReader(file, headSize, file.Size()-headSize), parseCheckpoints(head[len(count):])}, nil
}

// verifyInterval is how often the file of a delta is checked while requests keep it in use. Receivers notice damage, but cannot
// tell the sender.
const verifyInterval = time.Minute

// verifyStored checks the file of m, if it has one. The disk removes a damaged file, and the next request then produces the delta again.
func (s *Service) verifyStored(m *cachedDelta) error {
	if m.stored.Load() == nil {
		return nil
	}
	_, err := s.derived.OpenDerived(*m.selection.Load())
	return err
}

// verifyStoredIfDue calls verifyStored in the background, at most once in verifyInterval.
func (s *Service) verifyStoredIfDue(ctx context.Context, m *cachedDelta) {
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	if time.Since(m.verifiedAt) < verifyInterval {
		return
	}
	m.verifiedAt = time.Now()
	s.self.Tasks.Start(ctx, func(context.Context) {
		if err := s.verifyStored(m); err != nil {
			s.self.Log.Info("a stored delta cannot be used", "digest", m.blob, "error", err)
		}
	})
}
