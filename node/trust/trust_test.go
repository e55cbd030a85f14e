package trust

import (
	"context"
	"crypto/tls"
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
					if !hasKey {
						there.cert.PrivateKey = stranger(t, secret, NewID(), metadata.Cluster{}).key
					}
					err := handshakeWith(t, here, there, proto, isDialing)
					if (reported == 2) != hasKey || (err == nil) != (hasKey && proto == ProtoCall) {
						t.Errorf("reported epoch %d, handshake: %v", reported, err)
					}
				})
			}
		}
	}
}

// handshakeWith returns the result of here's handshake with there, which accepts any certificate.
func handshakeWith(t *testing.T, here, there *Trust, proto string, isDialing bool) error {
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
	_, err = here.Handshake(ctx, hereSide, near, []string{proto}, func(Identity, string) error { return nil })
	<-done
	return err
}
