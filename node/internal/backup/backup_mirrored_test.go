package backup

import (
	"context"
	"maps"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata"
)

func newLastCopy(d digest.Digest, origin Origin) lastCopy {
	return lastCopy{metadata.Want{Digest: d}, origin}
}

func TestLastCopiesAreMergedInOrder(t *testing.T) {
	t.Parallel()
	lister := withLastCopies{blobLister: blobList{{Digest: "c"}, {Digest: "e"}}}
	for _, d := range []digest.Digest{"a", "b", "d", "f", "g"} {
		lister.lastCopies = append(lister.lastCopies, newLastCopy(d, OriginGone))
	}
	for _, n := range []int{1, 2, 10} {
		var got digest.Digest
		for after := digest.Digest(""); ; {
			page, err := lister.Wanted(after, n)
			if err != nil || len(page) == 0 {
				break
			}
			for _, blob := range page {
				got, after = got+blob.Digest, blob.Digest
			}
		}
		if got != "abcdefg" {
			t.Errorf("pages of %d: %s", n, got)
		}
	}
}

// oneHolder is a mesh that holds only the blob "held".
type oneHolder struct {
	Mirror
	isProven bool
}

func (m oneHolder) Locate(context.Context, []digest.Digest) (map[digest.Digest][]string, bool, error) {
	return map[digest.Digest][]string{"held": {"node"}}, m.isProven, nil
}

// TestLastCopyOnSilentMember: a blob that the mesh would not evict is missing, unless all members deny it.
func TestLastCopyOnSilentMember(t *testing.T) {
	t.Parallel()
	for isProven, want := range map[bool]map[digest.Digest]error{
		true:  {"deleted": nil, "gone": nil},
		false: {"deleted": nil, "gone": errHolderSilent},
	} {
		w := archiveWriter{cfg: Config{Mirror: oneHolder{isProven: isProven}}, lastCopies: []lastCopy{
			newLastCopy("deleted", OriginDeleted), newLastCopy("gone", OriginGone), newLastCopy("held", OriginGone),
		}}
		if got, err := w.findUnheldLastCopies(t.Context()); err != nil || !maps.Equal(got, want) {
			t.Errorf("all members answer: %t: %v, %v", isProven, got, err)
		}
	}
}
