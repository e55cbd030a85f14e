package disk

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
)

const (
	// A fingerprint is a hash of the fingerprintSize bytes before fingerprintEnd. All nodes must agree on these.
	fingerprintSize, fingerprintEnd = 4 << 10, 1 << 20
	// maxFingerprints limits the index to about 40 MiB, which takes at least 256 GiB of blobs.
	maxFingerprints = 256 << 10
)

// fingerprintIndex finds large blobs by their beginning. The first lookup builds it, so it costs nothing on a node
// that is never asked. Removed blobs stay listed until it is full.
type fingerprintIndex struct {
	wanted chan struct{} // capacity 1; asks runFingerprintScans for a scan
	mu     sync.Mutex
	blobs  map[uint64][]digest.Digest // nil unless a scan was asked for
	count  int
	built  chan struct{} // closed when that scan has ended
	// isPartial means that some blobs are missing, after an error or because there are too many.
	isPartial bool
	builtAt   time.Time
}

// Fingerprint returns the key by which FindByFingerprint finds blobs that begin like f. f must have at least 1 MiB.
func (*Store) Fingerprint(f io.ReaderAt) (uint64, error) {
	var sample [fingerprintSize]byte
	if _, err := io.ReadFull(io.NewSectionReader(f, fingerprintEnd-fingerprintSize, fingerprintSize), sample[:]); err != nil {
		return 0, err
	}
	sum := sha256.Sum256(sample[:])
	return binary.BigEndian.Uint64(sum[:]), nil
}

// FindByFingerprint returns the stored blobs that have the fingerprint. isComplete is false if there may be others,
// as when ctx ends before the index is built.
func (s *Store) FindByFingerprint(ctx context.Context, fingerprint uint64) (found []digest.Digest, isComplete bool) {
	x := &s.fingerprints
	select {
	case <-x.ensureScanned():
	case <-ctx.Done():
		return nil, false
	}
	x.mu.Lock()
	found, isComplete = slices.Clone(x.blobs[fingerprint]), !x.isPartial && !x.builtAt.IsZero()
	x.mu.Unlock()
	return slices.DeleteFunc(found, func(d digest.Digest) bool { return !s.Has(d) }), isComplete
}

// ensureScanned asks for a scan if there was none, or if the index is partial and a day old. It returns x.built.
func (x *fingerprintIndex) ensureScanned() <-chan struct{} {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.blobs == nil || (x.isPartial && !x.builtAt.IsZero() && time.Since(x.builtAt) > 24*time.Hour) {
		x.blobs = map[uint64][]digest.Digest{}
		x.count = 0
		x.built = make(chan struct{})
		x.isPartial = false
		x.builtAt = time.Time{}
		x.wanted <- struct{}{}
	}
	return x.built
}

// runFingerprintScans adds all stored blobs to the index whenever ensureScanned asks for that.
func (s *Store) runFingerprintScans(ctx context.Context) {
	for x := &s.fingerprints; ; {
		select {
		case <-x.wanted:
		case <-ctx.Done():
			return
		}
		err := s.Walk(ctx, "", func(d digest.Digest, size int64, _ time.Time) bool {
			if size >= fingerprintEnd {
				s.indexFingerprint(d)
			}
			return true
		})
		x.mu.Lock()
		x.isPartial = x.isPartial || err != nil
		x.builtAt = time.Now()
		close(x.built)
		x.mu.Unlock()
	}
}

// indexFingerprint adds the stored blob d to the index, if that is in use. It skips a small or unreadable blob, and
// does not update the last use.
func (s *Store) indexFingerprint(d digest.Digest) {
	x := &s.fingerprints
	x.mu.Lock()
	isInUse := x.blobs != nil && !x.isPartial
	x.mu.Unlock()
	if !isInUse {
		return
	}
	path, _ := s.blobPath(d) // the digest of a stored blob is valid
	f, err := openFile(path, os.O_RDONLY)
	if err != nil {
		return
	}
	defer f.Close()
	fingerprint, err := s.Fingerprint(f)
	x.mu.Lock()
	defer x.mu.Unlock()
	if err == nil && !slices.Contains(x.blobs[fingerprint], d) {
		x.blobs[fingerprint] = append(x.blobs[fingerprint], d)
		x.count++
		x.isPartial = x.isPartial || x.count >= maxFingerprints
	}
}
