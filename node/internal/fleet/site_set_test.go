package fleet

import (
	"math/rand/v2"
	"slices"
	"testing"
)

func TestSiteSetsAgreeWithLists(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	draw := func() (set SiteSet, list []int) {
		list = random.Perm(500)[:random.IntN(30)]
		for _, site := range list {
			set.add(site)
		}
		return set, list
	}
	check := func(what string, got SiteSet, want []int) {
		want = slices.Compact(slices.Sorted(slices.Values(want)))
		if !slices.Equal(slices.Collect(got.All), want) || got.Count() != len(want) {
			t.Fatalf("%s is %v, want %v", what, slices.Collect(got.All), want)
		}
	}
	for range 200 {
		a, inA := draw()
		b, inB := draw()
		check("the union", Unite(a, b), slices.Concat(inA, inB))
		check("the difference", a.Without(b), slices.DeleteFunc(slices.Clone(inA), func(site int) bool { return slices.Contains(inB, site) }))
		check("the first operand", a, inA)
		check("the second operand", b, inB)
	}
}
