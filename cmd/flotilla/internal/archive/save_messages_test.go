package archive

import (
	"errors"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"testing"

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
	t.Parallel()
	store := NewDiskStore(t.TempDir())
	lockTestDirectory(t, store)
	_, err := Save(t.Context(), store, SaveOptions{})
	wantError(t, err, "another save is writing")
}
