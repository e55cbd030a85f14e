package trust

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/hex"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
)

// Nodes of different versions must derive the same keys. The wanted values come from another implementation of RFC 5869.
func TestKeysOfASecretNeverChange(t *testing.T) {
	keys, err := deriveKeys([]byte("0123456789abcdef0123456789abcdef"))
	if err != nil {
		t.Fatal(err)
	}

	for name, row := range map[string]struct{ got, want string }{
		"gossip key":   {hex.EncodeToString(keys.gossipKey), "30a01ff3513ba5c706f2f667710ad570c35187dc8fe2c3e502a41d1ee4706522"},
		"operator key": {hex.EncodeToString(keys.operatorKey), "ede23cb1548ca3f7f46d41d5b659059f825ed6da34f6b200b5155f3d1d012238"},
		"CA's seed":    {hex.EncodeToString(keys.caKey.Seed()), "282c6b3b9cc820ff5ef7bdd933fbbefacb891da25e28b6a6d8bda137807a55c0"},
		"ID":           {keys.id, "cdeb4eedab7c3454"},
	} {
		if row.got != row.want {
			t.Errorf("the %s of a known secret is %s, want %s", name, row.got, row.want)
		}
	}
}

func TestKeysAreListedInTheOrderOfTheSecrets(t *testing.T) {
	first := stranger(t, []byte("first"), NewID(), metadata.Cluster{})
	second := stranger(t, []byte("second"), NewID(), metadata.Cluster{})

	both, err := New([][]byte{[]byte("first"), []byte("second")}, first.id, first.key)
	if err != nil {
		t.Fatal(err)
	}

	if got, want := both.SecretIDs(), []string{first.keys[0].id, second.keys[0].id}; !slices.Equal(got, want) {
		t.Errorf("the IDs of two secrets are %q, want %q", got, want)
	}
	if got, want := both.GossipKeys(), [][]byte{first.keys[0].gossipKey, second.keys[0].gossipKey}; !slices.EqualFunc(got, want, slices.Equal) {
		t.Errorf("the gossip keys of two secrets are %x, want %x", got, want)
	}
}

func TestEnterIssuesACertificateForTheMeshAndEpoch(t *testing.T) {
	here := stranger(t, []byte("secret"), NewID(), metadata.Cluster{})

	for _, cluster := range []metadata.Cluster{{ID: NewID(), Epoch: 1<<64 - 1}, {ID: NewID(), Epoch: 10}, {}} {
		if err := here.Enter(cluster); err != nil {
			t.Fatal(err)
		}

		who, err := here.verifySignature(parseOwnCertificate(t, here))
		if err != nil || who.ID != here.ID() || who.Cluster != cluster.ID || who.Epoch != cluster.Epoch || !who.Key.Equal(here.Public()) {
			t.Errorf("after entering %+v, the certificate names %+v, %v; want this node with that mesh and epoch", cluster, who, err)
		}
		if got := here.ClusterID(); got != cluster.ID {
			t.Errorf("after entering %+v, the mesh is %q, want %q", cluster, got, cluster.ID)
		}
	}
}

func TestFailedEnterKeepsTheMeshAndTheCertificate(t *testing.T) {
	cluster := metadata.Cluster{ID: NewID(), Epoch: 1}
	here := stranger(t, []byte("secret"), NewID(), cluster)
	cert := here.cert
	here.keys[0].caKey = ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)) // not the key of the CA's certificate

	err := here.Enter(metadata.Cluster{ID: NewID(), Epoch: 2})

	if err == nil || here.ClusterID() != cluster.ID || here.cert != cert {
		t.Errorf("entering without a usable CA returns %v, in the mesh %s, with a new certificate: %t; want an error and no change",
			err, here.ClusterID(), here.cert != cert)
	}
}

func TestCertificatesHaveOneUseAndNeverExpire(t *testing.T) {
	here := stranger(t, []byte("secret"), NewID(), metadata.Cluster{})
	noExpiry := time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC)

	for name, row := range map[string]struct {
		cert    *x509.Certificate
		subject string
		isCA    bool
		usage   x509.KeyUsage
	}{
		"the CA": {here.keys[0].ca, "flotilla mesh", true, x509.KeyUsageCertSign},
		"a node": {parseOwnCertificate(t, here), here.ID(), false, x509.KeyUsageDigitalSignature},
	} {
		if got := row.cert.Subject.CommonName; got != row.subject {
			t.Errorf("the certificate of %s has the subject %q, want %q", name, got, row.subject)
		}
		if row.cert.IsCA != row.isCA || row.cert.KeyUsage != row.usage {
			t.Errorf("the certificate of %s is a CA: %t, with the usage %v; want %t and %v", name, row.cert.IsCA, row.cert.KeyUsage, row.isCA, row.usage)
		}
		if row.cert.NotBefore.Unix() != 0 || !row.cert.NotAfter.Equal(noExpiry) {
			t.Errorf("the certificate of %s is valid from %v to %v, want from 1970 to %v", name, row.cert.NotBefore, row.cert.NotAfter, noExpiry)
		}
	}
}
