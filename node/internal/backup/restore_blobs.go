package backup

import (
	"context"
	"io"
	"slices"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

var errLacksBlobs = oci.ErrUnsupported.Because("the backup has no blobs, and this mesh lacks them, " +
	"so its images could not be pulled: restore another backup, or only the metadata with --allow-incomplete")

// requireHeldBlobs returns a loader that refuses metadata, of size bytes, unless the members hold its blobs. It is for
// an archive without blobs. Only the metadata tells whether that is the backup of an empty mesh.
func (a *Archiver) requireHeldBlobs(load metadataLoader, size int64) metadataLoader {
	return func(ctx context.Context, r io.Reader, placed time.Time) error {
		scanned, scanner := io.Pipe()
		defer scanner.Close()

		verdict := make(chan error, 1)
		go func() {
			needed, err := metadata.ReadBackupBlobs(scanned)
			_ = scanned.Close()
			if err != nil {
				// The catalog explains what is wrong with the metadata.
				verdict <- nil
				return
			}
			verdict <- a.checkHeld(ctx, needed)
		}()

		checked := &checkedReader{source: r, remaining: size, scanner: scanner, verdict: verdict}
		err := load(ctx, checked, placed)
		if refusal := checked.refusal.Load(); refusal != nil {
			return *refusal
		}
		return err
	}
}

// checkHeld returns errLacksBlobs unless a member holds each of the blobs, as on the disks of the old mesh.
func (a *Archiver) checkHeld(ctx context.Context, blobs []digest.Digest) error {
	for batch := range slices.Chunk(blobs, batchSize) {
		if a.cfg.Mirror == nil {
			return errLacksBlobs
		}

		holders, _, err := a.cfg.Mirror.Locate(ctx, batch)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(batch, func(d digest.Digest) bool { return len(holders[d]) == 0 }) {
			return errLacksBlobs
		}
	}
	return nil
}

// checkedReader copies its source to a scanner, and withholds the final bytes if that refuses them. The catalog
// verifies the whole stream first, so it then restores nothing.
type checkedReader struct {
	source    io.Reader
	remaining int64
	scanner   io.WriteCloser
	verdict   <-chan error
	refusal   atomic.Pointer[error] // atomic, because another goroutine reads the stream to forward it to the leader
}

// Read implements io.Reader.
func (c *checkedReader) Read(p []byte) (int, error) {
	n, err := c.source.Read(p)
	if n == 0 {
		return 0, err
	}

	// The write fails only if the scanner has ended, and then the verdict is on its way.
	_, _ = c.scanner.Write(p[:n])
	c.remaining -= int64(n)
	if c.remaining > 0 {
		return n, err
	}

	_ = c.scanner.Close()
	if refusal := <-c.verdict; refusal != nil {
		c.refusal.Store(&refusal)
		return 0, refusal
	}
	return n, err
}
