package newest

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

func TestShortlistHasAllThatKeepReturns(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	suffixes := []string{"", "_up1", "-rc1", "-rc2", "-3fa9", "x"}

	for range 300 {
		var names []string // by rank
		for range random.IntN(60) {
			names = append(names, fmt.Sprint(random.IntN(3), ".", random.IntN(12), suffixes[random.IntN(len(suffixes))]))
		}
		nameOf := func(rank int) string { return names[rank] }

		n := 1 + random.IntN(4)
		shortlist := NewShortlist(n, cmp.Compare[int], nameOf)
		ranks := random.Perm(len(names))
		for _, rank := range ranks {
			shortlist.Add(rank)
		}
		slices.Sort(ranks)

		held := shortlist.List()
		if got, want := Keep(held, n, nameOf), Keep(ranks, n, nameOf); !slices.Equal(got, want) || len(held) > 20 {
			t.Fatalf("of %q, the shortlist %v keeps %v; want %v from a short list", names, held, got, want)
		}
	}
}
