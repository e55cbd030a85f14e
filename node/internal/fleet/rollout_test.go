package fleet

import (
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

func TestRolloutPhases(t *testing.T) {
	m := newTestMesh(t, 0)
	image := m.push("pos/till", "stable", "one", "")
	m.pin(admin.SitePin{Site: "*", Repo: "pos/**"})
	m.addSite("unlisted", "menu/**", "ring=1")
	done := m.addSite("done", "pos/**", "ring=1")
	done.update()
	done.reportComplete(0)
	m.addSite("silent", "pos/**", "ring=2").report(0, sitelist.Report{})
	for name, reason := range map[string]sitelist.Reason{"slow": "", "night": sitelist.ReasonWindow, "full": sitelist.ReasonDiskFull} {
		site := m.addSite(name, "pos/**", "ring=2")
		site.update()
		missing := []sitelist.IncompleteImage{{Repo: "pos/till", Tag: "stable", Digest: image, MissingBytes: 2}}
		site.report(1, sitelist.Report{Current: site.list.Hash, Reason: reason, Incomplete: missing})
	}
	wantPhases := func(want map[admin.RolloutPhase]int) admin.Rollout {
		t.Helper()
		found, err := m.admin.WhereAtSites(t.Context(), "pos/till", "stable", admin.SiteSelector{Site: "*"})
		m.must(err)
		if all := found.Rollout.All; !maps.Equal(all.Phases, want) || all.Sites != found.Sites-found.Unlisted {
			t.Fatalf("got %+v, want %v", found, want)
		}
		return found.Rollout
	}
	got := wantPhases(map[admin.RolloutPhase]int{admin.PhaseServing: 1, admin.PhaseDownloading: 1, admin.PhaseWaiting: 2, admin.PhaseStuck: 1})
	if got.ByLabel[0].Sites != 1 || got.ByLabel[1].Sites != 4 || got.Stragglers[0].Name != "full" || got.Stragglers[3].MissingBytes != 2 {
		t.Errorf("got %+v", got)
	}
	m.skew.Add(int64(time.Hour))
	wantPhases(map[admin.RolloutPhase]int{admin.PhaseServing: 1, admin.PhaseUnreachable: 4})
}

func TestRolloutOfManySitesIsSmall(t *testing.T) {
	tally := newRolloutTally()
	for i := range 10_000 {
		labels := []string{fmt.Sprint("id=", i), fmt.Sprint("ring=", i%3)}
		tally.addStraggler(labels, admin.Straggler{Name: fmt.Sprint("shop-", i), Phase: admin.PhaseDownloading})
	}
	tally.addStraggler(nil, admin.Straggler{Name: "last", Phase: admin.PhaseStuck})
	got := tally.summarize()
	if got.All.Sites != 10_001 || len(got.ByLabel) != 3 || got.OmittedKeys != 1 || got.Stragglers[0].Name != "last" {
		t.Errorf("got %.1000s", toJSON(got))
	}
	if size := len(toJSON(got)); size > 2000 {
		t.Errorf("the rollout has %d bytes", size)
	}
}
