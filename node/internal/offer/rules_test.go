package offer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// evaluate returns the result of the script's pin, compiled by compile.
func (c *centre) evaluate(ctx context.Context, compile func(admin.SitePin) (Pin, error)) (result *Result, _ error) {
	err := c.catalog.ViewTags(func(view *metadata.TagView) error {
		pin, pinErr := compile(c.pin)
		blocked, blockErr := c.blocks.FindImages(view)
		c.must(cmp.Or(pinErr, blockErr))

		results, err := Evaluate(ctx, view, blocked, "", []Pin{pin})
		result = results[0]
		return err
	})
	return result, err
}

func TestAListOfOneBundleHasNoEarlierVersions(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		c.begin(admin.SitePin{List: "pods"})
		c.play("a:1 [a:1] a:2 [a:2,a:absent] !a2")

		got, err := c.evaluate(c.Context(), CompileAdHoc)

		c.must(err)
		if len(got.Repos[0].Fallback) > 0 || c.abbreviate(got.Absent...) != "a:absent" {
			c.Errorf("the fallback is %v, and absent are %v; want none and a:absent", got.Repos[0].Fallback, got.Absent)
		}
	})
}

func TestACancelledEvaluationIsNoResult(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		c.begin(admin.SitePin{})
		c.play("a:1")
		ctx, cancel := context.WithCancel(c.Context())
		cancel()

		if _, err := c.evaluate(ctx, Compile); !errors.Is(err, context.Canceled) {
			c.Errorf("the evaluation gives %v, want it cancelled", err)
		}
	})
}

func TestTagsNamedAfterDigestsDisplaceNoRelease(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		for _, together := range []bool{false, true} {
			c.begin(admin.SitePin{Newest: 1, Together: together})
			c.play("a:1 a:2 a@3 a@4 a@5 a@6 a@7")
			signatureOf := func(d digest.Digest) string { return oci.ReferrersTag(d) + ".sig" }
			tags := []struct {
				tag, image string
				isOffered  bool
			}{
				{oci.ReferrersTag(c.images["a3"]), "a3", false},
				{oci.ReferrersTag(c.images["a4"]), "a4", true},
				{signatureOf(digest.FromString("elsewhere")), "a5", true},
				{signatureOf(digest.FromString("also elsewhere")), "a6", true},
				{signatureOf(c.images["a1"]), "a7", false},
			}
			want := []string{"a:2"}
			for _, t := range tags {
				c.elapsed.Add(int64(time.Second))
				c.must(c.catalog.SetTags(c.Context(), []metadata.TagTarget{{Repo: c.getRepo("a"), Tag: t.tag, Digest: c.images[t.image]}}))
				if t.isOffered {
					want = append(want, "a:"+t.tag)
				}
			}

			if got := c.readOffer(); got != c.abbreviate(want...) {
				c.Errorf("with --together=%t the offer is %q, want %q", together, got, want)
			}
		}
	})
}

func TestOnlyTheNumberOfAVersionRanksIt(t *testing.T) {
	checkOffers(t, admin.SitePin{Newest: 1}, map[string]offerCase{
		"a prefix":         {"a:v1.0 a:2.0", "a:2.0", "a2.0 ~av1.0"},
		"a higher suffix":  {"a:1.0-y a:1.0-x", "a:1.0-x", "a1.0-x ~a1.0-y"},
		"a higher version": {"a:v2.0-x a:1.0", "a:1.0 a:v2.0-x", "a1.0 av2.0-x"},
	})
}

func TestOnlyAGroupRetiresATag(t *testing.T) {
	checkOffers(t, admin.SitePin{Tag: "s"}, map[string]offerCase{
		"a recall beside it": {"a:s@1 9h a:s@2 n:s@1 !n1 a:s@1<n1", "a:s n:s/blocked", "a1 n1"},
	})
}

func TestWhichVersionOfAListReturns(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		for name, row := range map[string]struct{ script, want string }{
			"one that was taken back, beside its moving tag": {
				"a:s@1 b:1 [a:s,b:1] 9h a:s@2 b:2 [a:s,b:2] 9h a:s@3 [a:s,b:1] !a3 a:s@2<a3", "+b:2 a:s b:1",
			},
			"none, if the earlier ones are bad": {"a:1 [a:1] a:2 [a:2] !a1 !a2", "a:2/blocked"},
		} {
			c.begin(admin.SitePin{List: "pods", Together: true})
			c.play(row.script)

			if got := c.readOffer(); got != row.want {
				c.Errorf("%s: the offer is %q, want %q", name, got, row.want)
			}
		}
	})
}

func TestAVersionThatHasLostItsPlatformIsTheLastResort(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		c.begin(admin.SitePin{List: "pods", Platforms: []string{"linux/arm64"}})
		for _, version := range []string{"0", "1", "2", "3"} {
			c.pushIndex("a:"+version, "ax"+version, "arm64")
			c.play("[a:" + version + "]")
		}

		for _, step := range []struct{ script, want string }{{"-a@x1 !a2 !a3", "+a:0"}, {"!a0", "+a:1"}} {
			c.play(step.script)
			if got, want := c.readOffer(), step.want+" a:3/replaced"; got != want {
				c.Errorf("after %q the offer is %q, want %q", step.script, got, want)
			}
		}
	})
}

func TestHowAPinProtectsItsTags(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		bases := map[string]bool{}
		for _, row := range []struct {
			pin                       admin.SitePin
			namesTags, matches, lists bool
		}{
			{pin: admin.SitePin{}, matches: true},
			{pin: admin.SitePin{Tag: "*"}, matches: true},
			{pin: admin.SitePin{Tag: "1", Together: true}, namesTags: true, matches: true},
			{pin: admin.SitePin{Tag: "2"}, namesTags: true},
			{pin: admin.SitePin{Newest: 1}, namesTags: true, matches: true},
			{pin: admin.SitePin{List: "pods"}, namesTags: true, matches: true},
			{pin: admin.SitePin{List: "group", Together: true, Platforms: []string{"linux/arm64"}}, namesTags: true, matches: true, lists: true},
		} {
			c.begin(row.pin)
			c.play("a:1")
			if row.pin.List != "" {
				c.play("[a:1]")
			}

			protection := c.loadProtection()
			forRecalls, err := LoadForRecalls(api.Settings(c.catalog), c.blocks)

			c.must(err)
			if len(protection.Pins) != 1 || len(protection.SitePins) != 1 || len(protection.Basis) == 0 {
				c.Fatalf("%+v gives %+v, want one pin of each kind and a basis", row.pin, protection)
			}
			if pin := protection.Pins[0]; !pin.IsForSites || pin.NamesTags != row.namesTags || !strings.Contains(pin.Holder, "*") {
				c.Errorf("%+v gives %+v, want a pin for the sites * that names tags: %t", row.pin, pin, row.namesTags)
			}
			pin := protection.SitePins[0]
			tag := recall.Tag{Repo: c.getRepo("a"), Name: "1"}
			matches := pin.MatchesTag(tag) && pin.OffersImage(tag, c.images["a1"])
			if pin.Sites != "*" || pin.IsTogether != row.pin.Together || len(pin.Platforms) != len(row.pin.Platforms) || matches != row.matches {
				c.Errorf("%+v gives recalls %+v, which matches a:1: %t; want its fields, and %t", row.pin, pin, matches, row.matches)
			}
			if lists := forRecalls[0].FindListReturn != nil; lists != row.lists {
				c.Errorf("%+v takes moving tags back with its list: %t, want %t", row.pin, lists, row.lists)
			}

			// Retention restarts its wait when a line of the basis goes, so no two pins may share one.
			basis := strings.Join(protection.Basis, "\n")
			if bases[basis] {
				c.Errorf("%+v has the basis %q of an earlier pin, want its own", row.pin, basis)
			}
			bases[basis] = true
		}
	})
}

func TestEarlierTagsAreThoseThatOnlyARecallNeeds(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		for name, row := range map[string]struct {
			pin                       admin.SitePin
			script, selected, earlier string
		}{
			"newest":                {admin.SitePin{Newest: 1}, "a:1 a:2 a:3", "3", "2"},
			"newest, a block":       {admin.SitePin{Newest: 1}, "a:1 a:2 a:3 !a3", "2 3", "1"},
			"a pattern":             {admin.SitePin{Newest: 1, Tag: "v*"}, "a:v1 a:2 a:v3", "", "v1"},
			"a moving tag":          {admin.SitePin{Tag: "2"}, "a:1 a:2", "2", ""},
			"a later tag":           {admin.SitePin{Tag: "2"}, "a:1", "2", ""},
			"a newer other tag":     {admin.SitePin{Newest: 1, Tag: "v*"}, "a:v1 a:v3 a:2", "", "v1"},
			"a group's list":        {admin.SitePin{List: "pods", Together: true}, "a:1 a:3 b:5 [a:1,a:3,b:5] a:2 b:6 [a:2,a:3,b:6]", "2 3", "1"},
			"a tag and digest":      {admin.SitePin{List: "pods"}, "a:s@1 [a:s@1] a:2 [a:2]", "2", "a1 s"},
			"a repository has left": {admin.SitePin{List: "pods", Together: true}, "a:1 b:5 [a:1,b:5] [b:5]", "", "1"},
			"only a digest":         {admin.SitePin{List: "pods"}, "a@1 [a@1] a:2 [a:2]", "2", "a1"},
		} {
			c.begin(row.pin)
			c.play(row.script)
			pin := c.loadProtection().Pins[0]
			compiled, err := Compile(c.pin)
			c.must(err)

			c.must(c.catalog.ViewTags(func(view *metadata.TagView) error {
				filters := make([]func(string) bool, 1, 2)
				filters[0], err = pin.SelectTags(view, c.getRepo("a"))
				c.must(err)
				if !compiled.NamesImages() {
					exported, err := compiled.SelectTags(view, c.getRepo("a"), c.blocks)
					c.must(err)
					filters = append(filters, exported)
				}
				for _, selects := range filters {
					selected := slices.DeleteFunc([]string{"1", "2", "3"}, func(tag string) bool { return !selects(tag) })
					if got := strings.Join(selected, " "); got != row.selected {
						c.Errorf("%s: selected are %q, want %q", name, got, row.selected)
					}
				}

				earlier, err := pin.ListEarlierTags(view, c.getRepo("a"), 1)
				names := sortedSet(slices.Collect(maps.Keys(earlier)))
				if i := slices.Index(names, c.images["a1"].String()); i >= 0 {
					names[i] = "a1"
				}
				if got := sortedSet(names); !slices.Equal(got, strings.Fields(row.earlier)) {
					c.Errorf("%s: the earlier tags are %q, want %q", name, got, row.earlier)
				}
				return err
			}))
		}
	})
}

func TestVersionsAreStoredOnlyForAList(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		for name, row := range map[string]struct {
			pin       admin.SitePin
			isReplace bool
			want      int // stored times
		}{
			"a replaced list":           {admin.SitePin{List: "pods"}, true, 2},
			"the first list":            {admin.SitePin{List: "pods"}, false, 0},
			"the first list of a group": {admin.SitePin{List: "pods", Together: true}, false, 1},
		} {
			c.begin(row.pin)
			if row.isReplace {
				c.play("[a:1]")
			}
			c.pin.Names = admin.NameList(c.parseName("a:2").String() + "\n")

			c.updateSettings(func(p *settings.Plan) error {
				return cmp.Or(StageVersions(p, c.pin, c.now()), NewPinTable(nil).Put(p, RowID(c.pin), c.pin))
			})

			versions, err := readRow(versionTable(), api.Settings(c.catalog), RowID(c.pin))
			if len(versions.Applied) != row.want || err != nil {
				c.Errorf("%s: the stored versions are %+v, %v; want %d times", name, versions, err, row.want)
			}
		}
	})
}

func TestTheHighestVersionStaysBesideTheNewestTags(t *testing.T) {
	t.Parallel()
	for newestFirst, want := range map[string]string{
		"2.0 1.0 1.5":    "2.0 1.0",
		"v1.1 v1.0 v2.0": "v1.1 v1.0 v2.0",

		"latest main 1.1.0 1.0.0":   "latest main 1.1.0",
		"2.0.0-rc2 2.0.0-rc1 1.9.0": "2.0.0-rc2 2.0.0-rc1 1.9.0",
	} {
		var tags []metadata.TagDetails
		for i, name := range strings.Fields(newestFirst) {
			tags = append(tags, metadata.TagDetails{Name: name, Set: time.Unix(int64(100-i), 0)})
		}

		var names []string
		for _, tag := range keepNewest(tags, 2) {
			names = append(names, tag.Name)
		}

		if got := strings.Join(names, " "); got != want {
			t.Errorf("--newest 2 keeps %q of %q, want %q", got, newestFirst, want)
		}
	}
}

func TestAPinBeyondItsLimitOffersNothing(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		c.begin(admin.SitePin{Together: true})
		c.play("a:1 b@1 c:1")
		var targets []metadata.TagTarget
		for i := range sitelist.MaxGroupSize {
			targets = append(targets, metadata.TagTarget{Repo: c.getRepo("b"), Tag: fmt.Sprint(i), Digest: c.images["b1"]})
		}
		c.must(c.catalog.SetTags(c.Context(), targets))

		got, err := c.evaluate(c.Context(), Compile)

		if got.Err == nil || got.Repos != nil || err != nil {
			c.Errorf("the result has %d repositories and the error %v (%v), want none and an error", len(got.Repos), got.Err, err)
		}
	})
}

func TestOnlyWhatAPinSelectsBelongsToItsReleases(t *testing.T) {
	const three, returned = "a:1v b:5v 9h a:2v b:6v b:x 9h a:3v b:7v !a3v ", "+a:2v +b:6v a:3v/replaced b:7v"
	runAtCentre(t, func(c *centre) {
		for name, row := range map[string]struct{ script, want string }{
			"another tag":               {three, returned},
			"another tag is deleted":    {three + "-b@x", returned},
			"an older one is deleted":   {"a:1v b:5v 9h b:6v b:x 9h a:2v 9h a:3v b:7v !a3v -b@x", returned},
			"a repository has left":     {"c:1v c@2 " + three + "-c@1v", returned},
			"a block outside the pin":   {"a:0v w:0v 9h a:1v w:1v 9h a:2v w:2v !w2v !a0v", "a:2v"},
			"an orphan without any tag": {"b:x b@2 !b2 a:1v", "a:1v"},
		} {
			c.begin(admin.SitePin{Tag: "*v", Newest: 1, Together: true})
			c.play(row.script)

			if got := c.readOffer(); got != row.want {
				c.Errorf("%s: the offer is %q, want %q", name, got, row.want)
			}
		}
	})
}

// A bundle for patterns brings such a block. It does not say for which repository it was added.
func TestABlockThatHoldsInOneRepositoryRecallsThere(t *testing.T) {
	const three = "a:0 b:4 9h a:1 b:5 9h a:2 b:6 9h a:3 b:7"
	list, newest := admin.SitePin{List: "pods", Together: true}, admin.SitePin{Newest: 1, Together: true}
	runAtCentre(t, func(c *centre) {
		for name, row := range map[string]struct {
			pin                         admin.SitePin
			before, blocked, then, want string
		}{
			"a deleted digest":  {list, "a@1 [a@1] a@2 [a@2]", "a2", "-a@2", "+a@1"},
			"a moving tag":      {list, "a:s@1 b:1 [a:s,b:1] 9h a:s@2 b:2 [a:s,b:2] 9h", "a2", "a:s@1<a2", "+b:1 a:s b:2"},
			"a version":         {newest, three, "a3", "", "+a:2 +b:6 a:3/replaced b:7"},
			"a deleted version": {newest, three + " !a0", "a3", "-a@3", "+b:6 a:2 b:7"},
		} {
			c.begin(row.pin)
			c.play(row.before)
			b := c.newBlock(row.blocked)
			b.OnlyIn = []string{b.Repository}
			b.Repository = ""
			c.blocks = c.blocks.With(b)
			c.play(row.then)

			if got := c.readOffer(); got != row.want {
				c.Errorf("%s: the offer is %q, want %q", name, got, row.want)
			}
		}
	})
}

func TestAVersionThatWasTakenBackCostsNoRecall(t *testing.T) {
	checkOffers(t, admin.SitePin{List: "pods"}, map[string]offerCase{
		"the one before it stays": {"a:1 [a:1] a:2 [a:2] a:3 [a:3] [a:2]", "a:2", "a2 ~a1 ~a3"},
	})
}

func TestOnlyTheImagesThatReturnNeedThePinsPlatform(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		c.begin(admin.SitePin{List: "pods", Together: true, Platforms: []string{"linux/arm64"}})
		c.pushIndex("b:1", "bx1", "amd64")
		c.pushIndex("a:0", "ax0", "arm64")
		c.pushIndex("a:2", "ax2", "amd64")
		c.pushIndex("a:3", "ax3", "arm64")
		const child = `{"mediaType":%q,"digest":%q,"size":1,"platform":{"os":"linux","architecture":%q}}`
		c.push("a:1", fmt.Sprintf(child, oci.TypeImage, c.images["ax0"], "arm64"), fmt.Sprintf(child, oci.TypeImage, c.images["ax2"], "amd64"))

		c.play("[a:0,b:1] [a:1,b:1] [a:2,b:1] [a:3,b:1] !a3")

		if got, want := c.readOffer(), "+a:1 a:3/replaced b:1"; got != want {
			c.Errorf("the offer is %q, want %q", got, want)
		}
	})
}

// Members compare their results, so the order of a map must not show.
func TestEachListReturnsToItsOwnVersionInAFixedOrder(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		c.begin(admin.SitePin{List: "first"})
		c.play("a:1 a:2 a:3 a:4 a:5 a:6 a:9 !a9 [a:1,a:2,a:3] [a:9]")
		first := c.pin
		c.pin.List = "second"
		c.play("[a:4,a:5,a:6] [a:9]")

		for want, pin := range map[string]admin.SitePin{"123": first, "456": c.pin} {
			c.pin = pin
			for range 20 {
				result, err := c.evaluate(c.Context(), Compile)
				c.must(err)

				got := ""
				for _, image := range result.Repos[0].Fallback {
					got += image.Tag
				}
				if got != want {
					c.Fatalf("the list %s returns to the tags %q, want %q", pin.List, got, want)
				}
			}
		}
		if basis := c.loadProtection().Basis; len(sortedSet(basis)) != len(basis) {
			c.Errorf("two lists with the same image have the basis %q, want lines of their own", basis)
		}
	})
}

func TestANarrowedPinHasAnotherBasis(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		c.begin(admin.SitePin{Newest: 2})
		before := c.loadProtection().Basis

		c.pin.Newest = 1
		c.storePin()

		if after := c.loadProtection().Basis; slices.Equal(after, before) {
			c.Errorf("the basis is still %q, want another, so that retention restarts its wait", after)
		}
	})
}

// storePinWithFiller stores the pin in a transaction with size bytes of other settings, and returns the warnings.
func (c *centre) storePinWithFiller(size int) []string {
	result, err := settings.Update(c.Context(), api.Settings(c.catalog), "", func(p *settings.Plan) error {
		err := cmp.Or(StageVersions(p, c.pin, c.now()), NewPinTable(nil).Put(p, RowID(c.pin), c.pin))
		filler := settings.Table[string]{Prefix: "filler/", Max: 16}
		for i := range filler.Max {
			err = cmp.Or(err, filler.Put(p, fmt.Sprint(i), strings.Repeat("x", size/filler.Max)))
		}
		return err
	})
	c.must(err)
	return result.Warnings
}

func TestAListKeepsItsTimeUntilItIsReplacedOrLacksRoom(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		c.begin(admin.SitePin{List: "pods", Together: true})
		c.play("[a:1]")
		applied := c.now()
		c.play("9h [a:1] [a:2]")
		versions, _, err := readVersions(api.Settings(c.catalog), c.pin)
		if versions.Count != 1 || versions.Applied[1].After(applied) || versions.Applied[1].IsZero() || err != nil {
			c.Errorf("the versions are %+v, %v; want one earlier one from %v", versions, err, applied)
		}

		// The rest of the transaction leaves no room, and the stored versions would belong to another list.
		c.pin.Names = admin.NameList(c.parseName("a:3").String() + "\n")
		warnings := c.storePinWithFiller(maxChangeBytes)

		rows, err := versionTable().Rows(api.Settings(c.catalog))
		if len(rows) > 0 || len(warnings) != 1 || err != nil {
			c.Errorf("without room the versions are %+v, %v, with the warnings %q; want none and one warning", rows, err, warnings)
		}
	})
}

func TestASignatureIsNoVersionOfItsRepository(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		signature := "b:" + oci.ReferrersTag(digest.FromString("elsewhere")) + ".sig"
		c.begin(admin.SitePin{Newest: 1, Together: true})

		c.play("a:1 b:5 9h " + signature + "@9 9h a:2 b:6 !a2")

		if got, want := c.readOffer(), "+a:1 +b:5 a:2/replaced b:6 "+signature; got != want {
			c.Errorf("the offer is %q, want %q", got, want)
		}
	})
}

func TestABlockOfAnotherPlatformTakesNoGroupBack(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		c.begin(admin.SitePin{Newest: 1, Together: true, Platforms: []string{"linux/arm64"}})
		c.play("a:1")
		c.pushIndex("a:2", "ax2", "amd64")

		c.play("!ax2")

		if got, want := c.readOffer(), "a:2"; got != want {
			c.Errorf("the offer is %q, want %q", got, want)
		}
	})
}

func TestASparseVersionReturnsToAPinWithoutPlatforms(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		c.begin(admin.SitePin{List: "pods"})
		c.pushIndex("a:1", "ax1", "arm64")

		c.play("a:0 [a:0] [a:1] a:2 [a:2] -a@x1 !a2")

		if got, want := c.readOffer(), "+a:1 a:2/replaced"; got != want {
			c.Errorf("the offer is %q, want %q", got, want)
		}
	})
}

func TestAListDoesNotReturnToVersionsThatAreNotItsOwn(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		expectNoFallback := func(list string) {
			got, err := c.evaluate(c.Context(), Compile)
			c.must(err)
			if fallback := got.Repos[0].Fallback; len(fallback) > 0 {
				c.Errorf("%s returns to %v, want no fallback", list, fallback)
			}
		}
		c.begin(admin.SitePin{List: "pods"})
		c.play("a:1 [a:1] a:2 [a:2] a:3 !a2")
		c.pin.Names += admin.NameList(c.parseName("a:3").String() + "\n")

		c.updateSettings(func(p *settings.Plan) error { return NewPinTable(nil).Put(p, RowID(c.pin), c.pin) })
		expectNoFallback("a list that an older member has replaced")

		c.pin.List = "new"
		expectNoFallback("a list that is not stored")
	})
}

func TestALongListKeepsItsEarlierVersionOrWarns(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		// The earlier version takes more than the least share of a list, and the current one alone much less.
		var long []string
		for i := range 200 {
			long = append(long, fmt.Sprint("a:", i))
		}
		for room, wantCount := range map[int]int{maxChangeBytes: 1, 4 << 10: 0} {
			c.begin(admin.SitePin{List: "pods"})
			c.applyList(long)
			c.pin.Names = admin.NameList(c.parseName("a:new").String() + "\n")

			warnings := c.storePinWithFiller(maxChangeBytes - room)

			versions, _, err := readVersions(api.Settings(c.catalog), c.pin)
			if versions.Count != wantCount || len(warnings) != 1-wantCount || err != nil {
				c.Errorf("with %d bytes of room, %d earlier versions stay, %v, and the warnings are %q; want %d, or else a warning",
					room, versions.Count, err, warnings, wantCount)
			}
		}
	})
}

// unreadableSettings fails to list the settings under one prefix.
type unreadableSettings struct {
	settings.Store
	prefix string
}

func (s unreadableSettings) List(prefix string) ([]settings.Record, error) {
	if prefix == s.prefix {
		return nil, io.ErrUnexpectedEOF
	}
	return s.Store.List(prefix)
}

func TestUnreadableVersionsAreNeitherUnprotectedNorReplaced(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		c.begin(admin.SitePin{List: "pods"})
		c.play("[a:1] [a:2]")
		c.pin.Names = admin.NameList(c.parseName("a:3").String() + "\n")
		for _, prefix := range []string{NewPinTable(nil).Prefix, versionTable().Prefix} {
			store := unreadableSettings{Store: api.Settings(c.catalog), prefix: prefix + RowID(c.pin)}

			_, protectErr := Protect(deletion.Protection{}, store)
			_, stageErr := settings.Update(c.Context(), store, "", func(p *settings.Plan) error {
				return StageVersions(p, c.pin, c.now())
			})

			if !errors.Is(protectErr, io.ErrUnexpectedEOF) || !errors.Is(stageErr, io.ErrUnexpectedEOF) {
				c.Errorf("without %s, protecting gives %v, and staging %v; want the read's error from both", prefix, protectErr, stageErr)
			}
		}
	})
}

// Sites delete what a list lacks, and retention what no pin selects, so a failed read must not pass for a shorter answer.
func TestADamagedRecordFailsEachAnswerThatNeedsIt(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		list := admin.SitePin{List: "pods"}
		group := admin.SitePin{List: "pods", Together: true}
		newest := admin.SitePin{Newest: 1, Together: true}
		const three = "a:0 [a:0] a:1 [a:1] a:2 [a:2] !a2"
		for name, row := range map[string]struct {
			pin             admin.SitePin
			script, damaged string
			key             func(word string) string
			cause, failing  string
		}{
			"a current tag":              {pin: list, script: "a:1 [a:1]", damaged: "a:1", key: c.getTagKey, failing: "offer"},
			"a tag with a digest":        {pin: list, script: "a:0 [a:0] a:s@1 [a:s@1]", damaged: "a:s@1", key: c.getTagKey, failing: "offer retention"},
			"a tag beside an absent one": {pin: list, script: "a:1 [a:1] [a:2]", damaged: "a:1", key: c.getTagKey, failing: "offer retention"},
			"the version that returns":   {pin: group, script: three, damaged: "a:1", key: c.getTagKey, cause: "a2", failing: "offer retention recall"},
			"a version before it":        {pin: group, script: three, damaged: "a:0", key: c.getTagKey, cause: "x1", failing: "recall"},
			"the cause of the recall":    {pin: group, script: three + " y@1", damaged: "y@1", key: c.getManifestKey, cause: "y1", failing: "recall"},
			"the moves of a tag": {
				pin: group, script: "a:s@1 [a:s] a:s@2 a:1 [a:s,a:1]", damaged: "a:s", key: c.getMovesKey, cause: "x1", failing: "offer retention recall",
			},
			"a deleted version": {pin: newest, script: "a:1 a:2 a:3 -a:2 !a3", damaged: "a:2", key: c.getDeletedTagKey, failing: "offer retention"},
		} {
			c.begin(row.pin)
			c.play("x:1 !x1 " + row.script)

			c.must(catalogtest.CopyWithDamage(c.T, c.catalog, row.key(row.damaged)).ViewTags(func(view *metadata.TagView) error {
				if got := c.listFailingAnswers(view, c.images[row.cause]); got != row.failing {
					c.Errorf("%s is damaged: the answers %q fail, want %q", name, got, row.failing)
				}
				return nil
			}))
		}
	})
}

// listFailingAnswers names those that fail of the pin's offer, the tags of a that retention must leave, and the recall of cause.
func (c *centre) listFailingAnswers(view *metadata.TagView, cause digest.Digest) string {
	var failing []string
	pins, pinErr := Load(ViewSettings{view}, nil)
	blocked, blockErr := c.blocks.FindImages(view)
	forRecalls, recallErr := LoadForRecalls(ViewSettings{view}, c.blocks)
	protection, err := Protect(deletion.Protection{Blocks: c.blocks}, ViewSettings{view})
	c.must(cmp.Or(pinErr, blockErr, recallErr, err))

	if _, err := Evaluate(c.Context(), view, blocked, "", pins); err != nil {
		failing = append(failing, "offer")
	}

	// The second call must not find the first one's result in a cache.
	_, firstErr := protection.Pins[0].SelectTags(view, c.getRepo("a"))
	if _, err := protection.Pins[0].SelectTags(view, c.getRepo("a")); firstErr != nil && err != nil {
		failing = append(failing, "retention")
	}

	if find := forRecalls[0].FindListReturn; find != nil {
		if _, err := find(view, cause); err != nil {
			failing = append(failing, "recall")
		}
	}
	return strings.Join(failing, " ")
}

func TestAVersionWhosePlatformCannotBeReadIsTheLastResort(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		c.begin(admin.SitePin{List: "pods", Platforms: []string{"linux/arm64"}})
		for _, version := range []string{"0", "1", "2"} {
			c.pushIndex("a:"+version, "ax"+version, "arm64")
			c.play("[a:" + version + "]")
		}
		c.play("!a2")

		c.must(catalogtest.CopyWithDamage(c.T, c.catalog, c.getManifestKey("a@x1")).ViewTags(func(view *metadata.TagView) error {
			selects, err := c.loadProtection().Pins[0].SelectTags(view, c.getRepo("a"))
			if !selects("0") || selects("1") {
				c.Errorf("the pin selects a:0: %t, and the damaged a:1: %t; want only a:0", selects("0"), selects("1"))
			}
			return err
		}))
	})
}

func TestEachDepthOfAGroupsListHasItsOwnEarlierTags(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		c.begin(admin.SitePin{List: "pods", Together: true})
		c.play("a:1 [a:1] a:2 [a:2] a:3 [a:3]")
		pin := c.loadProtection().Pins[0]

		c.must(c.catalog.ViewTags(func(view *metadata.TagView) error {
			for _, depth := range []int{2, 0, 1} {
				if earlier, err := pin.ListEarlierTags(view, c.getRepo("a"), depth); len(earlier) != depth || err != nil {
					c.Errorf("the earlier tags for the depth %d are %v, %v; want that many", depth, earlier, err)
				}
			}
			return nil
		}))
	})
}
