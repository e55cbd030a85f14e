package port

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// issueCertificate returns a certificate from authority, or a new authority if that is nil.
func issueCertificate(t *testing.T, authority *tls.Certificate, changes ...func(*x509.Certificate)) *tls.Certificate {
	public, private, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: rand.Text()}, NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		IsCA: authority == nil, BasicConstraintsValid: true,
	}
	for _, change := range changes {
		change(template)
	}
	if authority == nil {
		authority = &tls.Certificate{Leaf: template, PrivateKey: private}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, authority.Leaf, public, authority.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	leaf, _ := x509.ParseCertificate(der)
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private, Leaf: leaf}
}

func TestClientAuthoritiesAreReloaded(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
		save := func(name, kind string, blocks ...[]byte) string { // with one time, so that only Reload notices
			var text []byte
			for _, der := range blocks {
				text = append(text, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})...)
			}
			file := filepath.Join(dir, name)
			must(os.WriteFile(file, text, 0o600))
			must(os.Chtimes(file, time.Time{}, time.Unix(1e9, 0)))
			return file
		}
		own, leaving, staying, coming := issueCertificate(t, nil), issueCertificate(t, nil), issueCertificate(t, nil), issueCertificate(t, nil)
		key, _ := x509.MarshalPKCS8PrivateKey(own.PrivateKey)
		certs, err := NewCertReloader(save("tls.crt", "CERTIFICATE", own.Leaf.Raw), save("tls.key", "PRIVATE KEY", key), log)
		must(err)
		must(certs.AcceptClients(save("ca.crt", "CERTIFICATE", leaving.Leaf.Raw, staying.Leaf.Raw)))

		finish := make(chan struct{})
		server := NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if len(r.TLS.VerifiedChains) == 0 {
				w.WriteHeader(http.StatusUnauthorized)
			} else if r.URL.Path == "/long" {
				_ = http.NewResponseController(w).Flush()
				select {
				case <-finish:
				case <-r.Context().Done():
				}
			}
		}), log)
		certs.Attach(server)
		ln, err := Listen(network.New(simnet.Of(t)), "listen", "127.0.0.1:0")
		must(err)
		go func() { _ = server.ServeTLS(ln, "", "") }()
		defer server.Close()

		url, roots := "https://"+ln.Addr().String(), x509.NewCertPool()
		roots.AddCert(own.Leaf)
		newClient := func(authority *tls.Certificate, usesHTTP2 bool) *http.Client {
			cert := issueCertificate(t, authority)
			transport := &http.Transport{DialContext: simnet.Of(t).DialContext, ForceAttemptHTTP2: usesHTTP2, TLSClientConfig: &tls.Config{
				RootCAs: roots, ClientSessionCache: tls.NewLRUClientSessionCache(1),
				GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return cert, nil },
			}}
			return &http.Client{Timeout: time.Minute, Transport: transport}
		}
		isAccepted := func(c *http.Client) bool {
			resp, err := c.Get(url)
			return err == nil && resp.Body.Close() == nil && resp.StatusCode == http.StatusOK
		}
		beginLongRequest := func(c *http.Client, major int) io.Reader {
			resp, err := c.Get(url + "/long")
			must(err)
			t.Cleanup(func() { _ = resp.Body.Close() })
			if resp.StatusCode != http.StatusOK || resp.ProtoMajor != major {
				t.Fatalf("%s %s", resp.Proto, resp.Status)
			}
			return resp.Body
		}
		old1, old2, kept, next := newClient(leaving, false), newClient(leaving, true), newClient(staying, true), newClient(coming, true)
		ending, continuing := []io.Reader{beginLongRequest(old1, 1), beginLongRequest(old2, 2)}, beginLongRequest(kept, 2)
		if !isAccepted(old1) || isAccepted(next) {
			t.Fatal("the first file is not in force")
		}

		save("ca.crt", "CERTIFICATE")
		certs.Reload()
		if len(certs.Problems()) != 1 || !isAccepted(newClient(leaving, true)) {
			t.Errorf("with an empty file, the authorities must stay, with a warning: %q", certs.Problems())
		}
		save("ca.crt", "CERTIFICATE", staying.Leaf.Raw, coming.Leaf.Raw)
		certs.Reload()
		close(finish)
		for _, body := range ending {
			if _, err := io.ReadAll(body); err == nil {
				t.Error("a request under the removed authority went on")
			}
		}
		_, err = io.ReadAll(continuing)
		must(err)
		if isAccepted(old1) || isAccepted(old2) || !isAccepted(next) || len(certs.Problems()) > 0 {
			t.Errorf("the new file is not in force; problems: %q", certs.Problems())
		}
	})
}

func writeAuthority(t *testing.T, file string, authority *tls.Certificate) {
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: authority.Leaf.Raw})
	if err := errors.Join(os.WriteFile(file, text, 0o600), os.Chtimes(file, time.Time{}, time.Now())); err != nil {
		t.Fatal(err)
	}
}

func TestWhichClientsPassTheHandshake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		certs := &CertReloader{log: slog.New(slog.DiscardHandler), certified: map[net.Conn][][]*x509.Certificate{}}

		// With no authorities, crypto/tls would accept a client certificate of any public CA.
		if config, _ := certs.configForClient(new(tls.ClientHelloInfo)); config != nil {
			t.Errorf("without authorities, clients are asked for certificates with %v, want them not to be", config.ClientAuth)
		}

		file := filepath.Join(t.TempDir(), "ca.crt")
		onlyForClients := func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth} }
		former := issueCertificate(t, nil)
		current := issueCertificate(t, nil, onlyForClients)
		writeAuthority(t, file, former)
		if err := certs.AcceptClients(file); err != nil {
			t.Fatal(err)
		}

		// The next handshake notices the new file by itself. An authority that has expired is left to package auth.
		time.Sleep(2 * time.Hour)
		writeAuthority(t, file, current)
		config, _ := certs.configForClient(new(tls.ClientHelloInfo))
		if config.ClientAuth != tls.VerifyClientCertIfGiven {
			t.Errorf("clients are asked for certificates with %v, want that they may use a password instead", config.ClientAuth)
		}

		chainOf := func(authority *tls.Certificate) [][]*x509.Certificate {
			return [][]*x509.Certificate{{issueCertificate(t, authority).Leaf, authority.Leaf}}
		}
		for name, row := range map[string]struct {
			chains [][]*x509.Certificate
			want   bool
		}{
			"no certificate":                      {want: true},
			"one of the current authority":        {chains: chainOf(current), want: true},
			"a session from the former authority": {chains: chainOf(former)},
		} {
			if err := config.VerifyConnection(tls.ConnectionState{VerifiedChains: row.chains}); (err == nil) != row.want {
				t.Errorf("%s gives %v, want it admitted: %t", name, err, row.want)
			}
		}
	})
}
