package api

import (
	"errors"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// pushSteps are the operations with which storeAndCommit pushes a blob or manifest.
type pushSteps struct {
	store  func() error                 // stores the content durably
	renew  func() error                 // confirms that stored content is still held; replaces store on retries
	commit func(placed time.Time) error // commits the metadata for content that was stored after the given log time
}

// storeAndCommit stores the content, checks that the sender is still authorized, and then commits
// the metadata.
//
// Content without metadata is garbage-collected after a day, and a push can stall for that long, or
// all clocks can jump. So the Raft log's time is read before storing, and is sent with the commit.
// If the log's time has advanced by half a day when the commit is applied, it fails with ErrOverdue.
// storeAndCommit then renews the content, which is cheap if it still exists, and commits again with
// the current log time. The same retry lets the first push succeed after a long period without
// writes. If the content is gone, the client is told to push again.
func (s *server) storeAndCommit(r *http.Request, steps pushSteps) error {
	const maxAttempts = 3
	store := steps.store
	for attempt := 1; ; attempt++ {
		storedAt := s.Catalog.LogTime()
		if err := store(); err != nil {
			return err
		}
		if err := recheckAuthorization(r); err != nil {
			return err
		}
		err := steps.commit(storedAt)
		if attempt == maxAttempts || !errors.Is(err, oci.ErrOverdue) {
			return err
		}
		store = steps.renew
	}
}
