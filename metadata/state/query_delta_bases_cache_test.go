package state

import (
	"fmt"
	"testing"

	"github.com/opencontainers/go-digest"
)

// The test counts allocations, and so does not run beside others.
func TestTheLayersOfAnImageShareTheParsingOfItsRelatives(t *testing.T) {
	r := mesh(t, 6)
	for i := range 50 {
		r.must(command(i, built(t, "a", fmt.Sprint("v", i), "base", fmt.Sprint("lib", i), fmt.Sprint("app", i))))
	}
	search := func(layer string) {
		_, err := r.DeltaBases(digest.FromString(layer), "a", 256)
		must(t, err)
	}

	alone := testing.AllocsPerRun(1, func() {
		r.readCache.parsed = parsedManifests{}
		search("lib49")
	})
	shared := testing.AllocsPerRun(1, func() { search("app49") })

	if shared > alone*3/4 {
		t.Errorf("the search for the second layer takes %.0f allocations, and for the first %.0f; want far fewer", shared, alone)
	}
}
