package archive

import (
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/fakes3"
)

// fakeS3 is a transport with one bucket in memory.
type fakeS3 struct{ *fakes3.Server }

type transportFunc func(*http.Request) (*http.Response, error)

func (f transportFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// setAWSVariables replaces the user's variables with an endpoint on loopback and these, given as NAME=VALUE.
func setAWSVariables(t *testing.T, variables ...string) {
	for _, v := range os.Environ() {
		if name, _, _ := strings.Cut(v, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	for _, v := range append([]string{"AWS_ENDPOINT_URL=http://127.0.0.1:1", "AWS_REGION=test"}, variables...) {
		name, value, _ := strings.Cut(v, "=")
		t.Setenv(name, value)
	}
}

func withFakeS3(t *testing.T, test func(*testing.T, *fakeS3)) {
	setAWSVariables(t, "AWS_ACCESS_KEY_ID=key", "AWS_SECRET_ACCESS_KEY=secret")
	synctest.Test(t, func(t *testing.T) {
		test(t, &fakeS3{fakes3.New()})
	})
}

// testTimeout is the default of --s3-timeout.
const testTimeout = 5 * time.Minute

func openBucket(folder string, send transportFunc) Store {
	return must(NewBucketStore("s3://bucket/"+folder, BucketOptions{Transport: send, Timeout: testTimeout, Warn: func(string) {}}))
}

func refuse(status int, code string) (*http.Response, error) {
	w := httptest.NewRecorder()
	fakes3.Refuse(w, status, code)
	return w.Result(), nil
}

func (s *fakeS3) send(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	s.ServeHTTP(w, r)
	return w.Result(), nil
}
