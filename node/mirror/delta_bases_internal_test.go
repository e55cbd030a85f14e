package mirror

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

type unreadableHomes struct{ Catalog }

func (unreadableHomes) Homes([]digest.Digest, func(int, string, string) metadata.Look) error {
	return oci.ErrUnavailable
}

func TestAnUpstreamIsOfferedOnlyTheBasesOfItsOwnImages(t *testing.T) {
	t.Parallel()
	quote := func(blobs string) (quoted []string) {
		for blob := range strings.FieldsSeq(blobs) {
			quoted = append(quoted, strings.Replace(`"`+digest.FromString(blob).String()+`"`, digest.FromString("empty").String(), string(oci.EmptyDeltaBase), 1))
		}
		return quoted
	}
	runWithMirror(t, "bases", func(m *loneMirror) {
		m.putSetting("upstream/other.example", admin.Upstream{Host: "other.example", URL: m.url})
		m.cache(mirroredRepo, "ab")
		m.cache("up.example/tool", "tb")
		m.cache("other.example/app", "x")
		m.cache("own", "oa")

		for _, row := range []struct {
			candidates, want string
			hasForeign       bool
		}{
			{candidates: "", want: ""},
			{candidates: "o x z", want: ""},
			{candidates: "o a x", want: "a"},
			{candidates: "b", want: "b"},
			{candidates: "o empty", want: "empty"},
			{candidates: "t a", want: "t a", hasForeign: true},
		} {
			request := http.Header{offeredBasesHeader: quote(row.candidates)}
			offer, hasForeign, err := m.restrictBases(m.upstreams.Current().Lookup(mirroredRepo), mirroredRepo, request)
			if err != nil || !slices.Equal(offer[offeredBasesHeader], quote(row.want)) || (offer == nil) != (row.want == "") || hasForeign != row.hasForeign {
				m.t.Errorf("of %q, the offer is %v, foreign: %t, %v; want %q, foreign: %t", row.candidates, offer, hasForeign, err, row.want, row.hasForeign)
			}
		}

		m.Catalog = unreadableHomes{m.Catalog}
		request := http.Header{offeredBasesHeader: quote("a empty")}
		if offer, _, err := m.restrictBases(m.upstreams.Current().Lookup(mirroredRepo), mirroredRepo, request); err == nil || offer != nil {
			m.t.Errorf("with unreadable images, the offer is %v, %v; want only the failure", offer, err)
		}
	})
}
