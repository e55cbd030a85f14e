package deletion

import (
	"errors"
	"fmt"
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
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

const day = 24 * time.Hour

// runInApp runs test in the repository app of a new mesh. advance moves the mesh's clock.
func runInApp(t *testing.T, test func(f *fixture, advance func(time.Duration) time.Time)) {
	t.Parallel()
	catalogtest.RunWithMediaTypes(t, func(t *testing.T, types catalogtest.MediaTypes) {
		f, advance := newFixtureWithClock(t)
		f.types = types
		test(f, func(d time.Duration) time.Time {
			advance(d)
			f.changeSetting() // only an entry advances log time
			return f.LogTime()
		})
	})
}

func (f *fixture) wantText(what, got, want string) {
	f.Helper()
	if got != want {
		f.Errorf("%s: got %q, want %q", what, got, want)
	}
}

// formatNames returns the names of the manifests, in the order of their pushes.
func (f *fixture) formatNames(ds []digest.Digest) string {
	return strings.Join(slices.DeleteFunc(slices.Clone(f.names), func(name string) bool { return !slices.Contains(ds, digest.FromString(name)) }), " ")
}

func matchTags(tags ...string) TagFilter {
	return func(repo, tag string) bool { return repo == "app" && slices.Contains(tags, tag) }
}

func matchImage(name string) func(string, digest.Digest) bool {
	return func(repo string, d digest.Digest) bool { return repo == "app" && d == digest.FromString(name) }
}

// pinImage pins a tag of app, the digest of a manifest, or both. The first pin is for another repository.
func pinImage(tag, name string, changes ...func(*Pin)) Protection {
	pinned := admin.ImageName{Repo: "app", Tag: tag}
	if name != "" {
		pinned.Digest = digest.FromString(name)
	}
	p := Protection{}.WithPinnedImages("1", "zone b", []admin.ImageName{{Repo: "elsewhere", Tag: "v1"}})
	p.Pins[0].HoldsUntagged = true
	p = p.WithPinnedImages("2", "zone a", []admin.ImageName{pinned})
	for _, change := range changes {
		change(&p.Pins[1])
	}
	return p
}

func forSites(pin *Pin)        { pin.IsForSites = true }
func forRepositories(pin *Pin) { pin.NamesTags = false }
func withoutDigests(pin *Pin)  { pin.HoldsDigest = nil }

func pinEarlierVersion(reference, name string) Protection {
	return pinImage("newest", "", func(pin *Pin) {
		pin.ListEarlierTags = func(_ *metadata.TagView, repo string, n int) (map[string]digest.Digest, error) {
			if repo != "app" || n == 0 {
				return nil, nil
			}
			return map[string]digest.Digest{reference: digest.FromString(name)}, nil
		}
	})
}

func (f *fixture) newSource(p Protection) *Source {
	return NewSource(f, api.Settings(f.Catalog), func(settings.Reader) (Protection, error) { return p, nil })
}

// listKept returns the names of the manifests that have the reason.
func (f *fixture) listKept(p Protection, c Criteria, reason Reason) string {
	var kept []digest.Digest
	f.must(f.newSource(p).askKeeper(f.repo, "", func(k *Keeper) error {
		for _, name := range f.names {
			findings, err := k.FindReasons(digest.FromString(name), c)
			f.must(err)
			if slices.ContainsFunc(findings, func(one Finding) bool { return one.Reason == reason }) {
				kept = append(kept, digest.FromString(name))
			}
		}
		return nil
	}))
	return f.formatNames(kept)
}

const wholeImage = "amd index sbom sig"

// pushWholeImage pushes the manifests of wholeImage, and the unrelated image other.
func (f *fixture) pushWholeImage(tags ...string) {
	f.push("amd")
	f.push("index", append(tags, "child=amd")...)
	f.push("sbom", "subject=index")
	f.push("sig", cosignTag("index", ".sig"))
	f.push("other", "v2")
}

func TestEachReasonKeepsTheWholeImageAndNoOther(t *testing.T) {
	runInApp(t, func(f *fixture, _ func(time.Duration) time.Time) {
		f.pushWholeImage("v1")
		index := digest.FromString("index")
		isAtSite := func(repo string, d digest.Digest, _ time.Time) bool { return matchImage("index")(repo, d) }
		for name, row := range map[string]struct {
			protection        Protection
			ofImage, ofTag    Reason
			keepsCachedLayers bool
		}{
			"immutable":      {Protection{IsImmutable: matchTags("v1")}, Immutable, Immutable, false},
			"synced":         {Protection{IsSynced: matchTags("v1")}, Synced, Synced, false},
			"listed tag":     {Protection{IsListed: matchTags("v1")}, Listed, Listed, true},
			"listed digest":  {Protection{IsListedImage: matchImage("index")}, Listed, "", true},
			"pinned tag":     {pinImage("v1", "", withoutDigests), Pinned, Pinned, true},
			"pinned digest":  {pinImage("", "index"), Pinned, "", true},
			"running tag":    {Protection{IsRunning: matchTags("v1")}, Running, Running, true},
			"running digest": {Protection{IsRunning: matchTags(index.String())}, Running, "", true},
			"earlier tag":    {pinEarlierVersion("v1", "index"), EarlierVersion, EarlierVersion, true},
			"earlier digest": {pinEarlierVersion(index.String(), "index"), EarlierVersion, "", true},
			"at a site":      {Protection{IsAtSite: isAtSite}, AtSite, "", true},
		} {
			f.wantText(name, f.listKept(row.protection, Criteria{IgnoresRepositoryPins: true}, row.ofImage), wholeImage)
			f.must(f.newSource(row.protection).askKeeper("app", "", func(k *Keeper) error {
				f.wantText(name+", its tag", string(k.FindTagReason("v1", Criteria{}).Reason), string(row.ofTag))
				f.wantText(name+", another tag", k.FindTagReason("v2", Criteria{}).String(), "")
				blobs := []digest.Digest{digest.FromString("layer other"), digest.FromString("layer amd"), digest.FromString("base")}
				isNeeded, err := row.protection.FindNeededBlobs(k.view, blobs, Criteria{})
				f.wantText(name+", needed layers", fmt.Sprint(isNeeded), fmt.Sprint([]bool{false, row.keepsCachedLayers, row.keepsCachedLayers}))
				return err
			}))
		}
		all := pinImage("none", "", forRepositories, func(pin *Pin) { pin.HoldsUntagged = true })
		f.wantText("a pin of repositories", f.listKept(all, Criteria{}, Pinned), wholeImage+" other")
		f.wantText("an ignored pin", f.listKept(all, Criteria{IgnoresRepositoryPins: true}, Pinned), "")
		f.remove(admin.DeletionTarget{Tag: "v1"})
		f.wantText("only an attachment tag", f.listKept(Protection{}, Criteria{}, Tagged), "other")
		f.must(f.newSource(Protection{}).askKeeper("app", "", func(k *Keeper) error {
			for _, name := range f.names {
				isPart, err := k.IsPartOf(digest.FromString(name), index)
				f.wantText(name+" as a part of the index", fmt.Sprint(isPart, err), fmt.Sprint(name != "other", nil))
				isPart, err = k.IsPartOf(digest.FromString(name), digest.FromString(name))
				f.wantText(name+" as a part of itself", fmt.Sprint(isPart, err), "true <nil>")
				isNeeded, err := pinImage("", name).FindNeededBlobs(k.view, []digest.Digest{digest.FromString("base")}, Criteria{})
				f.wantText("a shared layer of "+name, fmt.Sprint(isNeeded, err), "[true] <nil>")
			}
			return nil
		}))
	})
}

func TestPinOfAnImageSelectsItsRepositoryByTheWholeName(t *testing.T) {
	pin := Protection{}.WithPinnedImages("1", "zone a", []admin.ImageName{{Repo: "team/app", Tag: "v1"}}).Pins[0]

	for repo, want := range map[string]bool{"team/app": true, "team": false, "app": false, "team/app/cache": false, "other/app": false} {
		if got := pin.SelectsRepository(oci.Components(repo)); got != want {
			t.Errorf("a pin of team/app:v1 selects %s: %t, want %t", repo, got, want)
		}
	}
}

func TestPullKeepsAnImageUntilTheEndOfItsDay(t *testing.T) {
	runInApp(t, func(f *fixture, advance func(time.Duration) time.Time) {
		f.push("early")
		f.must(f.RecordPulls(f.Context(), nil, true))
		unknownUntil := advance(0)
		pulled := advance(day)
		f.push("late")
		f.push("tagged", "v3")
		f.wantText("unknown pulls", f.listKept(Protection{}, Criteria{Day: day, UsedAfter: unknownUntil.Add(-time.Hour)}, MaybePulled), "early")
		f.pushWholeImage()
		f.must(f.RecordPulls(f.Context(), []metadata.Pull{{Repo: "app", Digest: digest.FromString("index"), At: pulled}}, false))
		midnight := pulled.Truncate(day).Add(day)
		f.wantText("that day", f.listKept(Protection{}, Criteria{Day: day, UsedAfter: midnight.Add(-1)}, Pulled), wholeImage)
		f.wantText("the next day", f.listKept(Protection{}, Criteria{Day: day, UsedAfter: midnight}, Pulled), "")
		endOfHour := pulled.Truncate(time.Hour).Add(time.Hour)
		f.wantText("a day of an hour", f.listKept(Protection{}, Criteria{Day: time.Hour, UsedAfter: endOfHour.Add(-1)}, Pulled), wholeImage)
		f.wantText("after that hour", f.listKept(Protection{}, Criteria{Day: time.Hour, UsedAfter: endOfHour}, Pulled), "")
		f.wantText("pulls do not count", f.listKept(Protection{}, Criteria{Day: day}, Pulled), "")
		for _, name := range []string{"early", "index"} {
			found, err := f.newSource(Protection{}).FindImageReasons("app", digest.FromString(name), Listed, unknownUntil.Add(-time.Hour))
			if err != nil || len(found) != 1 || !found[0].IsUse() || found[0].IsBinding() {
				f.Errorf("%s: got %v, %v, want a use that a full disk overrides", name, found, err)
			}
		}
	})
}

func TestPullsAreKnownSinceTheLatestTag(t *testing.T) {
	runInApp(t, func(f *fixture, advance func(time.Duration) time.Time) {
		f.push("old", "v1")
		f.push("tagged again", "v2")
		f.must(f.RecordPulls(f.Context(), nil, true))
		criteria := Criteria{Day: day, UsedAfter: advance(0).Add(-time.Hour)}
		advance(time.Minute)
		f.push("tagged again", "latest")

		f.wantText("unknown pulls", f.listKept(Protection{}, criteria, MaybePulled), "old")
		if last := LastUse(metadata.Use{}, f.LogTime(), day); !last.IsZero() {
			f.Errorf("an image that was never pulled was last used at %v, want never", last)
		}
	})
}

func TestSiteIsAskedWithTheTimeAtWhichAnImageLostItsTags(t *testing.T) {
	runInApp(t, func(f *fixture, advance func(time.Duration) time.Time) {
		f.push("early", "prod")
		f.push("late", "prod")
		synced := advance(time.Hour)
		advance(time.Hour)
		f.push("current", "prod")

		isAtSite := func(_ string, _ digest.Digest, untaggedSince time.Time) bool { return untaggedSince.After(synced) }
		f.wantText("kept", f.listKept(Protection{IsAtSite: isAtSite}, Criteria{}, AtSite), "late")
	})
}

func TestAttachmentTagsMayFormACircle(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.push("a", cosignTag("b", ".sig"), cosignTag("b", ".att"))
		f.push("b", cosignTag("a", ".sig"))
		f.push("self", cosignTag("self", ""))
		p := Protection{IsImmutable: matchTags(cosignTag("b", ".sig"), cosignTag("b", ".att")), HasListed: func(string) bool { return true }}

		f.wantText("tagged", f.listKept(p, Criteria{}, Tagged), "self")
		found, err := f.newSource(p).FindImageReasons("app", digest.FromString("a"), Synced, time.Time{})
		if want := []Finding{{Reason: Immutable}}; !slices.Equal(found, want) || err != nil {
			t.Errorf("a manifest of the circle stays for %v, %v; want %v", found, err, want)
		}

		deleter := New(f, func(bool) (Protection, error) { return p, nil })
		f.must(deleter.CheckUnlisted(f.Context(), "app", oci.Reference{Digest: digest.FromString("a")}, false))
	})
}

func TestSignatureStaysForAnImageOfAnotherRepository(t *testing.T) {
	runInApp(t, func(f *fixture, _ func(time.Duration) time.Time) {
		f.push("image", "v1")
		f.push("copied", "subject=image")
		f.repo = "signatures"
		f.push("copied", "subject=image")
		f.push("only", "subject=image")
		f.push("orphan", "subject=gone")
		f.wantText("kept", f.listKept(Protection{}, Criteria{}, AttachedElsewhere), "only")

		f.push("image")
		f.wantText("kept beside a copy of the image", f.listKept(Protection{}, Criteria{}, AttachedElsewhere), "")
	})
}

func TestPinKeepsEarlierGoodReleases(t *testing.T) {
	runInApp(t, func(f *fixture, advance func(time.Duration) time.Time) {
		for _, name := range []string{"1", "2", "3", "deleted", "4"} {
			advance(day)
			f.push(name, "prod")
			f.push("test"+name, "test")
		}
		f.remove(image("deleted"))
		pinned := pinImage("prod", "")
		blocked := pinned
		blocked.Blocks = block.NewSet(admin.Block{Block: sitelist.Block{Digest: digest.FromString("3")}})
		for name, row := range map[string]struct {
			protection     Protection
			kept, forSites string
			isFollowed     bool
		}{
			"a zone":                {pinned, "3", "", true},
			"two releases":          {pinned.WithKeptReleases(2), "2 3", "", true},
			"a blocked release":     {blocked, "2", "", true},
			"sites":                 {pinImage("prod", "", forSites), "1 2 3", "1 2 3", true},
			"one release for sites": {pinImage("prod", "", forSites).WithKeptReleases(1), "3", "3", true},
			"two for sites":         {pinImage("prod", "", forSites).WithKeptReleases(2), "2 3", "2 3", true},
			"two, and one blocked":  {blocked.WithKeptReleases(2), "1 2", "", true},
			"a tag with its digest": {pinImage("prod", "4"), "", "", false},
			"an ignored pin":        {pinImage("prod", "", forRepositories), "", "", true},
		} {
			f.wantText(name, f.listKept(row.protection, Criteria{IgnoresRepositoryPins: true}, Previous), row.kept)
			releases, err := f.newSource(row.protection).ListSiteReleases("app")
			f.must(err)
			f.wantText(name+", for sites", f.formatNames(releases), row.forSites)
			isFollowed, err := f.newSource(row.protection).IsFollowedByPin("app", "prod")
			f.wantText(name+", followed", fmt.Sprint(isFollowed, err), fmt.Sprint(row.isFollowed, nil))
		}
		for own, want := range map[Reason]int{Synced: 1, Listed: 0} {
			found, err := f.newSource(pinned).FindImageReasons("app", digest.FromString("3"), own, time.Time{})
			f.wantText("reasons other than "+string(own), fmt.Sprint(len(found), err), fmt.Sprint(want, nil))
		}
		f.remove(admin.DeletionTarget{Tag: "prod"})
		if kept := f.listKept(pinned, Criteria{}, Previous); !strings.Contains(kept, "3") {
			f.Errorf("a tag that can be undeleted keeps only %q", kept)
		}
	})
}

func TestWeakerProtectionLosesALineOfItsBasis(t *testing.T) {
	sites := Protection{SitePins: []recall.SitePin{{}}}
	for name, row := range map[string]struct{ strong, weak Protection }{
		"another pinned tag": {pinImage("v1", ""), pinImage("v2", "")},
		"another pin":        {Protection{}.WithPinnedImages("1", "", nil), Protection{}.WithPinnedImages("2", "", nil)},
		"one release":        {Protection{}.WithKeptReleases(2), Protection{}.WithKeptReleases(0)},
		"below the default":  {sites.WithKeptReleases(0), sites.WithKeptReleases(admin.MaxKeepReleases - 1)},
	} {
		if !slices.ContainsFunc(row.strong.Basis, func(line string) bool { return !slices.Contains(row.weak.Basis, line) }) {
			t.Errorf("%s: %q has all of %q", name, row.weak.Basis, row.strong.Basis)
		}
	}
}

func TestWritingOutTheDefaultNumberOfReleasesLiftsNothing(t *testing.T) {
	for n, p := range map[int]Protection{1: {}, admin.MaxKeepReleases: {SitePins: []recall.SitePin{{}}}} {
		if got, want := p.WithKeptReleases(n).Basis, p.WithKeptReleases(0).Basis; !slices.Equal(got, want) {
			t.Errorf("keeping %d releases has the basis %q, want the default's %q", n, got, want)
		}
	}
}

func TestOriginOverridesOnlyItsOwnReason(t *testing.T) {
	runInApp(t, func(f *fixture, _ func(time.Duration) time.Time) {
		f.pushWholeImage("v1")
		f.push("outer", "child=index")
		synced := Protection{IsSynced: matchTags("v1")}
		listed := Protection{IsListed: matchTags("v1"), IsListedImage: matchImage("index")}
		for name, row := range map[string]struct {
			protection              Protection
			own, ofTag, ofSignature Reason
		}{
			"a sync's own":          {synced, Synced, "", ""},
			"a list's own":          {listed, Listed, "", ""},
			"a sync against a list": {listed, Synced, Listed, Listed},
			"a list against a sync": {synced, Listed, Synced, Synced},
			"a pinned tag":          {pinImage("v1", ""), Synced, Pinned, Pinned},
			"a pin of repositories": {pinImage("v1", "", forRepositories), Synced, "", ""},
			"an earlier tag":        {pinEarlierVersion("v1", "index"), Synced, "", ""},
			"an earlier digest":     {pinEarlierVersion(image("index").Digest, "index"), Synced, "", EarlierVersion},
		} {
			source := f.newSource(row.protection)
			found, err := source.FindTagReason("app", "v1", row.own)
			f.must(err)
			f.wantText(name, string(found.Reason), string(row.ofTag))
			reasons, err := source.FindImageReasons("app", digest.FromString("index"), row.own, time.Time{})
			f.must(err)
			if slices.ContainsFunc(reasons, Finding.IsBinding) != (row.ofSignature != "") {
				f.Errorf("%s: the image stays for %v, want it bound only by %q", name, reasons, row.ofSignature)
			}
			for atOrigin, want := range map[string]Reason{"v2": row.ofSignature, "v1": ""} { // with v1, the signature is revoked
				found, err := source.FindAttachmentReason("app", digest.FromString("amd"), row.own, func(tag string) bool { return tag == atOrigin })
				f.must(err)
				f.wantText(name+", a signature while the origin has "+atOrigin, string(found.Reason), string(want))
			}
		}
	})
}

func TestUnneededPartsExcludeTheProtected(t *testing.T) {
	runInApp(t, func(f *fixture, _ func(time.Duration) time.Time) {
		f.pushWholeImage()
		f.push("twin", "child=amd")
		amd := image("amd").Digest
		for name, row := range map[string]struct {
			protection Protection
			gone, want string
		}{
			"nothing protected":  {Protection{}, "twin", wholeImage},
			"a shared platform":  {Protection{}, "", "index sbom sig"},
			"a part is gone":     {Protection{}, "sbom", "index sig"},
			"the image is gone":  {Protection{}, "index", ""},
			"a pinned image":     {pinImage("", "index"), "twin", ""},
			"one without a part": {pinImage("", "index"), "sbom", ""},
			"a pin of tags":      {pinImage("v2", "", withoutDigests), "twin", wholeImage},
			"a listed platform":  {Protection{IsListedImage: matchImage("amd")}, "twin", "index sbom sig"},
			"a running platform": {Protection{IsRunning: matchTags(amd)}, "twin", "index sbom sig"},
			"an earlier version": {pinEarlierVersion(amd, "amd"), "twin", "index sbom sig"},
			"a synced signature": {Protection{IsSynced: matchTags(cosignTag("index", ".sig"))}, "twin", "amd index sbom"},
		} {
			f.must(f.ViewTags(func(view *metadata.TagView) error {
				isGone := map[digest.Digest]bool{digest.FromString(row.gone): true}
				all, err := ListUnneeded(f.Context(), view, "app", row.protection, digest.FromString("index"), isGone)
				var ds []digest.Digest
				for _, one := range all {
					ds = append(ds, one.Digest)
					if one.Digest == digest.FromString("sig") {
						f.wantText(name+", tags", strings.Join(one.Tags, " "), cosignTag("index", ".sig"))
					}
				}
				f.wantText(name, f.formatNames(ds), row.want)
				return err
			}))
		}

		f.must(f.ViewTags(func(view *metadata.TagView) error {
			isGone := map[digest.Digest]bool{digest.FromString("index"): true}
			for name, want := range map[string]int{"sig": 1, "absent": 0} {
				all, err := ListUnneeded(f.Context(), view, "app", Protection{}, digest.FromString(name), isGone)
				if len(all) != want || err != nil {
					f.Errorf("once the index is gone, %s gives %v, %v; want %d manifests", name, all, err, want)
				}
			}
			return nil
		}))
	})
}

func TestUnreadableProtectionIsNoPermission(t *testing.T) {
	runInApp(t, func(f *fixture, _ func(time.Duration) time.Time) {
		f.push("image")
		unreadable := errors.New("unreadable")
		p := pinImage("v1", "", func(pin *Pin) {
			pin.SelectTags = func(*metadata.TagView, string) (func(string) bool, error) { return nil, unreadable }
		})
		broken := NewSource(f, api.Settings(f.Catalog), func(settings.Reader) (Protection, error) { return Protection{}, unreadable })
		for _, source := range []*Source{f.newSource(p), broken} {
			_, err := source.FindTagReason("app", "v1", Synced)
			f.wantError(err, "unreadable")
			_, err = source.FindImageReasons("app", digest.FromString("image"), Synced, time.Time{})
			f.wantError(err, "unreadable")
			_, err = source.FindAttachmentReason("app", digest.FromString("image"), Synced, nil)
			f.wantError(err, "unreadable")
		}
		f.wantError(f.ViewTags(func(view *metadata.TagView) error {
			_, err := ListUnneeded(f.Context(), view, "app", p, digest.FromString("image"), nil)
			f.wantError(err, "unreadable")
			_, err = p.FindNeededBlobs(view, []digest.Digest{digest.FromString("base")}, Criteria{})
			return err
		}), "unreadable")

		request, _, err := f.preview(image("image"))
		f.must(err)
		var loadErr error
		deleter := New(f, func(bool) (Protection, error) {
			return Protection{HasListed: func(string) bool { return true }}, loadErr
		})
		f.beforeCommit = func() {
			loadErr = unreadable
			f.changeSetting()
		}
		_, err = deleter.Delete(f.Context(), request)
		f.wantError(err, "unreadable")
		f.wantError(deleter.CheckUnlisted(f.Context(), "app", oci.Reference{Tag: "v1"}, false), "unreadable")
		f.want("image")
	})
}
