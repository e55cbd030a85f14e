package port

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"testing"
	"time"
)

// signAuthority returns a certificate that began a year ago, and ends after so many hours. Each key follows from a name.
func signAuthority(t *testing.T, subject, issuer, issuerKey string, hours time.Duration) *x509.Certificate {
	return signForPeriod(t, subject, issuer, issuerKey, -365*24, hours)
}

// signForPeriod is signAuthority for a certificate that is valid between two hours, which count from now.
func signForPeriod(t *testing.T, subject, issuer, issuerKey string, from, until time.Duration) *x509.Certificate {
	deriveKey := func(name string) ed25519.PrivateKey {
		seed := sha256.Sum256([]byte(name))
		return ed25519.NewKeyFromSeed(seed[:])
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: subject}, IsCA: true, BasicConstraintsValid: true,
		NotBefore: time.Now().Add(from * time.Hour), NotAfter: time.Now().Add(until * time.Hour),
	}
	parent := &x509.Certificate{Subject: pkix.Name{CommonName: issuer}}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, deriveKey(subject).Public(), deriveKey(issuerKey))
	if err != nil {
		t.Fatal(err)
	}
	c, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestEndOfAChain(t *testing.T) {
	sign := func(subject, issuer string, hours time.Duration) *x509.Certificate {
		return signAuthority(t, subject, issuer, issuer, hours)
	}
	leaf := sign("leaf", "issuer", 100)
	issuer := sign("issuer", "root", 200)
	root := sign("root", "root", 300)
	expiredIssuer := sign("issuer", "root", -1)
	expiredRoot := sign("root", "root", -1)
	briefRoot := signForPeriod(t, "root", "root", "root", -5, -1)
	endingRoot := sign("root", "root", 50)
	crossSigned := sign("root", "old", -1)
	selfSignedIssuer := sign("issuer", "issuer", -1)
	forged := signAuthority(t, "leaf", "issuer", "another key", 100)
	misnamed := signAuthority(t, "leaf", "another name", "issuer", 100)

	type list = []*x509.Certificate
	for name, row := range map[string]struct {
		chain, roots list
		want         *x509.Certificate
		isCertain    bool
	}{
		"the leaf ends first":              {list{leaf, issuer}, list{root}, leaf, true},
		"a leaf alone":                     {list{leaf}, nil, leaf, true},
		"the issuer":                       {list{leaf, expiredIssuer}, list{root}, expiredIssuer, true},
		"the issuer, without roots":        {list{leaf, expiredIssuer}, nil, expiredIssuer, true},
		"the root":                         {list{leaf, issuer}, list{expiredRoot}, expiredRoot, true},
		"a root younger than the chain":    {list{leaf, issuer}, list{briefRoot}, briefRoot, true},
		"which was renewed":                {list{leaf, issuer}, list{briefRoot, root}, leaf, true},
		"a renewed root":                   {list{leaf, issuer, expiredRoot}, list{expiredRoot, root}, leaf, true},
		"a root that is renewed early":     {list{leaf, issuer}, list{endingRoot, root}, leaf, true},
		"and listed first":                 {list{leaf, issuer}, list{root, endingRoot}, leaf, true},
		"a renewed issuer":                 {list{leaf, expiredIssuer, issuer}, nil, leaf, true},
		"a cross-signed root":              {list{leaf, issuer, crossSigned}, list{root, sign("old", "old", 300)}, leaf, true},
		"only the old root is trusted":     {list{leaf, issuer, crossSigned}, list{sign("old", "old", 300)}, crossSigned, true},
		"cross-signed, without roots":      {list{leaf, issuer, crossSigned}, nil, crossSigned, false},
		"a sent root, without roots":       {list{leaf, selfSignedIssuer}, nil, selfSignedIssuer, false},
		"a stranger":                       {list{leaf, issuer, sign("other", "other", -1)}, nil, leaf, true},
		"the issuer's name, not its key":   {list{forged, expiredIssuer}, nil, forged, true},
		"the issuer's key, not its name":   {list{misnamed, expiredIssuer}, nil, misnamed, true},
		"a root and its cross-signed copy": {list{leaf, issuer, root, crossSigned}, nil, leaf, true},
		"a circle":                         {list{leaf, issuer, sign("root", "issuer", 300)}, nil, leaf, true},
	} {
		roots := x509.NewCertPool()
		for _, c := range row.roots {
			roots.AddCert(c)
		}
		got, isCertain := FindChainEnd(row.chain, roots)
		if !got.Equal(row.want) || isCertain != row.isCertain {
			t.Errorf("%s: the chain ends with %s at %v (certain: %v); want %s at %v (%v)",
				name, got.Subject, got.NotAfter, isCertain, row.want.Subject, row.want.NotAfter, row.isCertain)
		}

		shouldHaveExpired := row.isCertain && row.want.NotAfter.Before(time.Now())
		if hasExpired := (Chain{Ending: got, IsCertain: isCertain}).HasExpired(time.Now()); hasExpired != shouldHaveExpired {
			t.Errorf("%s: the chain has expired: %v; want %v", name, hasExpired, shouldHaveExpired)
		}
	}
}
