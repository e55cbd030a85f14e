package node

import (
	"crypto/x509"
	"testing"
	"time"
)

func TestCertDefectWarnings(t *testing.T) {
	now := time.Now()
	for name, row := range map[string]struct {
		edit func(*x509.Certificate)
		want int
	}{
		"in order":                        {func(*x509.Certificate) {}, 0},
		"only a common name":              {func(c *x509.Certificate) { c.DNSNames = nil }, 1},
		"expired, which has its own code": {func(c *x509.Certificate) { c.NotAfter = now.Add(-time.Hour) }, 0},
		"SHA-1 by another issuer":         {func(c *x509.Certificate) { c.RawIssuer = []byte("other") }, 1},
	} {
		c := &x509.Certificate{DNSNames: []string{"a.test"}, NotAfter: now.Add(time.Hour), SignatureAlgorithm: x509.SHA1WithRSA}
		row.edit(c)
		if got := certDefectWarnings(c, now); len(got) != row.want {
			t.Errorf("%s: %q", name, got)
		}
	}
}
