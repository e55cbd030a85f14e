package trust

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata"
)

// countingDialer returns a Dialer for the node at addr, and the number of its connections.
func countingDialer(here *Trust, addr string) (*Dialer, *atomic.Int64) {
	dials := new(atomic.Int64)
	return &Dialer{
		Trust:   here,
		Resolve: func(string) (string, bool) { return addr, true },
		Connect: func(ctx context.Context, _, addr string) (net.Conn, error) {
			dials.Add(1)
			return new(net.Dialer).DialContext(ctx, "tcp", addr)
		},
	}, dials
}

// requestAtOnce sends ten requests over each of the shared connections, and checks the protocol of the responses.
func requestAtOnce(t *testing.T, client *http.Client, node, wantProto string, connections ...int) {
	var requests sync.WaitGroup
	for i := range 10 * len(connections) {
		requests.Go(func() {
			ctx := peer.WithSharedConnection(t.Context(), connections[i%len(connections)])
			req, _ := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+node+"/hello", nil)
			resp, err := client.Do(req)
			if err != nil {
				t.Error(err)
				return
			}

			_ = resp.Body.Close()
			if resp.Proto != wantProto || resp.StatusCode != http.StatusOK {
				t.Errorf("a request gets %s in %s, want 200 in %s", resp.Status, resp.Proto, wantProto)
			}
		})
	}
	requests.Wait()
}

func TestSharedConnectionsCarryManyRequestsAndEndWithMembership(t *testing.T) {
	mesh := metadata.Cluster{ID: NewID(), Epoch: 1}
	secret := make([]byte, minSecretBytes)
	here, there := stranger(t, secret, NewID(), mesh), stranger(t, secret, NewID(), mesh)
	members := []metadata.Member{{ID: here.id, Key: here.Public()}, {ID: there.id, Key: there.Public()}}
	here.SetMembers(members)
	there.SetMembers(members)
	dialer, dials := countingDialer(here, servePeer(t, there))
	client := dialer.Client(true)
	defer client.CloseIdleConnections()

	requestAtOnce(t, client, there.id, "HTTP/2.0", 1, 2)

	if dials.Load() != 2 || openConnections(here) != 2 || openConnections(there) != 2 {
		t.Errorf("20 requests have opened %d connections, of which the nodes track %d and %d; want 2 each",
			dials.Load(), openConnections(here), openConnections(there))
	}

	requestAtOnce(t, client, there.id, "HTTP/1.1", 0)

	here.SetMembers(members[:1])
	if n := openConnections(here); n != 0 {
		t.Errorf("%d connections stay open to a removed member, want none", n)
	}
}

func TestOnlyAStrictClientRefusesANonMemberOnEachKindOfConnection(t *testing.T) {
	secret := make([]byte, minSecretBytes)
	here := stranger(t, secret, NewID(), metadata.Cluster{})
	there := stranger(t, secret, NewID(), metadata.Cluster{})
	dialer, _ := countingDialer(here, servePeer(t, there))
	for isStrict, want := range map[bool]error{true: ErrNotMember, false: nil} {
		client := dialer.Client(isStrict)
		defer client.CloseIdleConnections()

		for _, connection := range []int{0, 1} {
			ctx := peer.WithSharedConnection(t.Context(), connection)
			req, _ := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+there.id+"/hello", nil)
			resp, err := client.Do(req)
			if err == nil {
				_ = resp.Body.Close()
			}

			if !errors.Is(err, want) {
				t.Errorf("strict: %t, connection %d: the request gives %v, want %v", isStrict, connection, err, want)
			}
		}
	}
}
