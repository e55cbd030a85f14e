package imagearchive

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"
)

const roundTrip = 200 * time.Millisecond

// farRegistry takes a round trip for each request.
type farRegistry struct{ *memoryRegistry }

func (r farRegistry) ReuseBlob(ctx context.Context, repo string, d digest.Digest, from string) (bool, error) {
	time.Sleep(roundTrip)
	return r.memoryRegistry.ReuseBlob(ctx, repo, d, from)
}

func (r farRegistry) PushBlob(ctx context.Context, repo string, d digest.Digest, content io.Reader) error {
	time.Sleep(roundTrip)
	return r.memoryRegistry.PushBlob(ctx, repo, d, content)
}

func (r farRegistry) PushManifest(ctx context.Context, repo, tag, mediaType string, d digest.Digest, body []byte) error {
	time.Sleep(roundTrip)
	return r.memoryRegistry.PushManifest(ctx, repo, tag, mediaType, d, body)
}

func TestImagesShareTheirRoundTripsAndTheirBase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const count = 100
		f := files{"base.tar": "base"}
		var images []legacyImage
		for i := range count {
			config := fmt.Sprint("config", i)
			f[config] = fmt.Sprintf(`{"author":"%d","rootfs":{"diff_ids":[%q]}}`, i, digest.FromString("base"))
			images = append(images, legacyImage{Config: config, RepoTags: []string{fmt.Sprintf("app%d:v1", i)}, Layers: []string{"base.tar"}})
		}
		list, _ := json.Marshal(images) // cannot fail for strings
		f[legacyManifestFile] = string(list)
		registry := farRegistry{&memoryRegistry{has: map[string]bool{}}}

		began := time.Now()
		_, err := read(t, f).Push(t.Context(), registry, noProgress{})

		took := time.Since(began) / roundTrip
		if err != nil || len(registry.tags) != count || registry.uploaded != count+1 || took > 8 {
			t.Errorf("set %d tags after %d uploads in %d round trips, %v; want %d, one more, and 8",
				len(registry.tags), registry.uploaded, took, err, count)
		}
	})
}

func TestTagsOfARepositoryAreSetInTheOrderOfTheirNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		want := []string{"app:b1", "app:b2", "app:b3"}
		list, _ := json.Marshal([]legacyImage{{Config: "config", RepoTags: want, Layers: []string{"base.tar"}}})
		f := files{
			"base.tar":         "base",
			"config":           fmt.Sprintf(`{"rootfs":{"diff_ids":[%q]}}`, digest.FromString("base")),
			legacyManifestFile: string(list),
		}
		delays := map[string]time.Duration{"b1": 2 * roundTrip, "b2": roundTrip}
		registry := refusingRegistry{&memoryRegistry{has: map[string]bool{}}, func(tag string) bool {
			time.Sleep(delays[tag])
			return false
		}}

		if _, err := read(t, f).Push(t.Context(), registry, noProgress{}); err != nil || !slices.Equal(registry.tags, want) {
			t.Errorf("the push sets %v, %v; want %v", registry.tags, err, want)
		}
	})
}

func TestAnOperatorSetsTagsInBatchesInTheOrderOfTheirNames(t *testing.T) {
	var want []string
	for i := range 300 {
		want = append(want, fmt.Sprintf("app:b%03d", i))
	}
	list, _ := json.Marshal([]legacyImage{{Config: "config", RepoTags: want, Layers: []string{"base.tar"}}})
	f := files{
		"base.tar":         "base",
		"config":           fmt.Sprintf(`{"rootfs":{"diff_ids":[%q]}}`, digest.FromString("base")),
		legacyManifestFile: string(list),
	}
	registry := &memoryRegistry{has: map[string]bool{}, takesBatches: true}

	_, err := read(t, f).Push(t.Context(), registry, noProgress{})
	if err != nil || registry.batches != 2 || !slices.Equal(registry.tags, want) {
		t.Errorf("the push sets %v in %d batches, %v; want 300 tags in order, in 2", registry.tags, registry.batches, err)
	}
}
