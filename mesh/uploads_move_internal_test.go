package mesh

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/peer"
)

// oneUploadDisk is a Local that records what happens to its upload.
type oneUploadDisk struct {
	oneBlobDisk
	movedTo     string
	isCancelled bool
}

func (s *oneUploadDisk) Start(context.Context, string, digest.Algorithm) (string, error) {
	return "2", nil
}

func (s *oneUploadDisk) Cancel(context.Context, oci.Upload) error {
	s.isCancelled = true
	return nil
}

func (s *oneUploadDisk) MoveUpload(_ oci.Upload, to string) (string, error) {
	s.movedTo = to
	return to, nil
}

func TestUploadMovesOnlyToTheMemberThatAsks(t *testing.T) {
	for _, row := range []struct {
		name, caller, to string
		isMoved          bool
	}{
		{name: "the caller", caller: "a1", to: "2.a1", isMoved: true},
		{name: "another member", caller: "a2", to: "2.a1"},
		{name: "this node", caller: "a0", to: "2.a0"},
		{name: "a stranger", caller: "x", to: "2.x"},
		{name: "an overlong ID", caller: "a1", to: strings.Repeat("2", 128) + ".a1"},
	} {
		synctest.Test(t, func(t *testing.T) {
			disk := &oneUploadDisk{}
			b := newLoneBlobs(t, newRing("a0 a1 a2"), disk, new(otherMembers).serve)
			r := httptest.NewRequestWithContext(peer.WithCaller(t.Context(), row.caller), http.MethodPost, "/uploads/1/move?repo=app&to="+row.to, nil)

			err := b.serveUploadHandover(httptest.NewRecorder(), r)
			if (err == nil) != row.isMoved || (disk.movedTo != "") != row.isMoved {
				t.Errorf("a handover to %s: got %v and a move to %q, want it moved: %t", row.name, err, disk.movedTo, row.isMoved)
			}
		})
	}
}

// The home may have recorded the move, unless it has refused it.
func TestAdoptedUploadIsCancelledOnlyAfterARefusal(t *testing.T) {
	for name, isRefused := range map[string]bool{"a refusal": true, "no answer": false} {
		synctest.Test(t, func(t *testing.T) {
			disk := &oneUploadDisk{}
			b := newLoneBlobs(t, newRing("a0 a1"), disk, func(_ http.ResponseWriter, r *http.Request) error {
				if !isRefused {
					<-r.Context().Done()
				}
				return oci.ErrUploadUnknown
			})

			old := oci.Upload{Repo: "app", ID: "1.a1"}
			if got := b.AdoptUpload(t.Context(), old); got != old || disk.isCancelled != isRefused {
				t.Errorf("after %s, the upload is %s and the new one is cancelled: %t; want %s and %t", name, got.ID, disk.isCancelled, old.ID, isRefused)
			}
		})
	}
}
