package inspect

import (
	"context"
	"errors"
	"io"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	maxRemoteSize = 256 << 10 // largest blob that is fetched from another node, perhaps over a slow link
	maxLocalSize  = 2 << 20   // largest blob that is read from this node's disk
	maxLargeReads = 2         // blobs above maxRemoteSize that are read and decoded at once
)

// The messages of these errors continue "it is not shown, because".
var (
	errAbsent         = errors.New("the mesh does not have it")
	errTooLarge       = errors.New("it is larger than 2 MiB")
	errTooLargeRemote = errors.New("it is larger than 256 KiB and not stored on this node")
	errTimeout        = errors.New("it did not arrive in time; try again later")
	errUnavailable    = errors.New("no reachable node has it")
	errInvalid        = errors.New("it is not valid")
)

// readBlob reads at most size bytes of a blob, verifies them against d, and passes them to decode. The
// deadline of ctx covers all reads for one image. The error is safe to show to clients.
func (r *reader) readBlob(ctx context.Context, d digest.Digest, size int64, decode func([]byte) error) (err error) {
	defer func() { r.options.ObserveRead(readOutcomeLabel(err)) }()
	if size > maxLocalSize {
		return errTooLarge
	}
	isLarge := size > maxRemoteSize
	if isLarge {
		select {
		case r.largeReads <- struct{}{}:
			defer func() { <-r.largeReads }()
		case <-ctx.Done():
		}
	}
	if ctx.Err() != nil {
		return errTimeout
	}
	content, err := r.readAll(ctx, d, size, isLarge)
	switch {
	case err != nil && ctx.Err() != nil:
		return errTimeout
	case errors.Is(err, oci.ErrBlobUnknown) && !isLarge:
		return errAbsent
	case err != nil && isLarge:
		return errTooLargeRemote
	case err != nil || d.Algorithm().FromBytes(content) != d:
		return errUnavailable
	case decode(content) != nil:
		return errInvalid
	}
	return nil
}

func (r *reader) readAll(ctx context.Context, d digest.Digest, size int64, localOnly bool) ([]byte, error) {
	blob, err := r.store.Open(ctx, r.repo, d, localOnly)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = blob.Close() }) // a reader that follows a download ignores ctx
	content := make([]byte, size)
	_, err = io.ReadFull(blob, content)
	if stop() {
		_ = blob.Close()
	}
	return content, err
}

// readOutcomeLabel maps the error of a blob read to a label for Options.ObserveRead, such as "ok" or
// "timeout".
func readOutcomeLabel(err error) string {
	switch {
	case err == nil:
		return "ok"
	case errors.Is(err, errAbsent):
		return "absent"
	case errors.Is(err, errTooLarge), errors.Is(err, errTooLargeRemote):
		return "too_large"
	case errors.Is(err, errTimeout):
		return "timeout"
	}
	return "failed"
}
