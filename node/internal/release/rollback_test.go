package release

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

// rollbackLab plans rollbacks after a script, in a folder whose tags stable switch together.
type rollbackLab struct {
	*fixture
	folder  string
	images  map[digest.Digest]string // their names, such as a1
	states  map[string]string        // by these names
	changes map[string]uint64        // by these names, the number of the last change that has tagged each
	viewer  api.ReleaseViewer        // may not list the repository h
}

// play runs a script in a new folder. a1 pushes that image as a:stable, a1:dev as a:dev, and a1+b1 is a batch. a1=blocked gives
// an image a state, -a deletes a:stable, and 1ms waits.
func (f *fixture) play(script string) *rollbackLab {
	f.repos++
	l := &rollbackLab{
		fixture: f, folder: fmt.Sprint("case", f.repos, "/"), images: map[digest.Digest]string{}, states: map[string]string{}, changes: map[string]uint64{},
		viewer: api.ReleaseViewer{MayList: func(repo string) bool { return repo != "" && path.Base(repo) != "h" }},
	}
	f.InspectImages = l.inspectImages
	l.addPin(admin.SitePin{Repo: l.folder + "*", Tag: "stable", Together: true})
	_, first, err := f.catalog.HistoryAfter(0, 1)
	f.must(err)
	for word := range strings.FieldsSeq(script) {
		l.runWord(word)
	}
	changes, _, err := f.catalog.HistoryAfter(first, 100)
	f.must(err)
	for _, c := range changes {
		l.changes[l.images[c.Digest]] = c.Number
	}
	return l
}

func (l *rollbackLab) addPin(pin admin.SitePin) {
	pin.Site = "*"
	_, err := settings.Update(l.Context(), api.Settings(l.catalog), "", func(p *settings.Plan) error {
		return offer.NewPinTable(nil).Put(p, offer.RowID(pin), pin)
	})
	l.must(err)
}

func (l *rollbackLab) runWord(word string) {
	if pause, err := time.ParseDuration(word); err == nil {
		time.Sleep(pause)
		return
	}
	if image, state, isState := strings.Cut(word, "="); isState {
		l.states[image] = state
		return
	}
	if repo, isDeletion := strings.CutPrefix(word, "-"); isDeletion {
		_, err := l.catalog.DeleteTag(l.Context(), l.folder+repo, "stable")
		l.must(err)
		return
	}
	var batch []metadata.TagTarget
	for part := range strings.SplitSeq(word, "+") {
		image, tag, _ := strings.Cut(part, ":")
		body := fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"manifests":[],"annotations":{"name":%q}}`, oci.TypeIndex, image)
		m, err := oci.ParseManifest(oci.TypeIndex, digest.FromBytes(body), body)
		l.must(err)
		l.images[m.Digest] = image
		put := metadata.Put{Repo: l.folder + image[:1], Tags: []string{cmp.Or(tag, "stable")}, Manifest: m, Body: body}
		if part != word {
			batch = append(batch, metadata.TagTarget{Repo: put.Repo, Tag: put.Tags[0], Digest: m.Digest})
			put.Tags = nil
		}
		l.must(l.catalog.PutManifest(l.Context(), put))
	}
	if len(batch) > 0 {
		l.must(l.catalog.SetTags(l.Context(), batch))
	}
}

func (l *rollbackLab) inspectImages(_ context.Context, images []api.ImageID) (map[api.ImageID]string, error) {
	states := map[api.ImageID]string{}
	for _, image := range images {
		states[image] = l.states[l.images[image.Digest]]
		if states[image] == "unreadable" {
			return nil, errors.New("unreadable")
		}
	}
	return states, nil
}

// expectPlan checks the moves of a plan, or a part of its refusal. After a semicolon, want has a part of a warning.
func (l *rollbackLab) expectPlan(name string, request admin.RollbackRequest, want string) admin.RollbackPlan {
	l.Helper()
	plan, err := l.PlanRollback(l.Context(), l.viewer, request)
	var moves []string
	for _, c := range plan.Changes {
		if now, _ := l.catalog.TagHere(c.Repository, c.Tag); now.Digest != c.From {
			l.Errorf("%s: the tag of %+v names %q", name, c, now.Digest)
		}
		moves = append(moves, l.images[c.From]+">"+l.images[c.To])
	}
	outcome, warning, hasWarning := strings.Cut(want, "; ")
	isPlanned := strings.Join(moves, " ") == outcome && hasWarning == (len(plan.Warnings) > 0) && strings.Contains(fmt.Sprint(plan.Warnings), warning)
	if (err == nil && !isPlanned) || (err != nil && !strings.Contains(err.Error(), outcome)) {
		l.Errorf("%s: got %v, %q, %v; want %s", name, moves, plan.Warnings, err, want)
	}
	return plan
}

func runWithFixture(t *testing.T, test func(*fixture)) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) { test(newFixture(t, 0)) })
}

func TestARollbackChoosesTheNewestReleaseThatCanBePulled(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		const three = "a1+b1 a2+b2 a3+b3 "
		for name, row := range map[string]struct{ script, tags, want string }{
			"the one before":      {three, "*:stable", "a3>a2 b3>b2"},
			"blocked":             {three + "b2=blocked", "*:stable", "a3>a1 b3>b1; is blocked"},
			"incomplete":          {three + "a2=incomplete", "*:stable", "a3>a1 b3>b1; is incomplete"},
			"deleted":             {"a1 a2 a3 a2=deleted", "*:stable", "a3>a1; flotilla undelete"},
			"unreadable":          {"a1 a2 a3 a2=unreadable", "*:stable", "unreadable"},
			"none is good":        {"a1 a2 a1=blocked", "*:stable", "no earlier release can be restored"},
			"a second rollback":   {three + "a2+b2", "*:stable", "a2>a1 b2>b1"},
			"only taken back":     {"a1 a2 a1", "*:stable", "have no earlier release"},
			"past one taken back": {"a1 a2 a1 a3", "*:stable", "a3>a1; was rolled back"},
			"only a new tag":      {"a1 a2+c1 b1", "*:stable", "a2>a1; differs only by not having"},
			"pushes":              {"a1+b1 a2 b2", "*:stable", "a2>a1 b2>b1; is a guess"},
			"a part of a group":   {"a1+b1 a2", "a:stable", "a2>a1; b:stable, which would not move"},
			"a hidden repository": {"a1+h1 a2+h2", "*:stable", "a2>a1; tags that you may not list"},
			"a deleted tag":       {"a1+b1 1ms a2+b2 -b", "*:stable", "a2>a1; deleted since"},
			"a pattern of tags":   {"a1:dev a2:dev a3:d3 a4 a5", "a:d*", "a2>a1"},
			"no such tag":         {"a1 a2", "a:dev", "no tag that has moved"},
		} {
			l := f.play(row.script)
			repo, tag, _ := strings.Cut(row.tags, ":")
			l.expectPlan(name, admin.RollbackRequest{Repository: l.folder + repo, Tag: tag}, row.want)
		}
	})
}

func TestARollbackNeedsOneGroupOfMovingTags(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		l := f.play("a1 a2 a3:dev a4:dev b1:v1 c1:v1 h1:v1")
		expect := func(repo, tag, want string) {
			l.expectPlan(repo+":"+tag, admin.RollbackRequest{Repository: l.folder + repo, Tag: tag}, want)
		}
		l.expectPlan("no repository", admin.RollbackRequest{Tag: "stable"}, "name the tags")
		for _, repo := range []string{"a", "b", "h"} {
			l.addPin(admin.SitePin{Repo: l.folder + repo, Tag: "v*", Newest: 1})
		}
		expect("*", "", "a2>a1")
		expect("b", "", "by a pin with --newest")
		expect("b", "v1", "by a pin with --newest")
		expect("c", "v1", "have no earlier release")
		expect("h", "", "no tag that has moved")
		l.addPin(admin.SitePin{List: "pods", Names: admin.NameList(l.folder + "c:v1\n")})
		expect("c", "v1", "from the list pods")
		l.addPin(admin.SitePin{Repo: l.folder + "*", Tag: "dev"})
		expect("*", "", "name one group")
		expect("*", "dev", "a4>a3")
	})
}

func TestANamedReleaseMayBeIncompleteButNotBlockedOrDeleted(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		l := f.play("a1 a2")
		request := admin.RollbackRequest{Repository: l.folder + "a", Tag: "stable"}
		preview := l.expectPlan("the preview", request, "a2>a1")
		request.To = preview.To
		l.runWord("a3")
		l.runWord("a2")
		if l.expectPlan("after further moves", request, "a2>a1").Plan == preview.Plan {
			l.Error("an outdated preview confirms the plan")
		}
		for state, want := range map[string]string{
			admin.ImageIncomplete: "a2>a1; is incomplete", admin.ImageBlocked: "is blocked", admin.ImageDeleted: "is deleted", "unreadable": "unreadable",
		} {
			l.states["a1"] = state
			l.expectPlan(state, request, want)
		}
		request.To = "0123456789"
		l.expectPlan("an unknown ID", request, "have no release")
	})
}

func TestOnlyTheLastReleaseCanBeUndone(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		const refused = "it did not move a tag, or one of the tags"
		for name, row := range map[string]struct{ script, change, want string }{
			"a move":                    {"a1 a2 a3", "a3", "a3>a2"},
			"a creation":                {"a1 a2+b1", "b1", refused},
			"a deletion":                {"a1 a2 -a", "", refused},
			"a deleted tag":             {"a1 a2 -a", "a2", refused},
			"a tag that is set anew":    {"a1 -a a2", "a2", refused},
			"the tag has moved on":      {"a1 a2 a3", "a2", refused},
			"its group has moved on":    {"a1+b1 a2+b2 b3", "a2", refused},
			"pushes of a group":         {"a1+b1 a2 b2", "a2", "a2>a1 b2>b1; is a guess"},
			"a batch without a group":   {"a1:x+b1:x+c1:x a2:x+b2:x+c2:x", "b2", "a2>a1 b2>b1 c2>c1"},
			"its batch has a new tag":   {"a1:x a2:x+b1:x", "a2", "a2>a1"},
			"its batch has moved on":    {"a1:x+b1:x a2:x+b2:x b3:x", "a2", refused},
			"unrelated moves":           {"a1:x+b1:x+c1 b2:x a2:x c2", "a2", "a2>a1"},
			"beside the group":          {"a1+b1:x a2 b2:x", "a2", "a2>a1"},
			"a hidden repository":       {"h1 h2", "h2", refused},
			"a hidden companion":        {"a1+h1 a2+h2", "a2", "a2>a1; tags that you may not list"},
			"a blocked target":          {"a1 a2 a1=blocked", "a2", "is blocked"},
			"a target in a lost bucket": {"a1 a2 a1=" + admin.ImageUnavailable, "a2", "flotilla status names the cause"},
			"targets that may return":   {"a1+b1 a2+b2 a1=deleted b1=incomplete", "a2", "a2>a1 b2>b1"},
		} {
			l := f.play(row.script)
			number := l.changes[row.change]
			l.expectPlan(name, admin.RollbackRequest{Change: number}, row.want)
			change, _ := l.findChange(number)
			if offered, err := l.FindUndoable(l.viewer, []metadata.NameChange{change}); err != nil || offered[number] == (row.want == refused) {
				l.Errorf("%s: the history offers to undo %v, %v", name, offered, err)
			}
		}
		l := f.play("a1 a2")
		l.runWord("a3")
		l.runWord("a2")
		l.expectPlan("an earlier move to the current image", admin.RollbackRequest{Change: l.changes["a2"]}, refused)
		l.expectPlan("an unknown change", admin.RollbackRequest{Change: 1 << 30}, refused)
	})
}
