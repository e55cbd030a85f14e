package auth

import (
	"net/http"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// certificateToken is the placeholder token for a client that has only a certificate. It counts as
// no credentials, so the certificate still determines the rights. Unlike a signed token it needs no
// signing key, which a mesh without quorum could not create.
const certificateToken = "client-certificate"

// identifyCertificate returns the principal of a client certificate that the TLS handshake verified.
// If there is none, or its common name is not a plain account name, the client is anonymous.
func (a *Authority) identifyCertificate(s *snapshot, r *http.Request) (Principal, error) {
	if !a.acceptsClientCerts || r.TLS == nil || len(r.TLS.VerifiedChains) == 0 || len(r.TLS.VerifiedChains[0]) == 0 {
		return Principal{}, nil
	}
	leaf := r.TLS.VerifiedChains[0][0]
	p := Principal{name: leaf.Subject.CommonName, byCertificate: true}
	if !isPlainName(p.name) {
		return Principal{}, nil
	}
	if a.now().After(leaf.NotAfter) { // a connection can outlive its certificate
		return Principal{}, oci.ErrUnauthorized.Because("the client certificate has expired")
	}
	_, err := a.revalidatePrincipal(s, p)
	return p, err
}

// InviteLogin handles a request for /v2/ from a client that sent a certificate and no other
// credentials. The certificate identifies the machine, but a person on it may also have logged in.
// Some clients send that login only if this response has a challenge. The status stays 200 where
// possible, because scripts check it.
//
// podman, skopeo and CRI-O accept a challenge in a 200 response (RFC 9110, section 11.6.1). Without
// a login, they then send an empty name and password.
//
// Docker reads a challenge only in a 401 response, so it gets ErrUnauthorized. Without a login, it
// then receives certificateToken, provided that its certificate reaches the token endpoint.
//
// In both cases Identify falls back to the certificate. With an external token server every client gets
// ErrUnauthorized, because its login is meant for that server.
func (a *Authority) InviteLogin(w http.ResponseWriter, r *http.Request) error {
	if r.Header.Get("Authorization") != "" {
		return nil
	}
	if s, err := a.currentSnapshot(); err == nil && s.usesTokenServer(r) {
		return oci.ErrUnauthorized.Because("get a token from the token server")
	}
	origin, _ := a.Origin(r)
	host, secure := strings.CutPrefix(origin, "https://")
	if strings.HasPrefix(r.UserAgent(), "docker/") && secure && SameHost("https", host, r.Host) {
		return oci.ErrUnauthorized.Because("get a token, with a login or with the client certificate alone")
	}
	w.Header().Set("WWW-Authenticate", basicChallenge)
	return nil
}
