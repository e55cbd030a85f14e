package archive

import (
	"errors"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestThe404OfAWebServerProvesNothing(t *testing.T) {
	setAWSVariables(t, "AWS_ACCESS_KEY_ID=key", "AWS_SECRET_ACCESS_KEY=secret")
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	reader := must(NewBucketReader(admin.Bucket{URL: "s3://layers/mesh", Endpoint: server.URL, Region: "eu-1"}))
	_, _, err := reader.ReadOwner(t.Context())
	wantError(t, err, "check bucket.endpoint")
	if _, _, err := reader.ProbeBlob(t.Context(), digest.FromString("layer"), 5); err == nil || errors.Is(err, fs.ErrNotExist) {
		t.Errorf("probe: %v", err)
	}
}

func TestASaveDoesNotSpeakOfBackups(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		holder := must(LockDirectory(t.Context(), openBucket("", s3.send), "mesh"))
		var warnings string
		options := BucketOptions{Transport: transportFunc(s3.send), Timeout: testTimeout, IsConfigured: true, Warn: func(text string) { warnings += text }}
		_, err := Save(t.Context(), must(NewBucketStore("s3://bucket", options)), SaveOptions{})
		must(0, holder.Unlock(t.Context()))
		wantError(t, err, "another save is writing")
		if !IsLocked(err) || !strings.Contains(warnings, "whether that save still runs") {
			t.Errorf("got %v, with the warnings %q", err, warnings)
		}
	})
}

func TestOnlyCommandsAreToldOfFlags(t *testing.T) {
	setAWSVariables(t, "AWS_ACCESS_KEY_ID=key", "AWS_SECRET_ACCESS_KEY=secret")
	const forCommands = "gave up after 1s (--s3-timeout): silence; check the server at 127.0.0.1:1, and repeat the command"
	for terms, want := range map[messageTerms]string{
		newBackupTerms(): forCommands,
		newSaveTerms():   forCommands,
		newNodeTerms():   "silence; check the server at 127.0.0.1:1",
	} {
		store := must(newBucketStore("s3://bucket", BucketOptions{}, terms))
		err := store.explainError("read", "file", outageError{errors.New("silence"), time.Second})
		if err.Error() != "read s3://bucket/file: "+want {
			t.Errorf("got %q, want %q", err, want)
		}
	}
}
