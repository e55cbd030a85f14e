package mesh_test

import (
	"bytes"
	"io"
	"net/http"
	"strconv"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh"
)

func TestSiteWithoutACommonFormatGetsTheWholeLayer(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, shortText)
	for name, row := range map[string]struct {
		formats   string
		wantDelta bool
	}{
		"no list of formats": {},
		"the first format":   {formats: "flotilla-delta-1"},
		"a later format":     {formats: "flotilla-delta-9"},
		"a common format":    {formats: "flotilla-delta-9, flotilla-delta-2", wantDelta: true},
	} {
		simulateCase(t, name, func(t *testing.T) {
			hub, _ := hubAndShip(t, u, option{})
			centre := newBalancer(t, len(u.v2), func() []*member { return []*member{hub} })
			ask := http.Header{}
			ask.Set("A-IM", "flotilla-delta-1")
			ask.Set("Flotilla-Least", "0")
			ask.Set("If-None-Match", strconv.Quote(u.d1().String()))
			if row.formats != "" {
				ask.Set("Flotilla-A-IM", row.formats)
			}

			body, _, header, err := centre.Fetch(t.Context(), u.d2(), 0, ask)
			if err != nil {
				t.Fatal(err)
			}
			defer body.Close()
			got, err := io.ReadAll(body)

			isDelta := header.Get("IM") != ""
			if err != nil || isDelta != row.wantDelta || bytes.Equal(got, u.v2) == row.wantDelta {
				t.Errorf("the site gets %d bytes of a layer of %d, with %v: %v; want a delta: %t",
					len(got), len(u.v2), header, err, row.wantDelta)
			}
		})
	}
}

func TestCentreWithOnlyTheFirstFormatIsAskedForTheWholeLayer(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, shortText)
	simnet.Run(t, func(t *testing.T) {
		srv := simnet.Of(t).StartServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("A-IM") == "" {
				http.ServeContent(w, r, "blob", time.Time{}, bytes.NewReader(u.v2))
				return
			}
			w.Header().Set("IM", "flotilla-delta-1")
			w.Header().Set("Delta-Base", strconv.Quote(u.d1().String()))
			w.Header().Set(oci.SizeHeader, strconv.Itoa(len(u.v2)))
			w.Header().Set("Flotilla-Delta", "made")
			w.WriteHeader(http.StatusIMUsed)
		}))
		centre := &balancer{client: simnet.Of(t).Client(), url: srv.URL + "/?size=" + strconv.Itoa(len(u.v2)) + "&digest="}
		centre.budget.Store(1 << 40)
		site := newDeltaCluster(t, u, option{config: func(cfg *mesh.BlobsConfig) {
			alwaysDeltas(cfg)
			cfg.Outside = centre
		}}, "site").nodes[0]
		site.hold(t, u.v1)

		if err := centre.importBlob(t.Context(), site, u.d2(), true); err != nil {
			t.Fatalf("the import fails with %v; want the whole layer", err)
		}

		site.mustRead(t, u.v2)
		if got := site.deltaResults(); got != "broken 1" {
			t.Errorf("the results are %q; want one refused delta", got)
		}
	})
}
