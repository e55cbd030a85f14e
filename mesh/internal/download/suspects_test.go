package download

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

func TestSuspectListIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b suspectList
		d := digest.FromString("a")
		if !b.add(suspectKey{"first", d}, time.Now()) || b.add(suspectKey{"first", d}, time.Now()) {
			t.Error("new once")
		}
		for i := range maxSuspects {
			<-time.After(time.Millisecond)
			b.add(suspectKey{fmt.Sprint("node", i), d}, time.Now())
		}
		got := b.forBlob(d)
		if _, kept := got["first"]; kept || len(got) != maxSuspects {
			t.Errorf("%d doubts, the oldest among them: %v", len(got), kept)
		}
		if n := len(b.forBlob(digest.FromString("b"))); n != 0 {
			t.Errorf("%d doubts about another blob", n)
		}
		<-time.After(suspectTTL)
		if n := len(b.forBlob(d)); n != 0 || len(b.since) != 0 {
			t.Errorf("%d doubts remembered without end, %d in memory", n, len(b.since))
		}
	})
}

// addRangeReader records that the member "reader" has read a range of this node's download.
func (m *fakeMesh) addRangeReader() {
	m.demands.add(blobDigest, &demand{peer: "reader", ranges: oci.RangeSet{{Start: 0, End: 1}}})
}

func TestWrongBlobImplicatesAllItsSources(t *testing.T) {
	for _, row := range []struct {
		name         string
		streamer     string
		rangeSenders map[string]bool
		hasBucket    bool
		wantSuspects []string
		wantAsked    []string // to check their copies
	}{
		{name: "one member", streamer: "x", wantSuspects: []string{"x"}},
		{name: "two members", streamer: "x", rangeSenders: map[string]bool{"y": true}, wantSuspects: []string{"x", "y"}, wantAsked: []string{"x", "y"}},
		{
			name: "the bucket and a member", streamer: peers.UpstreamID, rangeSenders: map[string]bool{"y": true}, hasBucket: true,
			wantSuspects: []string{peers.UpstreamID, "y"}, wantAsked: []string{"y"},
		},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			m := newFakeMesh(t, fakeMember{Node: named("x")}, fakeMember{Node: named("y")}, fakeMember{Node: named("reader")})
			m.addRangeReader()
			dl := m.newDownload(blobDigest, purpose{kind: forClient})
			dl.contributors[row.streamer] = true
			dl.hasReadBucket = row.hasBucket
			if row.rangeSenders != nil {
				dl.fetcher.Store(&rangeFetcher{senders: row.rangeSenders})
			}

			dl.Lied()
			if got := m.listSuspects(); !slices.Equal(got, row.wantSuspects) || m.object.isSuspected != row.hasBucket {
				t.Errorf("the suspects are %v, and the object: %t; want %v and %t", got, m.object.isSuspected, row.wantSuspects, row.hasBucket)
			}
			if got := m.listAsked("check"); !slices.Equal(got, row.wantAsked) {
				t.Errorf("%v are asked to check their copies; want %v", got, row.wantAsked)
			}
			if got := m.listAsked("mismatch"); !slices.Equal(got, []string{"reader"}) {
				t.Errorf("%v are told of the mismatch; want the reader of a range", got)
			}
		})
	}
}

func TestMismatchNoticeEndsADownloadWithRangesOfItsSender(t *testing.T) {
	const route = "POST /blobs/{digest}/mismatch"
	for _, row := range []struct {
		name         string
		fetcher      *rangeFetcher
		wantEnd      error
		wantNotices  int // that are passed on
		wantSuspects []string
	}{
		{name: "no download"},
		{name: "ranges of another", fetcher: &rangeFetcher{senders: map[string]bool{"third": true}}, wantSuspects: []string{"other"}},
		{
			name: "ranges of the sender", fetcher: &rangeFetcher{senders: map[string]bool{"other": true}},
			wantEnd: oci.ErrDigestInvalid, wantNotices: 1, wantSuspects: []string{"other"},
		},
		{
			name: "an abandoned download", fetcher: &rangeFetcher{senders: map[string]bool{"other": true}, endErr: errAbandoned},
			wantEnd: oci.ErrDigestInvalid, wantNotices: 1, wantSuspects: []string{"other"},
		},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			m := newFakeMesh(t, fakeMember{Node: named("other")}, fakeMember{Node: named("reader")})
			m.addRangeReader()
			m.demands.update(blobDigest, func(all *blobDemands) { all.fetcher = row.fetcher })

			for range 2 {
				if _, err := m.callRoute(route, blobDigest, "", nil); err != nil {
					t.Fatal(err)
				}
			}
			synctest.Wait()
			if err := row.fetcher.checkNotEnded(); !errors.Is(err, row.wantEnd) || !slices.Equal(m.listSuspects(), row.wantSuspects) {
				t.Errorf("the download ends with %v, and the suspects %v; want %v and %v", err, m.listSuspects(), row.wantEnd, row.wantSuspects)
			}
			if n := m.requests[memberRequest{"reader", "mismatch"}]; n != row.wantNotices {
				t.Errorf("two notices are passed on as %d; want %d", n, row.wantNotices)
			}
			if _, err := m.callRoute(route, "sha256:0", "", nil); !errors.Is(err, oci.ErrDigestInvalid) {
				t.Errorf("a notice with an invalid digest: %v; want %v", err, oci.ErrDigestInvalid)
			}
		})
	}
}

func TestSuspectBlobIsVerifiedBeforeAPartialRead(t *testing.T) {
	partial := oci.Read{Partial: &oci.PartialRead{}}
	for _, row := range []struct {
		name      string
		read      oci.Read
		isSuspect bool
		writeErr  error
		want      error
	}{
		{name: "a suspect blob", read: partial, isSuspect: true, want: oci.ErrDigestInvalid},
		{name: "no suspicion", read: partial},
		{name: "a whole read verifies it anyway", isSuspect: true},
		{name: "a full disk fails no pull", read: partial, isSuspect: true, writeErr: oci.ErrDiskFull},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			m := newFakeMesh(t, fakeMember{Node: named("other"), blob: flippedCopy})
			m.disk.writeErr = row.writeErr
			if row.isSuspect {
				m.markSuspect("other", blobDigest, "a test")
			}

			if err := m.verifyIfSuspect(t.Context(), blobDigest, row.read); !errors.Is(err, row.want) {
				t.Errorf("preparing a read of a damaged copy: %v; want %v", err, row.want)
			}
		})
	}
}
