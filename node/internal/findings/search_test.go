package findings

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/scanresult"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/running"
)

func TestSearchTerms(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.scan(findingsByImage{f.pushImage("c:1", "c"): {inMusl}, f.pushImage("b:1", "b"): {inSQLAlchemy}, f.pushImage("a:1", "a"): {inGo}})
		for term, want := range map[string]string{
			"":             "c:1 | b:1 | a:1",
			" cve-2099-1 ": "c:1", // trustification/trustification#915
			"CVE-2099":     "",
			"ghsa-AAAA":    "b:1",
			"CVE-2099-2":   "b:1",
			"sqlalchemy":   "b:1", // anchore/anchore-engine#227
			"golang":       "a:1", // project-zot/zot#1998
			".*":           "",
		} {
			f.want(term+": "+formatImages(f.search(term)), term+": "+want)
		}
		for _, bad := range []admin.VulnerabilityQuery{{Search: strings.Repeat("a", 300)}, {After: "a"}} {
			if _, err := f.Search(f.Context(), newAdministrator(), bad); !errors.Is(err, oci.ErrUnsupported) {
				f.Errorf("%+v: %v", bad, err)
			}
		}
	})
}

func TestSearchForAVersion(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		r := f.buildResult(findingsByImage{f.pushImage("a:1", "a"): {0}, f.pushImage("b:1", "b"): {1}, f.pushImage("c:1", "c"): {2}})
		r.Findings = []scanresult.Finding{
			{ID: "A", Package: "lodash", Installed: "4.17.20"}, {ID: "B", Package: "@babel/core", Installed: "7.0.0-RC1"},
			{ID: "C", Package: "golang.org/x/net", Installed: "v0.1.0"},
		}
		f.pushResult(robot, r)
		for term, want := range map[string]string{
			"lodash@4.17.20": "a:1", "lodash@4.17.2": "", "lodash@": "a:1", "lodash@0.1.0": "",
			"@babel/core": "b:1", "@babel/core@7.0.0-RC1": "b:1", "x/net@0.1.0": "c:1", "x/net@v0.1.0": "c:1",
		} {
			f.want(term+": "+formatImages(f.search(term)), term+": "+want)
		}
	})
}

func TestSiteWithAForgottenListMayServeADeletedImage(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		amd := f.pushImage("till", "amd")
		bad := f.pushIndex("till:stable", amd)
		f.scan(findingsByImage{amd: {inMusl}})
		f.must(errors.Join(f.addSite("ship"), f.addSite("current"), f.addSiteWithRights("office", "office/**")))
		f.reportComplete("current")
		forgotten := digest.FromString("a list from before the restart").String()
		for _, site := range []string{"ship", "office"} {
			f.must(f.centre.RecordReport(site, sitelist.Report{Instance: "first", Current: forgotten, Complete: forgotten}))
		}
		f.want(formatImages(f.search("musl")), "till:stable linux/amd64 may be served at ship")
		guest := newAdministrator()
		guest.MaySeeSites = func(string) bool { return false }
		f.want(formatImages(f.searchAs(guest, "musl")), "till:stable linux/amd64")

		f.deleteManifests("till", bad, amd)
		f.want(formatImages(f.search("musl")), "till linux/amd64 may be served at ship")
		f.want(formatImages(f.searchAs(guest, "musl")), "")
		absent := admin.ScanTarget{Repository: "till", Digest: amd, Platform: "linux/amd64", Indexes: []digest.Digest{bad}}
		f.want(fmt.Sprint(f.listTargets().Absent), fmt.Sprint([]admin.ScanTarget{absent}))

		f.reportComplete("ship")
		f.want(formatImages(f.search("musl")), "")
	})
}

func TestUnfetchedPlatformsOfImagesInUseAreUnknown(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		arm := digest.FromString("only at the upstream")
		index := f.pushIndex("a:1", f.pushImage("a", "1"), arm, digest.FromString("attestation"))
		f.pushIndex("a:2", f.pushImage("a", "2"), arm)
		f.scan(nil)
		f.want(f.search("musl").Unknown.String(), "1 platform of an image in use was never fetched or scanned")
		stranger := newAdministrator()
		stranger.MayPull = func(string) bool { return false }
		f.want(f.searchAs(stranger, "musl").Unknown.String(), "images hidden from your account")

		f.runs.Machines = map[running.Run][]running.Machine{{Repo: "a", Digest: index, Platform: "linux/arm64"}: nil}
		f.want(f.search("musl").Unknown.String(), "1 image is not scanned")
		f.runs.Machines = nil
		f.skew.Store(int64(useTTL + day))
		f.want(f.search("musl").Unknown.String(), "")
	})
}

func TestPlacesFollowPlatformsAndOutlastTheImage(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		amd, arm := f.pushImage("till", "amd"), f.pushImage("till", "arm")
		bad := f.pushIndex("till:stable", amd, arm)
		f.pinAtSites(admin.SitePin{Site: "shop-*", Repo: "till"})
		f.pinAtSites(admin.SitePin{Site: "office", Repo: "till", Platforms: []string{"linux/amd64"}})
		for _, site := range []string{"office", "shop-cut", "shop-runs", "shop-slow"} {
			f.must(f.addSite(site))
			f.reportComplete(site)
		}
		f.pins = []admin.Pin{{Zone: "all", Repo: "till", Tag: "stable"}, {Zone: "intel", Repo: "till", Platform: "linux/amd64"}}
		f.runs.Machines = map[running.Run][]running.Machine{
			{Repo: "till", Digest: bad, Platform: "linux/arm64"}: {{Cluster: "dc1", Name: "pi"}},
			{Repo: "till", Digest: bad, Platform: "linux/amd64"}: {{Cluster: "dc2", Name: "pc"}},
		}
		f.scan(findingsByImage{arm: {inMusl}})
		const machines = "runs in cluster dc1; runs on dc1/pi"
		f.want(formatImages(f.search("musl")), "till:stable linux/arm64 served at shop-cut, shop-runs, shop-slow; "+machines+"; pinned in zone all")
		f.want(f.search("musl").Unknown.String(), "")

		f.pushImage("till:stable", "good")
		f.deleteManifests("till", bad, amd, arm)
		f.blocked = arm
		f.reportComplete("office", sitelist.UsedImage{Repo: "till", Digest: arm})
		f.reportComplete("shop-runs", sitelist.UsedImage{Repo: "till", Digest: bad, Running: true})
		slow := f.buildReport("shop-slow")
		slow.Complete = ""
		slow.IncompleteCount = 1
		slow.Incomplete = []sitelist.IncompleteImage{{Repo: "till", Tag: "stable", Served: bad}}
		f.must(f.centre.RecordReport("shop-slow", slow))
		answer := f.search("musl")
		f.want(formatImages(answer), "till linux/arm64 served at shop-cut, shop-slow; runs at shop-runs; recently used at office; "+machines)
		f.want(answer.Unknown.String(), "1 image is not scanned, 1 site has not sent a complete and current report")
		f.wantPart(formatImages(f.search("")), "till:stable served at office, shop-runs;")
		if list := f.listTargets(); !answer.Images[0].Deleted || !answer.Images[0].Blocked || len(list.Absent) != 2 || !list.Partial {
			f.Errorf("%+v\n%+v", answer.Images[0], list)
		}

		f.Log("a deleted image that is nowhere leaves the answer") // goharbor/harbor#20700
		f.runs.Machines = nil
		for _, site := range []string{"office", "shop-cut", "shop-runs", "shop-slow"} {
			f.reportComplete(site)
		}
		f.want(formatImages(f.search("musl")), "")
	})
}

// See goharbor/harbor#16218.
func TestEveryAnswerSaysWhatIsUnknown(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		failed, empty, outdated := f.pushImage("a:failed", "1"), f.pushImage("a:empty", "2"), f.pushImage("a:outdated", "3")
		r := f.buildResult(findingsByImage{failed: {inMusl}})
		editImage(r, failed, func(i *scanresult.Image) { i.Error = "blocked" })
		editImage(r, empty, func(i *scanresult.Image) { i.IsEmpty = true })
		editImage(r, outdated, func(i *scanresult.Image) { i.DatabaseAt = i.DatabaseAt.Add(-day) })
		f.pushResult(robot, r)
		f.pushImage("a:new", "4")
		f.must(f.addSite("mute"))
		f.runs = running.Runs{Outside: map[string]int{"k8s": 2}, Unreported: map[string]int{"k8s": 3}, Silent: []string{"n2"}}
		answer := f.search("CVE-1999-1")
		f.want(answer.Unknown.String(), "1 image is not scanned, 1 scan has failed, 1 image has no packages that the scanner knows, "+
			"1 image was scanned with an older database, 2 running images do not come from the mesh, 1 site has not sent a complete and current report, "+
			"3 Kubernetes nodes have not reported, 1 member has not answered")
		f.want(answer.Scan.DescribeAge(time.Now()), "the database is 9 hours old")
		f.want(formatImages(f.search("musl")), "a:failed")
	})
}

func TestClientsSeeOnlyWhatTheyMay(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		own, private := f.pushImage("own:1", "own"), f.pushImage("private:1", "private")
		f.pushImage("private:copy", "own")
		r := f.buildResult(findingsByImage{own: {inMusl}, private: {inMusl, inGo}})
		editImage(r, own, func(i *scanresult.Image) { i.Error = "cannot pull private" })
		f.pushResult(robot, r)
		f.pushImage("private:new", "new")
		f.pinAtSites(admin.SitePin{Site: "*", Repo: "**"})
		f.must(errors.Join(f.addSite("shop"), f.addSite("mute")))
		f.reportComplete("shop")
		f.pins = []admin.Pin{{Zone: "a", Repo: "own"}}
		f.runs.Unreported = map[string]int{"bob": 1}
		f.runs.Machines = map[running.Run][]running.Machine{{Repo: "own", Digest: own}: {{Account: "ann", Name: "m1"}, {Account: "bob", Name: "m2"}}}

		ann := api.FindingsViewer{Account: "ann", MayPull: func(repo string) bool { return repo == "own" }, MaySeeSites: func(string) bool { return false }}
		answer := f.searchAs(ann, "musl")
		f.want(formatImages(answer), "own:1 runs on m1")
		f.want(answer.Unknown.String(), "1 scan has failed, images hidden from your account, locations hidden from your account")
		if text := fmt.Sprintf("%#v", answer); answer.Total != 1 || strings.Contains(text, "private") || strings.Contains(text, "mute") {
			f.Errorf("ann sees %s", text)
		}
		ann.MaySeeSites = ann.MayPull
		answer = f.searchAs(ann, "musl")
		f.want(formatImages(answer), "own:1 served at 1 site; runs on m1")
		if text := fmt.Sprintf("%#v", answer); answer.Unknown.SiteCount != 1 || strings.Contains(text, "shop") || strings.Contains(text, "mute") {
			f.Errorf("with the right to push, ann sees %s", text)
		}

		f.Log("naming a digest does not show its findings")
		f.runs.Machines[running.Run{Repo: "own", Digest: private}] = nil
		f.want(f.summarize("own", f.pushIndex("own:sparse", private)), "not scanned 0 0")
		f.want(formatImages(f.searchAs(ann, "golang")), "")
	})
}

func TestPagesHaveEachImageOnceInOrder(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		r := f.buildResult(nil)
		var indexes []uint32
		for i := range 1000 {
			indexes = append(indexes, uint32(len(r.Findings)))
			r.Findings = append(r.Findings, scanresult.Finding{ID: fmt.Sprint("CVE-", i), Package: "linux"})
		}
		var want, got []int
		for i := range 30 {
			r.Images[f.pushImage("app", fmt.Sprint(i))] = scanresult.Image{ScannedAt: r.UpdatedAt, Findings: indexes[i/4:]}
			want = append(want, 1000-i/4)
		}
		f.pushResult(robot, r)
		first := f.search("linux")
		second, err := f.Search(f.Context(), newAdministrator(), admin.VulnerabilityQuery{Search: "linux", After: first.Next})
		f.must(err)
		for _, image := range slices.Concat(first.Images, second.Images) {
			got = append(got, len(image.Findings))
		}
		f.want(fmt.Sprint(got, first.Total, second.Next), fmt.Sprint(want, 30, ""))
	})
}

// summarize returns the state of an image, and its numbers of critical findings and of all.
func (f *fixture) summarize(repo string, d digest.Digest) string {
	summaries, err := f.SummarizeImages(f.Context(), repo, []digest.Digest{d})
	f.must(err)
	details, err := f.DescribeImage(f.Context(), repo, d)
	f.must(err)
	s, isImage := summaries[d]
	if !isImage && details == nil {
		return "no image"
	}
	if details.Summary != s {
		f.Errorf("the list has %+v, and the details have %+v", s, details.Summary)
	}
	return fmt.Sprintf("%s %d %d", string(s.State), s.Counts.Critical, s.Counts.Total())
}

func TestIndexIsNoBetterThanItsWorstPlatform(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		amd, arm, empty := f.pushImage("a", "amd"), f.pushImage("a", "arm"), f.pushImage("a", "empty")
		index := f.pushIndex("a:1", amd, arm, f.pushImage("a", "attestation"))
		r := f.buildResult(findingsByImage{amd: {inGo}, arm: {inMusl, inGo}})
		editImage(r, empty, func(i *scanresult.Image) { i.IsEmpty = true })
		f.want(f.summarize("scans", f.pushResult(robot, r)), "no image")
		f.want(f.summarize("a", index), "scanned 1 2")                          // goharbor/harbor#13913
		f.want(f.summarize("a", f.pushIndex("a:nested", index)), "scanned 1 2") // project-zot/zot#2732

		// An index is no further image, and a further tag is none either: goharbor/harbor#19009, #19013, #22096 and #22166.
		all := f.search("")
		stats, _ := f.ReadStats(f.Context())
		f.want(fmt.Sprint(all.Total, all.Unknown.NotScanned, stats.ByState[admin.ScanComplete], stats.BySeverity),
			"3 0 2 map[critical:1 high:0 low:1 medium:0 unknown:0]")

		f.want(f.summarize("a", f.pushIndex("a:2", amd, empty)), "empty 0 1")
		f.want(f.summarize("a", f.pushIndex("a:3", arm, f.pushImage("a", "new"))), "not scanned 1 2")
		f.want(f.summarize("a", f.pushIndex("a:4", amd, digest.FromString("only at the upstream"))), "not scanned 0 1")
	})
}

// See goharbor/harbor#21249.
func TestTargetsAreWhatIsInUse(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		images := map[string]digest.Digest{}
		for repo := range strings.FieldsSeq("asked evicted idle listed pinned pulled running used") {
			images[repo] = f.pushImage(repo+":1", repo)
		}
		time.Sleep(2 * time.Second)
		f.must(f.catalog.RecordPulls(f.Context(), []metadata.Pull{
			{Repo: "pulled", Digest: images["pulled"], At: time.Now()}, {Repo: "evicted", Digest: images["evicted"], At: time.Now()},
		}, false))
		limit := time.Now().Add(-time.Second)
		f.pushImage("untagged", "untagged")
		index := f.pushIndex("pushed:1", f.pushImage("pushed", "amd"), digest.FromString("absent"), f.pushImage("pushed", "attestation"))
		signature := formatBlobs(v1.MediaTypeImageConfig, "application/vnd.dev.cosign.simplesigning.v1+json", index, 1)
		f.putManifest("ci", "pushed:"+oci.ReferrersTag(index)+".sig", oci.TypeImage, signature)
		f.putManifest("ci", "chart:1", oci.TypeImage, formatBlobs("application/vnd.cncf.helm.config.v1+json", v1.MediaTypeImageLayerGzip, index, 1))
		f.uncached = map[api.ImageID]bool{{Repository: "evicted", Digest: images["evicted"]}: true}
		f.pins = []admin.Pin{{Zone: "a", Repo: "pinned", Tag: "1"}}
		f.runs.Machines = map[running.Run][]running.Machine{{Repo: "running", Digest: images["running"]}: nil}
		f.must(f.addSite("ship"))
		f.reportComplete("ship", sitelist.UsedImage{Repo: "used", Digest: images["used"]})
		f.pinAtSites(admin.SitePin{Site: "ship", Repo: "listed"})
		f.listTargets() // waits for the evaluation of that pin
		f.skew.Store(int64(time.Until(limit) + useTTL))
		var repos []string
		for _, target := range f.listTargets("ask*").Targets {
			repos = append(repos, target.Repository)
		}
		f.want(fmt.Sprint(repos), "[asked listed pinned pulled pushed running untagged used]")
		_, err := f.ListTargets(f.Context(), newAdministrator(), []string{"Not A Pattern"})
		f.wantPart(fmt.Sprint(err), "invalid pattern")
	})
}

func TestAnImageThatOnlySitesHaveNeedsTheRightToSeeSites(t *testing.T) {
	isOwn := func(repo string) bool { return repo == "own" }
	puller := search{viewer: api.FindingsViewer{MayPull: isOwn, MaySeeSites: func(string) bool { return false }}}
	pusher := search{viewer: api.FindingsViewer{MayPull: isOwn, MaySeeSites: isOwn}}
	for name, row := range map[string]struct {
		presence       presence
		runs           []running.Run
		isSeenByPuller bool
	}{
		"stored":               {presence: held, isSeenByPuller: true},
		"deleted":              {presence: deleted},
		"absent":               {presence: absent},
		"deleted, but running": {presence: deleted, runs: make([]running.Run, 1), isSeenByPuller: true},
	} {
		image := &inventoryImage{repo: "own", platformImage: platformImage{presence: row.presence}, runs: row.runs}
		if puller.maySee(image) != row.isSeenByPuller || !pusher.maySee(image) {
			t.Errorf("%s: a puller sees it: %t, a pusher: %t; want %t and true", name, puller.maySee(image), pusher.maySee(image), row.isSeenByPuller)
		}
	}
	if puller.maySeeMachinesOf("") {
		t.Error("an anonymous client sees the machines that report without an account; want them hidden")
	}
}
