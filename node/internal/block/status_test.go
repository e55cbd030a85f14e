package block

import (
	"context"
	"slices"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

func TestBlockNamesTheMachinesThatRunAnyOfItsManifests(t *testing.T) {
	for running, want := range map[digest.Digest][]string{"index": {"m"}, "arm": {"m"}, "other": nil} {
		s := New(Config{ListRunning: func(context.Context) []admin.RunningImageStatus {
			return []admin.RunningImageStatus{{Blocked: running, Machines: []string{"m"}}}
		}})
		blocks := []admin.Block{{Block: sitelist.Block{Digest: "index", Parts: []digest.Digest{"amd", "arm"}}}}

		s.addOwnMachines(t.Context(), blocks)

		if got := blocks[0].RunningAt; got.Here != (want != nil) || !slices.Equal(got.Machines, want) {
			t.Errorf("while a machine runs %s, the blocked index runs at %+v; want the machines %q", running, got, want)
		}
	}
}
