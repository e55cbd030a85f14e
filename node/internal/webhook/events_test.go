package webhook

import (
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestImageTaggedWithItsOwnDigestCausesEvent(t *testing.T) {
	t.Parallel()
	f, err := newFilter(admin.Webhook{})
	if err != nil {
		t.Fatal(err)
	}
	h, image := &hook{filter: f}, digest.FromString("image")
	for target, want := range map[digest.Digest]int{image: 1, digest.FromString("index of referrers"): 0} {
		change := metadata.NameChange{Number: 1, Time: time.Now(), Kind: metadata.TagSet, Repository: "app", Digest: target, Tags: []string{oci.ReferrersTag(image)}}
		if events, _ := h.eventsOf(change, 0); len(events) != want {
			t.Errorf("%s: %d events, want %d", target, len(events), want)
		}
	}
}
