package edge

import (
	"fmt"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func withBlocks(list sitelist.List, reasons ...string) sitelist.List {
	list.Directives = &sitelist.Directives{Hash: digest.FromString(fmt.Sprint(reasons)).Encoded()[:16]}
	for _, reason := range reasons {
		list.Directives.Blocks = append(list.Directives.Blocks, sitelist.Block{Digest: digest.FromString(reason), Reason: reason})
	}
	return list
}

func (m *testMesh) expectBlocks(want string) {
	m.t.Helper()
	blocks, err := m.cfg.Ledger.ListBlocks()
	got := ""
	for _, b := range blocks {
		got += fmt.Sprint(b.Reason, b.OnlyIn)
	}
	if err != nil || got != want {
		m.t.Fatalf("got %q (%v), want %q", got, err, want)
	}
}

func TestARestoredCentreOnlyAddsBlocks(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.applyList(withBlocks(m.newList(), "a"), ApplyOptions{})
		m.apply() // from a node that knows no directives
		restored := withBlocks(m.newList(), "b")
		restored.Centre = "centre/2"
		for _, opts := range []ApplyOptions{{}, {AllowOlder: true}, {}} {
			m.applyList(restored, opts)
			m.expectBlocks("a[]b[]")
		}
		lifting := withBlocks(m.newList())
		lifting.Centre, lifting.Directives.Lifted = restored.Centre, []string{sitelist.Block{Digest: digest.FromString("a")}.ID()}
		m.applyList(lifting, ApplyOptions{})
		m.expectBlocks("")
	})
}

func TestBundlesForPatternsBlockOnlyInTheirRepositories(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m, v1 := newTestMesh(t), newImage("v1")
		m.applyList(withBlocks(m.newList(), "own"), ApplyOptions{})
		m.applyList(withBlocks(m.newList(v1.as("app:v1")), "a"), ApplyOptions{Scope: "app:v1"})
		m.expectBlocks("own[]a[app]")
		m.applyList(withBlocks(m.newList(v1.as("app:v2"))), ApplyOptions{Scope: "app:v2"})
		m.expectBlocks("own[]")
	})
}

func TestABlockStaysInARepositoryThatHasLeftItsBundle(t *testing.T) {
	t.Parallel()
	if _, last, _ := acceptInTurn(t, "scope=s a:v=1 b:v=1 !1; scope=s b:v=2 !1"); fmt.Sprint(last.BlockedIn) != "[a b]" {
		t.Errorf("blocked in %v", last.BlockedIn)
	}
}
