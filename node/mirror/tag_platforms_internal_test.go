package mirror

import (
	"errors"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestATagDoesNotMoveToAnIndexThatLosesAPlatform(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "indexes", func(m *loneMirror) {
		// The mesh has the images a and b, only the manifest of c, and nothing of z. It cannot read u.
		m.store(mirroredRepo, "a")
		m.store(mirroredRepo, "b")
		single := m.cache(mirroredRepo, "c")
		m.Catalog = unreadableManifests{m.Catalog, m.store(mirroredRepo, "u"), oci.ErrUnavailable}
		const both = "linux/amd64=a linux/arm64=b"

		for name, row := range map[string]struct {
			from, to, selected string
			want               error
		}{
			"all are complete":                 {from: both, to: "linux/amd64=b linux/arm64=a"},
			"a platform is no longer listed":   {from: both, to: "linux/amd64=b"},
			"a served platform is absent":      {from: both, to: "linux/amd64=b linux/arm64=z", want: oci.ErrManifestUnknown},
			"a served platform lacks a blob":   {from: both, to: "linux/amd64=b linux/arm64=c", want: oci.ErrManifestUnknown},
			"a selected platform is absent":    {from: both, to: "linux/amd64=z linux/arm64=c linux/386=a", selected: "linux/arm64", want: oci.ErrManifestUnknown},
			"an unselected platform is absent": {from: both, to: "linux/amd64=b linux/arm64=z", selected: "linux/amd64"},
			"a platform has a second image":    {from: both, to: "linux/arm64=z linux/arm64=a"},
			"a new platform is absent":         {from: "=a linux/arm64=b", to: "linux/amd64=b linux/s390x=z"},
			"an unstated platform is absent":   {from: both, to: "linux/amd64=b =z"},
			"no platform is stated":            {from: both, to: "=b =z"},
			"a platform was absent before":     {from: "linux/amd64=a linux/arm64=c", to: "linux/amd64=b linux/arm64=z"},
			"a new tag with one image":         {to: "linux/amd64=a linux/arm64=z"},
			"a new tag without any image":      {to: "linux/arm64=z", want: oci.ErrManifestUnknown},
			"only an unstated platform":        {to: "=z", selected: "linux/arm64", want: oci.ErrManifestUnknown},
			"the old image is unreadable":      {from: "linux/arm64=u", to: "linux/amd64=a linux/arm64=z", want: oci.ErrUnavailable},
			"the new image is unreadable":      {from: both, to: "linux/arm64=u", want: oci.ErrUnavailable},
		} {
			var from digest.Digest
			if row.from != "" {
				from = m.storeIndex(row.from)
			}
			client := m.clientOf(mirroredRepo)
			c := newTagCopier(newCopySession(client, client.u), "app", copyRule{platforms: parsePlatforms(row.selected)})

			if err := c.checkPlatformsKept(m.t.Context(), from, m.storeIndex(row.to)); !errors.Is(err, row.want) {
				m.t.Errorf("%s: the check returns %v; want %v", name, err, row.want)
			}
			if err := c.checkPlatformsKept(m.t.Context(), from, single); err != nil {
				m.t.Errorf("%s: a move to a single image returns %v; want it left to the copy of its blobs", name, err)
			}
		}
	})
}
