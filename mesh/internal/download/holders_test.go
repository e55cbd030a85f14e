package download

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

func TestLiveAndProvenCopies(t *testing.T) {
	localOwner := ring.Node{ID: "owner", Weight: 1}
	remoteOwner := ring.Node{ID: "owner", Zone: "b", Weight: 1}
	// trusted lacks the blob, which this zone does not notice while it has no reason to ask.
	trusted := fakeMember{Node: remoteOwner}
	for _, row := range []struct {
		name       string
		local      string
		others     []fakeMember
		bucket     fakeBucket
		silentZone string
		wantLive   bool
		wantProven bool
	}{
		{name: "here", local: goodCopy, others: []fakeMember{{Node: localOwner}}, wantLive: true, wantProven: true},
		{name: "at the owner", others: []fakeMember{{Node: localOwner, blob: goodCopy}}, wantLive: true, wantProven: true},
		{name: "in a cache", others: []fakeMember{{Node: localOwner}, {Node: named("cache"), blob: goodCopy}}, wantLive: true, wantProven: true},
		{
			name:     "after a denial",
			others:   []fakeMember{{Node: localOwner}, {Node: named("x")}, {Node: named("cache"), blob: goodCopy, delay: time.Second}},
			wantLive: true, wantProven: true,
		},
		{name: "all deny", others: []fakeMember{{Node: localOwner}, {Node: named("cache")}}},
		{name: "the owner fails", others: []fakeMember{{Node: localOwner, err: oci.ErrUnavailable}}, wantLive: true},
		{name: "the owner is late", others: []fakeMember{{Node: localOwner, blob: goodCopy, delay: link.SilenceTimeout + 1}}, wantLive: true},
		{name: "the holder is down", others: []fakeMember{{Node: ring.Node{ID: "owner", Weight: 1, Down: true}, blob: goodCopy}}},

		{name: "another zone is trusted", others: []fakeMember{trusted}, wantLive: true},
		{name: "not if it is silent", others: []fakeMember{trusted}, silentZone: "b"},
		{name: "a silent zone owns nothing", others: []fakeMember{trusted, {Node: ring.Node{ID: "x", Zone: "c"}}}, silentZone: "c", wantLive: true},
		{name: "a node with blobs is down", others: []fakeMember{trusted, {Node: ring.Node{ID: "x", Zone: "b", Weight: 1, Down: true}}}},
		{name: "one that is out", others: []fakeMember{trusted, {Node: ring.Node{ID: "x", Down: true, Out: true}}}},
		{name: "one that drains is down", others: []fakeMember{trusted, {Node: ring.Node{ID: "x", Down: true, Leaves: true}}}},
		{name: "one without blobs is down", others: []fakeMember{trusted, {Node: ring.Node{ID: "x", Down: true}}}, wantLive: true},

		{name: "in the bucket", others: []fakeMember{trusted}, bucket: fakeBucket{isSaved: true, blob: goodCopy}, wantLive: true, wantProven: true},
		{name: "a mark is not trusted", others: []fakeMember{trusted}, bucket: fakeBucket{isSaved: true}},
		{name: "a mark and silence", others: []fakeMember{{Node: remoteOwner, err: oci.ErrUnavailable}}, bucket: fakeBucket{isSaved: true}},
		{name: "a mark and a copy", others: []fakeMember{{Node: remoteOwner, blob: goodCopy}}, bucket: fakeBucket{isSaved: true}, wantLive: true, wantProven: true},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			m := newFakeMesh(t, row.others...)
			m.disk.blob = row.local
			*m.object = row.bucket
			if row.silentZone != "" {
				m.silentZones.Announce(t.Context(), row.silentZone)
			}

			isLive := m.HasLiveCopy(t.Context(), blobDigest)
			isProven := m.HasProvenCopy(t.Context(), blobDigest)
			if isLive != row.wantLive || isProven != row.wantProven {
				t.Errorf("a live copy: %t, a proven copy: %t; want %t and %t", isLive, isProven, row.wantLive, row.wantProven)
			}
		})
	}
}

func TestSearchForACopyAsksOwnersFirstAndEachNodeOnce(t *testing.T) {
	for holder, want := range map[string][]string{"near": {"near"}, "far": {"far", "near"}, "cache": {"cache", "far", "near"}} {
		runSimulated(t, holder, func(t *testing.T) {
			m := newFakeMesh(t,
				fakeMember{Node: ring.Node{ID: "near", Weight: 1}},
				fakeMember{Node: ring.Node{ID: "far", Zone: "b", Weight: 1}},
				fakeMember{Node: named("cache")},
			)
			m.members[holder].blob = goodCopy

			isHeld := m.searchForCopy(t.Context(), ring.New(m.self.Members.Ring().Nodes(), 2), blobDigest, false)
			if asked := m.listAsked("holdings"); !isHeld || !slices.Equal(asked, want) || len(m.listRequests("near", "holdings")) != 1 {
				t.Errorf("the search finds a copy: %t, after asking %v; want one request to each of %v", isHeld, asked, want)
			}
		})
	}
}

func TestOnlyTheOwnerOfThisBlobIsAsked(t *testing.T) {
	for i := range 8 {
		synctest.Test(t, func(t *testing.T) {
			var others []fakeMember
			for j, zone := range []string{"a", "a", "b", "b"} {
				others = append(others, fakeMember{Node: ring.Node{ID: fmt.Sprint(i, "-", j), Zone: zone, Weight: 1}, blob: goodCopy})
			}
			m := newFakeMesh(t, others...)
			owner := m.self.Members.Ring().Owners(blobDigest)[0]

			m.HasLiveCopy(t.Context(), blobDigest)
			if asked := m.listAsked("holdings"); (len(asked) > 0) != (owner.Zone == "a") {
				t.Errorf("for a live copy, %v are asked; want %+v, and only if it is in this zone", asked, owner)
			}
			m.HasProvenCopy(t.Context(), blobDigest)
			if asked := m.listAsked("holdings"); !slices.Equal(asked, []string{owner.ID}) {
				t.Errorf("for a proven copy, %v are asked; want only %s", asked, owner.ID)
			}
		})
	}
}

func TestAskForHoldings(t *testing.T) {
	const members = maxHoldingsRequests + 1
	for _, row := range []struct {
		name        string
		delay       time.Duration
		isOneEnough bool
		wantAnswers int
		wantTime    time.Duration
	}{
		{name: "all answer, in two rounds", delay: time.Second, wantAnswers: members, wantTime: 2 * time.Second},
		{name: "one is enough", delay: time.Second, isOneEnough: true, wantAnswers: 1, wantTime: time.Second},
		{name: "none answers", delay: time.Hour, wantTime: link.SilenceTimeout},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			var others []fakeMember
			questions := map[ring.Node][]digest.Digest{}
			for i := range members {
				n := ring.Node{ID: strconv.Itoa(i), Zone: "b"}
				others = append(others, fakeMember{Node: n, delay: row.delay})
				questions[n] = []digest.Digest{blobDigest}
			}
			m := newFakeMesh(t, others...)
			m.silentZones.Announce(t.Context(), "b")

			began := time.Now()
			answers := 0
			m.AskForHoldings(t.Context(), questions, func(n ring.Node, _ []digest.Digest) bool {
				answers += len(questions[n])
				return row.isOneEnough
			})
			if answers != row.wantAnswers || time.Since(began) != row.wantTime {
				t.Errorf("%d answers after %v; want %d after %v", answers, time.Since(began), row.wantAnswers, row.wantTime)
			}
			if isSilent := m.silentZones.Has("b"); isSilent != (answers == 0) {
				t.Errorf("the zone is silent: %t, after %d answers; want an answer to end that", isSilent, answers)
			}
		})
	}
}

func TestHeldBy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newFakeMesh(t, fakeMember{Node: named("holder"), blob: goodCopy}, fakeMember{Node: named("failing"), err: oci.ErrUnavailable})
		m.disk.blob = goodCopy
		ds := append(slices.Repeat([]digest.Digest{digest.FromString("another")}, peers.MaxHoldingsDigests+1), blobDigest)

		for _, node := range []string{"here", "holder"} {
			if held, err := m.HeldBy(t.Context(), node, ds); err != nil || !slices.Equal(held, []digest.Digest{blobDigest}) {
				t.Errorf("%s holds %d blobs of a long list, %v; want only the last", node, len(held), err)
			}
		}
		if _, err := m.HeldBy(t.Context(), "failing", ds); !errors.Is(err, oci.ErrUnavailable) {
			t.Errorf("asking a member that fails: %v; want its error", err)
		}

		ended, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := m.HeldBy(ended, "here", ds); !errors.Is(err, context.Canceled) {
			t.Errorf("asking this node after the request has ended: %v; want that error", err)
		}
	})
}

func TestOwnCopyIsNoPeersCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newFakeMesh(t, fakeMember{Node: named("other")})
		m.disk.blob = goodCopy

		if isHeld, unanswered := m.askPeersForCopy(t.Context(), m.self.Members.Ring().Nodes(), blobDigest); isHeld || unanswered != 0 {
			t.Errorf("a peer has a copy: %t, and %d have not answered; want only a denial", isHeld, unanswered)
		}
	})
}
