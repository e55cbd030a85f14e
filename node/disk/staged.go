package disk

import (
	"context"
	"fmt"
	"io"
	"os"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// StagedBlob is a blob whose bytes arrive before its digest is known. Nothing can read or find it
// before Commit, and it does not survive a restart. It is not safe for concurrent use. Package mesh
// declares an identical interface.
type StagedBlob = interface {
	// Append adds the content of r. If r fails, the bytes received are kept. After a disk error, the
	// blob can only be discarded.
	Append(ctx context.Context, r io.Reader) error
	// Size returns the bytes appended so far.
	Size() int64
	// Commit verifies the bytes, and stores them durably as the blob d.
	Commit(d digest.Digest) error
	// Discard frees the file unless it was committed. It must be called in either case.
	Discard()
}

// Stage returns an empty StagedBlob whose bytes are hashed with alg.
func (s *Store) Stage(ctx context.Context, alg digest.Algorithm) (StagedBlob, error) {
	h, err := newHash(alg)
	if err == nil {
		err = s.ensureWritable(ctx, -1)
	}
	var f *os.File
	if err == nil {
		f, err = s.createTemp("staged-")
	}
	if err != nil {
		return nil, fmt.Errorf("stage blob: %w", err)
	}
	// The last node of a chain relays nothing, but gets its bytes no faster than the nodes that do.
	return &stagedBlob{store: s, algorithm: alg, w: hashingWriter{file: f, hash: h, hashesInline: relayNeedsAllCores()}}, nil
}

type stagedBlob struct {
	store     *Store
	algorithm digest.Algorithm
	w         hashingWriter
	diskErr   error // after a failed write, the hash may cover bytes that the file lacks
}

func (b *stagedBlob) Append(ctx context.Context, r io.Reader) error {
	if b.diskErr != nil {
		return b.diskErr
	}
	b.w.observer, _ = r.(WriteObserver)
	err := b.store.copyToFile(ctx, &b.w, r)
	if _, isBodyErr := err.(*bodyError); !isBodyErr {
		b.diskErr = err
	}
	return convertBodyReadError(err)
}

func (b *stagedBlob) Size() int64 { return b.w.size }

func (b *stagedBlob) Commit(d digest.Digest) error {
	if b.diskErr != nil {
		return b.diskErr
	}
	if digest.NewDigest(b.algorithm, b.w.hash) != d {
		return oci.ErrDigestInvalid.Because("the staged content has another digest")
	}
	return b.store.commit(b.w.file, d)
}

func (b *stagedBlob) Discard() {
	_ = b.w.file.Close()
	_ = os.Remove(b.w.file.Name()) // a commit has renamed it
}
