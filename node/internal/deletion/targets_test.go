package deletion

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestEachResultNamesWhatItsTargetTakes(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.pushWholeImage("v1")
		f.push("shared", "report", cosignTag("index", ".att"))
		f.push("stays", "pr-1", "pr-2", "v3")
		f.push("lone", "subject=stays")

		request, preview, err := f.preview(
			admin.DeletionTarget{Tag: "v1"},
			admin.DeletionTarget{Tag: "pr-*"},
			admin.DeletionTarget{Tag: "pr-1"},
			image("index"),
			image("lone"),
		)
		f.must(err)

		for i, want := range []string{
			"tags [], parts [], 0 images, 0 kept tags",
			"tags [pr-1 pr-2], parts [], 0 images, 0 kept tags",
			"tags [], parts [], 0 images, 1 kept tags",
			fmt.Sprintf("tags [v1 %s %s], parts [amd sbom sig], 1 images, 0 kept tags", cosignTag("index", ".sig"), cosignTag("index", ".att")),
			"tags [], parts [], 1 images, 0 kept tags",
		} {
			r := preview.Results[i]
			got := fmt.Sprintf("tags %v, parts [%s], %d images, %d kept tags", r.Tags, f.formatNames(r.Manifests), r.Images, r.KeptTags)
			f.wantText(fmt.Sprintf("the result of %+v", request.Targets[i]), got, want)
		}
	})
}

func TestMalformedTargetIsNotLookedUp(t *testing.T) {
	for target, want := range map[admin.DeletionTarget]error{
		{Repository: "app\x00", All: true}: oci.ErrNameInvalid,
		{Repository: "app", Tag: "v**"}:    oci.ErrTagInvalid,
	} {
		if err := checkTarget(target); !errors.Is(err, want) {
			t.Errorf("checking %+v gives %v, want %v", target, err, want)
		}
	}
}

func TestOnlyAPushThatMayBeRunningKeepsAnUntaggedManifest(t *testing.T) {
	untagged := admin.DeletionTarget{Untagged: true}
	for name, row := range map[string]struct {
		prepare func(f *fixture, advance func(time.Duration) time.Time)
		targets []admin.DeletionTarget
		want    string
	}{
		"an image that was pushed again long after it lost its tag": {
			prepare: func(f *fixture, advance func(time.Duration) time.Time) {
				f.push("image", "latest")
				f.push("kept", "latest")
				advance(2 * pushGrace)
				f.push("image")
			},
			targets: []admin.DeletionTarget{untagged},
			want:    "kept image",
		},
		"a platform whose second push is abandoned": {
			prepare: func(f *fixture, advance func(time.Duration) time.Time) {
				f.push("amd")
				f.push("index", "child=amd")
				advance(time.Minute)
				f.push("amd")
				advance(2 * pushGrace)
			},
			targets: []admin.DeletionTarget{untagged},
			want:    "kept",
		},
		"a platform that has just lost its tag": {
			prepare: func(f *fixture, advance func(time.Duration) time.Time) {
				f.push("amd", "latest")
				f.push("index", "child=amd")
				advance(2 * pushGrace)
				f.push("kept", "latest")
			},
			targets: []admin.DeletionTarget{untagged},
			want:    "kept",
		},
		"a platform of a new, tagged index": {
			prepare: func(f *fixture, _ func(time.Duration) time.Time) {
				f.push("amd")
				f.push("index", "v1", "child=amd")
			},
			targets: []admin.DeletionTarget{untagged, image("index")},
			want:    "kept",
		},
		"a platform of a new, untagged index": {
			prepare: func(f *fixture, advance func(time.Duration) time.Time) {
				f.push("amd")
				advance(time.Minute)
				f.push("index", "child=amd")
			},
			targets: []admin.DeletionTarget{untagged, image("index")},
			want:    "kept",
		},
		"a later target that waits for no push": {
			prepare: func(f *fixture, _ func(time.Duration) time.Time) { f.push("image") },
			targets: []admin.DeletionTarget{untagged, {Untagged: true, OlderThan: "0"}},
			want:    "kept",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				f, advance := newFixtureWithClock(t)
				f.push("kept", "latest")
				row.prepare(f, advance)
				f.push("kept", "latest")

				f.remove(row.targets...)

				f.want(row.want, "latest")
			})
		})
	}
}

func TestPlanEndsWithItsCaller(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.push("image", "v1")
		ended, cancel := context.WithCancel(f.Context())
		cancel()

		f.must(f.ViewTags(func(view *metadata.TagView) error {
			targets := []admin.DeletionTarget{{Repository: "app", Tag: "v1"}}
			_, planErr := planTargets(ended, view, Protection{}, Protection{}, time.Time{}, targets, make([]admin.DeletionResult, 1))
			_, listErr := ListUnneeded(ended, view, "app", Protection{}, digest.FromString("image"), nil)
			if !errors.Is(planErr, context.Canceled) || !errors.Is(listErr, context.Canceled) {
				t.Errorf("a plan ends with %v, and a list of unneeded manifests with %v; want %v", planErr, listErr, context.Canceled)
			}
			return nil
		}))
	})
}

func TestAgeOfZeroSelectsAnImageThatIsNewerThanThePlan(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.push("image")
		began := f.LogTime().Add(-time.Second)

		f.must(f.ViewTags(func(view *metadata.TagView) error {
			p := &repoPlan{graph: newGraph(view, f.repo, Protection{})}
			images, _, err := p.selectUntagged(f.Context(), "0", began)
			f.wantText("the images of any age", f.formatNames(images), "image")
			return err
		}))
	})
}

func TestKeptPartsMayFormACircle(t *testing.T) {
	runOnce(t, func(_ *testing.T, f *fixture) {
		f.push("a", "v1", cosignTag("b", ".sig"))
		f.push("b", cosignTag("a", ".sig"))
		f.push("index", "child=a")

		f.remove(image("index"))

		f.want("a b", "v1", cosignTag("a", ".sig"), cosignTag("b", ".sig"))
	})
}
