package edge

import (
	"context"
	"maps"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
)

func TestAGroupIsRecalledOnlyIfItReplacesABlockedImage(t *testing.T) {
	runStateRows(t, map[string]stateRow{
		"a rollback":                       {"a:v=bad b:v=2", "a:v=1,g b:v=1,h", "group g"},
		"a tag without a group":            {"a:v=bad", "a:v=1 a:w=1", "a:v"},
		"a blocked replacement":            {"a:v=bad", "a:v=worse", ""},
		"a skipped image":                  {"a:v=,skipped=bad", "a:v=1", "a:v"},
		"its block was lifted":             {"a:v=,skipped=1", "a:v=1", ""},
		"a retired tag":                    {"a:v=bad,followed=bad,retired", "a:v=1", ""},
		"it was retired for another image": {"a:v=bad,followed=worse,retired", "a:v=1", "a:v"},
		"it was only replaced":             {"a:v=bad,followed=bad", "a:v=1", "a:v"},
		"a replacement under another tag":  {"a:v=bad", "a:v=bad,replaced a:w=1", "a:w"},
	}, func(s *siteState) []string {
		isRecalled := s.applier.findRecalledGroups(t.Context(), s.ledger, stateScope, s.check)
		return slices.DeleteFunc(slices.Collect(maps.Keys(isRecalled)), func(key string) bool { return !isRecalled[key] })
	})
}

func TestNothingIsRecalledOnceAllBlocksAreLifted(t *testing.T) {
	t.Parallel()
	s := newSiteState("a:v=,skipped=bad", "a:v=1")
	s.scope.List.Directives.Blocks = nil

	if got := s.applier.findRecalledGroups(t.Context(), s.ledger, stateScope, s.applier.newScopeCheck(s.scope)); len(got) > 0 {
		t.Errorf("the recalled groups are %v, want none", got)
	}
}

func TestOpenRecallsAndTheirReplacements(t *testing.T) {
	runStateRows(t, map[string]stateRow{
		"no mark":                         {"a:v=bad", "a:v=bad a:w=1", ""},
		"replaced":                        {"a:v=bad", "a:v=bad,g,replaced b:v=1,g c:v=1,h d:v=1", "a:v>b:v"},
		"never served":                    {"", "a:v=bad,g,replaced b:v=1,g", ""},
		"a good image is served":          {"a:v=1,followed=worse", "a:v=bad,g,replaced b:v=1,g", ""},
		"followed":                        {"a:v=bad,followed=bad", "a:v=bad,g,replaced b:v=1,g", ""},
		"followed for another image":      {"a:v=bad,followed=worse", "a:v=bad,g,replaced b:v=1,g", "a:v>b:v"},
		"retired since":                   {"a:v=bad,followed=bad", "a:v=bad,g,retired b:v=1,g", "a:v>b:v"},
		"retired and followed":            {"a:v=bad,followed=bad,retired", "a:v=bad,g,retired b:v=1,g", ""},
		"another version":                 {"a:v=bad b:v=1", "a:v=bad,g,blocked a:w=1,g b:v=1", "a:v>a:w"},
		"it is in another group":          {"a:v=bad", "a:v=bad,g,blocked a:w=1,h", ""},
		"it is in another repository":     {"a:v=bad", "a:v=bad,g,blocked b:w=1,g", ""},
		"it is a signature":               {"a:v=bad", "a:v=bad,g,blocked a:sig=2,g", ""},
		"a good version is served":        {"a:v=bad a:w=1", "a:v=bad,g,blocked a:w=1,g", ""},
		"fallbacks outside the group":     {"a:v=bad c:v=1", "a:v=bad,g,replaced b:v=1,fallback c:v=2,fallback d:v=1,h,fallback", "a:v>b:v"},
		"new tags of the repository":      {"a:v=bad a:x=1", "a:v=bad,replaced a:w=1 a:x=2 b:v=1", "a:v>a:w"},
		"unlisted":                        {"a:v=bad,g", "b:v=1,g a:w=1", "a:v>b:v"},
		"unlisted and good":               {"a:v=1,g,followed=worse", "b:v=1,g", ""},
		"unlisted and followed":           {"a:v=bad,g,followed=bad", "b:v=1,g", ""},
		"unlisted beside a good tag":      {"a:v=bad,g a:w=1", "a:w=1,g", ""},
		"a fallback beside a good tag":    {"a:v=bad,g,fallback a:w=1", "a:w=1,g", "a:v>a:w"},
		"unlisted with its group":         {"a:v=bad,g", "a:w=1,h b:v=1,h", "a:v>a:w"},
		"in its grace period":             {"a:v=bad,grace", "a:w=1", ""},
		"in its grace period, in a group": {"a:v=bad,g,grace", "b:v=1,g", "a:v>b:v"},
	}, func(s *siteState) (words []string) {
		for _, r := range s.applier.listOpenRecalls(t.Context(), s.ledger, stateScope, s.check) {
			word := r.name.String()
			for _, image := range r.replacements {
				word += ">" + image.Name().String()
			}
			words = append(words, word)
		}
		return words
	})
}

func hasFollowedRecall(tag *ownedTag) bool { return tag.Followed.Blocked != "" }

func TestARecallEndsOnceItsReplacementsCanBePulled(t *testing.T) {
	const replaced = "a:v=bad,g,replaced "
	runStateRows(t, map[string]stateRow{
		"all are served":             {"a:v=bad,g b:v=1", replaced + "b:v=1,g", "a:v"},
		"one has not switched":       {"a:v=bad,g b:v=1 c:v=2", replaced + "b:v=1,g c:v=1,g", ""},
		"one lacks a blob":           {"a:v=bad,g b:v=partial", replaced + "b:v=partial,g", ""},
		"the rollback is pending":    {"a:v=bad,g b:v=2,g b:@=1,g", replaced + "b:@=1,g,fallback", ""},
		"an unlisted tag":            {"a:v=bad a:w=1 b:v=bad,fallback b:w=1", "a:w=1 b:w=1", "b:v"},
		"a good tag was superseded":  {"a:v=2,g b:v=1,g", "b:v=1,g c:v=bad,g,blocked", "a:v"},
		"its group has not switched": {"a:v=2,g b:v=2,g c:v=1,g", "b:v=1,g c:v=1,g", ""},
		"its group is all blocked":   {"a:v=2,g b:v=bad,g", "b:v=bad,g,blocked", ""},
		"it has no group":            {"a:v=2 b:v=1", "b:v=1", ""},
		"it awaits its rollback":     {"a:v=2,g a:@=1,g", "a:@=1,g,fallback", ""},
	}, func(s *siteState) []string {
		if _, err := s.applier.acceptWithRecalls(t.Context(), s.ledger, s.scope.List, ApplyOptions{Scope: stateScope}, time.Time{}); err != nil {
			t.Error(err)
		}
		return s.listTags(hasFollowedRecall)
	})
}

func TestARetiredTagStaysRetiredWhenItLeavesTheList(t *testing.T) {
	t.Parallel()
	s := newSiteState("a:v=bad,g,followed=bad,retired b:v=1,g", "b:v=1,g")
	s.applier.closeRecalls(t.Context(), s.ledger, []recall{{name: parseName("forgotten:v")}})
	s.applier.recordSupersededTags(s.ledger, stateScope)
	if !s.ledger.Tags["a:v"].Followed.IsRetired {
		t.Error("the tag is no longer retired")
	}
}

func TestOnlyATagWithAnUnfinishedRecallAwaitsItsReplacement(t *testing.T) {
	runStateRows(t, map[string]stateRow{
		"unfinished": {"a:v=bad,g b:v=2,g c:v=1", "b:v=1,g", "a:v"},
		"finished":   {"a:v=bad,g b:v=1,g", "b:v=1,g", ""},
	}, func(s *siteState) []string {
		p, _ := s.newPass()
		p.markRecalledGroups(t.Context(), nil)
		return slices.DeleteFunc(slices.Collect(maps.Keys(s.ledger.Tags)), func(name string) bool {
			return !p.awaitsReplacement(t.Context(), parseName(name))
		})
	})
}

func TestAGroupAwaitsARollbackWhileItsFallbackHasNoName(t *testing.T) {
	runStateRows(t, map[string]stateRow{
		"only by its digest":         {"a:v=2,g a:@=1,g", "a:@=1,g,fallback", "group=g"},
		"no fallback":                {"a:v=2,g", "a:@=1,g", ""},
		"different groups":           {"a:v=2,g", "a:@=1,h,fallback", ""},
		"no group":                   {"a:v=2", "a:@=1,fallback", ""},
		"different repositories":     {"b:v=2,g", "a:@=1,g,fallback", ""},
		"the group has only digests": {"a:@=2,g", "a:@=1,g,fallback", ""},
		"the named tag is unset":     {"a:v=,g", "a:@=1,g,fallback", ""},
		"the site names it":          {"a:v=1,g", "a:@=1,g,fallback", ""},
		"the list names it":          {"a:v=2,g", "a:@=1,g,fallback a:v=1,g", ""},
	}, func(s *siteState) (words []string) {
		for _, group := range []string{"", "g", "h"} {
			if s.ledger.awaitsRollback(stateScope, group) {
				words = append(words, "group="+group)
			}
		}
		return words
	})
}

func TestAnUnsetTagRemembersTheBlockedImageOfItsRelease(t *testing.T) {
	runStateRows(t, map[string]stateRow{
		"unset, set and unknown": {"a:v= b:v=1", "a:v=bad,blocked b:v=bad,blocked c:v=bad,blocked", "a:v"},
		"after the rollback":     {"a:v=,g", "a:v=bad,g,replaced", ""},
		"before the rollback":    {"a:v=,g b:v=2,g", "a:v=bad,g,replaced b:@=1,g,fallback", "a:v"},
	}, func(s *siteState) []string {
		_, g := s.newPass()
		s.ledger.recordSkipped(g)
		return s.listTags(func(tag *ownedTag) bool { return tag.Skipped == digestOf("bad") })
	})
}

func TestAHeldGroupMovesOnlyAsAWholeToGoodImages(t *testing.T) {
	runStateRows(t, map[string]stateRow{
		"one of two groups":        {"a:v=bad b:v=2 c:v=2", "a:v=1,g b:v=1,g c:v=1,h", "a:v b:v group g"},
		"to a blocked image":       {"a:v=bad b:v=2", "a:v=1,g b:v=worse,g,blocked", ""},
		"to a replaced image":      {"a:v=bad b:v=2", "a:v=1,g b:v=worse,g,replaced", "a:v b:v group g"},
		"a blocked tag that stays": {"a:v=bad b:v=worse", "a:v=1,g b:v=worse,g,blocked", "a:v group g"},
	}, func(s *siteState) []string {
		s.scope.Hold = holdCentre
		s.applier.releaseRecalledGroups(t.Context(), s.ledger, ApplyOptions{Scope: stateScope}, time.Time{})
		return append(s.listTags(func(tag *ownedTag) bool { return tag.Wanted != "" && tag.Scope == stateScope }), s.scope.RecalledGroups...)
	})
}

func TestARecallThatCannotSwitchPassesNoLimit(t *testing.T) {
	runStateRows(t, map[string]stateRow{
		"good images":         {"a:v=bad", "a:v=1,g b:v=bad,g,blocked c:v=bad,h,blocked", "b:v recalled"},
		"blocked by the site": {"a:v=bad", "a:v=1,g a:w=2,g", ""},
	}, func(s *siteState) (words []string) {
		s.applier.cfg.Blocks = &fakeBlocks{blocked: digestOf("2")}
		p, g := s.newPass()
		g.marked = nil
		p.markRecalledGroups(t.Context(), map[string]*group{"group g": g})
		for _, image := range g.marked {
			words = append(words, image.Name().String())
		}
		if g.isRecalled {
			words = append(words, "recalled")
		}
		return words
	})
}

// recordingCatalog passes the calls of SetTags on, and keeps their targets.
type recordingCatalog struct {
	Catalog
	written [][]metadata.TagTarget
}

func (c *recordingCatalog) SetTags(ctx context.Context, targets []metadata.TagTarget) error {
	c.written = append(c.written, targets)
	return c.Catalog.SetTags(ctx, targets)
}

func TestASwitchRecordsItsCauseAndTheAgeOfItsFallbacks(t *testing.T) {
	type transactions = [][]metadata.TagTarget
	type row struct {
		list string
		want transactions
	}
	moved := metadata.TagTarget{Repo: "a", Tag: "v", Digest: digestOf("1")}
	recalled := moved
	recalled.Recalled = digestOf("bad")
	added := metadata.TagTarget{Repo: "a", Tag: "x", Digest: digestOf("1")}
	backdated := added
	backdated.Set = time.UnixMilli(1)
	runRows(t, map[string]row{
		"a retired tag":           {"a:v=1,g a:w=bad,g,retired", transactions{{recalled}}},
		"a replaced tag":          {"a:v=1,g a:w=bad,g,replaced", transactions{{moved}}},
		"a new fallback":          {"a:x=1,fallback", transactions{{added}, {backdated}}},
		"a fallback that was set": {"a:v=1,fallback", transactions{{moved}}},
		"a new version":           {"a:x=1", transactions{{added}}},
	}, func(m *testMesh, r row) {
		m.applyInTurn("a:v=2 a:w=bad")
		catalog := &recordingCatalog{Catalog: m.catalog}
		m.cfg.Catalog = catalog
		list, opts := m.copyList("a:v=1 !bad")
		list.Images = parseEntries(r.list)
		list.Hash = list.ComputeHash()
		m.applyList(list, opts)
		if !reflect.DeepEqual(catalog.written, r.want) {
			m.t.Errorf("got %+v, want %+v", catalog.written, r.want)
		}
	})
}

func TestAReleaseAfterARecallHasNoCause(t *testing.T) {
	t.Parallel()
	s := newSiteState("a:v=bad,followed=bad,retired", "a:v=bad,retired b:v=3")
	_, g := s.newPass()
	if cause := s.applier.findRecallCause(g); cause != "" {
		t.Errorf("got the cause %s", cause)
	}
}
