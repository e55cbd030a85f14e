package trust

import (
	"crypto/ecdsa"
	"crypto/x509"
	"errors"
	"net"
	"net/url"
	"strconv"
	"testing"

	"github.com/flotilla-registry/flotilla/metadata"
)

func parseOwnCertificate(t *testing.T, of *Trust) *x509.Certificate {
	t.Helper()
	cert, err := x509.ParseCertificate(of.cert.Certificate[0])
	if err != nil {
		t.Fatal(err)
	}
	return cert
}

func TestNodeWithoutAMeshAcceptsAnyMeshOfItsSecret(t *testing.T) {
	secret := make([]byte, minSecretBytes)
	joining := stranger(t, secret, NewID(), metadata.Cluster{})
	member := stranger(t, secret, NewID(), metadata.Cluster{ID: NewID(), Epoch: 2})
	if who, err := joining.verifyPeerCert(parseOwnCertificate(t, member)); err != nil || who.Member {
		t.Errorf("a member as seen by a joining node: got %+v and %v, want it accepted as no member", who, err)
	}
}

func TestLaterEpochWithoutListeners(t *testing.T) {
	secret, mesh := make([]byte, minSecretBytes), NewID()
	here := stranger(t, secret, NewID(), metadata.Cluster{ID: mesh, Epoch: 1})
	there := stranger(t, secret, NewID(), metadata.Cluster{ID: mesh, Epoch: 2})
	here.SetMembers([]metadata.Member{{ID: there.ID(), Key: there.Public()}})
	if err := handshakeWith(t, here, there, ProtoHTTP, true); !errors.As(err, new(laterEpochError)) {
		t.Errorf("a member of a later epoch: got %v, want that as the refusal", err)
	}
	if !here.Config(nil, nil).SessionTicketsDisabled {
		t.Error("a resumed session would not prove the peer's key again")
	}
}

func TestLaterEpochDoesNotLiftTheRefusalOfACall(t *testing.T) {
	secret, mesh := make([]byte, minSecretBytes), NewID()
	here := stranger(t, secret, NewID(), metadata.Cluster{ID: mesh, Epoch: 1})
	there := stranger(t, secret, NewID(), metadata.Cluster{ID: mesh, Epoch: 2})
	here.SetMembers([]metadata.Member{{ID: there.ID(), Key: there.Public()}})

	if err := handshakeAndCheck(t, here, there, ProtoCall, false, ErrNotMember); !errors.Is(err, ErrNotMember) {
		t.Errorf("a refused call from a member of a later epoch: got %v, want %v", err, ErrNotMember)
	}
}

func TestCacheOfSignaturesIsBounded(t *testing.T) {
	secret := make([]byte, minSecretBytes)
	here := stranger(t, secret, NewID(), metadata.Cluster{})
	for i := range 4095 {
		here.signed[strconv.Itoa(i)] = Identity{}
	}

	for _, want := range []int{4096, 1} {
		cert := parseOwnCertificate(t, stranger(t, secret, NewID(), metadata.Cluster{}))
		for range 2 { // the second check comes from the cache
			if _, err := here.verifySignature(cert); err != nil || len(here.signed) != want {
				t.Errorf("got %v and %d cached signatures, want %d", err, len(here.signed), want)
			}
		}
	}
}

func TestEachPartOfAnIdentityDecides(t *testing.T) {
	id := NewID()
	key := stranger(t, make([]byte, minSecretBytes), id, metadata.Cluster{}).Public()
	valid := &url.URL{Scheme: "flotilla", Host: id, Path: "/mesh/18446744073709551615"}
	for name, cert := range map[string]*x509.Certificate{
		"another kind of key": {PublicKey: &ecdsa.PublicKey{}, URIs: []*url.URL{valid}},
		"no URI":              {PublicKey: key},
		"two URIs":            {PublicKey: key, URIs: []*url.URL{valid, valid}},
		"another scheme":      {PublicKey: key, URIs: []*url.URL{{Scheme: "https", Host: id, Path: valid.Path}}},
		"an invalid ID":       {PublicKey: key, URIs: []*url.URL{{Scheme: "flotilla", Host: "n1", Path: valid.Path}}},
		"no epoch":            {PublicKey: key, URIs: []*url.URL{{Scheme: "flotilla", Host: id, Path: "/mesh"}}},
		"an invalid epoch":    {PublicKey: key, URIs: []*url.URL{{Scheme: "flotilla", Host: id, Path: "/mesh/a"}}},
	} {
		if who, err := ReadIdentity(cert); err == nil {
			t.Errorf("a certificate with %s names %+v, want an error", name, who)
		}
	}

	who, err := ReadIdentity(&x509.Certificate{PublicKey: key, URIs: []*url.URL{valid}})
	if err != nil || who.ID != id || who.Cluster != "mesh" || who.Epoch != 1<<64-1 || !who.Key.Equal(key) || who.Member {
		t.Errorf("the certificate for %s names %+v (%v)", valid, who, err)
	}
}

func TestConnectionIsTrackedWhileItsPeerIsAMember(t *testing.T) {
	secret := make([]byte, minSecretBytes)
	here := stranger(t, secret, NewID(), metadata.Cluster{})
	there := stranger(t, secret, NewID(), metadata.Cluster{})
	members := []metadata.Member{{ID: there.ID(), Key: there.Public()}}
	track := func(isMember bool) error {
		near, far := net.Pipe()
		t.Cleanup(func() { _ = errors.Join(near.Close(), far.Close()) })
		return here.trackConn(&peerConn{Conn: near, trust: here}, Identity{ID: there.ID(), Member: isMember})
	}

	if err := track(true); !errors.Is(err, ErrNotMember) {
		t.Errorf("a member that was removed since its handshake: got %v, want %v", err, ErrNotMember)
	}
	if err := track(false); err != nil {
		t.Errorf("a node that joins: %v", err)
	}

	here.SetProvisional(members)
	here.SetMembers(members)
	here.SetProvisional(nil)
	if got := openConnections(here); got != 1 {
		t.Errorf("after the metadata has replaced a provisional key, its member has %d connections, want 1", got)
	}
}
