package mesh

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

func TestUploadMovesOnlyToTheMemberThatAsks(t *testing.T) {
	for _, row := range []struct {
		name, caller, to string
		isMoved          bool
	}{
		{name: "the caller", caller: "a1", to: "2.a1", isMoved: true},
		{name: "another member", caller: "a2", to: "2.a1"},
		{name: "this node", caller: "a0", to: "2.a0"},
		{name: "a stranger", caller: "x", to: "2.x"},
		{name: "an invalid ID without a caller", to: "2"},
		{name: "the longest ID", caller: "a1", to: strings.Repeat("2", 125) + ".a1", isMoved: true},
		{name: "an overlong ID", caller: "a1", to: strings.Repeat("2", 126) + ".a1"},
	} {
		synctest.Test(t, func(t *testing.T) {
			disk := &uploadDisk{}
			b := newLoneBlobs(t, newRing("a0 a1 a2"), disk, new(otherMembers).serve)
			r := httptest.NewRequestWithContext(peer.WithCaller(t.Context(), row.caller), http.MethodPost, "/uploads/1/move?repo=app&to="+row.to, nil)
			r.SetPathValue("id", diskUpload.ID)

			w := httptest.NewRecorder()
			err := b.serveUploadHandover(w, r)
			if (err == nil) != row.isMoved || (disk.movedTo != "") != row.isMoved {
				t.Errorf("a handover to %s: got %v and a move to %q, want it moved: %t", row.name, err, disk.movedTo, row.isMoved)
			}
			if want := `{"id":"` + row.to + `"}`; row.isMoved && strings.TrimSpace(w.Body.String()) != want {
				t.Errorf("a handover to %s: the response is %q, want %s", row.name, w.Body, want)
			}
		})
	}
}

func TestUploadIsAdoptedOnlyFromAResponsiveMember(t *testing.T) {
	for _, row := range []struct {
		name, id, unresponsive string
		startErr               error
		isAdopted              bool
	}{
		{name: "a live home", id: "1.a1", isAdopted: true},
		{name: "another member is unresponsive", id: "1.a1", unresponsive: "a2", isAdopted: true},
		{name: "an unresponsive home", id: "1.a1", unresponsive: "a1"},
		{name: "this node is the home", id: "1.a0"},
		{name: "an unknown home", id: "1.x"},
		{name: "this disk is full", id: "1.a1", startErr: oci.ErrDiskFull},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newLoneBlobs(t, newRing("a0 a1 a2"), &uploadDisk{startErr: row.startErr}, func(w http.ResponseWriter, r *http.Request) error {
				return peers.WriteJSON(w, uploadStartResponse{ID: r.URL.Query().Get("to")})
			})
			if row.unresponsive != "" {
				b.peers.MarkUnresponsive(row.unresponsive)
			}

			want := oci.Upload{Repo: "app", ID: row.id}
			if row.isAdopted {
				want.ID = "2.a0"
			}
			if got := b.AdoptUpload(t.Context(), oci.Upload{Repo: "app", ID: row.id}); got != want {
				t.Errorf("%s: adopting %s gives %v, want %v", row.name, row.id, got, want)
			}
		})
	}
}

// The home may have recorded the move, unless it has refused it or names another upload.
func TestAdoptedUploadIsCancelledOnlyAfterARefusal(t *testing.T) {
	for _, row := range []struct {
		name, response string
		homeErr        error
		isSilent       bool
		wantID         string
		wantCancelled  bool
	}{
		{name: "a move", response: `{"id":"2.a0"}`, wantID: "2.a0"},
		{name: "an earlier move", response: `{"id":"3.a2"}`, wantID: "3.a2", wantCancelled: true},
		{name: "a refusal", homeErr: oci.ErrUploadUnknown, wantID: "1.a1", wantCancelled: true},
		{name: "no answer", isSilent: true, wantID: "1.a1"},
		{name: "an answer without an ID", response: `{}`, wantID: "1.a1"},
		{name: "an invalid answer", response: `{"id":"3.a2","id":3}`, wantID: "1.a1"},
	} {
		synctest.Test(t, func(t *testing.T) {
			disk := &uploadDisk{}
			b := newLoneBlobs(t, newRing("a0 a1 a2"), disk, func(w http.ResponseWriter, r *http.Request) error {
				if row.isSilent {
					<-r.Context().Done()
				}
				if row.homeErr != nil {
					return row.homeErr
				}
				_, err := io.WriteString(w, row.response)
				return err
			})

			var wantCancelled []oci.Upload
			if row.wantCancelled {
				wantCancelled = []oci.Upload{{Repo: "app", ID: "2"}}
			}
			got := b.AdoptUpload(t.Context(), oci.Upload{Repo: "app", ID: "1.a1"})
			if got != (oci.Upload{Repo: "app", ID: row.wantID}) || !slices.Equal(disk.cancelled, wantCancelled) {
				t.Errorf("after %s, the upload is %v and %v are cancelled; want %s and %v", row.name, got, disk.cancelled, row.wantID, wantCancelled)
			}
		})
	}
}

func TestUploadMovesIfItsFirstChunkDoesNotFit(t *testing.T) {
	const (
		start = "POST a1/ length=1, "
		// The chunk has no length, so that it cannot move again.
		chunk = `METHOD a1/2 off=-1DIGEST "x"`
	)
	for _, row := range []struct {
		name         string
		disk         uploadDisk // refuses the chunk with ErrDiskFull, unless appendErr is set
		hasNoLength  bool
		fullNodes    string
		wantRequests string
		wantMovedTo  string
	}{
		{name: "an empty upload", wantRequests: start + chunk, wantMovedTo: "2.a1"},
		{name: "another refusal", disk: uploadDisk{appendErr: oci.ErrUploadOutOfOrder}},
		{name: "a chunk of unknown length", hasNoLength: true},
		{name: "an upload of one byte", disk: uploadDisk{content: "a"}},
		{name: "a discarded upload", disk: uploadDisk{sizeErr: oci.ErrUploadUnknown}},
		{
			name: "the first owner is full", fullNodes: "a1", wantMovedTo: "2.b1",
			wantRequests: start + strings.ReplaceAll(start+chunk, "a1", "b1"),
		},
		{name: "all owners are full", fullNodes: "a1 b1", wantRequests: start + "POST b1/ length=1"},
		{name: "the disk refuses the move", disk: uploadDisk{moveErr: oci.ErrUploadInvalid}, wantRequests: start + "DELETE a1/2 length=1"},
		{
			name: "another request has moved it", disk: uploadDisk{movedTo: "3.b1"}, wantMovedTo: "3.b1",
			wantRequests: start + "DELETE a1/2 length=1, " + strings.ReplaceAll(chunk, "a1/2", "b1/3"),
		},
	} {
		for _, method := range []string{http.MethodPatch, http.MethodPut} {
			synctest.Test(t, func(t *testing.T) {
				disk := row.disk
				disk.appendErr = cmp.Or(disk.appendErr, error(oci.ErrDiskFull))
				owners := &uploadOwners{fullNodes: row.fullNodes}
				b := newLoneBlobs(t, newRing("a0 a1 b1"), &disk, owners.serve)
				ctx := t.Context()
				if !row.hasNoLength {
					ctx = oci.WithChunkLength(ctx, 1)
				}

				var err error
				digestParam := ""
				if method == http.MethodPut {
					digestParam = " digest=" + testDigest.String()
					_, err = b.Finish(ctx, clientUpload, -1, strings.NewReader("x"), testDigest)
				} else {
					_, err = b.Append(ctx, clientUpload, -1, strings.NewReader("x"))
				}

				wantErr := disk.appendErr
				if row.wantMovedTo != "" {
					wantErr = nil
				}
				if !errors.Is(err, wantErr) || disk.movedTo != row.wantMovedTo {
					t.Errorf("%s, %s: got %v and a move to %q, want %v and %q", row.name, method, err, disk.movedTo, wantErr, row.wantMovedTo)
				}
				want := strings.NewReplacer("METHOD", method, "DIGEST", digestParam).Replace(row.wantRequests)
				if got := owners.listRequests(); got != want {
					t.Errorf("%s, %s: got the requests [%s], want [%s]", row.name, method, got, want)
				}
			})
		}
	}
}

// An upload that moves to an owner of its blob needs one copy less. Other uploads are spread by their IDs.
func TestUploadMovesToTheOwnerOfItsDigestOrID(t *testing.T) {
	nodes := "a0:weightless"
	for i := 1; i < 40; i++ {
		nodes += fmt.Sprintf(" a%d", i)
	}
	r := newRing(nodes)
	keyOfID := digest.FromString(diskUpload.ID)

	for _, row := range []struct {
		name   string
		disk   uploadDisk
		isLast bool
		key    digest.Digest
	}{
		{name: "a refused chunk", disk: uploadDisk{spare: 1, appendErr: oci.ErrDiskFull}, key: keyOfID},
		{name: "a refused last chunk", disk: uploadDisk{appendErr: oci.ErrDiskFull}, isLast: true, key: testDigest},
		{name: "a chunk that spills", key: keyOfID},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newLoneBlobs(t, r, &row.disk, new(uploadOwners).serve)
			ctx := oci.WithChunkLength(t.Context(), 1)

			var err error
			if row.isLast {
				_, err = b.Finish(ctx, clientUpload, 0, strings.NewReader("x"), testDigest)
			} else {
				_, err = b.Append(ctx, clientUpload, 0, strings.NewReader("x"))
			}
			if want := "2." + r.Owners(row.key)[0].ID; err != nil || row.disk.movedTo != want {
				t.Errorf("%s: got %v and a move to %q, want nil and %q", row.name, err, row.disk.movedTo, want)
			}
		})
	}
}

func TestUploadMovesOnlyToOtherLiveOwners(t *testing.T) {
	for nodes, want := range map[string]string{
		"a0 a1 b1":        "a1 b1",
		"a0 a1:down b1":   "b1",
		"a0 a1:drains b1": "b1",
		"a0":              "",
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newLoneBlobs(t, newRing(nodes), &uploadDisk{}, nil)

			for i := range 8 { // the ring ranks the owners of each digest differently
				d := digest.FromString(fmt.Sprint(i))
				if got := strings.Join(b.listOtherLiveOwners(d), " "); got != want {
					t.Errorf("the targets for %s in the ring %q: got %q, want %q", d, nodes, got, want)
				}
			}
		})
	}
}
