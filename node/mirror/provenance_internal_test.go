package mirror

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// olderPeers answers all requests like nodes of a version without these routes.
type olderPeers struct{}

func (olderPeers) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	http.NotFound(w, r)
	return w.Result(), nil
}

func TestVerificationNamesOldFetchers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		members := ring.New([]ring.Node{{ID: "peer", Weight: 1}}, 1)
		m := New(Config{ID: "self", Catalog: &behind{}, Client: &http.Client{Transport: olderPeers{}}, Ring: func() *ring.Ring { return members }})
		defer m.Close()
		req := fetchRequest{Digest: digest.FromString("layer"), verifyOnly: true}
		_, err := m.fetchOnAnyNode(t.Context(), &upstreamConfig{}, req, newProgress())
		if err == nil || !strings.Contains(err.Error(), "earlier version") {
			t.Errorf("error: %v", err)
		}
		if repos, err := (recordPeers{m}).FetchRecord(t.Context(), "peer", req.Digest); repos != nil || err != nil {
			t.Errorf("the record of an older node: %q, %v", repos, err)
		}
	})
}
