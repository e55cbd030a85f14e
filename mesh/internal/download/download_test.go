package download

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

func TestMissNeedsADenialFromEveryMember(t *testing.T) {
	denier := fakeMember{Node: named("denier")}
	down := ring.Node{ID: "other", Down: true}
	for _, row := range []struct {
		name        string
		other       fakeMember
		bucket      fakeBucket
		read        oci.Read
		isCancelled bool
		isUnjoined  bool
		want        error
	}{
		{name: "all deny", other: fakeMember{Node: named("other")}, want: oci.ErrBlobUnknown},
		{name: "one that seems down denies", other: fakeMember{Node: down}, want: oci.ErrBlobUnknown},
		{name: "all deny a backup", other: fakeMember{Node: named("other")}, read: oci.Read{IsPassive: true}, want: oci.ErrBlobUnknown},
		{name: "a backup asks none that is down", other: fakeMember{Node: down}, read: oci.Read{IsPassive: true}, want: oci.ErrUnavailable},
		{name: "one is down", other: fakeMember{Node: down, err: peerstest.ErrRefused}, want: oci.ErrUnavailable},
		{name: "one refuses the connection", other: fakeMember{Node: named("other"), err: peerstest.ErrRefused}, want: oci.ErrUnavailable},
		{name: "one cannot read its disk", other: fakeMember{Node: named("other"), err: oci.ErrUnavailable}, want: oci.ErrUnavailable},
		{name: "one is frozen", other: fakeMember{Node: named("other"), delay: time.Hour}, want: oci.ErrUnavailable},
		{name: "another 404", other: fakeMember{Node: named("other"), err: oci.ErrUploadUnknown}, want: oci.ErrUnavailable},
		{name: "another 404 to a HEAD", other: fakeMember{Node: down, err: oci.ErrUploadUnknown}, want: oci.ErrUnavailable},
		{name: "the blob is saved", other: fakeMember{Node: named("other")}, bucket: fakeBucket{isSaved: true}, want: oci.ErrUnavailable},
		{name: "the request has ended", other: fakeMember{Node: named("other")}, isCancelled: true, want: oci.ErrUnavailable},
		{name: "no member is known", other: fakeMember{Node: named("other")}, isUnjoined: true, want: oci.ErrUnavailable},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			m := newFakeMesh(t, denier, row.other)
			*m.object = row.bucket
			if row.isUnjoined {
				synctest.Wait()
				m.self.Members = peerstest.Members{}
			}
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			if row.isCancelled {
				cancel()
			}

			if _, err := m.readBlob(ctx, row.read); !errors.Is(err, row.want) || errors.Is(err, context.Canceled) != row.isCancelled {
				t.Errorf("reading a blob that no member serves: %v; want %v", err, row.want)
			}
			stats := m.self.Stats.Snapshot()
			if (stats.MissUnknown == 1) != (row.want == oci.ErrBlobUnknown) || (stats.MissUnknown+stats.MissUnavailable == 1) == row.isCancelled {
				t.Errorf("%d proved and %d unproved misses are counted for %v", stats.MissUnknown, stats.MissUnavailable, row.want)
			}
		})
	}
}

func TestDownloadJoinsOnlyCopiesOfOneSize(t *testing.T) {
	for _, row := range []struct {
		name         string
		second       string
		bucket       fakeBucket
		wantErr      error
		wantSuspects []string
	}{
		{name: "the same size", second: goodCopy},
		{name: "another size", second: shortCopy, wantErr: oci.ErrUnavailable, wantSuspects: []string{"first", "second"}},
		{name: "the same size in the bucket", bucket: fakeBucket{isSaved: true, blob: goodCopy}},
		{name: "another size in the bucket", bucket: fakeBucket{isSaved: true, blob: shortCopy}, wantErr: oci.ErrUnavailable, wantSuspects: []string{"first"}},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			m := newFakeMesh(t,
				fakeMember{Node: ring.Node{ID: "first", Weight: 1}, blob: goodCopy, breaksAt: 4},
				fakeMember{Node: ring.Node{ID: "second", Zone: "b"}, blob: row.second},
			)
			*m.object = row.bucket

			_, err := m.readBlob(t.Context(), oci.Read{})
			if !errors.Is(err, row.wantErr) || !slices.Equal(m.listSuspects(), row.wantSuspects) {
				t.Errorf("reading on after a break: %v, with the suspects %v; want %v and %v", err, m.listSuspects(), row.wantErr, row.wantSuspects)
			}
		})
	}
}

func TestMemberThatHasFailedAProbeIsNotAskedAgainInTheSameRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newFakeMesh(t, fakeMember{Node: ring.Node{ID: "other", Down: true}})
		dl := m.newDownload(blobDigest, purpose{kind: forCopy})

		for range 2 {
			_, _ = dl.searchMembers(t.Context(), 0, func(string) bool { return true })
		}

		if requests := m.listRequests("other", "blob"); len(requests) != 1 {
			t.Errorf("two searches send %d requests; want 1", len(requests))
		}
	})
}
