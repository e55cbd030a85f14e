package metadata

import (
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestEachPeriodOfExpiryDecides(t *testing.T) {
	t.Parallel()
	const h = time.Hour
	for name, row := range map[string]struct {
		imageType, indexType                string
		linkAge, untaggedAfter, keepDeleted time.Duration
		lifetimes                           map[string]time.Duration // the other names stay
	}{
		"only LinkAge": {
			oci.TypeImage, oci.TypeIndex, 2 * h, 0, 0,
			map[string]time.Duration{"unused link": 2 * h, "deleted image": 2 * h, "deleted tag": 60 * h},
		},
		"short periods": {
			oci.TypeImage, oci.TypeIndex, 4 * h, 5 * h, 3 * h,
			map[string]time.Duration{"unused link": 4 * h, "untagged index": 7 * h, "deleted image": 3 * h, "deleted tag": 120 * h},
		},
		"long periods": {
			oci.TypeDockerImage, oci.TypeDockerList, 2 * h, 50 * h, 90 * h,
			map[string]time.Duration{"unused link": 2 * h, "untagged index": 51 * h, "deleted image": 90 * h, "deleted tag": 90 * h},
		},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) {
				m := newMesh(t)
				m.timing.LinkAge = row.linkAge
				n := m.add("z")
				m.settle(1)
				n.cfg.KeepDeleted = func() (time.Duration, error) { return row.keepDeleted, nil }
				must(t, n.SetPolicy(t.Context(), Policy{UntaggedAfter: row.untaggedAfter}))
				storeExpirableNames(t, n, row.imageType, row.indexType)

				var ages []time.Duration
				for _, lifetime := range row.lifetimes {
					ages = append(ages, lifetime-5*time.Minute, lifetime+5*time.Minute)
				}
				slices.Sort(ages)

				for _, age := range ages {
					n.skew.Store(int64(age))
					_, err := n.ConfirmedTime(t.Context())
					must(t, err)
					_, err = n.Expire(t.Context())
					must(t, err)

					for name, isKept := range findExpirableNames(t, n) {
						lifetime, expires := row.lifetimes[name]
						if want := !expires || age < lifetime; isKept != want {
							t.Errorf("after %v, the %s is kept: %t, want %t", age, name, isKept, want)
						}
					}
				}
			})
		})
	}
}

// storeExpirableNames fills the repository r. Each digest derives from a name.
func storeExpirableNames(t *testing.T, n *testNode, imageType, indexType string) {
	put := func(name string, m oci.Manifest, tags ...string) {
		m.Digest = digest.FromString(name)
		m.Size = 2
		must(t, n.PutManifest(t.Context(), Put{Repo: "r", Tags: tags, Manifest: m, Body: []byte("{}")}))
	}
	must(t, n.link("r", "unused link"))
	must(t, n.link("r", "layer"))
	image := oci.Manifest{MediaType: imageType, Blobs: []oci.Descriptor{{Digest: digest.FromString("layer"), Size: 5}}}
	index := oci.Manifest{MediaType: indexType, Children: []oci.Descriptor{{Digest: digest.FromString("platform"), Size: 2}}}
	put("platform", image)
	put("deleted image", image)
	put("untagged index", index)
	put("tagged index", index, "v1", "deleted")

	_, err := n.DeleteManifest(t.Context(), "r", digest.FromString("deleted image"))
	must(t, err)
	_, err = n.DeleteTag(t.Context(), "r", "deleted")
	must(t, err)
}

// findExpirableNames tells which names of storeExpirableNames are stored, or can still be undeleted.
func findExpirableNames(t *testing.T, n *testNode) map[string]bool {
	isKept := map[string]bool{}
	for _, name := range []string{"unused link", "layer"} {
		_, err := n.BlobHere("r", digest.FromString(name))
		isKept[name] = err == nil
	}
	for _, name := range []string{"platform", "untagged index", "tagged index"} {
		_, err := n.ManifestHere("r", digest.FromString(name))
		isKept[name] = err == nil
	}

	must(t, n.ViewTags(func(view *TagView) error {
		tags, err := view.DeletedTags("r")
		if err != nil {
			return err
		}
		isKept["deleted tag"] = len(tags) > 0
		isKept["deleted image"], err = view.IsDeleted("r", digest.FromString("deleted image"))
		return err
	}))
	return isKept
}
