package peers

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// afterEOFReader calls afterEOF when its reader has ended, before the caller learns of that.
type afterEOFReader struct {
	io.Reader
	afterEOF func()
}

func (r afterEOFReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if err == io.EOF {
		r.afterEOF()
	}
	return n, err
}

// A copy that is stopped just as its last byte arrives must not fail the sender's next request, and a
// copy that ends normally must keep its connection.
func TestRequestAfterCopy(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		server := simnet.Of(t).StartServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Context().Err() != nil {
				w.WriteHeader(http.StatusServiceUnavailable)
				return
			}
			body := NewCopyRequestBody(w, r, time.Minute)
			defer body.Finish(w)
			if r.URL.Path == "/stopped" {
				body.r = afterEOFReader{body.r, func() {
					_ = body.Close()
					<-r.Context().Done()
				}}
			}
			_, _ = io.Copy(io.Discard, body)
		}))
		for _, path := range []string{"/stopped", "/complete"} {
			resp, err := simnet.Of(t).Client().Post(server.URL+path, "", strings.NewReader("layer"))
			if err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
			if resp.StatusCode != http.StatusOK || (path == "/complete" && resp.Close) {
				t.Errorf("%s: status %d, connection closed: %v", path, resp.StatusCode, resp.Close)
			}
		}
	})
}
