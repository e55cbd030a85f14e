package setup

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/textfile"
)

const (
	certificateTTL = 365 * 24 * time.Hour
	authorityTTL   = 10 * certificateTTL
	// clockTolerance dates certificates back, for machines whose clock is behind or in the wrong time zone.
	clockTolerance = 24 * time.Hour
	// issuedName is the common name by which Update knows a certificate that it may replace.
	issuedName = "flotilla node"
)

var errUsersCertificate = errors.New("--renew: the certificate is your own: get a new one, and name it with --tls-cert and --tls-key")

// updateCertificate takes the user's certificate, or issues one if that is due. It then checks the certificate as a client would.
func (d *directory) updateCertificate(r Request) (err error) {
	earlier := d.findEarlierChain()
	switch {
	case r.CertFile != "" || r.KeyFile != "" || r.CAFile != "":
		err = d.importCertificate(r)
	case d.IsNew:
		err = d.createAuthorityAndCertificate()
	default:
		err = d.renewIfDue(r.Renews)
	}
	if err != nil {
		return err
	}

	_, d.HasAuthority = d.files[AuthorityFile]
	if err := d.checkCertificate(); err != nil {
		return err
	}
	d.warnOfNewAuthority(earlier)
	return nil
}

func (d *directory) importCertificate(r Request) error {
	if r.CertFile == "" || r.KeyFile == "" {
		return errors.New("your own certificate needs both --tls-cert and --tls-key")
	}
	for name, path := range map[string]string{certificateFile: r.CertFile, keyFile: r.KeyFile} {
		content, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		d.files[name] = string(content)
	}
	if r.CAFile == "" {
		return nil
	}
	return d.importAuthority(r.CAFile)
}

// importAuthority never changes an AuthorityFile that exists, which must then have all certificates of the file at path.
func (d *directory) importAuthority(path string) error {
	blocks, err := textfile.ReadCertificates(path)
	if err != nil {
		return fmt.Errorf("--tls-ca: %w", err)
	}
	if _, exists := d.stored[AuthorityFile]; !exists {
		d.files[AuthorityFile] = string(blocks)
		return nil
	}

	known, err := d.parseCertificates(AuthorityFile)
	if err != nil {
		return err
	}
	for block, rest := pem.Decode(blocks); block != nil; block, rest = pem.Decode(rest) {
		if !slices.ContainsFunc(known, func(c *x509.Certificate) bool { return bytes.Equal(c.Raw, block.Bytes) }) {
			return fmt.Errorf("--tls-ca: %s has another CA, which clients may trust: append the new one to that file", d.locate(AuthorityFile))
		}
	}
	return nil
}

func (d *directory) createAuthorityAndCertificate() error {
	key, err := d.generateKey(authorityKeyFile)
	if err != nil {
		return err
	}
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: "Registry CA " + d.ID}, // OpenSSL confuses authorities of the same name
		NotBefore:             d.now.Add(-authorityTTL),                     // so that a renewal mends the work of a clock that was far ahead
		NotAfter:              d.now.Add(authorityTTL),
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
		BasicConstraintsValid: true,
		IsCA:                  true,
		MaxPathLenZero:        true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return fmt.Errorf("create the authority: %w", err)
	}
	d.files[AuthorityFile] = encodePEM("CERTIFICATE", der)
	return d.issueWithNewKey()
}

// renewIfDue issues a certificate if the user asks for that, has changed the names, or has deleted the key. Otherwise the key
// stays, so that a node has to reload only one file.
func (d *directory) renewIfDue(isRequested bool) error {
	if d.files[certificateFile] == "" && isRequested {
		return d.issueWithNewKey()
	}
	chain, err := d.parseCertificates(certificateFile)
	if err != nil {
		return err
	}
	current := chain[0]
	isUsers := current.Subject.CommonName != issuedName
	_, hasKey := d.files[keyFile]

	switch {
	case isUsers && isRequested && d.files[authorityKeyFile] != "":
		return fmt.Errorf("%w; to return to a certificate from %s, delete %s and run the command again", errUsersCertificate, authorityKeyFile, d.locate(certificateFile))
	case isUsers && isRequested:
		return errUsersCertificate
	case isUsers:
		return nil
	case !hasKey && isRequested:
		return d.issueWithNewKey()
	case !hasKey:
		return fmt.Errorf("%s is missing: put it back, or add --renew for a new key", d.locate(keyFile))
	case isRequested, !slices.Equal(listNames(current), d.listHosts()):
		return d.issueCertificate(current.PublicKey)
	}
	return nil
}

func listNames(c *x509.Certificate) []string {
	names := slices.Clone(c.DNSNames)
	for _, address := range c.IPAddresses {
		names = append(names, address.String())
	}
	slices.Sort(names)
	return names
}

func (d *directory) issueWithNewKey() error {
	key, err := d.generateKey(keyFile)
	if err != nil {
		return err
	}
	return d.issueCertificate(key.Public())
}

func (d *directory) issueCertificate(key crypto.PublicKey) error {
	authority, err := d.loadAuthority()
	if err != nil {
		return err
	}

	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: issuedName},
		NotBefore:             d.now.Add(-clockTolerance),
		NotAfter:              d.now.Add(certificateTTL),
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		BasicConstraintsValid: true,
	}
	if end := authority.Leaf.NotAfter; end.Before(template.NotAfter) {
		template.NotAfter = end
		d.Warnings = append(d.Warnings, "the CA expires on "+end.Format(time.DateOnly)+": replace it, as docs/guides/operate/tls.md shows")
	}
	for _, host := range d.listHosts() {
		if address := net.ParseIP(host); address != nil {
			template.IPAddresses = append(template.IPAddresses, address)
		} else {
			template.DNSNames = append(template.DNSNames, host)
		}
	}

	der, err := x509.CreateCertificate(rand.Reader, template, authority.Leaf, key, authority.PrivateKey)
	if err != nil {
		return fmt.Errorf("issue the certificate: %w", err)
	}
	d.files[certificateFile] = encodePEM("CERTIFICATE", der)
	return nil
}

// loadAuthority returns the authority whose key the directory has. While one replaces another, AuthorityFile holds both.
func (d *directory) loadAuthority() (tls.Certificate, error) {
	if d.files[authorityKeyFile] == "" {
		return tls.Certificate{}, fmt.Errorf("%s is missing, and a new certificate needs it: put it back", d.locate(authorityKeyFile))
	}
	authorities, err := d.parseCertificates(AuthorityFile)
	if err != nil {
		return tls.Certificate{}, err
	}

	for _, authority := range authorities {
		pair, err := d.pairWithKey(authority, authorityKeyFile)
		if err == nil && d.now.Before(authority.NotAfter) {
			return pair, nil
		}
	}
	return tls.Certificate{}, fmt.Errorf("the CA has expired, or %s is not its unencrypted key: see docs/guides/operate/tls.md", d.locate(authorityKeyFile))
}

func (d *directory) parseCertificates(name string) ([]*x509.Certificate, error) {
	return parseCertificates(name, d.files[name])
}

// parseCertificates returns the certificates in the text of the named file, which are at least one.
func parseCertificates(name, text string) (all []*x509.Certificate, _ error) {
	if text == "" {
		return nil, fmt.Errorf("%s is missing or empty", name)
	}
	blocks, err := textfile.Certificates([]byte(text))
	if err != nil {
		return nil, fmt.Errorf("%s %w", name, err)
	}
	for block, rest := pem.Decode(blocks); block != nil; block, rest = pem.Decode(rest) {
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		all = append(all, c)
	}
	return all, nil
}

func (d *directory) pairWithKey(c *x509.Certificate, name string) (tls.Certificate, error) {
	key, err := textfile.PrivateKey([]byte(d.files[name]))
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("%s %w", name, err)
	}
	pair, err := tls.X509KeyPair([]byte(encodePEM("CERTIFICATE", c.Raw)), key)
	if err != nil {
		return pair, fmt.Errorf("the key is not that of the certificate: %w", err)
	}
	return pair, nil
}

// generateKey makes a key the content of the named file.
func (d *directory) generateKey(name string) (crypto.Signer, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate %s: %w", name, err)
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, fmt.Errorf("encode %s: %w", name, err)
	}
	d.files[name] = encodePEM("PRIVATE KEY", der)
	return key, nil
}

func encodePEM(kind string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
}
