package upstream_test

import (
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// TestPrefix: every kind of request finds Docker Hub's images below a prefix at another registry,
// also with tokens from another client.
func TestPrefix(t *testing.T) {
	t.Parallel()
	for _, system := range []registrytest.System{registrytest.Harbor, registrytest.Amazon, registrytest.Google, registrytest.Azure, registrytest.Legacy} {
		t.Run(string(system), func(t *testing.T) {
			s, _ := start(t, system)
			prefix := s.Name("hub")
			name := prefix + "/library/alpine"
			s.Private(name)
			image := s.Image(name, "amd64", []int{1000}, "v1", "v2")
			signature := s.Referrer(name, "application/signature", image)
			s.Image(prefix+"-other/app", "amd64", []int{10}, "v1")
			below := func(cfg *upstream.Config) { cfg.Host, cfg.Prefix = "docker.io", prefix }
			coordinator := client(t, s, below)
			fetcher := client(t, s, below, anonymous, func(cfg *upstream.Config) { cfg.Tokens = coordinator })

			if head, err := coordinator.Head(t.Context(), "alpine", "v1"); err != nil || head.Digest != image.Digest {
				t.Fatalf("HEAD: %v, %v", head, err)
			}
			mustFetch(t, fetcher, "library/alpine", layer(t, coordinator, "library/alpine", "v1"))
			if list, err := coordinator.Referrers(t.Context(), "library/alpine", image.Digest); err != nil || len(list) != 1 || list[0].Digest != signature.Digest {
				t.Errorf("referrers: %v, %v", list, err)
			}
			collect := func(list func(func(string, error) bool)) (names []string) {
				for name, err := range list {
					if err != nil {
						t.Fatal(err)
					}
					names = append(names, name)
				}
				return names
			}
			if tags := collect(coordinator.Tags(t.Context(), "library/alpine")); !slices.Contains(tags, "v2") {
				t.Errorf("tags: %q", tags)
			}
			if names := collect(coordinator.Repositories(t.Context())); !slices.Equal(names, []string{"library/alpine"}) {
				t.Errorf("repositories: %q", names)
			}
			noStrays(t, s)
		})
	}
}

// TestHelperIsAskedForTheCache: the cache must not get the account of the registry that it caches.
func TestHelperIsAskedForTheCache(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("the helper is a shell script")
	}
	s, _ := start(t, registrytest.Amazon)
	s.Image("hub/library/alpine", "amd64", []int{10}, "v1")
	dir := t.TempDir()
	user, password := s.Account()
	script := "#!/bin/sh\nread -r server\n[ \"$server\" = " + strings.TrimPrefix(s.URL, "http://") + " ] && echo '{\"Username\":\"" + user + "\",\"Secret\":\"" + password + "\"}'\n"
	if err := os.WriteFile(filepath.Join(dir, "docker-credential-cache"), []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir)
	r := client(t, s, anonymous, func(cfg *upstream.Config) { cfg.Host, cfg.Prefix, cfg.Helper = "docker.io", "hub", "cache" })
	if _, err := r.Head(t.Context(), "alpine", "v1"); err != nil {
		t.Error(err)
	}
}
