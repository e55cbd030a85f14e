package doctor

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/internal/textfile"
	"github.com/flotilla-registry/flotilla/node"
)

const (
	expiryWarningPeriod = 7 * 24 * time.Hour
	// maxClockSkew is the difference between clocks that nodes allow for tokens.
	maxClockSkew = 5 * time.Minute
	clockRemedy  = "synchronise the clock of this machine, and those of the nodes, with NTP"
)

// loadCertificates reads --ca, and the authorities and client certificates that runtimes use for the server.
func (d *doctor) loadCertificates() error {
	var err error
	if d.runtimeRoots, err = x509.SystemCertPool(); err != nil {
		d.runtimeRoots = x509.NewCertPool()
	}
	for _, dir := range d.certDirs {
		folder := filepath.Join(dir, d.server.Host)
		entries, _ := os.ReadDir(folder)
		for _, e := range entries {
			file := filepath.Join(folder, e.Name())
			if name, isClientCert := strings.CutSuffix(file, ".cert"); isClientCert {
				if pair, err := textfile.ReadKeyPair(file, name+".key"); err == nil {
					d.clientCerts = append(d.clientCerts, pair)
				}
			} else if strings.HasSuffix(file, ".crt") {
				pem, _ := os.ReadFile(file) // runtimes take only plain PEM
				d.runtimeRoots.AppendCertsFromPEM(pem)
			}
		}
	}
	d.flagRoots = d.runtimeRoots.Clone()
	if d.caFile == "" {
		return nil
	}
	pem, err := textfile.ReadCertificates(d.caFile)
	if err != nil {
		return fmt.Errorf("--ca: %w", err)
	}
	d.flagRoots.AppendCertsFromPEM(pem)
	return nil
}

func (d *doctor) checkCertificate(context.Context) (found []finding) {
	if d.ping.TLS == nil {
		return nil
	}
	if d.skipsVerify {
		for _, defect := range node.ListCertificateDefects(d.ping.TLS.PeerCertificates[0], d.now()) {
			found = append(found, warning("certificate-invalid", "the certificate %s", defect).withRemedy("issue a new one for a TLS server"))
		}
		found = append(found, d.warnOfChainEnd(d.ping.TLS.PeerCertificates)...)
		return append(found, unknown("not verified; to check it, name the registry as clients do, without --insecure-tls"))
	}
	chain := d.ping.TLS.PeerCertificates
	leaf := chain[0]
	host := d.server.Hostname()
	if leaf.VerifyHostname(host) != nil {
		found = append(found, fault("certificate-name", "the certificate is not for %s, but %s", host, describeNames(leaf)).
			withRemedy("use one of its names, or issue a certificate that has %s as a subject alternative name", host))
	}
	if f := d.judgeChain(chain); f.Result != resultOK || len(found) == 0 {
		found = append(found, f)
	}

	ending, _ := node.FindChainEnd(chain, d.flagRoots)
	for _, line := range node.ListExpiredExtras(chain, ending, d.now()) {
		found = append(found, warning("certificate-chain", "%s", line).withRemedy("edit the file of --tls-cert at the nodes, or that of the proxy in front of them"))
	}
	return found
}

// warnOfChainEnd returns a warning if the chain expires soon, or has expired because of a CA certificate.
func (d *doctor) warnOfChainEnd(chain []*x509.Certificate) []finding {
	ending, _ := node.FindChainEnd(chain, d.flagRoots)
	left := ending.NotAfter.Sub(d.now())
	isLeaf := ending.Equal(chain[0])
	switch {
	case left >= expiryWarningPeriod, isLeaf && left < 0:
		return nil
	case isLeaf:
		return one(warning("certificate-expiring", "the certificate expires at %s", formatTime(ending.NotAfter)).withRemedy("renew it, unless that happens automatically"))
	}
	return one(warning("certificate-expiring", "the certificate depends on the CA certificate %.200q, whose validity ends at %s", ending.Subject, formatTime(ending.NotAfter)).
		withRemedy("get a current chain from your CA"))
}

func describeNames(c *x509.Certificate) string {
	names := append([]string(nil), c.DNSNames...)
	for _, ip := range c.IPAddresses {
		names = append(names, ip.String())
	}
	if len(names) == 0 {
		return "has only a common name, which clients ignore"
	}
	return fmt.Sprintf("for %.300s", strings.Join(names, ", "))
}

// judgeChain checks the authority and the period of validity.
func (d *doctor) judgeChain(chain []*x509.Certificate) finding {
	leaf := chain[0]
	issuer := fmt.Sprintf("%.200s", chain[len(chain)-1].Issuer)
	trustRemedy := fmt.Sprintf("save the CA certificate as /etc/docker/certs.d/%s/ca.crt, or in /etc/containers/certs.d for podman, or add it to the system's", d.server.Host)
	err := verifyChain(chain, d.flagRoots, d.now())
	ending, _ := node.FindChainEnd(chain, d.flagRoots)
	if err == nil {
		if expiring := d.warnOfChainEnd(chain); len(expiring) > 0 {
			return expiring[0]
		}
		if verifyChain(chain, d.runtimeRoots, d.now()) != nil {
			return warning("certificate-authority", "only --ca trusts the CA %s, so runtimes on this machine may not", issuer).withRemedy("%s", trustRemedy)
		}
		return passed("issued by %s, and valid until %s", issuer, formatTime(ending.NotAfter))
	}

	// The certificate that ends the chain may be a root, which the server does not send.
	for _, c := range append([]*x509.Certificate{ending}, chain...) {
		if isValidAt(c, d.now()) {
			continue
		}
		period := fmt.Sprintf("the certificate %.200q is valid from %s to %s", c.Subject, formatTime(c.NotBefore), formatTime(c.NotAfter))
		if serverTime, err := http.ParseTime(d.ping.Header.Get("Date")); err == nil && isValidAt(c, serverTime) {
			return fault("clock", "%s, but this machine's clock says %s", period, formatTime(d.now())).withRemedy(clockRemedy)
		}
		return fault("certificate-expired", "%s", period).withRemedy("renew it at the nodes, or at the proxy in front of them")
	}
	switch {
	case !errors.As(err, new(x509.UnknownAuthorityError)):
		return fault("certificate-invalid", "%v", err).withRemedy("issue a new certificate for a TLS server")
	// Browsers download the issuer from this URL, which hides the mistake. Runtimes do not.
	case len(chain) == 1 && len(leaf.IssuingCertificateURL) > 0 && !bytes.Equal(leaf.RawIssuer, leaf.RawSubject):
		return fault("certificate-chain", "the server sends its certificate without that of its issuer %s, which this machine does not know", issuer).
			withRemedy("serve the full chain, with the intermediate certificates after the server's; if the issuer is a root, %s", trustRemedy)
	}
	return fault("certificate-authority", "this machine does not trust the CA %s", issuer).
		withRemedy("%s; if the CA is not yours, the server omits an intermediate certificate, or a proxy intercepts TLS", trustRemedy)
}

func verifyChain(chain []*x509.Certificate, roots *x509.CertPool, at time.Time) error {
	intermediates := x509.NewCertPool()
	for _, c := range chain[1:] {
		intermediates.AddCert(c)
	}
	_, err := chain[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: intermediates, CurrentTime: at})
	return err
}

func isValidAt(c *x509.Certificate, t time.Time) bool {
	return !t.Before(c.NotBefore) && !t.After(c.NotAfter)
}

func formatTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 UTC") }

// checkClock only warns. Nodes judge tokens by their own clocks, and judgeChain reports a clock that breaks TLS.
func (d *doctor) checkClock(context.Context) []finding {
	serverTime, err := http.ParseTime(d.ping.Header.Get("Date"))
	if err != nil {
		return one(unknown("the server does not tell its time"))
	}
	if skew := d.now().Sub(serverTime).Abs(); skew > maxClockSkew {
		return one(warning("clock", "this machine's clock says %s, and the server's %s", formatTime(d.now()), formatTime(serverTime)).withRemedy(clockRemedy))
	}
	return one(passed("agrees with the server's"))
}
