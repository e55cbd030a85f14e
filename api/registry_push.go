package api

import (
	"io"
	"net/http"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata"
)

// pushSteps are the operations with which storeAndCommit pushes a blob or manifest.
type pushSteps struct {
	store  func() error                 // stores the content durably
	renew  func() error                 // confirms that stored content is still held; replaces store on retries
	commit func(placed time.Time) error // commits the metadata for content that was stored after the given log time
}

// storeAndCommit stores the content, checks that the sender is still authorized, and then commits
// the metadata; see metadata.StoreAndCommit.
func (s *server) storeAndCommit(r *http.Request, steps pushSteps) error {
	return metadata.StoreAndCommit(s.Catalog.LogTime, steps.store, steps.renew, func(placed time.Time) error {
		if err := recheckAuthorization(r); err != nil {
			return err
		}
		return steps.commit(placed)
	})
}

// storeAndLinkBlob stores content as the blob d, and links it to repo.
func (s *server) storeAndLinkBlob(r *http.Request, repo string, d digest.Digest, size int64, content io.Reader) error {
	ctx := r.Context()
	return s.storeAndCommit(r, pushSteps{
		store:  func() error { return s.Blobs.Put(ctx, d, size, content) },
		renew:  func() error { return s.Blobs.Renew(ctx, d) },
		commit: func(placed time.Time) error { return s.Catalog.LinkBlob(ctx, repo, d, size, placed) },
	})
}
