package auth

import (
	"net/http"
	"strings"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// certificateToken counts as no credentials, so that the rights stay with the certificate.
// Unlike a signed token it needs no key, which a mesh without a majority could not make.
const certificateToken = "client-certificate"

// identifyCertificate takes the identity of a certificate that the TLS handshake
// verified. If its common name is not a valid account name, the client is anonymous.
func (a *Authority) identifyCertificate(s *state, r *http.Request) (Principal, error) {
	if !a.certs || r.TLS == nil || len(r.TLS.VerifiedChains) == 0 || len(r.TLS.VerifiedChains[0]) == 0 {
		return Principal{}, nil
	}
	leaf := r.TLS.VerifiedChains[0][0]
	p := Principal{name: leaf.Subject.CommonName, cert: true}
	if CheckAccountName(p.name) != nil {
		return Principal{}, nil
	}
	if a.now().After(leaf.NotAfter) { // a connection may live longer than the certificate
		return Principal{}, oci.ErrUnauthorized.Because("the client certificate has expired")
	}
	_, err := a.standing(s, p)
	return p, err
}

// InviteLogin is for the root of the API, where a client showed a certificate and nothing
// else. The certificate is the machine's, and a person there may have logged in; but some
// clients send a login only if this answer asks for one. It stays 200 where that is possible,
// since scripts check it.
//
//   - podman, skopeo and CRI-O read a challenge beside 200 (RFC 9110, section 11.6.1). Without
//     a login they then send an empty name and password.
//   - Docker reads it only beside 401, so it gets ErrUnauthorized. Without a login it then gets
//     certificateToken, if its certificate reaches the token endpoint.
//
// Identify takes the certificate beside either.
func (a *Authority) InviteLogin(w http.ResponseWriter, r *http.Request) error {
	if r.Header.Get("Authorization") != "" {
		return nil
	}
	origin, _ := a.Origin(r)
	host, secure := strings.CutPrefix(origin, "https://")
	if strings.HasPrefix(r.UserAgent(), "docker/") && secure && SameHost("https", host, r.Host) {
		return oci.ErrUnauthorized.Because("get a token, with a login or with the client certificate alone")
	}
	w.Header().Set("WWW-Authenticate", basicChallenge)
	return nil
}
