package edge

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

func TestWhoMayDeleteWhatAListHasBrought(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		previous, current, awaited, tool := newImage("previous"), newImage("current"), newIndex("awaited"), newImage("tool")
		m.place("app", previous, current, awaited, tool)
		m.applyList(m.newList(tool.as("app:tool")), ApplyOptions{Scope: "patterns"})
		m.apply(previous.as("app:v"))
		m.apply(current.as("app:v"))
		m.apply(inGroup(awaited.as("app:v"), newImage("absent").as("app:other"))...)
		m.expectTag("app:v", current)
		p, err := m.cfg.Ledger.ProtectFromClient(deletion.Protection{}, true, true)
		if err != nil || !p.IsListedImage("app", current.Digest) {
			t.Errorf("the served image is not protected by its digest (%v), want it to be", err)
		}
		images := map[string]testImage{"previous": previous, "current": current, "awaited": awaited.children[0], "tool": tool}
		for _, tc := range []struct {
			hasCentre, isAdmin bool
			refused            string
		}{
			{hasCentre: true, refused: "current awaited tool"},
			{hasCentre: true, isAdmin: true, refused: "current awaited"},
			{refused: "current awaited tool"},
			{isAdmin: true},
		} {
			deleter := deletion.New(m.catalog, func(isAdmin bool) (deletion.Protection, error) {
				return m.cfg.Ledger.ProtectFromClient(deletion.Protection{}, tc.hasCentre, isAdmin)
			})
			for name, image := range images {
				var want error
				if strings.Contains(tc.refused, name) {
					want = oci.ErrDenied
				}
				for _, d := range []digest.Digest{image.Digest, image.Blobs[0].Digest} {
					if err := deleter.CheckUnlisted(t.Context(), "app", oci.Reference{Digest: d}, tc.isAdmin); !errors.Is(err, want) {
						t.Errorf("%+v, %s: %v", tc, name, err)
					}
				}
			}
		}
	})
}

func TestAListProtectsItsTagsUntilTheSiteHasRemovedThem(t *testing.T) {
	type row struct {
		script          string
		hasCentre       bool
		clients, expiry string // the tags that each may not delete
	}
	runRows(t, map[string]row{
		"listed":                  {"a:v=1 a:sig=2", true, "v sig", "v sig"},
		"leaving":                 {"a:v=1 a:sig=2; a:w=3 grace", true, "v w", "v w sig"},
		"removed":                 {"a:v=1; a:w=3", true, "w", "w"},
		"a tag of its own digest": {"a:sig=1; a:w=3 grace", true, "w sig", "w sig"},
		"a former centre":         {"a:v=1; scope=s a:w=3 bundle", false, "w", "v w"},
	}, func(m *testMesh, r row) {
		m.applyInTurn(r.script)
		listProtected := func(p deletion.Protection, err error) string {
			m.must(err)
			isFree := func(tag string) bool { return !p.HasListed("a") || !p.IsListed("a", expandSignatureTag(":" + tag)[1:]) }
			return strings.Join(slices.DeleteFunc([]string{"v", "w", "sig"}, isFree), " ")
		}
		clients := listProtected(m.cfg.Ledger.ProtectFromClient(deletion.Protection{}, r.hasCentre, false))
		expiry := listProtected(m.cfg.Ledger.ProtectFromRetention(deletion.Protection{}))
		if clients != r.clients || expiry != r.expiry {
			m.t.Errorf("protected from clients: %q, and from retention: %q", clients, expiry)
		}
	})
}
