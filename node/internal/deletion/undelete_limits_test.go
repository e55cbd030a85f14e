package deletion

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestUndeletionFillsItsTransactionExactly(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.push("tagged", "v1")
		f.push("untagged")
		for _, name := range []string{"tagged", "untagged"} {
			_, err := f.DeleteManifest(f.Context(), f.repo, digest.FromString(name))
			f.must(err)
		}
		const blob = "blob"

		for name, row := range map[string]struct {
			room                 int // names that still fit
			added                []string
			wantRoom, wantImages int
			wantMore             bool
		}{
			"a blob in the last place":        {1, []string{blob}, 0, 1, false},
			"a blob without a place":          {0, []string{blob}, 0, 0, true},
			"an image in the last places":     {2, []string{"tagged"}, 0, 1, false},
			"no place for its tag":            {1, []string{"tagged"}, 1, 0, true},
			"no image overtakes one left out": {1, []string{"tagged", "untagged"}, 1, 0, true},
			"no blob overtakes one left out":  {1, []string{"tagged", blob}, 1, 0, true},
		} {
			f.must(f.ViewTags(func(view *metadata.TagView) error {
				p, err := newUndeletePlan(view, f.repo, day)
				f.must(err)
				p.blobs = map[digest.Digest]time.Time{digest.FromString(blob): f.LogTime()}
				p.plan.Manifests = make([]digest.Digest, metadata.MaxDeletedAtOnce-row.room)
				p.result.Images = make([]admin.UndeletedImage, 1)

				for _, added := range row.added {
					if added == blob {
						p.addBlob(digest.FromString(blob))
					} else {
						f.must(p.addImage(digest.FromString(added), nil))
					}
				}

				room := metadata.MaxDeletedAtOnce - p.countNames()
				images := len(p.result.Images) - 1
				if room != row.wantRoom || images != row.wantImages || p.result.More != row.wantMore {
					t.Errorf("%s: room for %d names, %d new results, more: %t; want %d, %d, %t",
						name, room, images, p.result.More, row.wantRoom, row.wantImages, row.wantMore)
				}
				return nil
			}))
		}
	})
}

func TestImageThatFitsNoTransactionIsRefused(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.push("image")
		f.remove(image("image"))

		err := f.ViewTags(func(view *metadata.TagView) error {
			p, err := newUndeletePlan(view, f.repo, day)
			f.must(err)
			p.plan.Manifests = make([]digest.Digest, metadata.MaxDeletedAtOnce)
			return p.addImage(digest.FromString("image"), nil)
		})

		if !errors.Is(err, oci.ErrTooManyTags) {
			t.Errorf("a first image beyond the limit gives %v, want %v", err, oci.ErrTooManyTags)
		}
	})
}

func TestUndeleteOfAllBringsAPartThatItsImageLeaves(t *testing.T) {
	runInApp(t, func(f *fixture, advance func(time.Duration) time.Time) {
		f.push("image", "v1")
		f.push("withdrawn", "subject=image")
		f.remove(image("withdrawn"))
		advance(2 * togetherWithin)
		f.remove(image("image"))

		f.undelete(admin.UndeleteQuery{})

		f.want("image withdrawn", "v1")
	})
}

func TestUndeleteSinceLeavesBlobsThatWereDeletedEarlier(t *testing.T) {
	runInApp(t, func(f *fixture, advance func(time.Duration) time.Time) {
		deleteBlob := func(d digest.Digest) {
			f.must(f.LinkBlob(f.Context(), f.repo, d, 1, f.LogTime()))
			_, err := f.DeleteBlob(f.Context(), f.repo, d)
			f.must(err)
		}
		early, late := digest.FromString("early"), digest.FromString("late")
		deleteBlob(early)
		since := advance(time.Hour)
		advance(time.Hour)
		deleteBlob(late)

		result, plan, err := New(f, nil).PlanUndelete(f.Context(), admin.UndeleteQuery{Repository: f.repo, Since: since})

		if !slices.Equal(plan.Blobs, []digest.Digest{late}) || result.Repository != f.repo || err != nil {
			f.Errorf("the plan has the blobs %v of %q, %v; want only %s of %q", plan.Blobs, result.Repository, err, late, f.repo)
		}
		isLate := func(got admin.UndeletedImage) bool {
			return got.Digest == late && got.Blob && got.Deleted.After(since) && got.Until.After(got.Deleted)
		}
		if len(result.Images) != 1 || !isLate(result.Images[0]) {
			f.Errorf("the result is %+v, want the blob %s, deleted after %v and kept longer", result.Images, late, since)
		}
	})
}

func TestUndeleteRefusesAMalformedPattern(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		_, _, err := New(f, nil).PlanUndelete(f.Context(), admin.UndeleteQuery{Repository: f.repo, Reference: "v 1["})
		if !errors.Is(err, oci.ErrTagInvalid) {
			t.Errorf("planning gives %v, want %v", err, oci.ErrTagInvalid)
		}
	})
}

func TestUndeleteNamesTheTagsWhoseImagesAreGone(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.pushWholeImage("v1")
		f.remove(image("index"), image("other"))

		f.must(f.ViewTags(func(view *metadata.TagView) error {
			p, err := newUndeletePlan(view, f.repo, day)
			f.must(err)
			delete(p.byDigest, digest.FromString("other"))
			delete(p.byDigest, digest.FromString("sig"))

			f.wantError(p.selectTags("v2", time.Time{}), "app:v2 is gone; a deleted image can be restored for 1d")
			f.must(p.selectTags("v1", time.Time{}))
			if !slices.Equal(p.result.Gone, []string{"v2"}) || len(p.plan.Tags) != 1 {
				t.Errorf("the tags %v are gone and %v return, want v2, and only v1", p.result.Gone, p.plan.Tags)
			}
			return nil
		}))
	})
}

func TestUndeleteByDigestNeedsOneMatch(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.push("image")
		f.remove(image("image"))

		for blob, want := range map[string]error{"image": nil, "layer": oci.ErrDigestInvalid} { // a large manifest is a blob too
			err := f.ViewTags(func(view *metadata.TagView) error {
				p, err := newUndeletePlan(view, f.repo, day)
				f.must(err)
				p.blobs = map[digest.Digest]time.Time{digest.FromString(blob): f.LogTime()}
				return p.selectDigest("sha256:")
			})
			if !errors.Is(err, want) {
				t.Errorf("a prefix of the image and of the blob %q gives %v, want %v", blob, err, want)
			}
		}
	})
}

func TestBlobsReturnNewestFirst(t *testing.T) {
	p := undeletePlan{blobs: map[digest.Digest]time.Time{}}
	want := []digest.Digest{"x", "m", "a", "b", "c", "d", "e", "f", "g", "h", "i", "j"}
	for i, d := range want {
		p.blobs[d] = time.Unix(int64(-min(i, 2)), 0)
	}

	if got := p.listBlobs(); !slices.Equal(got, want) {
		t.Errorf("the blobs return as %v, want %v", got, want)
	}
}

func TestTagWhoseImageFitsNoTransactionIsNotReportedAsUnknown(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.push("image", "v1")
		f.remove(image("image"))

		err := f.ViewTags(func(view *metadata.TagView) error {
			p, err := newUndeletePlan(view, f.repo, day)
			f.must(err)
			p.plan.Manifests = make([]digest.Digest, metadata.MaxDeletedAtOnce)
			return p.selectTags("v1", time.Time{})
		})

		if !errors.Is(err, oci.ErrTooManyTags) {
			t.Errorf("selecting its tag gives %v, want %v", err, oci.ErrTooManyTags)
		}
	})
}
