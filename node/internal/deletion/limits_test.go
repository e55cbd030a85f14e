package deletion

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// runOnce runs test in the repository app of a new mesh, with OCI's media types.
func runOnce(t *testing.T, test func(*testing.T, *fixture)) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f, _ := newFixtureWithClock(t)
		test(t, f)
	})
}

func protectNothing(bool) (Protection, error) { return Protection{}, nil }

func TestReasonNamesTheImageThatHasIt(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.pushWholeImage()
		index := digest.FromString("index")
		source := f.newSource(pinImage("", "index"))
		for name, wantOf := range map[string]digest.Digest{"index": "", "amd": index} {
			found, err := source.FindImageReasons("app", digest.FromString(name), Synced, time.Time{})
			if want := []Finding{{Pinned, "for zone a", wantOf}}; !slices.Equal(found, want) || err != nil {
				t.Errorf("%s stays for %v, %v; want %v", name, found, err, want)
			}

			attached, err := source.FindAttachmentReason("app", digest.FromString(name), Synced, func(string) bool { return false })
			if text := attached.String(); !strings.Contains(text, admin.ShortDigest(index)) || !strings.Contains(text, "pinned for zone a") || err != nil {
				t.Errorf("a signature of %s stays as %q, %v; want the index and its pin", name, text, err)
			}
		}
	})
}

func TestPullKeepsCachedLayersOnlyIfPullsCount(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.push("image")
		now := f.LogTime()
		f.must(f.RecordPulls(f.Context(), []metadata.Pull{{Repo: "app", Digest: digest.FromString("image"), At: now}}, true))
		layers := []digest.Digest{digest.FromString("layer image"), digest.FromString("base")}

		for criteria, want := range map[Criteria]bool{{}: false, {Day: day, UsedAfter: now}: true} {
			f.must(f.ViewTags(func(view *metadata.TagView) error {
				got, err := Protection{}.FindNeededBlobs(view, layers, criteria)
				if !slices.Equal(got, []bool{want, want}) {
					t.Errorf("with %+v the layers are needed: %v, want %t", criteria, got, want)
				}
				return err
			}))
		}
	})
}

func TestBlobOfTooManyImagesIsNotDeletedBesideASiteList(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		base := oci.Reference{Digest: digest.FromString("base")}
		hasListed := true
		deleter := New(f, func(bool) (Protection, error) {
			return Protection{HasListed: func(string) bool { return hasListed }}, nil
		})
		for i := range maxNamedBy - 1 {
			f.push(fmt.Sprint(i))
		}
		if err := deleter.CheckUnlisted(f.Context(), "app", base, false); err != nil {
			t.Errorf("a blob whose images can all be checked gives %v, want no refusal", err)
		}

		f.push("last")
		if err := deleter.CheckUnlisted(f.Context(), "app", base, false); !errors.Is(err, oci.ErrDenied) {
			t.Errorf("one more image gives %v, want ErrDenied", err)
		}
		hasListed = false
		if err := deleter.CheckUnlisted(f.Context(), "app", base, false); err != nil {
			t.Errorf("without a list it gives %v, want no refusal", err)
		}
	})
}

func TestPreviewNamesWhatIsInUse(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.push("earlier", "prod")
		f.push("current", "prod")
		now := f.LogTime()
		f.must(f.RecordPulls(f.Context(), []metadata.Pull{{Repo: "app", Digest: digest.FromString("current"), At: now}}, true))
		preview := func(name string, protection Protection, criteria Criteria, loadErr error) admin.Deletion {
			deleter := New(f, protectNothing)
			deleter.LoadReasons = func(context.Context) (Protection, Criteria, error) { return protection, criteria, loadErr }
			targets := []admin.DeletionTarget{{Repository: "app", Untagged: true, OlderThan: "1d"}, {Repository: "app", Digest: image(name).Digest}}
			if loadErr != nil {
				targets = targets[1:] // only a deletion by name does without the reasons
			}
			deletion, err := deleter.Delete(f.Context(), admin.DeletionRequest{Targets: targets})
			f.must(err)
			return deletion
		}

		lines := strings.Join(preview("current", pinImage("prod", ""), Criteria{Day: day, UsedAfter: now}, nil).InUse, "\n")
		if !strings.Contains(lines, string(Pinned)) || !strings.Contains(lines, string(Pulled)) {
			t.Errorf("the preview names %q, want the pin and the pull", lines)
		}
		if got := preview("current", Protection{}, Criteria{}, errors.New("unreadable")); len(got.InUse) != 1 || got.Plan == "" {
			t.Errorf("with unreadable settings the preview is %+v, want a plan and one warning", got)
		}
		for _, isIgnored := range []bool{false, true} {
			got := preview("earlier", pinImage("prod", "", forRepositories), Criteria{IgnoresRepositoryPins: isIgnored}, nil).Results[1]
			if got.HasEarlierReleases == isIgnored || reflect.ValueOf(got.EarlierReleases).IsZero() != isIgnored {
				t.Errorf("the preview of an earlier release is %+v, want it named unless its pin is ignored: %t", got, isIgnored)
			}
		}
	})
}

// scriptedCommits is a Catalog whose deletions end with the given errors, and then succeed. It deletes nothing.
type scriptedCommits struct {
	*fixture
	errs  []error
	calls int
}

func (c *scriptedCommits) DeleteAll(context.Context, metadata.SettingsMark, ...metadata.Deletion) (bool, error) {
	c.calls++
	if c.calls > len(c.errs) {
		return true, nil
	}
	return false, c.errs[c.calls-1]
}

func TestOnlyAConflictRepeatsABatch(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		conflicts := slices.Repeat([]error{oci.ErrConflict}, maxCommitAttempts)
		batch := []step{{repo: "app", manifest: digest.FromString("image")}}
		for _, row := range []struct {
			name      string
			batches   int
			errs      []error
			want      error
			wantCalls int
		}{
			{"nothing to delete", 0, nil, nil, 0},
			{"conflicts before the last attempt", 2, conflicts[1:], nil, maxCommitAttempts + 1},
			{"a conflict in each", 2, conflicts, oci.ErrOutdated, maxCommitAttempts},
			{"another failure", 2, []error{oci.ErrUnavailable}, oci.ErrUnavailable, 1},
			{"a failure after a success", 3, []error{nil, oci.ErrUnavailable}, oci.ErrConflict, 2},
		} {
			catalog := &scriptedCommits{fixture: f, errs: row.errs}
			everywhere, err := New(catalog, protectNothing).commitBatches(f.Context(), slices.Repeat([][]step{batch}, row.batches))
			if !errors.Is(err, row.want) || everywhere != (row.want == nil) || catalog.calls != row.wantCalls {
				t.Errorf("%s: %v, everywhere: %t, after %d commits; want %v after %d", row.name, err, everywhere, catalog.calls, row.want, row.wantCalls)
			}
		}
	})
}

func TestPlanWaitsForASlotOnlyAsLongAsItsCaller(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.push("image", "v1")
		deleter := New(f, protectNothing)
		for range maxConcurrentPlans {
			_, err := deleter.acquirePlanSlot(f.Context())
			f.must(err)
		}

		ended, cancel := context.WithCancel(f.Context())
		cancel()
		if _, _, err := deleter.makePlan(ended, nil); !errors.Is(err, context.Canceled) {
			t.Errorf("a plan without a slot ends with %v, want its caller's error", err)
		}
	})
}

func TestResultsShareOneLimitOfNames(t *testing.T) {
	const third = admin.MaxListedNames / 3
	results := make([]admin.DeletionResult, 3)
	for i := range results {
		results[i].Tags = make([]string, third)
		results[i].Manifests = make([]digest.Digest, third+3)
	}

	truncateLists(results)

	var got []int
	for _, r := range results {
		got = append(got, len(r.Tags), len(r.Manifests))
	}
	if want := []int{third, third + 3, admin.MaxListedNames - 2*third - 3, 0, 0, 0}; !slices.Equal(got, want) {
		t.Errorf("the lists have the lengths %v, want %v", got, want)
	}
}

func TestPlanChangesWithEachPartOfAStep(t *testing.T) {
	plans := map[string]step{}
	for _, s := range []step{{}, {repo: "a"}, {tag: metadata.TagDetails{Name: "a"}}, {tag: metadata.TagDetails{Digest: "a"}}, {manifest: "a"}} {
		plan := hashSteps([]step{s})
		if other, isTaken := plans[plan]; isTaken {
			t.Errorf("%+v has the plan of %+v, want another", s, other)
		}
		plans[plan] = s
	}
}

func TestAttachmentTagSharesTheBatchOfItsImage(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.pushWholeImage("v1")
		request, _, err := f.preview(image("index"), image("other"))
		f.must(err)
		steps, _, err := New(f, protectNothing).makePlan(f.Context(), request.Targets)
		f.must(err)

		groups := map[int][]string{}
		for _, s := range steps {
			groups[s.group] = append(groups[s.group], s.tag.Name+f.formatNames([]digest.Digest{s.manifest}))
		}
		var sizes []int
		for _, names := range groups {
			sizes = append(sizes, len(names))
		}
		slices.Sort(sizes)
		if !slices.Equal(sizes, []int{2, 6}) || groups[0] != nil {
			t.Errorf("the groups are %v, want one for each image with all its tags and parts", groups)
		}
	})
}

func TestDeleterCarriesOutOnlyACurrentPlan(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.push("image", "v1")
		deleter := New(f, protectNothing)
		request, preview, err := f.preview(image("image"))
		f.must(err)
		_, err = deleter.DeleteAsAdmin(f.Context(), request)
		f.must(err)
		f.push("other", "v2")
		f.want("other", "v2")

		for plan, wantOutdated := range map[string]bool{preview.Plan: true, "": false} {
			request.Plan = plan
			if _, err := deleter.Delete(f.Context(), request); err == nil || errors.Is(err, oci.ErrOutdated) != wantOutdated {
				t.Errorf("deleting it again with the plan %q gives %v, want an error, and ErrOutdated: %t", plan, err, wantOutdated)
			}
		}
		_, _, err = deleter.PlanUndelete(f.Context(), admin.UndeleteQuery{Repository: "app"})
		f.must(err)
		if n := len(deleter.planSlots); n > 0 {
			t.Errorf("%d plans hold their slots, want none", n)
		}

		twice := f.remove(admin.DeletionTarget{Tag: "v2"}, admin.DeletionTarget{Tag: "v2"})
		if twice.TagCount != 1 {
			t.Errorf("a tag that is named twice counts %d times, want once", twice.TagCount)
		}
	})
}

func TestPartOfTooManyImagesStays(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.push("amd")
		for i := range maxImagesPerSearch {
			index := oci.Manifest{MediaType: oci.TypeIndex, Digest: digest.FromString(fmt.Sprint(i)), Size: 2}
			index.Children = []oci.Descriptor{{Digest: digest.FromString("amd")}}
			f.must(f.PutManifest(f.Context(), metadata.Put{Repo: "app", Manifest: index, Body: []byte("{}")}))
		}
		f.wantText("kept", f.listKept(Protection{}, Criteria{}, TooManyOwners), "amd")

		f.must(f.newSource(Protection{}).askKeeper("app", "", func(k *Keeper) error {
			isPart, err := k.IsPartOf(digest.FromString("amd"), digest.FromString("any image"))
			f.wantText("as a part of an image that the search may have missed", fmt.Sprint(isPart), "true")
			return err
		}))
	})
}

func TestPinFollowsOnlyItsOwnTags(t *testing.T) {
	pin := repositoryPin{selectsTag: func(tag string) bool { return tag == "prod" }}
	if !pin.followsTag("app", "prod") || pin.followsTag("app", "test") {
		t.Error("want a pin of prod to follow prod, and not test")
	}
}

func TestUndeleteSinceFindsALonePartAndOnlyLaterBlobs(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f, advance := newFixtureWithClock(t)
		deleteLayer := func(name string) digest.Digest {
			d := digest.FromString(name)
			f.must(f.LinkBlob(f.Context(), "app", d, 1, f.LogTime()))
			_, err := f.DeleteBlob(f.Context(), "app", d)
			f.must(err)
			return d
		}
		f.push("other", "v2")
		f.push("amd", "v1")
		f.push("index", "child=amd")
		f.remove(image("index"))
		early := deleteLayer("early")
		since := advance(time.Hour)
		advance(time.Hour)
		f.remove(image("amd"))
		late := deleteLayer("late")

		got := f.undelete(admin.UndeleteQuery{Since: since})

		f.want("other amd", "v1", "v2")
		_, earlyErr := f.BlobHere("app", early)
		_, lateErr := f.BlobHere("app", late)
		if earlyErr == nil || lateErr != nil || got.Repository != "app" {
			t.Errorf("after %+v, the early blob gives %v and the late one %v; want only the late one back", got, earlyErr, lateErr)
		}
	})
}

func TestSearchForTheImagesOfABlobIsBounded(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		for i := range maxImagesPerBlob + 1 {
			f.push(fmt.Sprint(i))
		}
		asked := 0
		p := Protection{IsListedImage: func(string, digest.Digest) bool {
			asked++
			return false
		}}

		f.must(f.ViewTags(func(view *metadata.TagView) error {
			_, err := p.FindNeededBlobs(view, []digest.Digest{digest.FromString("base")}, Criteria{})
			return err
		}))

		if asked != maxImagesPerBlob {
			t.Errorf("the search has asked about %d images of one blob, want %d", asked, maxImagesPerBlob)
		}
	})
}
