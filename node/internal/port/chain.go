package port

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// authorityFile is the name under which flotilla install and cert-manager put a private CA beside the certificate.
const authorityFile = "ca.crt"

// Chain is the certificate of the public port, with the end of its validity for clients.
type Chain struct {
	Certificates []*x509.Certificate // as they are sent, with the node's own first
	Ending       *x509.Certificate   // the result of FindChainEnd
	IsCertain    bool
}

// FindChainEnd returns the certificate whose expiry ends the validity of a server's chain: the one that expires first on
// the longest-lived path from chain[0] to one of roots. Certificates beside that path do not count.
//
// If no path leads to roots, the path is that within the chain. isCertain is then false for a certificate above the
// server's issuer, because it may be a cross-signed copy of a root, which clients ignore.
func FindChainEnd(chain []*x509.Certificate, roots *x509.CertPool) (ending *x509.Certificate, isCertain bool) {
	for _, path := range listTrustedPaths(chain, roots) {
		first := slices.MinFunc(path, compareExpiry)
		if ending == nil || first.NotAfter.After(ending.NotAfter) {
			ending = first
		}
	}
	if ending != nil {
		return ending, true
	}

	path := TraceIssuers(chain[0], chain[1:])
	ending = slices.MinFunc(path, compareExpiry)
	position := slices.Index(path, ending)
	isIntermediate := !bytes.Equal(ending.RawIssuer, ending.RawSubject)
	return ending, position == 0 || (position == 1 && isIntermediate)
}

// listTrustedPaths returns the paths to roots that are valid at some time, so that the result does not change with the
// expiry. Verify takes one time, so it gets each at which a path can begin or end.
func listTrustedPaths(chain []*x509.Certificate, roots *x509.CertPool) (paths [][]*x509.Certificate) {
	options := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool()}
	times := []time.Time{time.Now()}
	for _, c := range chain {
		options.Intermediates.AddCert(c)
		times = append(times, c.NotBefore, c.NotAfter)
	}

	for _, at := range times {
		options.CurrentTime = at
		found, err := chain[0].Verify(options)

		// A root can begin and end between all these times. A pool does not list its roots, but the error names this one.
		if invalid, isNamed := errors.AsType[x509.CertificateInvalidError](err); isNamed && invalid.Reason == x509.Expired {
			options.CurrentTime = invalid.Cert.NotAfter
			found, _ = chain[0].Verify(options)
		}
		paths = append(paths, found...)
	}
	return paths
}

// TraceIssuers returns c, its issuer, and so on, as far as candidates has them. Of several issuers it takes the one
// that expires last.
func TraceIssuers(c *x509.Certificate, candidates []*x509.Certificate) []*x509.Certificate {
	path := []*x509.Certificate{c}
	for !bytes.Equal(c.RawIssuer, c.RawSubject) {
		issuers := slices.DeleteFunc(slices.Clone(candidates), func(issuer *x509.Certificate) bool {
			isNamed := bytes.Equal(issuer.RawSubject, c.RawIssuer)
			return !isNamed || slices.ContainsFunc(path, issuer.Equal) || c.CheckSignatureFrom(issuer) != nil
		})
		if len(issuers) == 0 {
			break
		}
		c = slices.MaxFunc(issuers, compareExpiry)
		path = append(path, c)
	}
	return path
}

func compareExpiry(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }

// ReadChain judges a certificate that was loaded from certFile. Its roots are the system's, and those of authorityFile
// beside certFile.
func ReadChain(pair *tls.Certificate, certFile string) Chain {
	chain := Chain{Certificates: []*x509.Certificate{pair.Leaf}}
	for _, der := range pair.Certificate[1:] {
		if c, err := x509.ParseCertificate(der); err == nil {
			chain.Certificates = append(chain.Certificates, c)
		}
	}

	roots, err := x509.SystemCertPool()
	if err != nil {
		roots = x509.NewCertPool()
	}
	if pem, err := textfile.ReadCertificates(locateAuthority(certFile)); err == nil {
		roots.AppendCertsFromPEM(pem)
	}
	chain.Ending, chain.IsCertain = FindChainEnd(chain.Certificates, roots)
	return chain
}

func locateAuthority(certFile string) string {
	return filepath.Join(filepath.Dir(certFile), authorityFile)
}

// Chain returns the current chain. It is zero if k is nil.
func (k *CertReloader) Chain() Chain {
	if k == nil {
		return Chain{}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.refresh(false)

	var modTime time.Time
	if info, err := os.Stat(locateAuthority(k.certFile)); err == nil {
		modTime = info.ModTime()
	}
	if k.chain.Ending == nil || !modTime.Equal(k.authorityModTime) {
		k.chain = ReadChain(k.pair, k.certFile)
		k.authorityModTime = modTime
	}
	return k.chain
}

// HasExpired reports whether clients are known to refuse the chain for its age.
func (c Chain) HasExpired(now time.Time) bool { return c.IsCertain && !now.Before(c.Ending.NotAfter) }
