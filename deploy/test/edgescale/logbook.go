package main

import (
	"context"
	"errors"
	"net/http"
	"os"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

const maxLogbookUploads = 20

// uploadLogbooks sends the logbook in a file for each site. From then on, their reports name a later entry.
func (s *simulation) uploadLogbooks(ctx context.Context, file string) error {
	entries, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()

	uploads, ctx := errgroup.WithContext(ctx)
	uploads.SetLimit(maxLogbookUploads)
	for _, one := range s.sites {
		uploads.Go(func() error { return one.uploadLogbook(ctx, entries) })
	}
	return uploads.Wait()
}

// uploadLogbook tries again while the node's queue is full. It may run beside followCentre.
func (s *site) uploadLogbook(ctx context.Context, entries []byte) error {
	for {
		err := s.put(ctx, sitelist.LogbookPath, sitelist.LogbookUpload{Entries: entries})
		if refusal, ok := errors.AsType[statusError](err); !ok || refusal.status != http.StatusTooManyRequests {
			s.hasLogbook.Store(true)
			return err
		}
		time.Sleep(firstRetryDelay)
	}
}
