package release

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

func (l *rollbackLab) findDigest(image string) digest.Digest {
	for d, name := range l.images {
		if name == image {
			return d
		}
	}
	return ""
}

func (l *rollbackLab) markBlocked(images string) map[digest.Digest]bool {
	isBlocked := map[digest.Digest]bool{}
	for image := range strings.FieldsSeq(images) {
		isBlocked[l.findDigest(image)] = true
	}
	return isBlocked
}

// addSite returns the class of a new site that has a list of the folder, and sends the report that edit makes of a
// complete one.
func (l *rollbackLab) addSite(edit func(*sitelist.Report)) *fleet.SiteClass {
	l.Helper()
	prefix := strings.TrimSuffix(l.folder, "/")
	l.addSites(prefix, 1, l.folder+"*")
	name := prefix + "-0"
	list, err := l.centre.ListForSite(l.Context(), name)
	l.must(err)

	report := sitelist.Report{Instance: "first", Current: list.Hash, Complete: list.Hash}
	edit(&report)
	l.must(l.centre.RecordReport(name, report))

	found, err := l.ClassifySites(l.Context(), admin.SiteSelector{Site: name})
	l.must(err)
	return found.Classes[0]
}

// serve returns the edit of a report in which the tags stable name these images, or with "a" none in that repository.
func (l *rollbackLab) serve(images string) func(*sitelist.Report) {
	return func(r *sitelist.Report) {
		for image := range strings.FieldsSeq(images) {
			image, tag, _ := strings.Cut(image, ":")
			behind := sitelist.IncompleteImage{Repo: l.folder + image[:1], Tag: cmp.Or(tag, "stable"), Served: l.findDigest(image)}
			r.Incomplete = append(r.Incomplete, behind)
			r.IncompleteCount++
			r.Complete = ""
		}
	}
}

func TestARecallNamesTheCompanionsThatRangesStillSelect(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		const releases = "a1:1+b1:1+c1:1 1ms a2:2+c2:2+b2:2 1ms a3:3 "
		for name, row := range map[string]struct {
			script, repos, blocked string
			newest                 int
			want                   string
		}{
			"its release":            {releases, "*", "a2", 5, "b:2 c:2"},
			"one is blocked already": {releases + "b2=blocked", "*", "a2", 5, "c:2"},
			"all are":                {releases + "b2=blocked c2=blocked", "*", "a2", 5, ""},
			"a release of its own":   {releases, "*", "a3", 5, ""},
			"its only companion":     {"a1:1+b1:1 1ms a2:2+b2:2", "*", "a2", 1, "b:2"},
			"no --newest":            {releases, "*", "a2", 0, ""},
			"moving tags":            {"a1+b1 a2+b2", "*", "a2", 0, ""},
			"a pin without releases": {"a2:x", "a", "a2", 5, ""},
		} {
			l := f.play(row.script)
			for _, tag := range []string{"2*", "1*"} {
				l.addPin(admin.SitePin{Repo: l.folder + "z", Tag: tag, Newest: 1})
			}
			pin := admin.SitePin{Repo: l.folder + row.repos, Newest: row.newest}
			if row.repos == "a" {
				pin.Tag = "v*"
			}
			l.addPin(pin)
			d := l.findDigest(row.blocked)
			change := &admin.BlockChange{Tags: []admin.BrokenImage{{Repository: l.folder + "a", Tag: row.blocked[1:], Digest: d}}}

			var companions []admin.ReleaseImage
			l.must(l.read(newAuditor(), func(r *reader) (err error) {
				companions, err = r.listCompanions(change, l.markBlocked(row.blocked))
				return err
			}))
			slices.Reverse(companions)
			if len(companions) > 1 {
				companions = append(companions, companions[0]) // as from a second pin
			}
			l.InspectImages = func(ctx context.Context, images []api.ImageID) (map[api.ImageID]string, error) {
				for _, image := range images {
					if want := l.folder + l.images[image.Digest][:1]; image.Repository != want {
						l.Errorf("%s: %+v is inspected, want it in %s", name, image, want)
					}
				}
				return l.inspectImages(ctx, images)
			}
			l.must(l.warnOfTagsInRanges(l.Context(), change, companions))

			got := strings.Join(regexp.MustCompile(`\b[a-c]:\d`).FindAllString(fmt.Sprint(change.Warnings), -1), " ")
			if got != row.want || (len(change.Warnings) == 0) != (row.want == "") {
				l.Errorf("%s: the warnings are %q, want them to name %q", name, change.Warnings, row.want)
			}
		}
	})
}

func TestARecallNamesTheOutdatedSitesThatServeTheImage(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		for name, row := range map[string]struct {
			version, blocked string
			isNamed          bool
		}{
			"an outdated site":        {"v0.9.0", "a2", true},
			"it serves another image": {"v0.9.0", "a1", false},
			"a supported site":        {"v0.10.0", "a2", false},
		} {
			l := f.play("a1 a2")
			class := l.addSite(func(r *sitelist.Report) { r.Version = row.version })

			got := describeOutdatedSites([]*fleet.SiteClass{class}, l.markBlocked(row.blocked))

			if isNamed := strings.Contains(fmt.Sprint(got), class.Names[0]); isNamed != row.isNamed || (len(got) > 0) != isNamed {
				l.Errorf("%s: the warnings are %q; want the site named: %t", name, got, row.isNamed)
			}
		}
	})
}

func TestARecallPassesAPauseOnlyWithTheGroupOfTheBlockedImage(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		// The tags stable switch together, and the tags x alone.
		const script = "a1+b1 a2+b2 a3+b3 c1:x+d1:x c2:x+d2:x"
		for name, row := range map[string]struct{ served, blocked, planned, want string }{
			"the site is behind":         {"a2 b2 c1:x", "a2", "", "a2>a3 b2>b3"},
			"the last of its group":      {"a2 b2", "b2", "", "a2>a3 b2>b3"},
			"the centre rolls back":      {"", "a3", "a2 b2", "a3>a2 b3>b2"},
			"its companion stays":        {"b2", "a3", "a2 b2", "a3>a2"},
			"its companion is unset":     {"a2 b", "a2", "", "a2>a3"},
			"a blocked replacement":      {"a2 b2", "a2 a3", "", ""},
			"a tag that switches alone":  {"c1:x d1:x", "c1", "", "c1>c2"},
			"the site does not serve it": {"a1 b1", "a3", "a2 b2", ""},
		} {
			l := f.play(script)
			l.addPin(admin.SitePin{Repo: l.folder + "*", Tag: "x"})
			class := l.addSite(l.serve(row.served))
			var planned []recall.Move
			for image := range strings.FieldsSeq(row.planned) {
				planned = append(planned, recall.Move{Tag: recall.Tag{Repo: l.folder + image[:1], Name: "stable"}, To: l.findDigest(image)})
			}

			var moves []string
			for _, move := range listMovesPastPause(class, l.markBlocked(row.blocked), planned) {
				moves = append(moves, l.images[move.From]+">"+l.images[move.To])
			}

			if got := strings.Join(moves, " "); got != row.want {
				l.Errorf("%s: the paused site moves %q, want %q", name, got, row.want)
			}
		}
	})
}

func TestASiteServesTheImagesOfItsListedAndLeavingTags(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		l := f.play("a0 a1 a2")
		class := l.addSite(func(r *sitelist.Report) {
			r.Leaving = []sitelist.LeavingTag{{Name: sitelist.Name{Repo: l.folder + "a", Tag: "old"}, Digest: l.findDigest("a0")}}
		})
		for image, want := range map[string]bool{"a0": true, "a1": false, "a2": true} {
			if got := servesAny(class, l.markBlocked(image)); got != want {
				l.Errorf("the site serves %s: %t, want %t", image, got, want)
			}
		}
	})
}

func TestARecallMovesTheTagsWithAWayBackAndTheirCompanions(t *testing.T) {
	t.Parallel()
	change := &admin.BlockChange{Tags: []admin.BrokenImage{
		{Repository: "a", Tag: "stable", Digest: "a2", LastComplete: "a1"},
		{Repository: "a", Tag: "v2", Digest: "a2"},
	}}
	change.Together = []admin.Rollback{{Repository: "b", Tag: "stable", From: "b2", To: "b1"}}

	want := []recall.Move{
		{Tag: recall.Tag{Repo: "a", Name: "stable"}, From: "a2", To: "a1"},
		{Tag: recall.Tag{Repo: "b", Name: "stable"}, From: "b2", To: "b1"},
	}
	if got := listRecallMoves(change); !slices.Equal(got, want) {
		t.Errorf("the moves are %+v, want %+v", got, want)
	}
}

func TestARecallWarnsOnceOfWhatItsGroupPasses(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		l := f.play("a1+b1 a2+b2+c1")
		var moves []recall.Move
		for _, repo := range []string{"a", "b"} {
			moves = append(moves, recall.Move{Tag: recall.Tag{Repo: l.folder + repo, Name: "stable"}, To: l.findDigest(repo + "1")})
		}

		l.must(l.read(newAuditor(), func(r *reader) error {
			warnings, err := r.warnOfRecallOmissions(moves)
			if len(warnings) != 1 || !strings.Contains(warnings[0], "c:stable") {
				l.Errorf("the warnings are %q, want one that names c:stable", warnings)
			}
			return err
		}))
	})
}
