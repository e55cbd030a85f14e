package trust

import (
	"context"
	"errors"
	"net"
	"testing"

	"github.com/flotilla-registry/flotilla/metadata"
)

func TestDialAcceptsOnlyTheNodeThatWasAskedFor(t *testing.T) {
	secret := make([]byte, minSecretBytes)
	cluster := metadata.Cluster{ID: NewID(), Epoch: 1}
	here := stranger(t, secret, NewID(), cluster)
	member := stranger(t, secret, NewID(), cluster)
	other := stranger(t, secret, NewID(), cluster)
	joining := stranger(t, secret, NewID(), cluster)
	here.SetMembers([]metadata.Member{{ID: member.ID(), Key: member.Public()}, {ID: other.ID(), Key: other.Public()}})

	for _, row := range []struct {
		name            string
		dialed, answers *Trust
		isStrict        bool
		want            error
	}{
		{"a member", member, member, true, nil},
		{"another member", member, other, true, ErrOtherNode},
		{"another member, without strict", member, other, false, ErrOtherNode},
		{"this node", member, here, true, ErrOwnAddress},
		{"a joining node", joining, joining, true, ErrNotMember},
		{"a joining node, without strict", joining, joining, false, nil},
	} {
		addr := servePeer(t, row.answers)
		missed := ""
		d := &Dialer{
			Trust:   here,
			Resolve: func(string) (string, bool) { return addr, true },
			Missed:  func(id string) { missed = id },
		}

		conn, err := d.Dial(t.Context(), row.dialed.ID(), ProtoHTTP, row.isStrict)
		if err == nil {
			_ = conn.Close()
		}

		if !errors.Is(err, row.want) {
			t.Errorf("%s answers: got %v, want %v", row.name, err, row.want)
		}
		if isMissed := missed == row.dialed.ID(); isMissed != (row.want != nil) {
			t.Errorf("%s answers: the address is reported as stale: %t, want that only after a refusal", row.name, isMissed)
		}
	}
}

func TestDialUsesTheGivenRoute(t *testing.T) {
	errNoRoute := errors.New("no route")
	addr := servePeer(t, stranger(t, make([]byte, minSecretBytes), NewID(), metadata.Cluster{}))
	for _, isKnown := range []bool{true, false} {
		d := &Dialer{
			Trust:   stranger(t, make([]byte, minSecretBytes), NewID(), metadata.Cluster{}),
			Resolve: func(string) (string, bool) { return addr, isKnown },
			Connect: func(context.Context, string, string) (net.Conn, error) { return nil, errNoRoute },
		}

		_, err := d.Dial(t.Context(), NewID(), ProtoHTTP, false)

		if err == nil || errors.Is(err, errNoRoute) != isKnown {
			t.Errorf("the address is known: %t: got %v, want the route's error only for a known one", isKnown, err)
		}
	}
}

// The leader must still reach a removed member over Raft, to send it the entry that removes it.
func TestDialTracksOnlyHTTPAndClosesWhatItRefuses(t *testing.T) {
	secret := make([]byte, minSecretBytes)
	there := stranger(t, secret, NewID(), metadata.Cluster{})
	addr := servePeer(t, there)
	for _, row := range []struct {
		proto       string
		isRefused   bool
		wantTracked int
	}{
		{ProtoHTTP, false, 1},
		{ProtoRaft, false, 0},
		{ProtoHTTP, true, 0},
	} {
		here := stranger(t, secret, NewID(), metadata.Cluster{})
		raw, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		d := &Dialer{
			Trust:   here,
			Resolve: func(string) (string, bool) { return addr, true },
			Connect: func(_ context.Context, gotID, gotAddr string) (net.Conn, error) {
				if gotID != there.ID() || gotAddr != addr {
					t.Errorf("a route to %s at %s is asked for, want %s at %s", gotID, gotAddr, there.ID(), addr)
				}
				return raw, nil
			},
		}

		_, err = d.Dial(t.Context(), there.ID(), row.proto, row.isRefused)

		wasClosed := errors.Is(raw.Close(), net.ErrClosed)
		if (err != nil) != row.isRefused || wasClosed != row.isRefused || openConnections(here) != row.wantTracked {
			t.Errorf("%+v: got %v, closed: %t, and %d tracked connections", row, err, wasClosed, openConnections(here))
		}
	}
}

func TestDialAddrLetsItsCheckRefuseAProtocol(t *testing.T) {
	secret := make([]byte, minSecretBytes)
	addr := servePeer(t, stranger(t, secret, NewID(), metadata.Cluster{}))
	d := &Dialer{Trust: stranger(t, secret, NewID(), metadata.Cluster{})}
	checked := ""

	_, err := d.DialAddr(t.Context(), addr, ProtoHTTP, func(_ Identity, proto string) error {
		checked = proto
		return ErrNotMember
	})

	if checked != ProtoHTTP || !errors.Is(err, ErrNotMember) {
		t.Errorf("the check has seen %q and the dial gives %v, want %q and %v", checked, err, ProtoHTTP, ErrNotMember)
	}
}
