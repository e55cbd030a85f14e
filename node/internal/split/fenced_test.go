package split

import (
	"context"
	"io"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
)

// scriptedPeer answers with its history after delay. Until it has started, it refuses connections.
type scriptedPeer struct {
	history     history
	delay       time.Duration
	startsAfter time.Duration
	err         error // comes with the history, as for a malformed answer
}

// scriptedPeers is a Caller. Its nodes are reached only at their gossip IP address.
type scriptedPeers struct {
	began time.Time
	nodes map[string]scriptedPeer
}

func (s scriptedPeers) Call(ctx context.Context, addr string, req peer.Request, out any) error {
	p := s.nodes[req.Node]
	if addr != "192.0.2.1:7000" || time.Since(s.began) < p.startsAfter || !backoff.Sleep(ctx, p.delay) {
		return io.EOF
	}

	*out.(*history) = p.history
	return p.err
}

func TestWithWhomAFencedNodeCompares(t *testing.T) {
	const searchTimeout = 5 * time.Second
	answer := func(h history) history {
		h.Changes = new(metadata.Changes)
		return h
	}
	informed := answer(newHistory(third, endAt(second, 20)))
	uninformed := answer(newHistory(third))
	foreign := uninformed
	foreign.Mesh = "another"

	type peers = map[string]scriptedPeer
	for name, row := range map[string]struct {
		peers     peers
		want      string // "" for none
		wantAfter time.Duration
	}{
		"a node that knows the end": {peers: peers{"a": {history: uninformed}, "b": {history: informed, delay: time.Second}}, want: "b", wantAfter: time.Second},
		"beside a silent one":       {peers: peers{"a": {delay: time.Hour}, "b": {history: informed}}, want: "b"},
		"beside a malformed answer": {
			peers: peers{"a": {history: informed, err: io.EOF}, "b": {history: informed, delay: time.Second}}, want: "b", wantAfter: time.Second,
		},
		"one that restarts":          {peers: peers{"a": {history: informed, startsAfter: 2 * time.Second}}, want: "a", wantAfter: 2 * time.Second},
		"none knows the end":         {peers: peers{"a": {history: uninformed}}, want: "a", wantAfter: searchTimeout},
		"a node of the same epoch":   {peers: peers{"a": {history: answer(newHistory(second))}}, wantAfter: searchTimeout},
		"a node of an earlier epoch": {peers: peers{"a": {history: answer(newHistory(1))}}, wantAfter: searchTimeout},
		"a node of another mesh":     {peers: peers{"a": {history: foreign}}, wantAfter: searchTimeout},
		"an answer without changes":  {peers: peers{"a": {history: newHistory(third)}}, wantAfter: searchTimeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			f := Fenced{Caller: scriptedPeers{began, row.peers}, SearchTimeout: searchTimeout}
			for _, id := range slices.Sorted(maps.Keys(row.peers)) {
				f.Peers = append(f.Peers, gossip.Peer{ID: id, Addr: "node.example:7000", Gossip: "192.0.2.1:7001"})
			}

			member, _, err := f.findRecoveredMember(t.Context(), newHistory(second))
			if took := time.Since(began); member.ID != row.want || (err == nil) != (row.want != "") || took != row.wantAfter {
				t.Errorf("%s: the node finds %q after %s, %v; want %q after %s", name, member.ID, took, err, row.want, row.wantAfter)
			}
		})
	}
}

// The next round might have found a node that can compare the logs.
func TestInterruptedSearchHasNoResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		uninformed := newHistory(third)
		uninformed.Changes = new(metadata.Changes)
		caller := scriptedPeers{nodes: map[string]scriptedPeer{"a": {history: uninformed}}}
		f := Fenced{Caller: caller, Peers: []gossip.Peer{{ID: "a", Addr: "192.0.2.1:7000"}}, SearchTimeout: time.Hour}

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if member, _, err := f.findRecoveredMember(ctx, newHistory(second)); err == nil {
			t.Errorf("an interrupted search finds %q, want an error", member.ID)
		}
	})
}
