package archive

import (
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/fakes3"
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
