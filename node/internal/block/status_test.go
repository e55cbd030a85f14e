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
		s := New(Config{ListRunning: func(context.Context) ([]admin.RunningImageStatus, UnknownRuns) {
			return []admin.RunningImageStatus{{Blocked: running, Machines: []string{"m"}}}, UnknownRuns{}
		}})
		blocks := []admin.Block{{Block: sitelist.Block{Digest: "index", Parts: []digest.Digest{"amd", "arm"}}}}

		s.addOwnMachines(t.Context(), blocks)

		if got := blocks[0].RunningAt; got.Here != (want != nil) || !slices.Equal(got.Machines, want) {
			t.Errorf("while a machine runs %s, the blocked index runs at %+v; want the machines %q", running, got, want)
		}
	}
}

func TestEachBlockNamesEachOfItsMachinesOnce(t *testing.T) {
	s := New(Config{ListRunning: func(context.Context) ([]admin.RunningImageStatus, UnknownRuns) {
		return []admin.RunningImageStatus{
			{Blocked: "amd", Machines: []string{"c", "b"}},
			{Blocked: "arm", Machines: []string{"b", "a"}},
		}, UnknownRuns{}
	}})
	blocks := []admin.Block{
		{Block: sitelist.Block{Digest: "arm64"}},
		{Block: sitelist.Block{Digest: "index", Parts: []digest.Digest{"amd", "arm"}}},
		{Block: sitelist.Block{Digest: "arm"}},
	}

	s.addOwnMachines(t.Context(), blocks)

	for i, want := range [][]string{nil, {"a", "b", "c"}, {"a", "b"}} {
		if got := blocks[i].RunningAt; got.Here != (want != nil) || !slices.Equal(got.Machines, want) {
			t.Errorf("the blocked %s runs at %+v; want the machines %q", blocks[i].Digest, got, want)
		}
	}
}
