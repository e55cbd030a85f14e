package state

import (
	"bytes"
	"io"
	"slices"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// TestOnBlobs: whoever waits for an index finds the blobs of all entries up to it reported, and
// BlobUses agrees with the report.
func TestOnBlobs(t *testing.T) {
	r := newReplica(t)
	r.must(command(0, founded(founderOfLevel(FeatureLevel), false)))
	var got []digest.Digest
	restores := 0
	r.onBlobs = func(ds []digest.Digest) {
		if ds == nil {
			restores++
		} else if r.Applied() >= r.last {
			t.Errorf("%v is reported after the applied index has advanced", ds)
		}
		got = append(got, ds...)
	}
	for i, row := range []struct {
		op             any
		blob           string
		isReported     bool
		isWanted, lost bool
	}{
		{pushed("a", "layer"), "layer", true, true, false},
		{mounted("b", "layer", "a"), "layer", true, true, false},
		{mounted("b", "other", "a"), "other", false, false, false},
		{imageOf("a", "small", nil, "layer"), "small", false, false, false},
		{placed(imageOf("a", "large", nil, "layer")), "large", true, true, false},
		{lost("layer", 100), "layer", true, true, true},
		{unlinked("a", "layer"), "layer", true, true, true},
		{unlinked("b", "layer"), "layer", true, false, false},
		{dropped("a", "large"), "large", true, true, false},
		{&wire.Forget{Before: minute(100), Names: []*wire.DeletedName{{Repo: "a", Digest: sha("large")}}}, "large", true, false, false},
	} {
		got = nil
		r.do(command(i+1, row.op))
		d := digest.Digest(sha(row.blob))
		uses, err := r.BlobUses([]digest.Digest{d})
		must(t, err)
		if use := uses[0]; slices.Contains(got, d) != row.isReported || use.IsWanted != row.isWanted || use.IsLost != row.lost || use.LinkedAt.IsZero() == row.isWanted {
			t.Errorf("%v: reported %v, and the use is %+v", row.op, got, use)
		}
	}
	behind := newReplica(t)
	behind.onBlobs = r.onBlobs
	must(t, behind.Restore(io.NopCloser(bytes.NewReader(r.stream()))))
	if restores != 1 {
		t.Errorf("%d calls for one snapshot", restores)
	}
}

// TestConditionalTagMove: a move that names the tag's expected manifest changes nothing if the tag
// has moved or is gone.
func TestConditionalTagMove(t *testing.T) {
	r := newReplica(t)
	latest := []string{"latest"}
	r.must(command(0, imageOf("a", "1", latest)), command(1, imageOf("a", "2", latest)), command(2, imageOf("a", "3", latest)))
	moveBack := func(from string, tags ...string) *wire.Command {
		m := imageOf("a", "1", tags)
		m.MovesFrom = sha(from)
		return command(3, m)
	}
	if got := Needs(moveBack("3", "latest")); got != LevelZones {
		t.Errorf("the move needs level %d", got)
	}
	sameError(t, "a tag that has moved", r.do(moveBack("2", "latest"))[0].Err, oci.ErrConflict)
	sameError(t, "a tag that is gone", r.do(moveBack("3", "other"))[0].Err, oci.ErrConflict)
	for _, want := range []string{"3", "1"} {
		if d, _, err := r.resolveTag("a", "latest"); err != nil || d.String() != sha(want) {
			t.Fatalf("the tag names %s, want manifest %s: %v", d, want, err)
		}
		r.do(moveBack("3", "latest"))
	}
}
