package state

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"slices"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

func TestAMeshIsFoundedWithAnIDAndOneCopyAtLeast(t *testing.T) {
	r := newReplica(t)
	for cluster, want := range map[*wire.Cluster]*oci.Error{
		{Id: "mesh", Replicas: 1}: nil,
		{Id: "mesh"}:              oci.ErrDenied,
		{Replicas: 1}:             oci.ErrDenied,
	} {
		founder := founderOfLevel(FeatureLevel)
		founder.Cluster = cluster
		r.wipe()

		sameError(t, fmt.Sprint("founding with ", cluster), r.do(command(0, founder))[0].Err, want)
	}
}

func TestTheForgottenTagsThatWereSetLastStay(t *testing.T) {
	r := newReplica(t)
	r.applyInTurn(founderOfLevel(LevelRecall), imageOf("a", "kept", []string{"kept"}))

	// The tag that is set first lies in the middle by its name.
	tags := numberedTags(maxForgottenTags + 1)
	forget := forgetting()
	forget.Before = minute(1000)
	for _, tag := range tags {
		forget.Names = append(forget.Names, &wire.DeletedName{Repo: "a", Tag: tag})
	}
	r.applyInTurn(imageOf("a", "m", tags[500:501]), imageOf("a", "m", slices.Concat(tags[:500], tags[501:])), dropped("a", "m"), forget)

	for _, tag := range []string{"t0", "t500", "t999"} {
		if exists, err := get(r.db, forgottenTagKey("a", tag), nil); exists != (tag != "t500") || err != nil {
			t.Errorf("%s has a record: %t, %v; want one for all but t500", tag, exists, err)
		}
	}
}

// Pruning deletes each object that these functions omit.
func TestABackupNamesItsSnapshotsAndWhatMustStayInItsBucket(t *testing.T) {
	r := newReplica(t)
	next := &wire.BucketSave{Id: "1", AddSnapshots: []string{"s2"}}
	r.applyInTurn(afterSave(next, imageOf("a", "m", nil, "y"), unlinked("a", "y"), pushed("a", "gone"), unlinked("a", "gone"))...)
	backup := r.stream()

	if got, err := ReadBackupSaves(bytes.NewReader(backup)); !slices.Equal(got, []string{"s1", "s2"}) || err != nil {
		t.Errorf("the snapshots are %v, %v; want s1 and s2", got, err)
	}
	want := map[digest.Digest]bool{digest.FromString("x"): true, digest.FromString("y"): true, digest.FromString("m"): true}
	if got, err := ReadBackupReferences(bytes.NewReader(backup)); !maps.Equal(got, want) || err != nil {
		t.Errorf("the references are %v, %v; want %v", got, err, want)
	}

	must(t, r.db.Set([]byte{keyDigest, 0xfe}, nil, nil))
	if got, err := ReadBackupReferences(bytes.NewReader(r.stream())); err == nil {
		t.Errorf("a backup with a malformed digest has the references %v, want an error", got)
	}
}

func TestALossFromBeforeATakeOverRemovesNoMark(t *testing.T) {
	r := newReplica(t)
	r.applyInTurn(afterSave()...)
	takeOver := BucketTakeOver{testBucket, []byte("url"), []byte("new")}
	stream, err := r.RewriteForTakeOver(bytes.NewReader(r.stream()), Position{Term: 9, Index: 99}, takeOver)
	must(t, err)
	rewritten, err := io.ReadAll(stream)
	must(t, err)
	must(t, r.restore(rewritten))
	r.last = r.Applied()

	r.applyInTurn(&wire.BucketLoss{Blobs: digestsOf("x"), AsOf: 98}, &wire.BucketLoss{Blobs: digestsOf("y"), AsOf: 99})

	r.wantBucket(t, "[x] [s1] [new]")
}
