package deletion

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
)

// newFixtureWithClock returns a fixture whose clock advance moves forward.
func newFixtureWithClock(t *testing.T, changes ...func(*catalogtest.Mesh)) (f *fixture, advance func(time.Duration) time.Time) {
	var offset atomic.Int64
	now := func() time.Time { return time.Now().Add(time.Duration(offset.Load())) }
	changes = append(changes, func(m *catalogtest.Mesh) { m.Config.Now = now })
	f = &fixture{T: t, repo: "app", Catalog: catalogtest.Found(t, changes...)}
	return f, func(d time.Duration) time.Time {
		offset.Add(int64(d))
		return now()
	}
}

func (f *fixture) undelete(q admin.UndeleteQuery) admin.Undeletion {
	f.Helper()
	q.Repository = f.repo
	result, plan, err := New(f, nil).PlanUndelete(f.Context(), q)
	f.must(err)
	f.must(f.Undelete(f.Context(), plan))
	return result
}

func TestUndeleteLeavesWhatWasWithdrawnEarlier(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f, advance := newFixtureWithClock(t)
		f.push("image", "old", "prod")
		f.push("withdrawn", "subject=image")
		f.push("signature", "subject=image")
		f.remove(image("withdrawn"), admin.DeletionTarget{Tag: "old"})
		advance(2 * togetherWithin)
		f.remove(image("signature")) // clients delete attachments first
		f.remove(image("image"))
		f.undelete(admin.UndeleteQuery{Reference: "prod"})
		f.want("image signature", "prod")
	})
}

func TestUndeleteSince(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f, advance := newFixtureWithClock(t)
		f.push("early", "v1")
		f.push("late", "v2")
		f.push("stored", "v3")
		f.remove(image("early"))
		since := advance(time.Hour)
		advance(time.Hour)
		f.remove(image("late"), admin.DeletionTarget{Tag: "v3"})
		for _, pattern := range []string{"", "v*"} {
			f.undelete(admin.UndeleteQuery{Reference: pattern, Since: since})
			f.want("late stored", "v2", "v3")
			f.remove(image("late"), admin.DeletionTarget{Tag: "v3"})
		}
		f.undelete(admin.UndeleteQuery{})
		f.want("early late stored", "v1", "v2", "v3")
	})
}

func TestUndeleteOfARepositoryReachesBackByKeepDeleted(t *testing.T) {
	t.Parallel()
	for _, keep := range []time.Duration{3 * time.Hour, 5 * day} {
		t.Run(keep.String(), func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				f, advance := newFixtureWithClock(t, func(m *catalogtest.Mesh) {
					m.Config.KeepDeleted = func() (time.Duration, error) { return keep, nil }
				})
				f.push("image", "early", "late", "stays")
				f.remove(admin.DeletionTarget{Tag: "early"})
				advance(time.Hour)
				f.remove(admin.DeletionTarget{Tag: "late"})
				advance(keep - time.Hour/2)

				f.undelete(admin.UndeleteQuery{})
				f.want("image", "late", "stays")
			})
		})
	}
}

// TestUndeleteCountsAsUse: otherwise the rule that has deleted an image would delete it again at once.
func TestUndeleteCountsAsUse(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f, advance := newFixtureWithClock(t)
		d := digest.FromString("image")
		f.push("image", "v1")
		pulled := f.LogTime()
		f.must(f.RecordPulls(f.Context(), []metadata.Pull{{Repo: f.repo, Digest: d, At: pulled}}, false))
		f.remove(image("image"))
		returned := advance(time.Hour)
		f.undelete(admin.UndeleteQuery{Reference: d.String()})
		f.must(f.ViewTags(func(view *metadata.TagView) error {
			use, err := view.Use(f.repo, d)
			if !use.Pulled.Equal(pulled) || use.KnownSince.Before(returned) {
				t.Errorf("%+v, want a pull at %v and a copy at %v", use, pulled, returned)
			}
			return err
		}))
	})
}

func TestUndeleteInSeveralTransactions(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f, _ := newFixtureWithClock(t)
		const images, tagsEach = metadata.MaxDeletedAtOnce / 100, 100
		for i := range images {
			var tags []string
			for j := range tagsEach {
				tags = append(tags, fmt.Sprint("t", i, "-", j))
			}
			f.push(fmt.Sprint(i), tags...)
			_, err := f.DeleteManifest(f.Context(), f.repo, digest.FromString(fmt.Sprint(i)))
			f.must(err)
		}
		first, second := f.undelete(admin.UndeleteQuery{}), f.undelete(admin.UndeleteQuery{})
		if !first.More || second.More || len(first.Images)+len(second.Images) != images {
			t.Errorf("%d images, then %d", len(first.Images), len(second.Images))
		}
		f.must(f.ViewTags(func(view *metadata.TagView) error {
			tags, err := view.TagsByImage(f.repo)
			if len(tags) != images*tagsEach {
				t.Errorf("%d tags have returned", len(tags))
			}
			return err
		}))
	})
}

func TestUndeleteListsEachImageOnceAndTheNewestFirst(t *testing.T) {
	runInApp(t, func(f *fixture, advance func(time.Duration) time.Time) {
		f.pushWholeImage()
		f.push("stored", "a", "b", "c")
		f.push("first")
		f.push("other", cosignTag("other", ""))
		for _, name := range []string{"first", "index", "amd", "sbom", "sig", "other"} {
			advance(time.Second)
			_, err := f.DeleteManifest(f.Context(), f.repo, digest.FromString(name))
			f.must(err)
		}
		for _, tag := range []string{"b", "a", "c"} {
			advance(time.Second)
			f.remove(admin.DeletionTarget{Tag: tag})
		}

		var got []string
		for _, one := range f.undelete(admin.UndeleteQuery{}).Images {
			tags := slices.DeleteFunc(one.Tags, func(tag string) bool { return oci.AttachedTo(tag) != "" })
			got = append(got, fmt.Sprint(f.formatNames([]digest.Digest{one.Digest}), tags, one.Platforms, one.Attachments))
			if one.Deleted.IsZero() {
				f.Errorf("%+v has no time of its deletion, want one", one)
			}
		}

		f.wantText("the images", strings.Join(got, ", "), "other[v2] 0 0, index[] 1 2, first[] 0 0, stored[c] 0 0, stored[a] 0 0, stored[b] 0 0")
	})
}
