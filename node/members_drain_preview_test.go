package node

import (
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestPreviewOfADrainTellsTheToleranceThatRemains(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 4)
		c.awaitVoters(3)
		operator := c.webhookClient(0)

		for _, row := range []struct {
			leaves int
			want   string
		}{
			{1, "3 voters, quorum 2; tolerates 1 node failure"},
			{2, "1 voter, quorum 1; read-only if the voter fails"},
		} {
			name := c.cfgs[row.leaves].Name
			var promised string
			c.await("the preview", func() error {
				preview, err := operator.PreviewDrain(t.Context(), name)
				promised = preview.VotesAfter.Summary
				return err
			})
			if !strings.HasPrefix(promised, row.want) {
				t.Errorf("the preview for %s says %q, want %q", name, promised, row.want)
			}
			if slices.ContainsFunc(c.nodes[0].catalog.Members(), func(m metadata.Member) bool { return m.Name == name && m.Draining }) {
				t.Fatalf("the preview has begun to drain %s", name)
			}

			// The second preview must count this drain, whether or not it has ended.
			c.await("the drain to begin", func() error { return c.nodes[0].Drain(t.Context(), name, true) })
		}
	})
}
