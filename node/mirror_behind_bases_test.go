package node

import (
	"encoding/json"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// builtOn returns img with the annotation that names its base image.
func builtOn(t *testing.T, img image, base string) image {
	var m v1.Manifest
	if err := json.Unmarshal(img.manifest, &m); err != nil {
		t.Fatal(err)
	}
	m.Annotations = map[string]string{v1.AnnotationBaseImageName: base}
	img.manifest, _ = json.Marshal(m)
	img.digest = digest.FromBytes(img.manifest)
	return img
}

// TestUpstreamIsOfferedOnlyItsOwnBases: an upstream's annotation can point the search for delta
// bases at any repository, but the upstream learns only digests of its own repositories.
func TestUpstreamIsOfferedOnlyItsOwnBases(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		name, repo string
		offered    bool
	}{
		{"the mesh's own repository", "local/pay", false},
		{"another upstream's repository", "other.test/pay", false},
		{"another repository of the same upstream", "apps/pay", true},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				head := newCluster(t, 1)
				shop := newCluster(t, 1, func(cfg *Config) { cfg.Deltas = "always" })
				base, derived := newUpgrade(1<<20, 100)
				var offered atomic.Bool
				proxy := head.throughProxy(func(r *http.Request) {
					if strings.Contains(strings.Join(r.Header.Values("If-None-Match"), " "), base.layer().String()) {
						offered.Store(true)
					}
				}, nil)
				shop.mirrorMesh(head, func(u *admin.Upstream) { u.URL, u.Deny = proxy, []string{"local/**"} })
				switch row.repo {
				case "local/pay":
					shop.push(0, row.repo, "v1", base)
				case "other.test/pay":
					other := newCluster(t, 1)
					other.push(0, "pay", "v1", base)
					shop.mirrorMesh(other, func(u *admin.Upstream) { u.Host = "other.test" })
				default:
					head.push(0, row.repo, "v1", base)
				}
				shop.pullAndStore(0, row.repo, "v1", base)
				derived = builtOn(t, derived, row.repo+":v2")
				head.push(0, "apps/till", "v1", derived)
				shop.pull(0, "apps/till", "v1", derived)
				if offered.Load() != row.offered {
					t.Errorf("the upstream was offered the layer of %s: %t", row.repo, offered.Load())
				}
				if results, _ := shop.describeDeltas(0); strings.Contains(results, "unsupported") {
					t.Errorf("results: %s", results)
				}
			})
		})
	}
}

// TestBaseFromAnotherRepositoryOfTheUpstream: an image that moves to a new repository arrives as a delta,
// although the account's tokens cover one repository each.
func TestBaseFromAnotherRepositoryOfTheUpstream(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		head := newCluster(t, 1)
		shop := newCluster(t, 1, func(cfg *Config) { cfg.Deltas = "always" })
		old, renewed := newUpgrade(600<<10, 100)
		head.push(0, "apps/till", "v1", old)
		head.push(0, "apps/checkout", "v2", renewed)
		password := head.accounts()
		shop.mirrorMesh(head, func(u *admin.Upstream) { u.Username, u.Password = "shop", password })
		shop.pullAndStore(0, "apps/till", "v1", old)
		shop.pullAndStore(0, "apps/checkout", "v2", renewed)
		if results, _ := shop.describeDeltas(0); results != "made 1, no_base 1" {
			t.Errorf("results: %s", results)
		}
	})
}

// TestDeltaFromWithheldBaseIsRefused: an upstream that guesses the digest of a private layer cannot
// have a delta applied to it.
func TestDeltaFromWithheldBaseIsRefused(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		head := newCluster(t, 1)
		shop := newCluster(t, 1, func(cfg *Config) { cfg.Deltas = "always" })
		private, derived := newUpgrade(1<<20, 100)
		unrelated, _ := newUpgrade(1<<20, 100)
		derived = builtOn(t, derived, "local/pay:v2")
		head.push(0, "apps/till", "guess", private)
		head.push(0, "apps/till", "v1", unrelated)
		head.push(0, "apps/till", "v2", derived)
		proxy := head.throughProxy(func(r *http.Request) {
			if r.Header.Get("A-IM") != "" {
				r.Header.Set("If-None-Match", strconv.Quote(private.layer().String()))
			}
		}, nil)
		shop.mirrorMesh(head, func(u *admin.Upstream) { u.URL, u.Deny = proxy, []string{"local/**"} })
		shop.push(0, "local/pay", "v1", private)
		shop.pullAndStore(0, "apps/till", "v1", unrelated)
		shop.pull(0, "apps/till", "v2", derived)
		if results, saved := shop.describeDeltas(0); results != "broken 1, no_base 1" || saved > 0 {
			t.Errorf("results: %s, %d bytes saved", results, saved)
		}
	})
}
