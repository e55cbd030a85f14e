package node

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/fitness"
)

// TestStatusFollowsTheWholeChain: the status, the metric and the node's fitness follow the intermediate, and the CA beside the certificate.
func TestStatusFollowsTheWholeChain(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		// The certificates share one key, and differ in their names.
		public, key, _ := ed25519.GenerateKey(rand.Reader)
		sign := func(subject, issuer string, end time.Time) []byte {
			template := &x509.Certificate{
				Subject: pkix.Name{CommonName: subject}, DNSNames: []string{"r.example"}, IsCA: true, BasicConstraintsValid: true,
				NotBefore: time.Now().AddDate(-1, 0, 0), NotAfter: end,
			}
			der, err := x509.CreateCertificate(rand.Reader, template, &x509.Certificate{Subject: pkix.Name{CommonName: issuer}}, public, key)
			if err != nil {
				t.Fatal(err)
			}
			return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
		}
		dir := t.TempDir()
		var writes int64
		write := func(name string, blocks ...[]byte) string {
			path := filepath.Join(dir, name)
			writes++
			if err := errors.Join(os.WriteFile(path, slices.Concat(blocks...), 0o600), os.Chtimes(path, time.Time{}, time.Unix(writes, 0))); err != nil {
				t.Fatal(err)
			}
			return path
		}

		soon := time.Now().Add(24 * time.Hour)
		past := time.Now().Add(-time.Hour)
		later := time.Now().AddDate(1, 0, 0)
		leaf := sign("leaf", "issuer", later)
		der, _ := x509.MarshalPKCS8PrivateKey(key)
		keyFile := write("tls.key", pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
		certFile := write("tls.crt", leaf, sign("issuer", "root", soon))
		c := newCluster(t, 1, func(cfg *Config) { cfg.TLSCert, cfg.TLSKey = certFile, keyFile })
		n := c.nodes[0]

		want := func(warning string, end time.Time, isUnusable bool) {
			t.Helper()
			c.noted(0, warning, true)
			families, _ := n.metrics.registry.Gather()
			var metric float64
			for _, f := range families {
				if f.GetName() == "flotilla_tls_certificate_expiry_timestamp_seconds" {
					metric = f.Metric[0].Gauge.GetValue()
				}
			}
			if fault := n.findFault(); metric != float64(end.Unix()) || (fault.Grade == fitness.Unusable) != isUnusable {
				t.Errorf("with the warning %q, the metric is %.0f and the fault %+v; want %d, and unusable: %v", warning, metric, fault, end.Unix(), isUnusable)
			}
		}
		const depends = `depends on the CA certificate "CN=%s", which %s at`
		want(fmt.Sprintf(depends, "issuer", "expires"), soon, false)
		write("tls.crt", leaf, sign("issuer", "root", past))
		want(fmt.Sprintf(depends, "issuer", "expired"), past, true)
		write("tls.crt", leaf, sign("issuer", "root", later), sign("root", "old", past))
		want("if it is a cross-signed root", past, false)
		write("ca.crt", sign("root", "root", later))
		want("extra certificate", later, false)
		write("ca.crt", sign("root", "root", past))
		want(fmt.Sprintf(depends, "root", "expired"), past, true)
	})
}
