package edge

import (
	"slices"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/logbook"
	"github.com/flotilla-registry/flotilla/node/internal/running"
)

func TestPullsOfOtherNodesCountOnce(t *testing.T) {
	var pulls peerPulls
	for _, row := range []struct {
		name  string
		state peerState
		want  int64
	}{
		{"the first reading", peerState{Received: 900, Pulled: new(int64(100))}, 0},
		{"a pull beside other downloads", peerState{Received: 2000, Pulled: new(int64(130))}, 30},
		{"a second poller", peerState{Pulled: new(int64(200)), Status: &admin.EdgeStatus{}}, 0},
		{"a restart", peerState{Pulled: new(int64(7))}, 7},
		{"version 0.10.0", peerState{Received: 17}, 10},
	} {
		if got := pulls.observe(map[string]peerState{"n2": row.state}); got != row.want {
			t.Errorf("%s adds %d bytes, want %d", row.name, got, row.want)
		}
	}
}

func TestTheLogbookSaysThatAnImageRanIfTheGateDoes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		index, platform, rebuild := digestOf("index"), digestOf("platform"), digestOf("rebuild")
		tag := servedTag{Name: sitelist.Name{Repo: "a", Tag: "v"}, digest: index, platforms: []digest.Digest{platform}}
		served := map[string][]servedTag{"a": {tag}}

		for name, row := range map[string]struct {
			evidence  running.Evidence
			manifests []digest.Digest
			ran       bool
		}{
			"pulled":                           {running.Named, []digest.Digest{index, platform}, true},
			"imported":                         {running.Assumed, []digest.Digest{index, platform}, false},
			"of another build or repository":   {running.ByRuntime, []digest.Digest{rebuild, platform}, true},
			"named by another release's index": {running.Named, []digest.Digest{rebuild, platform}, false},
		} {
			pods := []running.Container{{Repo: "a", Tag: "v", Manifests: row.manifests, Evidence: row.evidence, State: admin.ContainerReady}}
			var facts []logbook.Fact
			m.must(m.catalog.ViewTags(func(view *metadata.TagView) (err error) {
				facts, err = listPodFacts(view, pods, served)
				return err
			}))

			runs, _ := judgeRuns(running.Containers{All: pods}, served)
			ran := slices.Contains(facts, logbook.Fact{Repo: "a", Image: sitelist.ReferrerID(index), State: logbook.Present})
			isUnknown := slices.Contains(facts, logbook.Fact{Repo: "a", State: logbook.Unknown})
			if ran != row.ran || ran != (len(runs.Ready) > 0) || isUnknown != (len(runs.Unknown) > 0) {
				t.Errorf("%s: the logbook has %+v and the gate %+v; want that the image ran: %t", name, facts, runs, row.ran)
			}
		}
	})
}
