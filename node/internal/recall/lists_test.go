package recall

import (
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
)

func TestOnlyMovesNearAChangeOfAListBelongToItsRelease(t *testing.T) {
	t.Parallel()
	at := func(minutes int64) time.Time { return time.Unix(60*minutes, 0) }
	applied := ListTimes{at(2000), at(1000), at(0)}
	if end := applied.FindEnd(1); !end.Equal(at(1940)) {
		t.Errorf("version 1 ends at %v", end)
	}
	for moved, want := range map[int64]int{500: 2, 990: 2, 1010: 2, 1500: 1, 1990: 1, 2010: 1, 2100: 0} {
		moves := []metadata.TagMove{{Digest: "good", Time: at(1)}, {Digest: "bad", Time: at(moved)}, {Digest: "good", Time: at(3000)}}
		if got := applied.FindVersionBeside(moves); got != want {
			t.Errorf("a move in minute %d returns to version %d, want %d", moved, got, want)
		}
	}
}

func TestAMoveBetweenTwoCloseVersionsBelongsToTheNearer(t *testing.T) {
	t.Parallel()
	at := func(minutes int64) time.Time { return time.Unix(60*minutes, 0) }
	applied := ListTimes{at(1020), at(1000), at(0)}
	for moved, want := range map[int64]struct{ version, movesOfVersion1 int }{1009: {2, 2}, 1011: {1, 1}} {
		moves := []metadata.TagMove{{Digest: "good", Time: at(1)}, {Digest: "bad", Time: at(moved)}, {Digest: "good", Time: at(3000)}}
		if applied.FindVersionBeside(moves) != want.version || applied.CountMovesUntil(1, moves) != want.movesOfVersion1 {
			t.Errorf("a move in minute %d: want %+v", moved, want)
		}
	}
}
