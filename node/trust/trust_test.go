package trust

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"testing"

	"github.com/flotilla-registry/flotilla/metadata"
)

// TestLaterEpochNeedsProofOfKey: a member's certificate of a later epoch is reported only if its
// sender has the member's key, whichever side dials. Only a call is accepted with it.
func TestLaterEpochNeedsProofOfKey(t *testing.T) {
	for _, proto := range []string{ProtoHTTP, ProtoRaft, ProtoCall} {
		for _, isDialing := range []bool{true, false} {
			for _, hasKey := range []bool{true, false} {
				t.Run(fmt.Sprintf("%s dialing=%t key=%t", proto, isDialing, hasKey), func(t *testing.T) {
					secret, mesh := make([]byte, minSecretBytes), NewID()
					here := stranger(t, secret, NewID(), metadata.Cluster{ID: mesh, Epoch: 1})
					there := stranger(t, secret, NewID(), metadata.Cluster{ID: mesh, Epoch: 2})
					here.SetMembers([]metadata.Member{{ID: there.ID(), Key: there.Public()}})
					var reported metadata.Epoch
					here.Outlived = func(epoch metadata.Epoch) { reported = epoch }
					var reportedID string
					here.OutlivedBy = func(member Identity) { reportedID = member.ID }
					if !hasKey {
						there.cert.PrivateKey = stranger(t, secret, NewID(), metadata.Cluster{}).key
					}
					err := handshakeWith(t, here, there, proto, isDialing)
					if (reported == 2) != hasKey || (reportedID == there.ID()) != hasKey || (err == nil) != (hasKey && proto == ProtoCall) {
						t.Errorf("reported epoch %d, handshake: %v", reported, err)
					}
				})
			}
		}
	}
}

// Only the signature check is cached: each request sees the current members, keys and epoch.
func TestCachedSignatureKeepsOtherChecks(t *testing.T) {
	secret, cluster := make([]byte, minSecretBytes), metadata.Cluster{ID: NewID(), Epoch: 1}
	here, there := stranger(t, secret, NewID(), cluster), stranger(t, secret, NewID(), cluster)
	check := func(what string, of *Trust, wantMember bool, wantErr error) {
		t.Helper()
		cert, err := x509.ParseCertificate(of.cert.Certificate[0])
		if err != nil {
			t.Fatal(err)
		}
		if who, err := here.verifyPeerCert(cert); who.Member != wantMember || !errors.Is(err, wantErr) {
			t.Errorf("%s: member is %v: %v", what, who.Member, err)
		}
	}
	here.SetMembers([]metadata.Member{{ID: there.ID(), Key: there.Public()}})
	check("a member", there, true, nil)
	secret[0]++
	check("its ID under another secret", stranger(t, secret, there.ID(), cluster), false, errNotOurSecret)
	here.SetMembers([]metadata.Member{{ID: there.ID(), Key: here.Public()}})
	check("another key is pinned", there, false, errImpersonation)
	here.SetMembers(nil)
	check("removed", there, false, nil)
	cluster.Epoch++
	if err := here.Enter(cluster); err != nil {
		t.Fatal(err)
	}
	check("after a recovery", there, false, errOtherEpoch)
	if len(here.signed) != 1 {
		t.Errorf("%d certificates are cached", len(here.signed))
	}
}

// handshakeWith returns the result of here's handshake with there, which accepts any certificate.
func handshakeWith(t *testing.T, here, there *Trust, proto string, isDialing bool) error {
	t.Helper()
	return handshakeAndCheck(t, here, there, proto, isDialing, nil)
}

// handshakeAndCheck is handshakeWith for a node whose check of the peer returns verdict.
func handshakeAndCheck(t *testing.T, here, there *Trust, proto string, isDialing bool, verdict error) error {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	near, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer near.Close()
	far, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer far.Close()
	hereSide, thereSide := tls.Server, tls.Client
	if isDialing {
		hereSide, thereSide = thereSide, hereSide
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	config := there.Config([]string{proto}, nil)
	config.VerifyConnection = nil
	done := make(chan error)
	go func() { done <- thereSide(far, config).HandshakeContext(ctx) }()
	_, err = here.Handshake(ctx, hereSide, near, []string{proto}, func(Identity, string) error { return verdict })
	<-done
	return err
}

func TestMemberNeedsTheMeshTheEpochAndThePinnedKey(t *testing.T) {
	secret := make([]byte, minSecretBytes)
	mesh := metadata.Cluster{ID: NewID(), Epoch: 2}
	here, there := stranger(t, secret, NewID(), mesh), stranger(t, secret, NewID(), mesh)
	right := []metadata.Member{{ID: there.ID(), Key: there.Public()}}
	wrong := []metadata.Member{{ID: there.ID(), Key: here.Public()}}
	check := func(name string, of *Trust, isMember bool, want error) {
		t.Helper()
		cert, err := x509.ParseCertificate(of.cert.Certificate[0])
		if err != nil {
			t.Fatal(err)
		}
		var who Identity
		config := here.Config(nil, func(id Identity, _ string) error {
			who = id
			return nil
		})
		err = config.VerifyConnection(tls.ConnectionState{NegotiatedProtocol: ProtoHTTP, PeerCertificates: []*x509.Certificate{cert}})
		if who.Member != isMember || !errors.Is(err, want) {
			t.Errorf("%s: member is %t: %v", name, who.Member, err)
		}
	}
	here.SetProvisional(right)
	here.SetMembers(right)
	here.SetMembers(nil)
	check("removed, with a provisional key", there, false, nil)
	check("this node's ID", stranger(t, secret, here.ID(), mesh), false, errImpersonation)
	for name, row := range map[string]struct {
		claimed             metadata.Cluster
		pinned, provisional []metadata.Member
		isMember            bool
		want                error
	}{
		"provisional":                    {mesh, nil, right, true, nil},
		"provisional against pinned":     {mesh, wrong, right, false, errImpersonation},
		"no mesh":                        {metadata.Cluster{}, right, nil, false, nil},
		"another mesh":                   {metadata.Cluster{ID: NewID(), Epoch: 2}, right, nil, false, errOtherCluster},
		"an earlier epoch":               {metadata.Cluster{ID: mesh.ID, Epoch: 1}, right, nil, false, errOtherEpoch},
		"a later epoch with another key": {metadata.Cluster{ID: mesh.ID, Epoch: 3}, wrong, nil, false, errOtherEpoch},
	} {
		if err := there.Enter(row.claimed); err != nil {
			t.Fatal(err)
		}
		here.SetMembers(row.pinned)
		here.SetProvisional(row.provisional)
		check(name, there, row.isMember, row.want)
	}
	if config := here.Config(nil, nil); config.MinVersion < tls.VersionTLS13 {
		t.Error("older versions of TLS send certificates, which name the mesh, unencrypted")
	}
	if err := handshakeWith(t, here, stranger(t, []byte("other"), NewID(), mesh), ProtoCall, false); err != nil {
		t.Errorf("a call needs the secret: %v", err)
	}
	if _, err := here.PeerOf(tls.ConnectionState{}); err == nil {
		t.Error("a connection without a certificate has an identity")
	}
}
