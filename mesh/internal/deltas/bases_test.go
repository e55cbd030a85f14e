package deltas

import (
	"context"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
)

// slowRelatives is metadata on a busy machine that knows one earlier version of every layer.
type slowRelatives struct{}

func (slowRelatives) Relatives(digest.Digest, string, int) ([]digest.Digest, error) { return nil, nil }

func (slowRelatives) DeltaBases(digest.Digest, string, int) (Candidates, error) {
	time.Sleep(time.Second / 10)
	return Candidates{Earlier: []digest.Digest{digest.FromString("an earlier version")}}, nil
}

type emptyStore struct{ Store }

func (emptyStore) Has(digest.Digest) bool { return false }

func (emptyStore) Walk(context.Context, digest.Digest, func(digest.Digest, int64, time.Time) bool) error {
	return nil
}

// TestConnectsDuringBaseSearch: a node contacts its sender while the other nodes of its zone answer. It sends
// nothing extra if it has nobody to wait for, or may have a connection already.
func TestConnectsDuringBaseSearch(t *testing.T) {
	for name, row := range map[string]struct {
		isAlone  bool
		askedAgo time.Duration // 0 for never
		pings    int64
	}{
		"no connection":        {pings: 1},
		"a closed connection":  {askedAgo: 90 * time.Second, pings: 1},
		"an idle connection":   {askedAgo: time.Second},
		"no other node to ask": {isAlone: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var toFar atomic.Int64
				members := peerstest.Members{{ID: "here", Zone: "a"}, {ID: "near", Zone: "a", Down: row.isAlone}, {ID: "far", Zone: "b"}}
				s := newTestService(t, members, func(_ http.ResponseWriter, r *http.Request) error {
					if r.Host == "far" {
						toFar.Add(1)
					} else {
						time.Sleep(time.Second / 2)
					}
					return peerstest.ErrRefused
				}, Config{Store: emptyStore{}, Index: slowRelatives{}})
				if row.askedAgo > 0 {
					_ = s.peers.Ping(t.Context(), "far")
					toFar.Store(0)
					time.Sleep(row.askedAgo)
				}
				done := make(chan struct{})
				go func() {
					defer close(done)
					s.FindBasesInZone(t.Context(), digest.FromString("a layer"), s.FindCandidates(digest.FromString("a layer"), ""), "far")
				}()
				time.Sleep(time.Second / 4)
				if got := toFar.Load(); got != row.pings {
					t.Errorf("%d requests to the sender during the search, want %d", got, row.pings)
				}
				<-done
			})
		})
	}
}
