package mesh

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/reconcile"
)

// referencingNames is metadata that references every blob.
type referencingNames struct {
	Names
	err error
}

func (n referencingNames) Referenced(ds []digest.Digest) ([]bool, error) {
	return slices.Repeat([]bool{true}, len(ds)), n.err
}

func TestSumOfReportsHidesNoShortBlob(t *testing.T) {
	lacking := digest.FromString("another layer")
	healed := func(n int) []digest.Digest { return slices.Repeat([]digest.Digest{testDigest}, n) }
	for _, row := range []struct {
		name      string
		short     int64
		shortOnes []digest.Digest
		namesErr  error
		want      int64
		wantOnes  []digest.Digest
	}{
		{name: "none"},
		{name: "one has healed", short: 1, shortOnes: healed(1)},
		{name: "one of two has healed", short: 2, shortOnes: append(healed(1), lacking), want: 1, wantOnes: []digest.Digest{lacking}},
		{name: "not all are named", short: 2, shortOnes: healed(1), want: 2},
		{name: "the most that are checked", short: reconcile.MaxRecheckedShort, shortOnes: healed(reconcile.MaxRecheckedShort)},
		{name: "more", short: reconcile.MaxRecheckedShort + 1, shortOnes: healed(reconcile.MaxRecheckedShort + 1), want: reconcile.MaxRecheckedShort + 1},
		{name: "the check fails", short: 1, shortOnes: healed(1), namesErr: oci.ErrUnavailable, want: 1, wantOnes: healed(1)},
	} {
		synctest.Test(t, func(t *testing.T) {
			others := &otherMembers{holders: []string{"a1", "a2"}}
			b := newLoneBlobs(t, newRing("a0 a1 a2"), &oneBlobDisk{}, others.serve, func(cfg *BlobsConfig) { cfg.Names = referencingNames{err: row.namesErr} })

			sum, silent := b.SumReports(t.Context(), map[string]Report{
				"a0": {Health: Health{At: time.Now(), Synced: true, Blobs: 1}},
				"a1": {Health: Health{Unkept: 1}},
				"a2": {Health: Health{At: time.Now(), Synced: true, Blobs: 2, Unkept: 1, Short: row.short, ShortOnes: row.shortOnes}},
			})
			h := sum.Health
			if h.Short != row.want || !slices.Equal(h.ShortOnes, row.wantOnes) {
				t.Errorf("%s: %d blobs are short, named %v; want %d and %v", row.name, h.Short, h.ShortOnes, row.want, row.wantOnes)
			}
			if h.Blobs != 3 || !h.Synced || !slices.Equal(h.UnkeptAt, []string{"a2"}) || !slices.Equal(silent, []string{"a1"}) {
				t.Errorf("%s: the sum is %+v, without %v; want that of a0 and a2, and a1 silent", row.name, h, silent)
			}
		})
	}
}

func TestSumOfReportsNamesTheReceiverOfEachTransfer(t *testing.T) {
	b := newLoneBlobs(t, newRing("a0 a1"), &oneBlobDisk{}, nil)
	reported := Transfer{Digest: testDigest, From: "a0", To: "another"}

	sum, _ := b.SumReports(t.Context(), map[string]Report{"a1": {Transfers: Transfers{List: []Transfer{reported}}}})

	if want := []Transfer{{Digest: testDigest, From: "a0", To: "a1"}}; !slices.Equal(sum.Transfers.List, want) {
		t.Errorf("the transfers are %+v; want %+v", sum.Transfers.List, want)
	}
}

func TestWhereListsEachHolderOnceAndInOrder(t *testing.T) {
	others := &otherMembers{holders: []string{"a1", "a2", "a3"}}
	b := newLoneBlobs(t, newRing("a2 a0 a3 a1"), &oneBlobDisk{}, others.serve)

	got, err := b.Where(t.Context(), []digest.Digest{testDigest, testDigest})
	if want := []string{"a0", "a1", "a2", "a3"}; !slices.Equal(got.Holders[testDigest], want) || err != nil {
		t.Errorf("the holders are %v, %v; want %v", got.Holders, err, want)
	}
}
