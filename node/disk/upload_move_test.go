package disk

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// A moved session frees its place, outlasts empty ones, and still names its successor after a restart.
func TestMovedUploadSurvivesRestart(t *testing.T) {
	cfg := Config{Dir: t.TempDir(), MaxUploads: 1}
	s := newStore(t, cfg)
	id, err := s.Start(t.Context(), "app", "")
	if err != nil {
		t.Fatal(err)
	}
	u := oci.Upload{Repo: "app", ID: id}
	for _, to := range []string{"first", "second"} {
		if got, err := s.MoveUpload(u, to); err != nil || got != "first" {
			t.Fatalf("moved to %q: %v", got, err)
		}
	}
	_ = s.Close()
	s = newStore(t, cfg)
	s.Sweep(time.Now().Add(time.Hour))
	body := strings.NewReader("x")
	_, err = s.Append(t.Context(), u, 0, body)
	if moved, ok := errors.AsType[uploadMovedError](err); !ok || moved.MovedTo() != "first" || body.Len() == 0 {
		t.Errorf("append, which left %d bytes: %v", body.Len(), err)
	}
	if u.ID, err = s.Start(t.Context(), "app", digest.SHA512); err != nil {
		t.Fatalf("the moved session counts as open: %v", err)
	}
	_, err = s.MoveUpload(u, "third")
	wantErr(t, err, oci.ErrUploadInvalid)
	if n := s.Sweep(time.Now().Add(25 * time.Hour)); n != 2 {
		t.Errorf("%d sessions expired", n)
	}
}
