package setup

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/node"
)

// checkCertificate checks the directory's certificate as a client would.
func (d *directory) checkCertificate() error {
	chain, err := d.parseCertificates(certificateFile)
	if err != nil {
		return err
	}
	if err := d.checkKey(chain); err != nil {
		return err
	}
	leaf := chain[0]
	if defects := node.ListCertificateDefects(leaf, d.now); len(defects) > 0 {
		return fmt.Errorf("the certificate %s: replace it with --renew, or your own with --tls-cert", defects[0])
	}

	registry, _ := splitRegistry(d.Registry)
	for _, host := range d.listHosts() {
		switch {
		case leaf.VerifyHostname(host) == nil:
		case host == registry || slices.Contains(d.TLSNames, host):
			return fmt.Errorf("the certificate lacks the name %s; it has %s", host, strings.Join(listNames(leaf), ", "))
		default: // public authorities do not sign internal names
			d.Warnings = append(d.Warnings, fmt.Sprintf("the certificate lacks the name %s, so clients can reach that node only as %s", host, registry))
		}
	}

	// Without a private authority, roots stays nil, which stands for those of the system.
	var roots *x509.CertPool
	if d.HasAuthority {
		authorities, err := d.parseCertificates(AuthorityFile)
		if err != nil {
			return err
		}
		roots = newPool(authorities)
	}
	if err := d.checkChainEnd(chain, roots); err != nil {
		return err
	}
	return d.verifyChain(chain, roots)
}

// checkKey tells a wrong key from a file whose certificates are in the wrong order.
func (d *directory) checkKey(chain []*x509.Certificate) error {
	_, err := d.pairWithKey(chain[0], keyFile)
	if err == nil {
		return nil
	}
	for _, c := range chain[1:] {
		if _, err := d.pairWithKey(c, keyFile); err == nil {
			return fmt.Errorf("the nodes' certificate must come first in its file, which begins with %.200q: put the intermediates after it", chain[0].Subject)
		}
	}
	return err
}

// checkChainEnd sets the expiry of the result, which may be that of an intermediate or of the authority.
func (d *directory) checkChainEnd(chain []*x509.Certificate, roots *x509.CertPool) error {
	ending, isCertain := node.FindChainEnd(chain, roots)
	d.Expires = ending.NotAfter
	d.Warnings = append(d.Warnings, node.ListExpiredExtras(chain, ending, d.now)...)
	if ending.Equal(chain[0]) {
		return nil
	}

	problem := fmt.Sprintf("the certificate depends on the CA certificate %.200q, whose validity ends at %s UTC", ending.Subject, ending.NotAfter.UTC().Format(time.DateTime))
	if isCertain && d.now.After(ending.NotAfter) {
		return errors.New(problem + ", so clients would refuse it: get a current chain from your CA, for --tls-cert and " + AuthorityFile)
	}
	d.Warnings = append(d.Warnings, problem+", before its own: clients that need it fail from then on, so get a current chain from your CA")
	return nil
}

// verifyChain only warns if the directory has no authority, because clients may trust others than this machine does.
func (d *directory) verifyChain(chain []*x509.Certificate, roots *x509.CertPool) error {
	const advice = "append its intermediates to the file of --tls-cert"
	paths, err := chain[0].Verify(x509.VerifyOptions{CurrentTime: d.now, Roots: roots, Intermediates: newPool(chain[1:])})
	if err != nil && d.HasAuthority {
		return fmt.Errorf("clients with %s would refuse the certificate: %s, or if its root CA is missing, append that to %[1]s: %[3]w", AuthorityFile, advice, err)
	}
	if err != nil {
		d.Warnings = append(d.Warnings, fmt.Sprintf("this machine does not trust the certificate (%v): %s, or name a private CA with --tls-ca", err, advice))
		return nil
	}

	var unsent *x509.Certificate
	for _, path := range paths {
		top := path[len(path)-1]
		if isRoot(top) {
			return nil
		}
		if !slices.ContainsFunc(chain, top.Equal) {
			unsent = top
		}
	}
	if unsent != nil {
		d.Warnings = append(d.Warnings, fmt.Sprintf("the nodes would not send the intermediate %.200q, so clients that trust only the root CA would refuse the certificate: %s", unsent.Subject, advice))
	}
	return nil
}

// findEarlierChain returns what the machines were last given. It prefers a machine file, because the user may have replaced or deleted
// the certificate. The result is nil if the directory does not tell.
func (d *directory) findEarlierChain() []*x509.Certificate {
	for _, n := range slices.Concat(d.Nodes, d.removed) {
		f, err := ReadMachineFile(d.locate(n.FileName()))
		if err == nil {
			return traceChain(f.Files)
		}
	}
	return traceChain(d.stored)
}

// warnOfNewAuthority names the steps that must precede the installation, after which a site could no longer fetch the authority.
func (d *directory) warnOfNewAuthority(earlier []*x509.Certificate) {
	chain := traceChain(d.files)
	change := fmt.Sprintf("the certificate is now from another CA, %.200q", chain[len(chain)-1].Issuer)
	switch {
	case d.IsNew:
		return
	case earlier == nil && strings.Count(d.files[AuthorityFile], "BEGIN CERTIFICATE") > 1:
		change = fmt.Sprintf("the certificate is from the CA %.200q, and the nodes' present one may be from another", chain[len(chain)-1].Issuer)
	case earlier == nil, hasSameAuthority(earlier, chain):
		return
	}

	d.Warnings = append(d.Warnings, change+": clients and sites that do not trust it are cut off by flotilla install. Before you install the files, "+
		"give every client a "+AuthorityFile+" with both CAs, run flotilla edge trust set --authorities "+AuthorityFile+", and wait until flotilla edge trust show succeeds. "+
		"Machine files for new sites must be written again")
}

// traceChain returns the path from the certificate among files towards its root, or nil if they have none.
func traceChain(files map[string]string) []*x509.Certificate {
	chain, err := parseCertificates(certificateFile, files[certificateFile])
	if err != nil {
		return nil
	}
	authorities, _ := parseCertificates(AuthorityFile, files[AuthorityFile])
	return node.TraceIssuers(chain[0], append(chain[1:], authorities...))
}

// hasSameAuthority reports whether two results of traceChain lead to one root. Where a root is not at hand, its name decides.
func hasSameAuthority(a, b []*x509.Certificate) bool {
	topA := a[len(a)-1]
	topB := b[len(b)-1]
	if isRoot(topA) && isRoot(topB) && !bytes.Equal(topA.RawSubjectPublicKeyInfo, topB.RawSubjectPublicKeyInfo) {
		return false
	}
	return bytes.Equal(topA.RawIssuer, topB.RawIssuer)
}

func isRoot(c *x509.Certificate) bool { return bytes.Equal(c.RawIssuer, c.RawSubject) }

func newPool(certificates []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, c := range certificates {
		pool.AddCert(c)
	}
	return pool
}
