package edge

import (
	"encoding/pem"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
)

func TestTheCopierBorrowsThePollsConnection(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		for _, isHTTP2 := range []bool{false, true} {
			var last atomic.Pointer[http.Request]
			server := simnet.Of(t).NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				last.Store(r)
				if r.FormValue("wait") != "" {
					w.WriteHeader(http.StatusNoContent)
				}
			}))
			server.EnableHTTP2 = isHTTP2
			server.StartTLS()
			defer server.Close()
			ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
			centre := newCentreClient(network.New(simnet.Of(t)), server.URL, ca, &centreClock{local: time.Now})
			defer centre.connections.close()
			copier, err := upstream.New(upstream.Config{Network: network.New(simnet.Of(t)), URL: server.URL, CA: ca, Borrowed: centre.connections})
			if err != nil {
				t.Fatal(err)
			}
			defer copier.Close()
			poll := func() (from string) {
				if _, err := centre.poll(t.Context(), credentials{}, "", "", "", 0); err != nil {
					t.Fatal(err)
				}
				return last.Load().RemoteAddr
			}
			download := func() (from string) {
				body, _, err := copier.Blob(t.Context(), "app", oci.Descriptor{Digest: digest.FromString("")}, 0)
				if err != nil {
					t.Fatal(err)
				}
				defer body.Close()
				if _, err := io.ReadAll(body); err != nil || last.Load().Header.Get("Accept-Encoding") == "gzip" {
					t.Fatalf("headers %v: %v", last.Load().Header, err)
				}
				return last.Load().RemoteAddr
			}

			first := poll()
			centre.connections.lendToCopier()
			counted := centre.connections.bytes.Load()
			if download() != first || centre.connections.bytes.Load() > counted+100 { // a late acknowledgement of settings may count
				t.Errorf("HTTP/2 %t: the download had a new connection, or counts twice", isHTTP2)
			}
			second := poll()
			centre.connections.lent.Load().close() // as a broken link does
			if from := download(); second == first || from == first || from == second {
				t.Errorf("HTTP/2 %t: polls from %s and %s, then a download from %s", isHTTP2, first, second, from)
			}
		}
	})
}
