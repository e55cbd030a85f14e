package upstream_test

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
)

func TestOwnMeshCountsAsUnreachable(t *testing.T) {
	for name, row := range map[string]struct {
		cfg upstream.Config
		// answering is the ID of the mesh that answers, or empty for another kind of registry.
		answering string
		// wantSenders has the header oci.PassedHeader of each request.
		wantSenders string
		isOwn       bool
	}{
		"this mesh, at a URL":       {upstream.Config{Mesh: "own", Sender: "own"}, "own", "[own]", true},
		"this mesh, by a name":      {upstream.Config{Sender: "own"}, "own", "[][own]", true},
		"another mesh, at a URL":    {upstream.Config{Mesh: "own", Sender: "own"}, "other", "[own]", false},
		"another mesh, by a name":   {upstream.Config{Sender: "own"}, "other", "[][own]", false},
		"another kind of registry":  {upstream.Config{Sender: "own"}, "", "[]", false},
		"a client outside any mesh": {upstream.Config{}, "other", "[]", false},
	} {
		t.Run(name, func(t *testing.T) {
			senders := make(chan string, 10)
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				sender := r.Header.Get(oci.PassedHeader)
				senders <- "[" + sender + "]"
				if row.answering == "" {
					return
				}

				w.Header().Set("Flotilla-Node", "n0")
				if sender == row.answering {
					w.Header().Set(oci.OwnMeshHeader, "true")
					w.WriteHeader(http.StatusConflict)
				}
			}))
			row.cfg.Host = "old.example"
			row.cfg.URL = server.URL
			registry, err := upstream.New(row.cfg)
			if err != nil {
				t.Fatal(err)
			}
			defer registry.Close()

			err = registry.Ping(t.Context())
			server.Close()
			close(senders)

			isOwn := errors.Is(err, oci.ErrUnavailable) && upstream.IsSilent(err) && strings.Contains(err.Error(), "this mesh itself")
			if isOwn != row.isOwn || (err != nil && !isOwn) {
				t.Errorf("Ping: %v, want the error for this mesh: %t", err, row.isOwn)
			}

			var got strings.Builder
			for sender := range senders {
				got.WriteString(sender)
			}
			if got.String() != row.wantSenders {
				t.Errorf("the requests named the senders %s, want %s", &got, row.wantSenders)
			}
		})
	}
}
