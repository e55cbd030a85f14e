package upstream

import (
	"crypto/tls"
	"errors"
	"fmt"
	"sync/atomic"
)

// The likely causes of a connection that failed after the server asked for a client certificate.
var (
	errCertificateMissing = errors.New("it asked for a client certificate, got none, and closed the connection")
	errCertificateRefused = errors.New("it closed the connection after it got the client certificate")
)

// setClientCertificate parses a PEM certificate chain and its key, which may both be empty.
func (n *guardedTransport) setClientCertificate(chain, key []byte) (err error) {
	if len(chain) == 0 && len(key) == 0 {
		return nil
	}
	if n.clientCertificate, err = tls.X509KeyPair(chain, key); err != nil {
		return fmt.Errorf("client certificate: %w", err)
	}
	return nil
}

// certificateOffer is what a request presents if it has to open a connection. It reaches the
// handshake in the request's context, because token servers and blob storage share one transport.
type certificateOffer struct {
	certificate tls.Certificate // empty to present none
	wasAsked    atomic.Bool     // the server asked for a certificate
}

type certificateOfferKey struct{}

// selectClientCertificate implements tls.Config.GetClientCertificate. It returns the certificate from the
// request's certificateOffer, or an empty one, and records that the server asked for it.
func selectClientCertificate(info *tls.CertificateRequestInfo) (*tls.Certificate, error) {
	offer, ok := info.Context().Value(certificateOfferKey{}).(*certificateOffer)
	if !ok {
		return &tls.Certificate{}, nil
	}
	offer.wasAsked.Store(true)
	return &offer.certificate, nil
}

// addLikelyCause adds the likely cause to the error of a request that got no response. In TLS 1.3 the
// refusal of a certificate arrives after the handshake, and often looks like any broken connection.
func (o *certificateOffer) addLikelyCause(err error) error {
	switch {
	case !o.wasAsked.Load():
		return err
	case len(o.certificate.Certificate) == 0:
		return errors.Join(errCertificateMissing, err)
	}
	return errors.Join(errCertificateRefused, err)
}
