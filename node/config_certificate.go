package node

import (
	"bytes"
	"crypto/x509"
	"slices"
	"time"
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
