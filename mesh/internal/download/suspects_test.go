package download

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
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

			var log strings.Builder
			m.self.Log = slog.New(slog.NewTextHandler(&log, nil))

			dl.Lied()
			synctest.Wait()
			if isShared := strings.Contains(log.String(), "another of 2 nodes"); isShared != (len(row.wantSuspects) == 2) {
				t.Errorf("the log says %q; want it to blame a node alone only if no other has sent bytes", &log)
			}
			if got := m.listSuspects(); !slices.Equal(got, row.wantSuspects) || m.object.isSuspected != row.hasBucket {
				t.Errorf("the suspects are %v, and the object: %t; want %v and %t", got, m.object.isSuspected, row.wantSuspects, row.hasBucket)
			}
			if got := m.listAsked("check"); !slices.Equal(got, row.wantAsked) {
				t.Errorf("%v are asked to check their copies; want %v", got, row.wantAsked)
			}
			for _, r := range m.listRequests("y", "check") {
				if deadline, _ := r.Context().Deadline(); r.URL.RawQuery != "size=-1" || time.Until(deadline) != m.self.Timeouts.Repair {
					t.Errorf("the check %q may take %v; want one for any size, with the time of a repair", r.URL.RawQuery, time.Until(deadline))
				}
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
			if n := len(m.listRequests("reader", "mismatch")); n != row.wantNotices {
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
		remote    string
		writeErr  error
		want      error
	}{
		{name: "a suspect blob", read: partial, isSuspect: true, want: oci.ErrDigestInvalid},
		{name: "its source is repaired", read: partial, isSuspect: true, remote: goodCopy},
		{name: "no suspicion", read: partial},
		{name: "a whole read verifies it anyway", isSuspect: true},
		{name: "a full disk fails no pull", read: partial, isSuspect: true, writeErr: oci.ErrDiskFull},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			m := newFakeMesh(t, fakeMember{Node: named("other"), blob: cmp.Or(row.remote, flippedCopy)})
			m.disk.writeErr = row.writeErr
			if row.isSuspect {
				m.markSuspect("other", blobDigest, "a test")
			}

			if err := m.verifyIfSuspect(t.Context(), blobDigest, row.read); !errors.Is(err, row.want) {
				t.Errorf("preparing the read: %v; want %v", err, row.want)
			}
		})
	}
}
