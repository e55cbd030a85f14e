package edge

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func blockImage(bad testImage) *sitelist.Directives {
	return &sitelist.Directives{Hash: "0123456789abcdef", Blocks: []sitelist.Block{{Digest: bad.Digest, Reason: "bad"}}}
}

// followText publishes entries of the form REPO:TAG=IMAGE[/MARK], and waits for the pass. Those of the repository "solo" have no group.
// The marks "fallback" and "overflow" stand for a fallback inside and outside its group, and the tag @ for that of a pinned digest.
func (s *testSite) followText(text string, change func(*sitelist.List)) {
	s.t.Helper()
	var images []sitelist.Image
	for field := range strings.FieldsSeq(text) {
		name, target, _ := strings.Cut(field, "=")
		content, mark, _ := strings.Cut(target, "/")
		image := newImage(content)
		s.images.Store(image.Digest, image)
		entry := image.as(strings.Replace(name, "@", sitelist.DigestTag(image.Digest), 1))
		if mark == "fallback" || mark == "overflow" {
			entry.FallbackTime = 1
		} else {
			entry.Referrers = mark
		}
		if entry.Repo != "solo" && mark != "overflow" {
			entry.Group = "release"
		}
		images = append(images, entry)
	}
	list := s.newList(images...)
	change(&list)
	list.Settings.Rate = int64(list.Index) << 20 // the fake centre answers only if the hash differs
	list.Hash = list.ComputeHash()
	s.locked(func() { s.list = list })
	s.await("the pass for "+text, func() bool {
		s.site.mu.Lock()
		f := s.site.follower
		s.site.mu.Unlock()
		if f == nil {
			return false
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		return f.running == nil && f.outcomeHash == list.Hash && !slices.ContainsFunc(f.outcome.Incomplete, isUntried)
	})
}

// isUntried reports whether the pass was interrupted, or ran between the arrival of the first list and the record of that contact.
func isUntried(tag IncompleteTag) bool {
	return tag.Message == "" || tag.Message == errNoContact.Error()
}

func TestARecallPassesEachRestrictionOnce(t *testing.T) {
	t.Parallel()
	restrictions := map[string]func(*sitelist.List){
		"window": func(l *sitelist.List) { l.Settings.Window = "22:00-23:00" },
		"budget": func(l *sitelist.List) { l.Settings.Budget = blobCost / 2 },
		"pause":  func(l *sitelist.List) { l.Settings = l.Settings.WithPause() },
		"hold":   func(l *sitelist.List) { l.Centre = "restored/2" },
	}
	all := slices.Sorted(maps.Keys(restrictions))
	type step struct{ list, served string }
	for _, c := range []struct {
		name   string
		under  []string
		before string // the list from before the restriction and the block
		steps  []step
	}{
		{"rollback", all, "till:s=bad pay:s=2 solo:s=2", []step{
			{"till:s=bad/blocked pay:s=2 solo:s=3", "pay:s=2"},
			{"till:s=1 pay:s=1 solo:s=3", "till:s=1 pay:s=1 solo:s=2"},
			{"till:s=4 pay:s=4 solo:s=3", "till:s=1 pay:s=1"},
		}},
		{"fix in two pushes", []string{"pause"}, "till:s=bad pay:s=2", []step{
			{"till:s=bad/blocked pay:s=3", "pay:s=2"},
			{"till:s=3 pay:s=3", "till:s=3 pay:s=3"},
		}},
		{"new tag", all, "till:s=2 menu:s=bad", []step{
			{"till:s=3 menu:s=bad/blocked", "till:s=2"},
			{"till:s=1 menu:s=bad/retired", "till:s=1"},
			{"till:s=4 menu:s=bad/retired", "till:s=1"},
			{"till:s=5 menu:s=5", "till:s=1 menu:s=bad"},
		}},
		{"new tag that was never served", []string{"pause"}, "till:s=1", []step{
			{"till:s=2 menu:s=bad/blocked", "till:s=1"},
			{"till:s=1 menu:s=bad/retired", "till:s=1"},
			{"till:s=3 menu:s=3", "till:s=1 menu:s="},
		}},
		{"site from before the rollback", []string{"pause"}, "till:s=2 menu:s=bad/blocked", []step{
			{"till:s=1 menu:s=bad/retired", "till:s=1"},
			{"till:s=3 menu:s=3", "till:s=1"},
		}},
		{"site from after the rollback", []string{"pause"}, "till:s=1 menu:s=bad/retired", []step{{"till:s=3 menu:s=3", "till:s=1"}}},
		{"earlier version", all, "till:v2=bad pay:s=2", []step{
			{"till:v2=bad/replaced till:v1=1 pay:s=1", "till:v1=1 pay:s=1"},
			{"till:v2=bad/replaced till:v3=3 pay:s=3", "till:v3= pay:s=1"},
			{"till:v4=4 pay:s=4", "till:v4= pay:s=1"},
		}},
		{"earlier version without a group", []string{"window"}, "solo:v2=bad solo:dev=2", []step{
			{"solo:v2=bad/replaced solo:v1=1 solo:dev=3", "solo:v1=1 solo:dev=2"},
			{"solo:v2=bad/replaced solo:v3=4 solo:dev=3", "solo:v3="},
		}},
		{"returned version that is blocked too", all, "till:v2=2/replaced till:v1=bad pay:s=1", []step{
			{"till:v2=2/replaced till:v0=0 pay:s=0", "till:v0=0 pay:s=0"},
		}},
		{"returned version beside a good tag", []string{"window"}, "till:v2=2/replaced pay:v2=2 pay:v1=bad/fallback", []step{
			{"till:v2=2/replaced pay:v2=2 pay:v0=0/fallback", "pay:v0=0"},
		}},
		{"list between a block and its rollback", []string{"pause"}, "till:s=2 till:@=2 menu:s=bad", []step{
			{"till:@=1/fallback", "till:s=2"},
			{"till:@=1/fallback till:s=1/fallback", "till:s=1"},
			{"till:@=3 till:s=3", "till:s=1"},
		}},
		{"first list before a rollback", []string{"window", "pause"}, "till:s=2 till:@=1/fallback menu:s=bad/replaced", []step{
			{"till:s=3 menu:s=3", "till:s=3"},
			{"till:s=4 menu:s=4", "till:s=3"},
		}},
		{"old version", []string{"window", "pause"}, "till:v1=bad till:v2=2 till:s=2", []step{
			{"till:v1=bad/blocked till:v2=2 till:v3=3 till:s=3", "till:v3= till:s=2"},
			{"till:v2=2 till:v3=3 till:s=3", "till:v3= till:s=2"},
		}},
		{"earlier version outside a full group", []string{"window"}, "till:v2=bad pay:v2=2", []step{
			{"till:v2=bad/replaced pay:v2=2 till:v1=1/overflow pay:v1=0/overflow solo:v3=3", "till:v1=1 pay:v1=0 solo:v3="},
		}},
		{"other version under a pattern", []string{"window"}, "till:v2=bad pay:v2=2", []step{
			{"till:v2=bad/blocked pay:v2=2", "pay:v2=2"},
			{"till:v2=bad/blocked pay:v2=2 till:v1=1 pay:v1=1", "till:v1=1 pay:v1=1"},
			{"till:v2=bad/blocked pay:v2=2 till:v3=3 pay:v3=3", "till:v3= pay:v3="},
		}},
		{"new tag that has left the list", all, "till:s=2 menu:s=bad", []step{
			{"till:s=1", "till:s=1"},
			{"till:s=3", "till:s=1"},
		}},
		{"unlisted tag beside a blocked one", []string{"window"}, "solo:a=bad", []step{{"solo:b=bad/blocked", "solo:a="}}},
		{"version that has left the list", []string{"window", "pause"}, "till:v2=bad pay:s=2", []step{
			{"till:v3=3 pay:s=3", "till:v3=3 pay:s=3"},
			{"till:v4=4 pay:s=4", "till:v4= pay:s=3"},
		}},
	} {
		for _, restriction := range c.under {
			t.Run(c.name+"/"+restriction, func(t *testing.T) {
				t.Parallel()
				simnet.Run(t, func(t *testing.T) {
					s := newTestSite(t)
					s.start()
					s.followText(c.before, func(*sitelist.List) {})
					for _, step := range c.steps {
						t.Log(step.list)
						s.followText(step.list, func(l *sitelist.List) {
							l.Directives = blockImage(newImage("bad"))
							restrictions[restriction](l)
						})
						s.expectTags(step.served)
					}
				})
			})
		}
	}
}

func TestTheBlockOfAnUnlistedTagExemptsOnlyItsRelease(t *testing.T) {
	t.Parallel()
	for between, served := range map[string]string{"till:s=2": "till:s=2", "till:s=3": "till:s=4"} {
		t.Run(between, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				restrict := func(l *sitelist.List) {
					l.Settings.Window = "22:00-23:00"
					l.Grace = &sitelist.Grace{Period: time.Hour}
				}
				s := newTestSite(t)
				s.start()
				s.followText("till:s=2 menu:s=bad", func(*sitelist.List) {})
				s.followText(between, restrict)
				s.followText("till:s=4", func(l *sitelist.List) {
					restrict(l)
					l.Directives = blockImage(newImage("bad"))
				})
				s.expectTags(served)
			})
		})
	}
}

// expectTags is expectTag for each REPO:TAG=[IMAGE].
func (m *testMesh) expectTags(text string) {
	m.t.Helper()
	for field := range strings.FieldsSeq(text) {
		var want testImage
		name, content, _ := strings.Cut(field, "=")
		if content != "" {
			want = newImage(content)
		}
		m.expectTag(name, want)
	}
}

func TestABlockedImageMakesRoomForItsReplacement(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		v1, v2, bad := newImage("v1"), newImage("v2"), newImage("bad")
		m.place("till", bad)
		m.place("pay", v2)
		m.apply(inGroup(bad.as("till:stable"), v2.as("pay:stable"))...)
		list := m.newPausedList(inGroup(v1.as("till:stable"), v1.as("pay:stable"))...)
		list.Directives = blockImage(bad)
		m.applyList(list, ApplyOptions{})
		for _, bytes := range []int64{100 * layerSize, layerSize} {
			_, err := m.MakeRoom(t.Context(), bytes)
			m.must(err)
			m.expectStored("till", bytes > layerSize, bad)
		}
		m.expectTags("pay:stable=v2")
		m.place("till", v1)
		m.place("pay", v1)
		m.applyList(list, ApplyOptions{})
		m.expectTags("till:stable=v1 pay:stable=v1")
	})
}

func TestABlockEndsAGracePeriod(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		good, bad := newImage("good"), newImage("bad")
		m.place("app", good, bad)
		m.apply(bad.as("app:a"), good.as("app:b"))
		list := m.newList(good.as("app:c"))
		list.Grace = &sitelist.Grace{Period: time.Hour}
		m.applyList(list, ApplyOptions{})
		m.expectTags("app:a=bad app:b=good")
		list.Directives = blockImage(bad)
		m.applyList(list, ApplyOptions{})
		m.expectTags("app:a= app:b=good")
	})
}
