package archive

import (
	"bytes"
	"encoding/xml"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/test/fakes3"
)

func TestObjectOfAnotherSizeDoesNotCompleteALostUpload(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		store := openBucket("", s3.send).(*bucketStore)
		upload := &multipartUpload{name: "blobs/sha256/a", id: "lost"}
		for body, isComplete := range map[string]bool{"abc": false, "abcd": true, "abcde": false} {
			s3.Objects[upload.name] = fakes3.Object{Body: []byte(body), Modified: time.Now()}

			if err := store.completeUpload(t.Context(), upload, 1, 4); (err == nil) != isComplete {
				t.Errorf("completing a lost upload of 4 bytes over an object of %d: got %v, want it complete: %t", len(body), err, isComplete)
			}
		}
	})
}

func TestPartWithOtherContentIsSentAgain(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		const name = "blobs/sha256/a"
		store := openBucket("", s3.send).(*bucketStore)
		must(0, store.beginUpload(t.Context(), name))

		must(0, store.putPart(t.Context(), store.unfinished, 1, []byte("old")))
		must(0, store.putPart(t.Context(), store.unfinished, 1, []byte("new")))
		must(0, store.completeUpload(t.Context(), store.unfinished, 1, 3))

		if got := s3.Objects[name].Body; string(got) != "new" {
			t.Errorf("after its part was replaced, the object is %q, want %q", got, "new")
		}
	})
}

func TestUploadIsCompletedFromTheAcceptedParts(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		const name = "blobs/sha256/a"
		body := []byte("same")
		var (
			sent       []string
			completion struct{ Part []minio.CompletePart }
		)
		store := openBucket("", func(r *http.Request) (*http.Response, error) {
			number := r.URL.Query().Get("partNumber")
			if number == "" {
				if r.URL.Query().Has("uploadId") {
					list := must(io.ReadAll(r.Body))
					must(0, xml.Unmarshal(list, &completion))
					r.Body = io.NopCloser(bytes.NewReader(list))
				}
				return s3.send(r)
			}

			sent = append(sent, number)
			if len(sent) == 1 {
				return refuse(http.StatusForbidden, "AccessDenied")
			}
			if got, want := r.Header.Get("X-Amz-Content-Sha256"), digest.FromBytes(body).Encoded(); got != want {
				t.Errorf("part %s is sent with the hash %q, want %q", number, got, want)
			}
			resp := must(s3.send(r))
			resp.Header.Set("ETag", "tag"+number)
			return resp, nil
		}).(*bucketStore)
		must(0, store.beginUpload(t.Context(), name))

		if err := store.putPart(t.Context(), store.unfinished, 1, body); err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("sending a part that is refused: got %v, want an error that names %s", err, name)
		}
		for _, number := range []int{1, 2, 1, 2} {
			must(0, store.putPart(t.Context(), store.unfinished, number, body))
		}
		if want := []string{"1", "1", "2"}; !slices.Equal(sent, want) {
			t.Errorf("the parts %v were sent, want %v: only the refused one twice", sent, want)
		}

		must(0, store.completeUpload(t.Context(), store.unfinished, 2, 8))
		if want := []minio.CompletePart{{PartNumber: 1, ETag: "tag1"}, {PartNumber: 2, ETag: "tag2"}}; !slices.Equal(completion.Part, want) {
			t.Errorf("the upload is completed from %+v, want %+v", completion.Part, want)
		}
	})
}

func TestCompletedUploadRevealsVersioning(t *testing.T) {
	for name, want := range map[string]bool{"blobs/sha256/a": true, locksDir + "/a": false} {
		withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
			store := openBucket("", func(r *http.Request) (*http.Response, error) {
				resp := must(s3.send(r))
				resp.Header.Set("X-Amz-Version-Id", "v1")
				return resp, nil
			}).(*bucketStore)
			must(0, store.beginUpload(t.Context(), name))
			must(0, store.putPart(t.Context(), store.unfinished, 1, []byte("a")))

			must(0, store.completeUpload(t.Context(), store.unfinished, 1, 1))
			if got := store.warnings.hasVersionIDs.Load(); got != want {
				t.Errorf("after the upload of %s got a version, a warning is due: %t, want %t", name, got, want)
			}
		})
	}
}
