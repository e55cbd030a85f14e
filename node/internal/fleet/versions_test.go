package fleet

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

// versionCase is a history of releases. The word a:1 is a tag, a@1 an untagged image, and a:0 a tag that is never pushed.
type versionCase struct {
	releases             string // separated by commas
	isTogether, isNewest bool
	keep                 int
	blocked, deleted     string
	untagged             string

	listed string // with ! before a blocked name
	kept   string // the images that stay as earlier versions
	told   string // the fallbacks of the last block
}

func TestEarlierVersionsReturnAndStay(t *testing.T) {
	t.Parallel()
	const three = "a:1 b:1, a:2 b:2, a:3 b:3"
	cases := map[string]versionCase{
		"all stay by default (LibreBooking/docker#204)": {releases: three, listed: "a:3 b:3", kept: "a:1 a:2 b:1 b:2"},
		"one stays (basecamp/kamal#270)":                {releases: three, keep: 1, listed: "a:3 b:3", kept: "a:2 b:2"},
		"one repository returns": {
			releases: three, keep: 1, blocked: "a:3", listed: "!a:3 a:2 b:3", kept: "a:1 b:2", told: "[a:2] []",
		},
		"all return together (Coffey-Labs/ihasmail#66)": {
			releases: three, isTogether: true, keep: 1, blocked: "a:3", listed: "!a:3 a:2 b:2 b:3", kept: "a:1 b:1", told: "[a:2] [b:2]",
		},
		"a second recall": {
			releases: three, isTogether: true, keep: 9, blocked: "a:3 b:2", listed: "!a:3 a:1 b:1 b:3", told: "[b:1] [a:1]",
		},
		"the rest of a version stays by default": {
			releases: three, isTogether: true, deleted: "b:2", listed: "a:3 b:3", kept: "a:1 a:2 b:1",
		},
		"a version is not whole": {
			releases: three, isTogether: true, keep: 9, deleted: "b:2", blocked: "a:3", listed: "!a:3 a:1 b:1 b:3", told: "[a:1] [b:1]",
		},
		"a version was never pushed (RakuenSoftware/aimee#2087)": {
			releases: "a:1, a:0, a:3", blocked: "a:3", listed: "!a:3 a:1", told: "[a:1] []",
		},
		"the bad tag is deleted (fluxcd/flux#2216)":     {releases: "a:1, a:2", blocked: "a:2", deleted: "a:2", listed: "a:1", told: "[a:1] []"},
		"the list is applied again (fluxcd/flux2#4676)": {releases: "a:1, a:2, a:2, a:2", keep: 1, listed: "a:2", kept: "a:1"},
		"an image seldom changes": {
			releases: "a:1 b:1, a:2 b:1, a:2 b:2, a:2 b:3, a:2 b:4", isTogether: true, keep: 1, listed: "a:2 b:4", kept: "a:1 b:1 b:3",
		},
		"the list is ahead of the push": {releases: "a:1 b:1, a:0 b:1", isTogether: true, keep: 1, listed: "b:1", kept: "a:1"},
		"a misspelt line":               {releases: "a:1 b:0, a:2 b:0", isTogether: true, blocked: "a:2", listed: "!a:2 a:1", told: "[a:1] []"},
		"a repository was replaced":     {releases: "a:1, b:1", isTogether: true, blocked: "b:1", listed: "!b:1 a:1", told: "[] [a:1]"},
		"a repository has left":         {releases: "a:1 b:1, a:1", listed: "a:1"},
		"the fix ends the recall":       {releases: "a:1, a:2, a:3", keep: 1, blocked: "a:2", listed: "a:3", kept: "a:1"},
		"the bad image loses its tag": {
			releases: "a:1 b:1, a:2 b:2", isTogether: true, blocked: "a:2", untagged: "a:2", listed: "a:1 b:1 b:2", told: "[a:1] [b:1]",
		},
		"a misspelt line in the same repository": {releases: "a:1 a:0, a:2 a:0", blocked: "a:2", listed: "!a:2 a:1", told: "[a:1] []"},
		"digests": {
			releases: "a@1, a@2, a@3, a@4", keep: 1, blocked: "a@4", listed: "!a@4 a@3", kept: "a@2 a@3", told: "[a@3] []",
		},
		"the list was taken back": {releases: "a:1, a:2, a:3, a:2", blocked: "a:2", listed: "!a:2 a:1", kept: "a:3", told: "[a:1] []"},
		"only a version from which the list was taken back is left": {
			releases: "a@1, a@2, a@3, a@1", blocked: "a@1", listed: "!a@1", kept: "a@2 a@3", told: "[] []",
		},
		"one line was taken back": {
			releases: "a:1 b:1, a:2 b:1, a:2 b:2, a:1 b:2", isTogether: true, blocked: "b:2", listed: "!b:2 a:1 b:1", kept: "a:2", told: "[b:1] []",
		},
		"a version that was taken back takes no place": {releases: "a:1, a:2, a:3, a:2", keep: 1, listed: "a:2", kept: "a:1 a:3"},
		"a version that was taken back is released again": {
			releases: "a:1 b:1, a:2 b:1, a:1 b:1, a:1 b:2, a:2 b:2", isTogether: true, blocked: "a:2",
			listed: "!a:2 a:1 b:2", kept: "b:1", told: "[a:1] []",
		},
		"a line returns beside another": {
			releases: "a:1 a:5, a:6, a:7, a:1 a:7", blocked: "a:7", listed: "!a:7 a:1 a:6", kept: "a:5", told: "[a:6] []",
		},
		"the only digest": {releases: "a@1", blocked: "a@1", listed: "!a@1", told: "[] []"},

		"newest by default": {releases: three, isNewest: true, listed: "a:3 b:3", kept: "a:1 a:2 b:1 b:2"},
		"newest keeps one":  {releases: three, isNewest: true, keep: 1, listed: "a:3 b:3", kept: "a:2 b:2"},
		"newest skips a blocked one": {
			releases: three, isNewest: true, keep: 1, blocked: "a:2", listed: "a:3 b:3", kept: "a:1 b:2", told: "[a:3] []",
		},
		"newest returns together (fluxcd/image-reflector-controller#116)": {
			releases: three, isNewest: true, isTogether: true, keep: 1, blocked: "a:3",
			listed: "!a:3 a:2 b:2 b:3", kept: "a:1 b:1", told: "[a:2] [b:2]",
		},
		"newest with other numbers": {
			releases: "a:1 b:5, a:2 b:6", isNewest: true, isTogether: true, blocked: "a:2", listed: "!a:2 a:1 b:5 b:6", told: "[a:1] [b:5]",
		},
		"newest is pushed last in its release": {
			releases: "b:4, b:5, a:1, b:6, a:2, b:7", isNewest: true, isTogether: true, keep: 1, blocked: "a:2",
			listed: "!a:2 a:1 b:5 b:6 b:7", kept: "b:4", told: "[a:1] [b:5 b:6]",
		},
		"newest seldom changes": {
			releases: "b:4, b:5, a:1, a:2, b:6, b:7, b:8", isNewest: true, isTogether: true, keep: 1, listed: "a:2 b:8", kept: "a:1 b:5 b:7",
		},
		"newest with other numbers, twice": {
			releases: "a:1 b:5, a:2 b:6, a:3 b:7", isNewest: true, isTogether: true, blocked: "a:3 b:6",
			listed: "!a:3 a:1 a:2 b:5 b:7", told: "[b:5] [a:1 a:2]",
		},
		"newest returns together, twice": {
			releases: three, isNewest: true, isTogether: true, blocked: "a:3 b:2", listed: "!a:3 a:1 a:2 b:1 b:3", told: "[b:1] [a:1]",
		},
		"newest has no whole release left": {
			releases: three, isNewest: true, isTogether: true, blocked: "a:3 b:2 a:1", listed: "!a:3 a:2 b:1 b:3", told: "[] []",
		},
		"newest returns to a release without its repository": {
			releases: "a:1, a:2, b:5, a:3", isNewest: true, isTogether: true, blocked: "b:5", listed: "!b:5 a:1 a:2 a:3", told: "[] [a:1 a:2]",
		},
		"newest is deleted": {
			releases: three, isNewest: true, isTogether: true, keep: 1, blocked: "a:3", deleted: "a:3",
			listed: "a:2 b:2 b:3", kept: "a:1 b:1", told: "[a:2] [b:2]",
		},
		"newest loses its tag, with other numbers": {
			releases: "a:1, b:5, a:2, b:6, b:7", isNewest: true, isTogether: true, blocked: "a:2", untagged: "a:2",
			listed: "a:1 b:5 b:7", kept: "b:6", told: "[a:1] [b:5]",
		},
		"newest is deleted without a block": {
			releases: "a:1 b:1, a:2 b:2", isNewest: true, isTogether: true, deleted: "a:2", listed: "a:1 b:2", kept: "b:1",
		},
		"newest passes a release that has lost a version": {
			releases: "a:1 b:5, a:2 b:6, a:3 b:7", isNewest: true, isTogether: true, deleted: "a:2", blocked: "b:7",
			listed: "!b:7 a:1 a:3 b:5 b:6", told: "[b:5 b:6] [a:1]",
		},
		"newest keeps the release before one that has lost a version": {
			releases: "a:1 b:5, b:6, a:2 b:7, a:3 b:8", isNewest: true, isTogether: true, keep: 1, deleted: "a:2 b:6",
			listed: "a:3 b:8", kept: "a:1 b:5 b:7",
		},
		"newest passes a blocked version of another repository": {
			releases: "a:1, b:5, b:6, b:7, a:2", isNewest: true, isTogether: true, blocked: "b:6 a:2",
			listed: "!a:2 a:1 b:5 b:7", told: "[a:1] [b:5]",
		},
		"newest is deleted long after the version before it": {
			releases: "a:1 b:4, b:5, b:6, b:7, a:2, b:8", isNewest: true, isTogether: true, keep: 1, blocked: "a:2", deleted: "a:2",
			listed: "a:1 b:4 b:6 b:7 b:8", kept: "b:5", told: "[a:1] [b:4 b:6 b:7]",
		},
		"newest returns without a repository that was removed": {
			releases: "a:1 b:5 c:1, a:2 b:6", isNewest: true, isTogether: true, deleted: "c:1", blocked: "a:2",
			listed: "!a:2 a:1 b:5 b:6", told: "[a:1] [b:5]",
		},
		"newest has no other": {releases: "a:1", isNewest: true, blocked: "a:1", listed: "!a:1", told: "[] []"},
	}
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 100)
		for i, name := range slices.Sorted(maps.Keys(cases)) {
			c := cases[name]
			l := versionLab{testMesh: m, folder: fmt.Sprint("case", i), images: map[string]digest.Digest{}}
			l.release(c)
			told := l.blockImages(c.blocked)
			if listed, kept := l.readList(), l.listKept(c.keep); listed != c.listed || kept != c.kept || told != c.told {
				t.Errorf("%s: listed %q, kept %q, told %q; want %q, %q, %q", name, listed, kept, told, c.listed, c.kept, c.told)
			}
		}
	})
}

// versionLab runs one versionCase, in a folder and for a site of the same name.
type versionLab struct {
	*testMesh
	folder string
	images map[string]digest.Digest // by word
}

func (l versionLab) getRepo(word string) string { return l.folder + "/" + word[:1] }

func (l versionLab) release(c versionCase) {
	l.addSite(l.folder, "**")
	for release := range strings.SplitSeq(c.releases, ",") {
		pin := admin.SitePin{Site: l.folder, List: "pods", Together: c.isTogether}
		for word := range strings.FieldsSeq(release) {
			name := admin.ImageName{Repo: l.getRepo(word)}
			_, name.Tag, _ = strings.Cut(word, ":")
			if name.Tag != "0" {
				l.images[word] = l.push(name.Repo, name.Tag, l.folder+word, "")
			}
			if name.Tag == "" {
				name.Digest = l.images[word]
			}
			pin.Names += admin.NameList(name.String() + "\n")
		}
		if c.isNewest {
			pin = admin.SitePin{Site: l.folder, Repo: l.folder + "/*", Newest: 1, Together: c.isTogether}
		}
		_, err := l.admin.AddOrEditSitePin(l.Context(), pin, admin.SitePinEdit{Names: &pin.Names, AllowsIncomplete: true})
		l.must(err)
		time.Sleep(time.Second)
	}
	for word := range strings.FieldsSeq(c.untagged) {
		_, err := l.catalog.DeleteTag(l.Context(), l.getRepo(word), word[2:])
		l.must(err)
	}
	for word := range strings.FieldsSeq(c.deleted) {
		l.want(l.send(0, "DELETE", "/v2/"+l.getRepo(word)+"/manifests/"+l.images[word].String(), basic("root", rootPassword), ""), 202, "")
	}
}

// blockImages replaces all blocks, and returns the fallbacks of the last one, which its dry run must have foretold.
func (l versionLab) blockImages(words string) (told string) {
	l.blocks.Store(&block.Set{})
	for word := range strings.FieldsSeq(words) {
		dryRun := admin.BlockChange{
			Block: admin.Block{Block: sitelist.Block{Digest: l.images[word], Added: time.Now()}, Repository: l.getRepo(word)},
			Tags:  []admin.BrokenImage{{Repository: l.getRepo(word), Tag: word[2:], Digest: l.images[word]}},
		}
		done := dryRun
		l.must(l.nodes[0].FindFallbacks(l.Context(), &dryRun))
		l.blocks.Store(new(l.blocks.Load().With(done.Block)))
		l.must(l.nodes[0].FindFallbacks(l.Context(), &done))
		if toJSON(dryRun) != toJSON(done) {
			l.Errorf("the dry run says %v, and the block %v", dryRun.Fallbacks, done.Fallbacks)
		}
		told = ""
		for _, f := range done.Fallbacks {
			told += l.abbreviate(fmt.Sprint(f.Instead, f.Together))
		}
	}
	l.nodes[0].OnTags("")
	return told
}

// abbreviate turns the names in text into words.
func (l versionLab) abbreviate(text string) string {
	for word, d := range l.images {
		text = strings.NewReplacer(":"+sitelist.DigestTag(d), word[1:], "@"+d.String(), word[1:], l.folder+"/", "").Replace(text)
	}
	return text
}

func (l versionLab) readList() string {
	list, err := l.nodes[0].ListForSite(l.Context(), l.folder)
	l.must(err)
	var words []string
	for _, image := range list.Images {
		word := l.abbreviate(image.Name().String())
		if image.IsBlocked() {
			word = "!" + word
		}
		words = append(words, word)
	}
	return strings.Join(sortedSet(words), " ")
}

// listKept returns the images whose strongest reason is that they are an earlier version.
func (l versionLab) listKept(depth int) string {
	protection, err := offer.Protect(deletion.Protection{Blocks: *l.blocks.Load()}, l.nodes[0].cfg.Settings)
	l.must(err)
	var words []string
	l.must(l.catalog.ViewTags(func(view *metadata.TagView) error {
		for word, d := range l.images {
			keeper, err := protection.WithKeptReleases(depth).NewKeeper(view, l.getRepo(word))
			l.must(err)
			reasons, err := keeper.FindReasons(d, deletion.Criteria{})
			l.must(err)
			if cmp.Or(reasons...).Reason == deletion.EarlierVersion {
				words = append(words, word)
			}
		}
		return nil
	}))
	return strings.Join(sortedSet(words), " ")
}

// storedVersions is the released format of the earlier versions of a list.
type storedVersions struct {
	Count   int         `json:"count"`
	Oldest  []int       `json:"oldest"`
	Removed []any       `json:"removed"`
	Applied []time.Time `json:"applied"`
}

func TestEarlierVersionsAreBoundedAndGoWithTheirPin(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 100)
		store := m.nodes[0].cfg.Settings
		pin := admin.SitePin{Site: "*", List: "pods"}
		stored := settings.Table[storedVersions]{Prefix: "site-pin-versions/"}
		release := 0
		replace := func(lines, times, wantCount int) (warnings []string) {
			t.Helper()
			for range times {
				release++
				var names []byte
				for i := range lines {
					names = fmt.Appendf(names, "app%d:%0120d\n", i, release)
				}
				pin.Names = admin.NameList(names)
				warnings = m.pin(pin)
			}
			rows, err := stored.Rows(store)
			count := 0
			for _, row := range rows {
				count += row.Value.Count
			}
			if err != nil || count != wantCount {
				t.Fatalf("%d versions are stored (%v), want %d", count, err, wantCount)
			}
			return warnings
		}
		replace(1, admin.MaxKeepReleases+2, admin.MaxKeepReleases)
		replace(1000, 3, 1)
		if strings.Contains(m.audit.String(), stored.Prefix) {
			t.Error("the audit trail shows the versions")
		}
		_, err := m.nodes[0].RemovePin(t.Context(), "root", pin)
		m.must(err)
		replace(1, 1, 0)
		replace(1, 1, 1)

		var filler []settings.Change
		const maxSettingsCount = 9000 // beside which versions are stored
		for i := range maxSettingsCount {
			filler = append(filler, settings.Change{Key: fmt.Sprint("filler/", i), Value: []byte("1")})
		}
		_, err = store.Change(t.Context(), "root", filler...)
		m.must(err)
		if warnings := replace(1, 1, 0); !strings.Contains(fmt.Sprint(warnings), "no room for the earlier image list") {
			t.Errorf("warnings: %q", warnings)
		}
	})
}

func TestFallbacksYieldToTheLimitsOfAList(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		tags                            int
		isTogether, isListed, isGrouped bool
	}{
		{tags: sitelist.MaxGroupSize - 1, isTogether: true, isListed: true, isGrouped: true},
		{tags: sitelist.MaxGroupSize, isTogether: true, isListed: true},
		{tags: sitelist.MaxImages},
	} {
		repo := offer.Repository{Name: "app", Fallback: []sitelist.Image{{Repo: "app", Tag: "earlier"}}}
		for i := range row.tags {
			repo.Images = append(repo.Images, sitelist.Image{Repo: "app", Tag: fmt.Sprint(i)})
		}
		pin := &offer.Result{Pin: offer.Pin{SitePin: admin.SitePin{Together: row.isTogether}, ID: "pin"}, Repos: []offer.Repository{repo}}
		merged := mergePins([]*offer.Result{pin}, func(string) bool { return true })
		entry, isListed := merged.find(repo.Fallback[0].Name())
		if merged.err != nil || isListed != row.isListed || (entry.Group != "") != row.isGrouped {
			t.Errorf("beside %d tags, the entry is %+v (%v)", row.tags, entry, merged.err)
		}
	}
}
