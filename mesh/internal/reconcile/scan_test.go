package reconcile

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"slices"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/ring"
)

func TestShortlist(t *testing.T) {
	l := shortlist[int]{limit: 10, compare: cmp.Compare[int]}
	for i := range 1000 {
		l.add(i * 7919 % 1000)
		if len(l.items) > 20 {
			t.Fatalf("%d items in memory", len(l.items))
		}
	}
	if got := l.sorted(); !slices.Equal(got, []int{0, 1, 2, 3, 4, 5, 6, 7, 8, 9}) || !l.truncated {
		t.Errorf("kept %v, cut %v", got, l.truncated)
	}
	few := shortlist[int]{limit: 10, compare: cmp.Compare[int], items: []int{2, 1}}
	if got := few.sorted(); !slices.Equal(got, []int{1, 2}) || few.truncated {
		t.Errorf("kept %v, cut %v", got, few.truncated)
	}
}

// TestMergeByDigest merges letters: what is held in upper case, what is wanted in lower.
func TestMergeByDigest(t *testing.T) {
	broken := errors.New("broken")
	of := func(names string, n refState) iter.Seq2[blobState, error] {
		return func(yield func(blobState, error) bool) {
			for _, r := range names {
				v, err := blobState{digest: digest.Digest(r), held: n == refNone, refState: n}, error(nil)
				if r == '!' {
					v, err = blobState{}, broken
				}
				if !yield(v, err) {
					return
				}
			}
		}
	}
	for _, row := range []struct {
		held, wanted, both string
		stop               int
	}{
		{"", "", "", 9},
		{"ac", "", "+a+c", 9},
		{"", "ac", "-a-c", 9},
		{"acd", "abce", "=a-b=c+d-e", 9},
		{"ab", "cd", "+a+b-c-d", 9},
		{"cd", "ab", "-a-b+c+d", 9},
		{"abc", "abc", "=a=b", 2},
		{"ab!", "abc", "=a=b!", 9},
		{"abc", "a!", "=a!", 9},
		{"!", "a", "!", 9},
		{"!", "", "!", 9},
	} {
		got, n := "", 0
		for v, err := range mergeByDigest(of(row.held, refNone), of(row.wanted, refWanted)) {
			switch {
			case err != nil:
				got += "!"
			case v.held && v.refState == refWanted:
				got += "=" + string(v.digest)
			case v.held:
				got += "+" + string(v.digest)
			default:
				got += "-" + string(v.digest)
			}
			n++
			if n == row.stop {
				break
			}
		}
		if got != row.both {
			t.Errorf("%q and %q: %q, want %q", row.held, row.wanted, got, row.both)
		}
	}
}

// TestWhoActs: of those who hold a blob exactly one acts for it, whichever node is
// asked.
func TestWhoActs(t *testing.T) {
	var nodes []ring.Node
	for i := range 6 {
		nodes = append(nodes, ring.Node{ID: fmt.Sprint("node ", i), Weight: uint32(i % 3)})
	}
	v := blobState{owners: ring.New(nodes, 2).Owners(digest.FromString("a"))}
	for holders := 1; holders < 1<<len(nodes); holders++ {
		leaders := 0
		for i := range nodes {
			leads := holders&(1<<i) != 0
			for j := range nodes {
				leads = leads && (j == i || holders&(1<<j) == 0 || !v.ranksBefore(nodes[j].ID, nodes[i].ID))
			}
			if leads {
				leaders++
			}
		}
		if leaders != 1 {
			t.Fatalf("%d of the holders %b act", leaders, holders)
		}
	}
}
