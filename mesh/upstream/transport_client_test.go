package upstream_test

import (
	"crypto/tls"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// TestClientCertificate: the registry and its token server get the certificate, and storage does not.
func TestClientCertificate(t *testing.T) {
	certificate, key := registrytest.ClientCertificate(time.Now().Add(time.Hour))
	var ca string
	serve := func(policy tls.ClientAuthType, h http.HandlerFunc) string {
		s, pem := registrytest.StartMutualTLS(h, policy, certificate)
		t.Cleanup(s.Close)
		ca += pem
		return s.URL
	}
	storage := serve(tls.RequestClientCert, func(w http.ResponseWriter, r *http.Request) {
		if len(r.TLS.PeerCertificates) > 0 {
			t.Error("the storage got the client certificate")
		}
		_, _ = io.WriteString(w, "layer")
	})
	tokens := serve(tls.RequireAndVerifyClientCert, func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"token":"t"}`)
	})
	registry := serve(tls.RequireAndVerifyClientCert, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer t" {
			w.Header().Set("WWW-Authenticate", `Bearer realm="`+tokens+`"`)
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		http.Redirect(w, r, storage, http.StatusTemporaryRedirect)
	})
	expired, expiredKey := registrytest.ClientCertificate(time.Now().Add(-time.Hour))
	for _, row := range []struct{ certificate, key, failure string }{
		{certificate, key, ""},
		{"", "", "asked for a client certificate, got none"},
		{expired, expiredKey, "after it got the client certificate"},
	} {
		r, err := upstream.New(upstream.Config{URL: registry, CA: []byte(ca), ClientCert: []byte(row.certificate), ClientKey: []byte(row.key)})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(r.Close)
		want := oci.Descriptor{Digest: digest.FromString("layer"), Size: 5}
		got, _, err := fetch(t.Context(), r, "app", want)
		if (row.failure == "" && got != want.Digest) || (row.failure != "" && (err == nil || !strings.Contains(err.Error(), row.failure))) {
			t.Errorf("got %s, %v; want the failure %q", got, err, row.failure)
		}
	}
}
