package client_test

import (
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestNewestTags(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, server := newMesh(t)
		ctx := t.Context()
		signature := oci.ReferrersTag(pushIndex(t, server, "app", "a")) + ".sig"
		for _, tag := range []string{"z", "m", signature} {
			time.Sleep(time.Second)
			_, err := c.SetTag(ctx, "app", "a", tag)
			check(t, err)
		}

		list, err := c.NewestTags(ctx, client.NewestTagsQuery{Repo: "app", Limit: 2})
		expect(t, list, err, len(list.Tags) == 2 && list.Tags[0].Tag == "m" && list.Tags[1].Tag == "z" && list.More)
		expect(t, list.Counts, err, list.Counts.Tags == 4 && list.Counts.AttachmentTags == 1)

		list, err = c.NewestTags(ctx, client.NewestTagsQuery{Repo: "app", Limit: 5000, WithAttachments: true})
		expect(t, list, err, len(list.Tags) == 4 && list.Tags[0].Tag == signature && !list.More)
	})
}
