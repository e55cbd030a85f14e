package setup

import (
	"cmp"
	"crypto"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

const year = 365 * 24 * time.Hour

// issued is a certificate with its key.
type issued struct {
	*x509.Certificate
	key    crypto.Signer
	keyPEM string
}

func (c *issued) encode() string { return encodePEM("CERTIFICATE", c.Raw) }

// issue signs the template with a new key. Without an issuer, the certificate is a root.
func issue(t *testing.T, template *x509.Certificate, issuer *issued, left time.Duration) *issued {
	d := &directory{files: map[string]string{}}
	key, err := d.generateKey(keyFile)
	must(t, err)
	c := &issued{template, key, d.files[keyFile]}
	return c.signAgain(t, cmp.Or(issuer, c), left)
}

// signAgain returns a certificate with the same subject and key.
func (c *issued) signAgain(t *testing.T, issuer *issued, left time.Duration) *issued {
	template := *c.Certificate
	template.NotBefore = time.Now().Add(-year)
	template.NotAfter = time.Now().Add(left)
	der, err := x509.CreateCertificate(rand.Reader, &template, issuer.Certificate, c.key.Public(), issuer.key)
	must(t, err)
	parsed, err := x509.ParseCertificate(der)
	must(t, err)
	return &issued{parsed, c.key, c.keyPEM}
}

func newAuthority(t *testing.T, name string, issuer *issued, left time.Duration) *issued {
	return issue(t, &x509.Certificate{Subject: pkix.Name{CommonName: name}, IsCA: true, BasicConstraintsValid: true}, issuer, left)
}

func newServer(t *testing.T, issuer *issued, left time.Duration) *issued {
	addresses := []net.IP{net.IPv4(127, 0, 0, 1), net.IPv4(127, 0, 0, 2)}
	return issue(t, &x509.Certificate{DNSNames: []string{"r.example", "a.example"}, IPAddresses: addresses}, issuer, left)
}

func putFile(t *testing.T, dir, name, text string) string {
	path := filepath.Join(dir, name)
	must(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func putCertificates(t *testing.T, certificates ...*issued) string {
	var text strings.Builder
	for _, c := range certificates {
		text.WriteString(c.encode())
	}
	return putFile(t, t.TempDir(), "chain.pem", text.String())
}

// newImport returns the request that gives dir this chain, with the key of its first certificate.
func newImport(t *testing.T, dir string, chain ...*issued) Request {
	return Request{Dir: dir, CertFile: putCertificates(t, chain...), KeyFile: putFile(t, t.TempDir(), "key.pem", chain[0].keyPEM)}
}

// newImportingMesh is newImport for a new mesh.
func newImportingMesh(t *testing.T, chain, authorities []*issued) Request {
	r := newImport(t, t.TempDir(), chain...)
	r.Registry = "r.example"
	r.Nodes = []string{"a.example"}
	if len(authorities) > 0 {
		r.CAFile = putCertificates(t, authorities...)
	}
	return r
}

// wantWarnings runs r, and checks that it has one warning for each text.
func wantWarnings(t *testing.T, r Request, texts ...string) Result {
	t.Helper()
	result := update(t, r)
	isRight := len(result.Warnings) == len(texts)
	for i, text := range texts {
		isRight = isRight && strings.Contains(result.Warnings[i], text)
	}
	if !isRight {
		t.Errorf("init warned %q; want %q", result.Warnings, texts)
	}
	return result
}

func TestChainsOfACompany(t *testing.T) {
	root := newAuthority(t, "Root", nil, 9*year)
	policy := newAuthority(t, "Policy", root, 8*year)
	issuing := newAuthority(t, "Issuing", policy, 7*year)
	leaf := newServer(t, issuing, year)

	shortRoot := root.signAgain(t, root, time.Hour)
	shortPolicy := policy.signAgain(t, root, time.Hour)
	shortIssuing := issuing.signAgain(t, policy, time.Hour)
	expiredPolicy := policy.signAgain(t, root, -time.Hour)
	expiredIssuing := issuing.signAgain(t, policy, -time.Hour)
	crossSigned := root.signAgain(t, newAuthority(t, "Old root", nil, year), -time.Hour)

	type list = []*issued
	const untrusted = "this machine does not trust"
	for name, row := range map[string]struct {
		chain, authorities list
		ending             *issued
		warnings           []string
		refusal            string
	}{
		"whole":                     {list{leaf, issuing, policy}, list{root}, leaf, nil, ""},
		"whole in both files":       {list{leaf, issuing, policy}, list{issuing, policy, root}, leaf, nil, ""},
		"clients trust the issuer":  {list{leaf, issuing}, list{issuing}, leaf, nil, ""},
		"short issuer":              {list{leaf, shortIssuing, policy}, list{root}, shortIssuing, []string{"CN=Issuing"}, ""},
		"short second intermediate": {list{leaf, issuing, shortPolicy}, list{root}, shortPolicy, []string{"CN=Policy"}, ""},
		"short root":                {list{leaf, issuing, policy}, list{shortRoot}, shortRoot, []string{"CN=Root"}, ""},
		"short issuer in ca.crt":    {list{leaf}, list{shortIssuing, root}, shortIssuing, []string{"validity ends", "would not send"}, ""},
		"short issuer, no ca.crt":   {list{leaf, shortIssuing}, nil, shortIssuing, []string{"CN=Issuing", untrusted}, ""},
		"short and renewed issuer":  {list{leaf, shortIssuing, issuing, policy}, list{root}, leaf, nil, ""},
		"cross-signed extra":        {list{leaf, issuing, policy, crossSigned}, list{root}, leaf, []string{"extra certificate"}, ""},
		"cross-signed, no ca.crt":   {list{leaf, issuing, policy, crossSigned}, nil, crossSigned, []string{"CN=Root", untrusted}, ""},
		"intermediates in ca.crt":   {list{leaf}, list{issuing, policy, root}, leaf, []string{`send the intermediate "CN=Issuing"`}, ""},
		"one of them in ca.crt":     {list{leaf, issuing}, list{policy, root}, leaf, []string{`send the intermediate "CN=Policy"`}, ""},

		"expired issuer":            {chain: list{leaf, expiredIssuing, policy}, authorities: list{root}, refusal: `depends on the CA certificate "CN=Issuing"`},
		"expired issuer, no ca.crt": {chain: list{leaf, expiredIssuing}, refusal: "clients would refuse it"},
		"expired second":            {chain: list{leaf, issuing, expiredPolicy}, authorities: list{root}, refusal: `depends on the CA certificate "CN=Policy"`},
		"no intermediates":          {chain: list{leaf}, authorities: list{root}, refusal: "append its intermediates to the file of --tls-cert"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newImportingMesh(t, row.chain, row.authorities)
			if row.refusal != "" {
				wantRefusal(t, r, row.refusal)
				return
			}
			if got := wantWarnings(t, r, row.warnings...).Expires; !got.Equal(row.ending.NotAfter) {
				t.Errorf("init reports a certificate until %v; want %v", got, row.ending.NotAfter)
			}
		})
	}

	r := newImportingMesh(t, list{leaf}, list{root})
	r.CertFile = putCertificates(t, root, policy, issuing, leaf)
	wantRefusal(t, r, "must come first")
}

func TestToTheCompanysAuthorityAndBack(t *testing.T) {
	const steps = "flotilla edge trust set"
	dir := createDirectory(t, "r.example a.example")
	wantWarnings(t, Request{Dir: dir, Renews: true})
	own := readDirectory(t, dir)[AuthorityFile]
	root := newAuthority(t, "Company", nil, 9*year)
	twin := newAuthority(t, "Company", nil, 9*year)
	putFile(t, dir, AuthorityFile, own+root.encode()+twin.encode())
	wantWarnings(t, Request{Dir: dir})

	t.Log("only another root is another authority")
	wantWarnings(t, newImport(t, dir, newServer(t, root, year)), steps)
	issuing := newAuthority(t, "Issuing", root, 2*year)
	wantWarnings(t, newImport(t, dir, newServer(t, issuing, year), issuing))
	wantWarnings(t, newImport(t, dir, newServer(t, twin, year)), steps)

	t.Log("the certificate is replaced by hand, or the machine files are gone")
	server := newServer(t, root, year)
	putFile(t, dir, certificateFile, server.encode())
	putFile(t, dir, keyFile, server.keyPEM)
	wantWarnings(t, Request{Dir: dir}, steps)
	must(t, os.Remove(filepath.Join(dir, "a.flotilla")))
	wantWarnings(t, newImport(t, dir, newServer(t, twin, year)), steps)

	t.Log("the way back")
	wantRefusal(t, Request{Dir: dir, Renews: true}, "delete "+filepath.Join(dir, certificateFile))
	must(t, os.Remove(filepath.Join(dir, certificateFile)))
	wantRefusal(t, Request{Dir: dir}, "is missing")
	wantWarnings(t, Request{Dir: dir, Renews: true}, "now from another CA")
	must(t, os.Remove(filepath.Join(dir, certificateFile)))
	must(t, os.Remove(filepath.Join(dir, "a.flotilla")))
	wantWarnings(t, Request{Dir: dir, Renews: true}, "may be from another")
	putFile(t, dir, AuthorityFile, own)
	wantTrust(t, dir, time.Now(), "r.example")
}

func TestAbsentRootsAreComparedByName(t *testing.T) {
	root := newAuthority(t, "Root", nil, year)
	issuing := newAuthority(t, "Issuing", root, year)
	for name, row := range map[string]struct {
		other *issued
		want  bool
	}{
		"another intermediate of that root": {newAuthority(t, "Second", root, year), true},
		"a namesake under another root":     {newAuthority(t, "Issuing", newAuthority(t, "Other", nil, year), year), false},
	} {
		if got := hasSameAuthority([]*x509.Certificate{issuing.Certificate}, []*x509.Certificate{row.other.Certificate}); got != row.want {
			t.Errorf("%s has the same authority: %t, want %t", name, got, row.want)
		}
	}
}

func TestUsersCertificateWithASimilarNameIsNotRenewed(t *testing.T) {
	own := issue(t, &x509.Certificate{Subject: pkix.Name{CommonName: issuedName + " 1"}}, nil, year)
	d := &directory{files: map[string]string{certificateFile: own.encode()}}

	if err := d.renewIfDue(true); !errors.Is(err, errUsersCertificate) {
		t.Errorf("--renew of %s: got %v, want %v", own.Subject, err, errUsersCertificate)
	}
}

func TestExpiredAuthorityIssuesNothing(t *testing.T) {
	renewed := newAuthority(t, "Root", nil, year)
	expired := renewed.signAgain(t, renewed, -time.Hour)
	d := &directory{files: map[string]string{AuthorityFile: expired.encode() + renewed.encode(), authorityKeyFile: renewed.keyPEM}}
	d.now = time.Now()

	pair, err := d.loadAuthority()
	must(t, err)
	if !pair.Leaf.Equal(renewed.Certificate) {
		t.Errorf("of two authorities with one key, the one until %v is loaded, want the one until %v", pair.Leaf.NotAfter, renewed.NotAfter)
	}
}

func TestAuthorityWithoutItsKeyIsNotLoaded(t *testing.T) {
	authority := newAuthority(t, "Root", nil, year)
	namesake := newAuthority(t, "Root", nil, year)
	for key, want := range map[string]string{"": "is missing", namesake.keyPEM: "is not its unencrypted key"} {
		d := &directory{files: map[string]string{AuthorityFile: authority.encode(), authorityKeyFile: key}}
		d.now = time.Now()

		if _, err := d.loadAuthority(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("loading an authority with a wrong key of %d bytes: got %v, want an error with %q", len(key), err, want)
		}
	}
}
