package metadata

import (
	"context"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// TestHistory: while a member does not know the history, no member writes any; then
// every member has the same, with the account that asked for each change.
func TestHistory(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		ctx := context.Background()
		m := newMesh(t)
		old := m.addLevel("z", state.LevelHistory-1)
		m.add("z")
		m.add("z")
		m.settle(3)
		n := m.follower()
		must(t, n.push("r", "old", 1))
		m.sameState()
		m.advance(24 * 60 * 60 * 1e9)
		old.level = FeatureLevel
		must(t, old.Join(ctx, old.member()))
		must(t, n.Sync(ctx))
		raised := n.LogTime()

		img, body := image(2)
		put := Put{Repo: "r", Tags: []string{"new"}, Manifest: img, Body: body}
		must(t, n.PutManifest(WithActor(ctx, "ann"), put))
		_, err := n.DeleteTag(WithActor(ctx, "bob"), "r", "new")
		must(t, err)
		_, err = n.DeleteManifest(WithActor(ctx, "eve"), "r", img.Digest)
		must(t, err)
		m.sameState()
		for _, n := range m.nodes {
			all, err := n.History(ctx, 0, -1, nil)
			must(t, err)
			who := ""
			for _, c := range all.Items {
				who += c.By + " "
			}
			if who != "eve bob ann " {
				t.Errorf("%s has the history %+v", n.id, all.Items)
			}
			tags, err := n.TagDetails(ctx, "r", Page{N: -1})
			must(t, err)
			if len(tags.Items) != 1 || tags.Items[0].Digest == digest.Digest("") || tags.Items[0].Set.After(raised) || raised.Sub(tags.Items[0].Set) > 60*1e9 {
				t.Errorf("%s has the tags %+v, which count as set at %v", n.id, tags.Items, raised)
			}
			repos, err := n.Summaries(ctx, Page{N: -1}, nil)
			must(t, err)
			if len(repos.Items) != 1 || repos.Items[0].Tags != 1 {
				t.Errorf("%s has the repositories %+v", n.id, repos.Items)
			}
		}
	})
}
