package disk

import (
	"bytes"
	"os"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Open leaves most finished sessions unread. Each is still found, and the first Sweep counts the rest.
func TestFinishedUploadsLoadLazily(t *testing.T) {
	const sessions = maxEagerUploads + 10
	old := newStore(t, Config{})
	b, d := content(10)
	id, err := old.Start(t.Context(), "r", "")
	must(t, err)
	_, err = old.Finish(t.Context(), oci.Upload{Repo: "r", ID: id}, 0, bytes.NewReader(b), d)
	must(t, err)
	for range sessions - 1 {
		must(t, os.Link(old.uploadsDir+id+stateFileSuffix, old.uploadsDir+randomID()+stateFileSuffix))
	}
	must(t, old.Close())

	s := newStore(t, Config{Dir: old.cfg.Dir, MaxUploads: sessions - 3})
	if len(s.uploads.byID) != maxEagerUploads {
		t.Fatalf("Open read %d sessions", len(s.uploads.byID))
	}
	for id = range s.deferred.ids {
		break
	}
	if size, err := s.Finish(t.Context(), oci.Upload{Repo: "r", ID: id}, -1, nil, d); err != nil || size != 10 {
		t.Errorf("a retried Finish: %d, %v", size, err)
	}
	s.Sweep(time.Now())
	if files, _ := os.ReadDir(s.uploadsDir); len(files) != sessions-3 || len(s.uploads.byID) != sessions-3 {
		t.Errorf("%d files and %d sessions are left", len(files), len(s.uploads.byID))
	}
}
