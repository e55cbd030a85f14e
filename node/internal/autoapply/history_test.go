package autoapply

import (
	"fmt"
	"testing"
)

// Otherwise a table of guessed passwords would fit every backup and every data directory.
func TestTheSameFileHasOtherHashesInEachMeshAndOnEachNode(t *testing.T) {
	t.Parallel()
	var seen [2]seenVersion
	for i := range seen {
		a := newMesh().start(t, t.TempDir(), false)
		a.document = []byte("password: guess")
		h, err := a.loadHistory(newMesh())
		if err != nil {
			t.Fatal(err)
		}
		a.rememberVersion(h, h.versionOf(a.document), true)
		seen[i] = a.seen
	}

	if seen[0].Version == seen[1].Version || seen[0].Superseded.Hash == seen[1].Superseded.Hash {
		t.Errorf("two nodes have stored %+v; want no hash in common", seen)
	}
}

func TestOnlyAnotherVersionAdvancesTheHistoryAndPushesOutTheOldest(t *testing.T) {
	t.Parallel()
	var h history
	for i := range maxVersions + 1 {
		h = h.withCurrent(fmt.Sprint(i), true)
	}

	h = h.withCurrent(fmt.Sprint(maxVersions), false)

	if len(h.Versions) != maxVersions || h.Versions[0] != "1" || h.Sequence != maxVersions+1 || h.IsPartial {
		t.Errorf("the history has %d versions from %s, and the sequence %d; want %d from 1, and one step for each version", len(h.Versions), h.Versions[0], h.Sequence, maxVersions)
	}
}
