package peers_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptrace"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/bulk"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// newZones returns "here" and "near" in zone a, and so many owners far0, far1 and so on in zone b. It also has a witness,
// and an owner that is down.
func newZones(remoteOwners int) peerstest.Members {
	members := peerstest.Members{
		{ID: "here", Zone: "a", Weight: 1}, {ID: "near", Zone: "a", Weight: 1},
		{ID: "down", Zone: "b", Weight: 1, Down: true}, {ID: "witness", Zone: "c"},
	}
	for i := range remoteOwners {
		members = append(members, ring.Node{ID: fmt.Sprint("far", i), Zone: "b", Weight: 1})
	}
	return members
}

func newClient(t *testing.T, members peers.Membership, others peerstest.Handler, mayShare bool) *peers.Client {
	self, client := peerstest.NewNode(t, "here", members, others)
	self.MayShareConnections = func() bool { return mayShare }
	return client
}

func TestOnlyAJobSharesItsConnectionsToAnotherZone(t *testing.T) {
	client := newClient(t, newZones(1), nil, true)
	job := bulk.NewJobBudget().NewGroup(t.Context()).Context()
	for name, row := range map[string]struct {
		ctx  context.Context
		node string
		want int
	}{
		"a job to another zone":  {job, "far0", 1},
		"a job within its zone":  {job, "near", 0},
		"a push to another zone": {t.Context(), "far0", 0},
	} {
		ctx, release := client.ChooseConnection(row.ctx, row.node, 0)
		release()

		if got := peer.SharedConnection(ctx); got != row.want {
			t.Errorf("%s gets the shared connection %d, want %d", name, got, row.want)
		}
	}

	if newClient(t, newZones(1), nil, false).SharesConnections(job, "far0") {
		t.Error("a job shares connections during an upgrade, when some members do not accept that")
	}
}

func TestAFailedRequestOnASharedConnectionIsRepeatedOnce(t *testing.T) {
	attempts := 0
	client := newClient(t, newZones(1), func(_ http.ResponseWriter, r *http.Request) error {
		if attempts++; attempts < 10 {
			httptrace.ContextClientTrace(r.Context()).GotConn(httptrace.GotConnInfo{Reused: true})
		}
		return peerstest.ErrRefused
	}, true)
	ctx, cancel := context.WithCancelCause(peer.WithSharedConnection(t.Context(), 1))
	defer cancel(nil)
	req, _ := http.NewRequestWithContext(ctx, http.MethodPut, "https://far0/", nil)
	body := peers.NewOutgoingBody(nil, peers.SendTimeouts{Stall: time.Hour}, cancel)
	defer body.Finish()

	if _, err := client.DoWithBody(req, body, 0, false); err == nil || attempts != 2 {
		t.Errorf("the request gives %v after %d attempts, want a failure after 2", err, attempts)
	}
}

func TestARequestTakesTheFirstOfTheLeastBusyConnections(t *testing.T) {
	client := newClient(t, newZones(21), nil, true) // three connections to each
	job := bulk.NewJobBudget().NewGroup(t.Context()).Context()
	var numbers []int
	choose := func(node string, size int64) (release func()) {
		ctx, release := client.ChooseConnection(job, node, size)
		numbers = append(numbers, peer.SharedConnection(ctx))
		return release
	}

	choose("far0", 0)
	release := choose("far0", 10_000)
	choose("far0", 0)
	release()
	choose("far0", 0)
	choose("far0", 10_000)
	for range 3 {
		choose("far0", 0)
	}
	choose("far1", 0)

	if want := []int{1, 2, 3, 2, 1, 2, 3, 2, 1}; !slices.Equal(numbers, want) {
		t.Errorf("the requests take the connections %v, want %v", numbers, want)
	}
}

// zoneSurvivors is a membership whose pushes need two zones.
type zoneSurvivors struct{ peerstest.Members }

func (m zoneSurvivors) Ring() *ring.Ring { return ring.New(m.Members, 2).WithZoneSurvival() }

func TestConnectionsThatAreOpenedAhead(t *testing.T) {
	for name, row := range map[string]struct {
		owners, blobs   int
		isOneZoneEnough bool
		hasOldMember    bool
		want, wantLast  int // connections, and their highest number
	}{
		"few blobs":             {owners: 2, blobs: 3, want: 6, wantLast: 3},
		"many blobs":            {owners: 2, blobs: 1000, want: 64, wantLast: 32},
		"many nodes":            {owners: 70, blobs: 1000, want: 64, wantLast: 1},
		"few blobs, many nodes": {owners: 60, blobs: 3, want: 6, wantLast: 1},
		"during an upgrade":     {owners: 2, blobs: 3, hasOldMember: true},
		"no blobs":              {owners: 2},
		"no live owner":         {blobs: 3},
		"one zone is enough":    {owners: 2, blobs: 3, isOneZoneEnough: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			type connection struct {
				node   string
				number int
			}
			var mu sync.Mutex
			opened := map[connection]bool{}
			serve := func(_ http.ResponseWriter, r *http.Request) error {
				mu.Lock()
				defer mu.Unlock()
				opened[connection{r.URL.Host, peer.SharedConnection(r.Context())}] = true
				return nil
			}
			var members peers.Membership = zoneSurvivors{newZones(row.owners)}
			if row.isOneZoneEnough {
				members = newZones(row.owners)
			}
			client := newClient(t, members, serve, !row.hasOldMember)

			client.OpenSharedConnections(t.Context(), func() int { return row.blobs })
			synctest.Wait()

			last := 0
			for c := range opened {
				last = max(last, c.number)
			}
			if len(opened) != row.want || last != row.wantLast {
				t.Errorf("%s: %d connections up to number %d are opened, want %d up to %d", name, len(opened), last, row.want, row.wantLast)
			}
		})
	}
}
