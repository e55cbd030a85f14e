package fleet

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// pullLog collects the calls of Config.NotePull.
type pullLog struct{ repos sync.Map }

func (l *pullLog) note(repo string, _ digest.Digest) { l.repos.Store(repo, nil) }

func (m *testMesh) wantPulled(want ...string) {
	m.Helper()
	var got []string
	for repo := range m.pulls.repos.Range {
		got = append(got, repo.(string))
	}
	m.pulls.repos.Clear()
	slices.Sort(got)
	if !slices.Equal(got, want) {
		m.Fatalf("pulls are noted in %q, want %q", got, want)
	}
}

func (m *testMesh) renewUseAfter(d time.Duration) {
	m.skew.Add(int64(d))
	for _, n := range m.nodes {
		n.RenewUse(m.Context())
	}
}

func newUse(images ...sitelist.UsedImage) sitelist.Use {
	return sitelist.Use{Images: images}.Limit(sitelist.MaxUseBytes)
}

func (s *testSite) sendUse(node int, use sitelist.Use) reply {
	report := sitelist.Report{Instance: "first", Complete: s.list.Hash, Current: s.list.Hash, Use: use}
	return s.m.send(node, "PUT", sitelist.ReportPath, s.credentials(), toJSON(report))
}

func TestUseCountsAsPulls(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const day = 24 * time.Hour
		m := newTestMesh(t, 0)
		use := newUse(
			sitelist.UsedImage{Repo: "pos/runs", Digest: m.push("pos/runs", "", "1", ""), Running: true},
			sitelist.UsedImage{Repo: "pos/served", Digest: m.push("pos/served", "", "2", "")},
			sitelist.UsedImage{Repo: "private", Digest: m.push("private", "", "3", ""), Running: true},
			sitelist.UsedImage{Repo: "pos/absent", Digest: digest.FromString("absent"), Running: true},
		)
		onlyHash := sitelist.Use{Hash: use.Hash}
		shop := m.addSite("shop", "pos/**")
		m.want(shop.sendUse(1, onlyHash), 200, `"wantsUse":true`)
		m.want(shop.sendUse(1, sitelist.Use{Hash: use.Hash, Images: use.Images[1:]}), 400, "do not match their hash")
		m.wantPulled()
		m.want(shop.sendUse(1, use), 204, "")
		m.wantPulled("pos/runs", "pos/served")
		if shown, err := m.admin.Site(t.Context(), "shop"); err != nil || len(shown.Report.Use.Images) != 3 || shown.UseUnknown != "" {
			t.Fatalf("the other node shows %+v, %v", shown, err)
		}

		t.Log("the hash suffices from now on")
		m.skew.Add(int64(day))
		m.want(shop.sendUse(1, onlyHash), 204, "")
		m.renewUseAfter(0)
		m.wantPulled("pos/runs", "pos/served")

		t.Log("a silent site is taken to run its images for a week")
		m.renewUseAfter(6 * day)
		m.wantPulled("pos/runs")
		m.renewUseAfter(2 * day)
		m.wantPulled()

		t.Log("a list that another node has replaced ends")
		m.want(shop.sendUse(1, onlyHash), 204, "")
		m.skew.Add(int64(time.Minute))
		m.want(shop.sendUse(0, newUse()), 204, "")
		m.nodes[0].storeSummaries(t.Context(), 0)
		m.renewUseAfter(day)
		m.wantPulled()
		m.want(shop.sendUse(1, onlyHash), 200, "wantsUse")
	})
}

func TestFindUses(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		old := ImageID{"app", m.push("app", "stable", "old", "")}
		current := ImageID{"app", m.push("app", "stable", "current", "")}
		deleted := ImageID{"tool", digest.FromString("deleted")}
		m.pin(admin.SitePin{Site: "*", Repo: "app"})
		use := newUse(
			sitelist.UsedImage{Repo: "app", Digest: old.Digest, Running: true},
			sitelist.UsedImage{Repo: "tool", Digest: deleted.Digest},
		)
		var many []sitelist.UsedImage
		for i := range 300 {
			many = append(many, sitelist.UsedImage{Repo: strings.Repeat("a", 255), Digest: digest.SHA512.FromString(fmt.Sprint(i))})
		}
		report := func(name, allow string, use sitelist.Use, status int) {
			s := m.addSite(name, allow)
			s.update()
			m.want(s.sendUse(1, use), status, "")
		}
		report("silent", "**", use, 204)
		m.skew.Add(int64(time.Hour))
		report("equal", "app", sitelist.Use{Hash: use.Hash}, 204)
		report("idle", "**", newUse(), 204)
		report("older", "**", sitelist.Use{}, 204)
		report("asked", "**", sitelist.Use{Hash: newUse(many[0]).Hash}, 200)
		report("crowded", "**", newUse(append(many, use.Images[0])...), 204)

		all := admin.SiteSelector{Site: "*"}
		uses, err := m.nodes[0].FindUses(t.Context())
		m.must(err)
		surveyed, err := m.nodes[0].surveySites(t.Context(), surveyRequest{Sites: all})
		m.must(err)
		for image, want := range map[ImageID]string{
			old: "[crowded equal silent]", current: "[asked crowded equal idle older silent]", deleted: "[silent]",
		} {
			var names []string
			for _, s := range uses.listSiteUses(surveyed, image.Repo, []digest.Digest{image.Digest}) {
				names = append(names, s.Name)
				if s.Running != (image == old) || s.Tagged != (image == current) {
					t.Errorf("%v: %+v", image, s)
				}
			}
			if fmt.Sprint(names) != want {
				t.Errorf("%v is at %v, want %s", image, names, want)
			}
		}
		wantUnknown := regexp.MustCompile(`^.{asked .*has not received.*} {crowded .*: 51} {older .*upgrade} {silent it is offline}.$`)
		if !wantUnknown.MatchString(fmt.Sprint(uses.Unknown)) {
			t.Errorf("unknown: %v", uses.Unknown)
		}
		if found, err := m.admin.WhereAtSites(t.Context(), "tool", deleted.Digest.String(), all); found.InUse != 1 || found.UseUnknown != 3 {
			t.Errorf("where: %+v, %v", found, err)
		}
		m.nodes[1].storeSummaries(t.Context(), 0)
		if lines := m.nodes[0].Warnings(); !strings.Contains(fmt.Sprint(lines), "than fit into a report: 1;") {
			t.Errorf("warnings: %q", lines)
		}
	})
}
