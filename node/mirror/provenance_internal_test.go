package mirror

import (
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
)

func TestProvenanceStorePrunesUnusedBlobs(t *testing.T) {
	t.Parallel()
	used, unused := digest.FromString("used"), digest.FromString("unused")
	store := &provenanceStore{dir: t.TempDir()}
	for _, d := range []digest.Digest{used, unused} {
		for _, repo := range []string{"a", "b", "a"} {
			if err := store.add(d, []string{repo}); err != nil {
				t.Fatal(err)
			}
		}
	}
	for _, minAge := range []time.Duration{time.Hour, -time.Hour} {
		if err := store.prune(t.Context(), minAge, func(d digest.Digest) bool { return d == used }); err != nil {
			t.Fatal(err)
		}
		reopened := &provenanceStore{dir: store.dir}
		if !slices.Equal(reopened.repos(used), []string{"a", "b"}) || (reopened.repos(unused) != nil) != (minAge > 0) {
			t.Errorf("minimum age %s: used %q, unused %q", minAge, reopened.repos(used), reopened.repos(unused))
		}
	}
}
