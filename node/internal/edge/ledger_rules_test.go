package edge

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
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

func TestWhatASwitchKeepsAndDrops(t *testing.T) {
	t.Parallel()
	now := time.Unix(100, 0).UTC()
	for name, row := range map[string]struct {
		tag, wanted, previous, dropped string
		wasServed                      bool
	}{
		"the first image":               {tag: "a:v=,previous=0", wanted: "2", previous: "0"},
		"the same image":                {tag: "a:v=2,previous=1", wanted: "3", previous: "1"},
		"the next image":                {tag: "a:v=1,previous=0", wanted: "2", previous: "1", dropped: "0", wasServed: true},
		"a rollback":                    {tag: "a:v=3,previous=2", wanted: "2", previous: "3"},
		"a signature":                   {tag: "a:sig=3", wanted: "2", dropped: "3"},
		"a tag of its own digest":       {tag: "a:sig=1", wanted: "2", previous: "1"},
		"a release after a blocked one": {tag: "a:v=bad,previous=1", wanted: "2", previous: "1", dropped: "bad", wasServed: true},
		"a recall":                      {tag: "a:v=bad,previous=2", wanted: "2", dropped: "bad", wasServed: true},
	} {
		l := newSiteState(row.tag, "").ledger
		image, _ := parseEntry(row.tag)
		tag := l.Tags[image.Name().String()]
		tag.Wanted = digestOf(row.wanted)
		tag.Ready.Digest = tag.Wanted
		want := ownedTag{Scope: stateScope, Current: version{Digest: digestOf("2")}, Previous: version{Digest: digestOf(row.previous)}}
		if row.wanted != "2" {
			want.Wanted = tag.Wanted
			want.Ready = tag.Ready
		}
		var wantDropped []droppedImage
		if row.dropped != "" {
			wantDropped = []droppedImage{{imageRef: imageRef{"a", digestOf(row.dropped)}, Since: now, WasServed: row.wasServed}}
		}

		l.setCurrent(image.Name(), want.Current, now)
		l.setCurrent(parseName("forgotten:v"), want.Current, now)

		if *tag != want || !slices.Equal(l.Dropped, wantDropped) {
			t.Errorf("%s: the tag is %+v, and dropped are %+v; want %+v and %+v", name, *tag, l.Dropped, want, wantDropped)
		}
	}
}

func TestTheLedgerKeepsOneRecordOfEachImageThatItStillHas(t *testing.T) {
	t.Parallel()
	ref := func(content string) imageRef { return imageRef{"a", digestOf(content)} }
	droppedAt := func(content string, second int64) droppedImage {
		return droppedImage{imageRef: ref(content), Since: time.Unix(second, 0)}
	}
	l := newSiteState("a:v=2,previous=1", "").ledger
	l.Dropped = []droppedImage{droppedAt("x", 1), droppedAt("1", 2), droppedAt("y", 3), droppedAt("x", 4)}
	l.Deleted = []imageRef{ref("gone"), ref("1"), ref("x")}
	l.Broken = slices.Clone(l.Deleted)

	l.compactDropped()

	wantDropped, want := []droppedImage{droppedAt("y", 3), droppedAt("x", 4)}, []imageRef{ref("1"), ref("x")}
	if !slices.Equal(l.Dropped, wantDropped) || !slices.Equal(l.Deleted, want) || !slices.Equal(l.Broken, want) {
		t.Errorf("dropped are %v, deleted %v, broken %v; want %v, and twice %v", l.Dropped, l.Deleted, l.Broken, wantDropped, want)
	}
}

func TestWhichOfTwoScopesDecidesATag(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		script, scope, want string
		hold                hold
		isOverridden        bool
	}{
		"a newer list of another scope":    {"#5 a:v=2; scope=s #4 a:v=1", "s", "2", "", true},
		"the older one is allowed":         {"#5 a:v=2; scope=s #4 a:v=1 older", "s", "1", "", true},
		"a list of the same age":           {"#5 a:v=2; scope=s #5 a:v=1", "s", "1", "", false},
		"the same image":                   {"#5 a:v=2; scope=s #4 a:v=2", "s", "2", "", false},
		"the site's own list is older":     {"scope=s #5 a:v=2; #4 a:v=1", "", "2", "", true},
		"a bundle of another centre":       {"a:v=1; scope=s c/2 a:v=2", "s", "1", holdCentre, false},
		"that adds a tag":                  {"scope=s c/2 a:v=1", "s", "1", "", false},
		"a newer list without the tag":     {"#5 b:v=2; scope=s #4 a:v=1", "s", "1", "", false},
		"a higher index of another centre": {"c/2 #5 a:v=2; scope=s #4 a:v=1 resumed", "s", "1", "", false},
		"a higher index before a snapshot": {"#5 runs=x5 a:v=2; scope=s #4 runs=x1,y4 a:v=1 resumed", "s", "1", "", false},
	} {
		l, last, _ := acceptInTurn(t, row.script)

		got := l.Tags["a:v"].Current.Digest
		if got != digestOf(row.want) || last.Hold != row.hold || l.isOverridden(row.scope) != row.isOverridden || l.isOverridden("absent") {
			t.Errorf("%s: the tag names %s, the hold is %q, overridden: %t; want the image %s, %q and %t",
				name, got, last.Hold, l.isOverridden(row.scope), row.want, row.hold, row.isOverridden)
		}
	}
}

func TestASiteConfirmsDeletionsOnlyToTheCentreThatItFollows(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		hold  hold
		grace *sitelist.Grace
		want  uint64
	}{
		"its centre":      {"", &sitelist.Grace{DeletedThrough: 7}, 7},
		"another centre":  {holdCentre, &sitelist.Grace{DeletedThrough: 7}, 0},
		"an older centre": {"", nil, 0},
	} {
		s := &scope{Hold: row.hold, DeletedThrough: 3, List: sitelist.List{Grace: row.grace}}

		new(ledger).noteDeletedImages(s)

		if s.DeletedThrough != row.want {
			t.Errorf("%s: the site confirms deletions through %d, want %d", name, s.DeletedThrough, row.want)
		}
	}
}

func TestWhichTagsYieldTheirRoom(t *testing.T) {
	runStateRows(t, map[string]stateRow{
		"in its grace period":            {"a:v=1,grace a:w=2", "a:w=2", "a:v"},
		"before its grace period":        {"a:v=1 a:w=2", "a:w=2", ""},
		"another tag has its image":      {"a:v=1,grace a:w=1", "a:w=1", ""},
		"another tag had its image last": {"a:v=1,grace a:w=2,previous=1", "a:w=2", "a:v"},
		"two with one image":             {"a:u=1,grace a:v=1,grace", "", "a:u a:v"},
		"a spared image":                 {"a:v=spared,grace", "", ""},
		"a blocked tag":                  {"a:v=bad", "a:v=1", "a:v"},
		"a blocked tag of a bundle":      {"o:v=bad", "", ""},
		"a blocked tag awaits its image": {"a:v=bad,wanted=1 a:x=1,grace", "a:v=1", "a:v"},
	}, func(s *siteState) (names []string) {
		s.ledger.Scopes[""] = s.scope
		for key, tag := range s.ledger.Tags {
			if parseName(key).Repo != "o" {
				tag.Scope = ""
			}
		}

		opts := roomOptions{mayDeletePrevious: true, spared: map[imageRef]bool{{"a", digestOf("spared")}: true}}
		for _, name := range s.ledger.listYieldingTags(opts) {
			names = append(names, name.String())
		}
		return names
	})
}

func TestWhatAPauseLetsPass(t *testing.T) {
	runStateRows(t, map[string]stateRow{
		"a move":                   {"a:v=1", "a:v=2", "staged"},
		"a new tag":                {"", "a:v=2", ""},
		"no change":                {"a:v=2", "a:v=2", ""},
		"a signature":              {"a:sig=2", "a:sig=3", ""},
		"a tag of its own digest":  {"a:sig=2", "a:sig=1", "staged"},
		"a move beside a new tag":  {"a:v=1", "a:v=2 a:w=2", "staged"},
		"an immutable tag":         {"a:v=1 b:fixed=1", "a:v=2 b:fixed=2", "denied"},
		"its namesake is not that": {"a:fixed=1", "a:fixed=2", "staged"},
	}, func(s *siteState) []string {
		s.applier.cfg.Immutable = func(repo, tag string) bool { return repo == "b" && tag == "fixed" }
		list := s.scope.List
		list.Settings = list.Settings.WithPause()

		switch err := s.applier.checkPause(list, list.Images...); {
		case err == nil:
			return nil
		case errors.Is(err, errStaged):
			return []string{"staged"}
		case errors.Is(err, oci.ErrDenied):
			return []string{"denied"}
		default:
			return []string{err.Error()}
		}
	})
}

func TestAPreviewBlocksAGroupForAnyOfItsImages(t *testing.T) {
	runStateRows(t, map[string]stateRow{
		"the first": {"", "a:v=bad,g b:v=1,g c:v=1,h", "group g"},
		"the last":  {"", "a:v=1,g b:v=bad,g", "group g"},
	}, func(s *siteState) (keys []string) {
		for key, err := range previewBlocks(t.Context(), s.scope.List.Images, s.check) {
			if oci.IsBlocked(err) {
				keys = append(keys, key)
			}
		}
		return keys
	})
}

func TestATagOfItsOwnDigestIsAnImageAndNoAttachment(t *testing.T) {
	t.Parallel()
	for content, isImage := range map[string]bool{"1": true, "2": false} {
		s := newSiteState("a:sig="+content, "a:w=bad,blocked")
		s.scope.List.Grace.Period = time.Hour
		s.scope.List.Settings = s.scope.List.Settings.WithPause()
		name := parseName(expandSignatureTag("a:sig"))

		for rule, got := range map[string]bool{
			"lacks a replacement":  s.ledger.lacksReplacement(name),
			"has a grace period":   s.ledger.isKeptByGrace(name, time.Time{}),
			"waits for a resume":   s.ledger.isKeptByPause(stateScope, name),
			"is leaving":           len(s.ledger.listLeaving(stateScope)) > 0,
			"is required":          s.ledger.listRequired(false)[imageRef{"a", digestOf(content)}],
			"holds a new centre":   s.ledger.wouldChangeTags(stateScope, s.scope.List),
			"can replace an image": isGoodImageOf(parseEntries("a:sig=" + content)[0], "a"),
			"counts as a tag":      countTags(sitelist.List{Images: parseEntries("a:sig=" + content)})["a"] == 1,
		} {
			if got != isImage {
				t.Errorf("the tag %s with the image %s %s: %t, want %t", name, content, rule, got, isImage)
			}
		}
	}
}

// unreadableMesh fails to compare images.
type unreadableMesh struct{ Copier }

func (unreadableMesh) Diff(context.Context, string, digest.Digest, []v1.Platform) (mirror.ListedDiff, error) {
	return mirror.ListedDiff{}, oci.ErrUnavailable
}

func TestASwitchAsksAboutItsOwnImageAndChecksItLast(t *testing.T) {
	index := newIndex("app")
	arm := index.children[1]
	type row struct {
		damage     func(m *testMesh) (bool, error)
		isSwitched bool
	}
	runRows(t, map[string]row{
		"whole": {func(*testMesh) (bool, error) { return true, nil }, true},
		"a blob has gone": {func(m *testMesh) (bool, error) {
			return m.catalog.UnlinkBlob(m.t.Context(), "a", arm.Blobs[0].Digest)
		}, false},
		"its parts cannot be read": {func(m *testMesh) (bool, error) {
			m.cfg.Mesh = unreadableMesh{m.cfg.Mesh}
			return false, nil
		}, false},
		"one of its platforms has gone": {func(m *testMesh) (bool, error) {
			return m.catalog.DeleteManifest(m.t.Context(), "a", arm.Digest)
		}, false},
	}, func(m *testMesh, r row) {
		m.place("a", index)
		image := index.as("a:v")
		image.Platforms = []string{"linux/amd64", "linux/arm64"}
		var asked []string
		m.cfg.Confirm = func(_ context.Context, repo string, d digest.Digest, filter oci.WalkFilter) error {
			asked = append(asked, fmt.Sprint("confirm ", repo, " ", d == index.Digest, " ", len(filter.Platforms)))
			return nil
		}
		authorize := func(_ context.Context, repo string) error {
			asked = append(asked, "authorize "+repo)
			_, err := r.damage(m)
			return err
		}

		result := m.applyList(m.newList(image), ApplyOptions{Authorize: authorize})

		if want := []string{"confirm a true 2", "authorize a"}; !slices.Equal(asked, want) || (len(result.Switched) > 0) != r.isSwitched {
			m.t.Errorf("the switch asked %q, with the result %+v; want %q, and switched: %t", asked, result, want, r.isSwitched)
		}
		if isComplete := len(result.Incomplete) == 0; isComplete != r.isSwitched {
			m.t.Errorf("the tag is called complete: %t, want %t", isComplete, r.isSwitched)
		}
	})
}

func TestOnlyAListThatWasAppliedInFullIsComplete(t *testing.T) {
	type row struct {
		script, scope string
		isComplete    bool
	}
	runRows(t, map[string]row{
		"all tags":              {"a:v=1; a:v=2", "", true},
		"an image is missing":   {"a:v=1; a:v=absent", "", false},
		"its removals are held": {"a:v=1 b:v=1 c:v=1; a:v=1", "", false},
		"a removal is staged":   {"a:v=1 a:w=1; a:v=1 paused", "", false},
		"a tag is overridden":   {"#5 a:v=2; scope=s #4 a:v=1 a:w=1", "s", false},
	}, func(m *testMesh, r row) {
		m.applyInTurn(r.script)

		s := m.cfg.Ledger.loadOrLast().Scopes[r.scope]
		if got := s.Complete == s.List.Hash; got != r.isComplete {
			m.t.Errorf("after %q the list is complete: %t, want %t", r.script, got, r.isComplete)
		}
	})
}

func TestAnExpiredIndexLeavesThePlatformThatARollbackNeeds(t *testing.T) {
	runRows(t, map[string]testImage{"an index": newIndex("app")}, func(m *testMesh, index testImage) {
		kept, next := index.children[0], newImage("next")
		m.place("a", index, next)
		for _, image := range []testImage{index, kept, next} {
			m.apply(image.as("a:v"))
		}

		m.advance(droppedTTL)
		m.apply(next.as("a:v"))

		m.expectStored("a", false, index.children[1])
		m.expectStored("a", true, kept)
	})
}

func TestMakingRoomPurgesAgainOnlyForBytesThatWereSpared(t *testing.T) {
	type row struct {
		freed   []int64 // by each purge
		isFreed bool
		script  string
	}
	const withDropped = "a:v=1; a:v=2; a:v=3"
	runRows(t, map[string]row{
		"garbage suffices":                {[]int64{layerSize}, true, withDropped},
		"an image goes":                   {[]int64{0, layerSize}, true, withDropped},
		"its blob is spared":              {[]int64{0, layerSize - 1, 1}, true, withDropped},
		"only some garbage":               {[]int64{1}, true, "a:v=1"},
		"nothing can go":                  {[]int64{0}, false, "a:v=1"},
		"a tag has no previous image":     {[]int64{0}, false, "a:v=1; a:v=absent"},
		"another repository has its blob": {[]int64{0, 0}, false, "a:v=1 b:v=1; a:w=2 b:v=1"},
	}, func(m *testMesh, r row) {
		m.applyInTurn(r.script)
		purges := 0
		start := time.Now()
		m.cfg.Purge = func(context.Context) int64 {
			purges++
			if waited := time.Since(start); purges == 3 && waited < purgeRetryDelay {
				m.t.Errorf("the purge is repeated after %v, while it still spares the blob; want %v", waited, purgeRetryDelay)
			}
			return r.freed[min(purges, len(r.freed))-1]
		}

		isFreed, err := m.MakeRoom(m.t.Context(), layerSize)

		if isFreed != r.isFreed || purges != len(r.freed) || err != nil {
			m.t.Errorf("room was made: %t, %v, with %d purges; want %t with %d", isFreed, err, purges, r.isFreed, len(r.freed))
		}
	})
}

func TestARefusedDeletionAdvisesByWhoBroughtTheTag(t *testing.T) {
	type row struct {
		script    string
		hasCentre bool
		want      [2]bool // the advice for a site, and that for bundles
	}
	runRows(t, map[string]row{
		"the centre":               {"a:v=1", true, [2]bool{true, false}},
		"a bundle":                 {"a:v=1 bundle", false, [2]bool{false, true}},
		"a bundle before any poll": {"scope=s a:v=1 bundle", true, [2]bool{false, true}},
		"both":                     {"a:v=1; scope=s b:v=1 bundle", true, [2]bool{true, true}},
	}, func(m *testMesh, r row) {
		m.applyInTurn(r.script)

		p, err := m.cfg.Ledger.ProtectFromClient(deletion.Protection{}, r.hasCentre, false)

		m.must(err)
		if got := [2]bool{strings.Contains(p.ListedAdvice, adviceAtSite), strings.Contains(p.ListedAdvice, adviceForBundle)}; got != r.want {
			m.t.Errorf("the advice is %q, want that for a site and that for bundles: %v", p.ListedAdvice, r.want)
		}
	})
}

func TestASupersededPassStartsNoGracePeriod(t *testing.T) {
	runRows(t, map[string]string{"its own list": "", "a later list": "a:v=1 a:w=2 grace"}, func(m *testMesh, later string) {
		m.applyInTurn("a:v=1 grace")
		p := m.preparePass("a:w=2 grace")
		if later != "" {
			m.preparePass(later)
		}
		before := *m.cfg.Ledger.loadOrLast().Tags["a:v"]

		m.must(p.removeAndRecord(m.t.Context(), []sitelist.Name{parseName("a:v")}))

		after := *m.cfg.Ledger.loadOrLast().Tags["a:v"]
		if isUnchanged := reflect.DeepEqual(after, before); isUnchanged != (later != "") {
			m.t.Errorf("the tag was %+v and is %+v, want it changed only by the pass of the newest list", before, after)
		}
	})
}

func TestAHoldDependsOnItsOwnScopeAndOnAResume(t *testing.T) {
	t.Parallel()
	for name, script := range map[string]string{
		"another centre drops a tag of a bundle": "scope=s a:v=1 a:w=2; scope=s c/2 a:v=1",
		"a replaced centre has ended its resume": "#5 a:v=1 resumed; c/2 a:v=2 resumed; #6 a:v=2; #7 a:v=3",
	} {
		if _, last, _ := acceptInTurn(t, script); last.Hold != holdCentre {
			t.Errorf("%s: the hold is %q, want %q", name, last.Hold, holdCentre)
		}
	}
}

func TestAScopeRemembersItsLatestReplacedCentres(t *testing.T) {
	t.Parallel()
	var s scope
	for n := range maxReplacedCentres + 2 {
		s.followCentre(sitelist.List{Centre: fmt.Sprint(n)})
	}

	if len(s.Replaced) != maxReplacedCentres || s.Replaced[0].Centre != "1" {
		t.Errorf("the replaced centres are %v, want the last %d, from 1 on", s.Replaced, maxReplacedCentres)
	}
}

// An image that is dropped at the zero time would expire at once.
func TestAnImageIsDroppedAtTheTimeOfItsRule(t *testing.T) {
	t.Parallel()
	now := time.Unix(100, 0).UTC()
	reading := func(content string) tagReader {
		return func(sitelist.Name) (digest.Digest, error) { return digestOf(content), nil }
	}
	accepting := func(text, served string) func(*ledger) error {
		return func(l *ledger) error {
			list, _ := parseList(text)
			_, err := l.acceptWithDirectives(list, ApplyOptions{Scope: stateScope}, reading(served), now)
			return err
		}
	}
	for name, row := range map[string]struct {
		rule    func(*ledger) error
		dropped string
	}{
		"a switch that was not recorded": {func(l *ledger) error { return l.recordSwitchedTags(reading("2"), now) }, "0"},
		"a client's push is no switch":   {func(l *ledger) error { return l.recordSwitchedTags(reading("pushed"), now) }, ""},
		"a grace period begins": {func(l *ledger) error {
			l.recordRemoval(removal{kept: []keptTag{{Name: parseName("a:v")}}}, now)
			return nil
		}, "2"},
		"a list wants another image":          {accepting("a:v=3", "1"), "2"},
		"a list follows an unrecorded switch": {accepting("a:v=2", "2"), "0"},
		"a list blocks the previous image":    {accepting("a:v=2 !0", "1"), "0"},
	} {
		l := newSiteState("a:v=1,previous=0", "").ledger
		l.Tags["a:v"].Wanted = digestOf("2")

		err := row.rule(l)

		var want []droppedImage
		if row.dropped != "" {
			want = []droppedImage{{imageRef: imageRef{"a", digestOf(row.dropped)}, Since: now, WasServed: row.dropped == "0"}}
		}
		if !slices.Equal(l.Dropped, want) || err != nil {
			t.Errorf("%s: dropped are %+v, %v; want %+v", name, l.Dropped, err, want)
		}
	}
}

func TestEachScopeRemovesItsOwnTagsByTheRulesOfTheirRepository(t *testing.T) {
	runRows(t, map[string]string{"the site's own": "", "a bundle's": "scope=s "}, func(m *testMesh, scope string) {
		verify := func(repo string) {
			if repo != "a" {
				m.t.Errorf("a rule is asked about the repository %q, want a", repo)
			}
		}
		m.cfg.Immutable = func(repo, _ string) bool {
			verify(repo)
			return false
		}
		m.cfg.CheckFromCentre = func(repo string) error {
			verify(repo)
			return nil
		}

		m.applyInTurn("scope=other a:x=1; " + scope + "a:v=1 a:w=1; " + scope + "a:v=2")

		m.expectTags("a:v=2 a:w= a:x=1")
	})
}

func TestATagStaysWhileItsRecallIsOpenButNotForAPauseWithoutAnImage(t *testing.T) {
	t.Parallel()
	s := newSiteState("a:v=bad,g b:v=2,g c:v=", "b:v=1,g")
	p, _ := s.newPass()
	p.markRecalledGroups(t.Context(), nil)

	done, err := p.removeOrKeep(t.Context(), []sitelist.Name{parseName("a:v")})
	if len(done.kept)+len(done.forgotten) > 0 || err != nil {
		t.Errorf("the removal of a tag with an open recall gives %+v, %v; want it left alone", done, err)
	}

	s.scope.List.Settings = s.scope.List.Settings.WithPause()
	if s.ledger.isKeptByPause(stateScope, parseName("c:v")) {
		t.Error("a pause keeps a tag that was never set, want it forgotten")
	}

	s.scope.List.Grace.Period = time.Hour
	if s.ledger.isKeptByGrace(parseName("c:v"), time.Time{}) {
		t.Error("a tag that was never set has a grace period, want it forgotten")
	}
}

func TestAnExpiredIndexLeavesAPlatformThatWasDroppedLater(t *testing.T) {
	runRows(t, map[string]testImage{"an index": newIndex("app")}, func(m *testMesh, index testImage) {
		kept, first, second := index.children[0], newImage("first"), newImage("second")
		m.place("a", index, first, second)

		for _, dropped := range []testImage{index, kept} {
			for _, image := range []testImage{dropped, first, second} {
				m.apply(image.as("a:v"))
			}
			m.advance(droppedTTL / 2)
		}
		m.apply(second.as("a:v"))

		m.expectStored("a", false, index.children[1])
		m.expectStored("a", true, kept)
	})
}

func TestAGracePeriodThatEndsEarlyLeavesAClientsPushAlone(t *testing.T) {
	runRows(t, map[string]string{"a pushed image": "pushed"}, func(m *testMesh, content string) {
		m.applyInTurn("a:v=1 grace; a:w=2 grace")
		m.place("a", newImage(content))
		m.must(m.catalog.SetTags(m.t.Context(), []metadata.TagTarget{{Repo: "a", Tag: "v", Digest: digestOf(content)}}))

		m.must(m.endGrace(m.t.Context(), m.cfg.Ledger.loadOrLast().ledger, parseName("a:v")))

		m.expectTags("a:v=" + content)
	})
}

func TestAForgottenTagLeavesAllItsImagesToPruning(t *testing.T) {
	t.Parallel()
	now := time.Unix(100, 0).UTC()
	l := newSiteState("a:v=2,previous=1,wanted=3", "").ledger

	l.forgetTag(parseName("a:v"), now)

	want := []droppedImage{
		{imageRef: imageRef{"a", digestOf("3")}, Since: now},
		{imageRef: imageRef{"a", digestOf("1")}, Since: now, WasServed: true},
		{imageRef: imageRef{"a", digestOf("2")}, Since: now, WasServed: true},
	}
	if !slices.Equal(l.Dropped, want) {
		t.Errorf("dropped are %+v, want %+v", l.Dropped, want)
	}
}

func TestATagInItsGracePeriodAwaitsNoImage(t *testing.T) {
	t.Parallel()
	l := newSiteState("a:v=1,wanted=2", "").ledger
	tag := l.Tags["a:v"]
	tag.Ready.Digest = tag.Wanted

	l.recordKept([]keptTag{{Name: parseName("forgotten:v")}, {Name: parseName("a:v")}}, time.Unix(100, 0))

	if tag.Wanted != "" || tag.hasHad(digestOf("2")) {
		t.Errorf("the tag is %+v, want no trace of the image that it has awaited", *tag)
	}
}

func TestARecallPastAHoldDropsTheAwaitedImageAtItsTime(t *testing.T) {
	t.Parallel()
	now := time.Unix(100, 0).UTC()
	s := newSiteState("a:v=bad,wanted=2", "")
	list, opts := parseList("scope=s c/2 a:v=1 !bad")

	_, err := s.applier.acceptWithRecalls(t.Context(), s.ledger, list, opts, now)

	if want := []droppedImage{{imageRef: imageRef{"a", digestOf("2")}, Since: now}}; !slices.Equal(s.ledger.Dropped, want) || err != nil {
		t.Errorf("dropped are %+v, %v; want %+v", s.ledger.Dropped, err, want)
	}
}

func TestADeletionWithoutADigestNamesNoImage(t *testing.T) {
	t.Parallel()
	s := newSiteState("a:v=1", "a:v=1")
	s.scope.List.Grace.Deleted = []string{"a"}

	s.ledger.noteDeletedImages(s.scope)

	if len(s.ledger.Deleted) > 0 {
		t.Errorf("the deleted images are %v, want none", s.ledger.Deleted)
	}
}
