package syncs

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

func TestARunStopsWhenItsSyncOrItsUpstreamChanges(t *testing.T) {
	t.Parallel()
	own := syncPrefix + syncKey(testRepo)
	for name, row := range map[string]struct {
		change    settings.Change
		isStopped bool
	}{
		"another setting":         {settings.Change{Key: "other", Value: []byte("{}")}, false},
		"the sync is edited":      {settings.Change{Key: own, Value: []byte(`{"repo":"` + testRepo + `","tags":["v1"]}`)}, true},
		"the sync is removed":     {settings.Change{Key: own}, true},
		"the upstream is offline": {settings.Change{Key: "upstream/docker.io", Value: []byte(`{"host":"docker.io","offline":true}`)}, true},
		"the upstream is removed": {settings.Change{Key: "upstream/docker.io"}, true},
	} {
		st := newTestStore(newMemorySettings())
		_, addErr := st.settings.Change(t.Context(), "", // one transaction gives both the same revision
			settings.Change{Key: own, Value: []byte(`{"repo":"` + testRepo + `"}`)},
			settings.Change{Key: syncPrefix + syncKey("tool"), Value: []byte(`{"repo":"tool"}`)})
		plans, listErr := st.ListOfRepo(testRepo)
		r := &Run{Plan: plans[0], Upstream: st.upstreams.Current().Lookup(testRepo), store: st}
		unchangedErr := r.StopIfChanged()
		_, err := st.settings.Change(t.Context(), "", row.change)
		if err := cmp.Or(addErr, listErr, unchangedErr, err); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			if err := r.StopIfChanged(); (err != nil) != row.isStopped || errors.Is(r.endCause, errRunStopped) != row.isStopped {
				t.Errorf("%s: %v, %v", name, err, r.endCause)
			}
		}
	}
}

func TestASyncProtectsItsOwnTagsAndCopiesTheirSignatures(t *testing.T) {
	t.Parallel()
	st := newTestStore(newMemorySettings())
	mustAdd(t, st, admin.Sync{Repo: "app", Tags: []string{"v*"}})
	isMirrored, isSynced, filterErr := st.TagFilters(st.settings)
	plans, err := st.ListOfRepo("app")
	if err := cmp.Or(filterErr, err); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{ // mirrored, protected, and copied
		"app:v1": "true true true", "app:dev": "true false false", "tool:v1": "true false false", "local/app:v1": "false false false",
		"app:" + oci.ReferrersTag(digest.FromString("")) + ".sig": "true false true",
	} {
		repo, tag, _ := strings.Cut(name, ":")
		isCopied := plans[0].CoversRepo(st.upstreams.Current(), repo) && plans[0].CopiesTag(tag)
		if got := fmt.Sprint(isMirrored(repo), isSynced(repo, tag), isCopied); got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
}

// idleCopier has ended its run during a wait.
type idleCopier struct{ Copier }

func (idleCopier) CurrentWait() (string, bool) { return "waiting for the upstream", true }

func TestOnlyARunThatHasTriedEverythingProvesItsCopies(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		last                outcome
		runErr, tagErr      error
		isCurrent, isProven bool
	}{
		"a success":               {isCurrent: true, isProven: true},
		"a refused tag":           {tagErr: oci.ErrDenied, isProven: true},
		"an unavailable tag":      {tagErr: oci.ErrUnavailable},
		"an abort":                {runErr: oci.ErrDenied, last: outcome{Of: 2}},
		"after a proof":           {runErr: oci.ErrDenied, last: outcome{Of: 2, IsProven: true}, isProven: true},
		"after an outdated proof": {runErr: oci.ErrDenied, last: outcome{Of: 1, IsProven: true}},
	} {
		row.last.Succeeded = atHour(1)
		r := &Run{Plan: &Plan{revision: 2, last: row.last}, Upstream: &upstreams.Upstream{}, copier: idleCopier{}, summarize: error.Error}
		if row.tagErr != nil {
			r.RecordFailure("app", "v1", row.tagErr)
		}
		o := r.finalOutcome(row.runErr)
		if (o.State == admin.SyncCurrent) != row.isCurrent || o.Succeeded.Equal(atHour(1)) == row.isCurrent || o.IsProven != row.isProven || len(o.Failures) != o.Failed {
			t.Errorf("%s: %+v", name, o)
		}
	}
}

func TestAnOutcomeLimitsItsFailuresAndExplainsAnEmptyRun(t *testing.T) {
	t.Parallel()
	r := &Run{Plan: &Plan{}, Upstream: &upstreams.Upstream{Revision: 7}, copier: idleCopier{}, summarize: error.Error}
	for tags, why := range []string{"no tag at the upstream matches", ""} {
		r.UpdateStatus(func(s *admin.SyncStatus) { s.Tags = tags })
		if o := r.finalOutcome(nil); o.Why != why || o.UpstreamRevision != 7 {
			t.Errorf("with %d tags: %+v", tags, o)
		}
	}
	r.RecordFailure("app", "skipped", oci.ErrManifestInvalid)
	for range maxStoredFailures + 1 {
		r.RecordFailure("app", "failed", oci.ErrDenied)
	}
	r.RecordFailure("app", "skipped", oci.ErrManifestInvalid)
	stored := map[string]int{}
	for _, f := range r.finalOutcome(nil).Failures {
		stored[f.Tag]++
	}
	if stored["failed"] != maxStoredFailures || stored["skipped"] != 2 {
		t.Errorf("the outcome has %v", stored)
	}
}
