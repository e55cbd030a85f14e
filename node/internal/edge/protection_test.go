package edge

import (
	"errors"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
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
