package registrytest

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"time"
)

// ClientCertificate returns a new self-signed client certificate and its key, as PEM.
func ClientCertificate(expires time.Time) (certificate, key string) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	must(err)
	template := &x509.Certificate{NotBefore: time.Unix(0, 0), NotAfter: expires, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
	template.Subject.CommonName = rand.Text()
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	must(err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(private)
	must(err)
	return encodePEM("CERTIFICATE", der), encodePEM("PRIVATE KEY", keyDER)
}

// StartMutualTLS serves h on loopback over TLS, and checks clients against one PEM certificate. It
// also returns the server's own certificate as PEM.
func StartMutualTLS(h http.Handler, policy tls.ClientAuthType, clientCertificate string) (s *httptest.Server, ca string) {
	s = httptest.NewUnstartedServer(h)
	return s, ServeMutualTLS(s, policy, clientCertificate)
}

// ServeMutualTLS is StartMutualTLS for a server that the caller has created and not started.
func ServeMutualTLS(s *httptest.Server, policy tls.ClientAuthType, clientCertificate string) (ca string) {
	s.EnableHTTP2 = true
	s.Config.ErrorLog = log.New(io.Discard, "", 0)
	s.TLS = &tls.Config{ClientAuth: policy, ClientCAs: x509.NewCertPool()}
	s.TLS.ClientCAs.AppendCertsFromPEM([]byte(clientCertificate))
	s.StartTLS()
	return encodePEM("CERTIFICATE", s.Certificate().Raw)
}

func encodePEM(kind string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
}
