package node

import (
	"bytes"
	"crypto/x509"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/textfile"
	"github.com/flotilla-registry/flotilla/node/internal/port"
)

// ListCertificateDefects returns why clients refuse c as a server's certificate, whichever authority they
// trust and whichever name they use. Each text completes the sentence "the certificate ...".
func ListCertificateDefects(c *x509.Certificate, now time.Time) (defects []string) {
	if now.After(c.NotAfter) {
		defects = append(defects, "expired at "+c.NotAfter.UTC().Format(time.DateTime)+" UTC")
	}
	if now.Before(c.NotBefore) {
		defects = append(defects, "is not valid before "+c.NotBefore.UTC().Format(time.DateTime)+" UTC")
	}
	if len(c.DNSNames)+len(c.IPAddresses) == 0 {
		defects = append(defects, "has no subject alternative name, and clients ignore the common name")
	}
	isForServers := slices.Contains(c.ExtKeyUsage, x509.ExtKeyUsageServerAuth) || slices.Contains(c.ExtKeyUsage, x509.ExtKeyUsageAny)
	if !isForServers && len(c.ExtKeyUsage)+len(c.UnknownExtKeyUsage) > 0 {
		defects = append(defects, "lacks the extended key usage serverAuth")
	}
	isWeak := slices.Contains([]x509.SignatureAlgorithm{x509.MD5WithRSA, x509.SHA1WithRSA, x509.ECDSAWithSHA1}, c.SignatureAlgorithm)
	if isWeak && !bytes.Equal(c.RawIssuer, c.RawSubject) { // clients do not check the signature of a root
		defects = append(defects, "is signed with the insecure algorithm "+c.SignatureAlgorithm.String())
	}
	if len(c.UnhandledCriticalExtensions) > 0 {
		defects = append(defects, "has the unknown critical extension "+c.UnhandledCriticalExtensions[0].String())
	}
	return defects
}

// certDefectWarnings returns the status warnings for c, which is nil without TLS. It leaves an expired
// certificate to certExpiryProblem.
func certDefectWarnings(c *x509.Certificate, now time.Time) (lines []string) {
	if c == nil || now.After(c.NotAfter) {
		return nil
	}
	for _, defect := range ListCertificateDefects(c, now) {
		lines = append(lines, "clients that verify the certificate of the public port refuse it: it "+defect)
	}
	return lines
}

// FindChainEnd returns the certificate whose expiry ends the validity of a server's chain for clients that trust roots: the
// server's own, an intermediate or a root. isCertain is false if no path leads to roots, and clients may not need that certificate.
func FindChainEnd(chain []*x509.Certificate, roots *x509.CertPool) (ending *x509.Certificate, isCertain bool) {
	return port.FindChainEnd(chain, roots)
}

// TraceIssuers returns c, its issuer, and so on, as far as candidates has them.
func TraceIssuers(c *x509.Certificate, candidates []*x509.Certificate) []*x509.Certificate {
	return port.TraceIssuers(c, candidates)
}

// ListExpiredExtras returns a warning for each expired certificate in a chain that is still valid without it. ending is
// the result of FindChainEnd.
func ListExpiredExtras(chain []*x509.Certificate, ending *x509.Certificate, now time.Time) (lines []string) {
	if ending == nil || now.After(ending.NotAfter) {
		return nil
	}
	for _, c := range chain {
		if now.After(c.NotAfter) {
			lines = append(lines, fmt.Sprintf("the chain has the extra certificate %.200q, which expired on %s: most clients ignore it, but old ones fail, so remove it",
				c.Subject, c.NotAfter.UTC().Format(time.DateOnly)))
		}
	}
	return lines
}

// ListCertificateWarnings returns why clients refuse, or may refuse, the certificate that the settings name. It leaves
// files that cannot be loaded to CheckFiles.
func (c Config) ListCertificateWarnings(now time.Time) (lines []string) {
	pair, err := textfile.ReadKeyPair(c.TLSCert, c.TLSKey)
	if err != nil || pair.Leaf == nil {
		return nil
	}
	for _, defect := range ListCertificateDefects(pair.Leaf, now) {
		lines = append(lines, "clients will refuse the certificate: it "+defect)
	}

	chain := port.ReadChain(&pair, c.TLSCert)
	if !chain.Ending.Equal(pair.Leaf) && now.After(chain.Ending.NotAfter) {
		lines = append(lines, certExpiryProblem(chain, now))
	}
	return append(lines, ListExpiredExtras(chain.Certificates, chain.Ending, now)...)
}
