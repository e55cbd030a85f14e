package syncs

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestATakeOverNeedsASyncThatHasCopiedEverything(t *testing.T) {
	t.Parallel()
	all := admin.Sync{Repo: "docker.io/**"}
	part := admin.Sync{Repo: "docker.io/library/*"}
	for name, row := range map[string]struct {
		syncs      []admin.Sync
		change     func(last *outcome)
		liveBegan  time.Time // of a run that a scheduler lists
		isOffline  bool
		refusal    string
		isUnproven bool // nothing shows up to which time the mesh has the images
	}{
		"everything is copied":     {syncs: []admin.Sync{all, part}},
		"its run is just ending":   {syncs: []admin.Sync{all}, liveBegan: atHour(1)},
		"another run has begun":    {syncs: []admin.Sync{all}, liveBegan: atHour(2), refusal: "is running"},
		"a requested run":          {syncs: []admin.Sync{all}, change: func(o *outcome) { o.RequestOf = o.Of }, refusal: "requested run"},
		"an obsolete request":      {syncs: []admin.Sync{all}, change: func(o *outcome) { o.RequestOf = o.Of - 1 }},
		"no sync":                  {refusal: "no sync has copied"},
		"no sync, but offline":     {isOffline: true},
		"a failed run":             {syncs: []admin.Sync{all}, change: func(o *outcome) { o.State = admin.SyncBehind }, refusal: "has not copied", isUnproven: true},
		"a run of other settings":  {syncs: []admin.Sync{all}, change: func(o *outcome) { o.Of-- }, refusal: "has not copied", isUnproven: true},
		"a shadowed repository":    {syncs: []admin.Sync{all}, change: func(o *outcome) { o.Shadowed = 1 }, refusal: "left out"},
		"an empty catalog":         {syncs: []admin.Sync{all}, change: func(o *outcome) { o.Tags = 0 }, refusal: "found no tag"},
		"only some repositories":   {syncs: []admin.Sync{part}, refusal: "only a part of docker.io (docker.io/library/*)"},
		"only one folder":          {syncs: []admin.Sync{{Repo: "docker.io/library/**"}}, refusal: "only a part"},
		"only a part, and offline": {syncs: []admin.Sync{part}, isOffline: true, refusal: "only a part"},
		"only some tags":           {syncs: []admin.Sync{{Repo: all.Repo, Tags: []string{"v*"}}}, refusal: "only a part"},
		"only some platforms":      {syncs: []admin.Sync{{Repo: all.Repo, Platforms: []string{"linux/amd64"}}}, refusal: "only a part"},
	} {
		st := newTestStore(newMemorySettings())
		running := map[string]admin.SyncStatus{}
		for _, s := range row.syncs {
			mustAdd(t, st, s)
			last := outcome{Of: st.settings.Version(), SyncStatus: admin.SyncStatus{State: admin.SyncCurrent, Began: atHour(1), Tags: 1}}
			if row.change != nil {
				row.change(&last)
			}
			if _, err := settings.Update(t.Context(), st.settings, "", func(p *settings.Plan) error { return outcomeTable().Put(p, syncKey(s.Repo), last) }); err != nil {
				t.Fatal(err)
			}
			if !row.liveBegan.IsZero() {
				running[syncKey(s.Repo)] = admin.SyncStatus{Began: row.liveBegan}
			}
		}
		mustAdd(t, st, admin.Sync{Repo: "app"}) // of another upstream
		u := *st.upstreams.Current().ByFolder("docker.io")
		u.Offline = row.isOffline

		err := st.FinishMigration(settings.NewPlan(st.settings), &u, running, false)
		if errors.Is(err, oci.ErrConflict) != (row.refusal != "") || !strings.Contains(fmt.Sprint(err), row.refusal) {
			t.Errorf("%s: the take-over returns %v; want the refusal %q", name, err, row.refusal)
		}

		isForced := err != nil
		result, err := settings.Update(t.Context(), st.settings, "", func(p *settings.Plan) error { return st.FinishMigration(p, &u, running, isForced) })
		left, listErr := st.List(t.Context())
		if cmp.Or(err, listErr) != nil || len(left) != 1 || left[0].Repo != "app" {
			t.Errorf("%s: the take-over leaves the syncs %v: %v, %v; want only app", name, left, err, listErr)
		}
		wantedPart := map[bool]string{false: "after 2020-01-01T01:00:00Z", true: "any image of docker.io"}[row.isUnproven]
		lacksWantedPart := func(warning string) bool { return !strings.Contains(warning, wantedPart) }
		if len(result.Warnings) != len(row.syncs) || slices.ContainsFunc(result.Warnings, lacksWantedPart) {
			t.Errorf("%s: the warnings are %q; want one for each sync, with %q", name, result.Warnings, wantedPart)
		}
	}
}

func TestASyncWithoutAnUpstreamCoversNothingAndHindersNoTakeOver(t *testing.T) {
	t.Parallel()
	st := newTestStore(newMemorySettings())
	mustAdd(t, st, admin.Sync{Repo: "app"})
	if _, err := st.settings.Change(t.Context(), "", settings.Change{Key: "upstream/*"}); err != nil {
		t.Fatal(err)
	}

	covering, listErr := st.ListOfRepo("app")
	deleted, err := st.DeleteAllOf(settings.NewPlan(st.settings), st.upstreams.Current().ByFolder("docker.io"))

	if err := cmp.Or(listErr, err); err != nil || len(covering)+len(deleted) > 0 {
		t.Errorf("%d syncs cover app, and a take-over of docker.io deletes %d, %v; want none", len(covering), len(deleted), err)
	}
}
