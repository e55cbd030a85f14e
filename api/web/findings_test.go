package web_test

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/scanresult"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

const (
	scanRobot     = "nightly-scanner"
	markup        = `"><script>alert(1)</script>`
	escapedMarkup = "&lt;script&gt;alert(1)"
)

// setUpScanning also lets ann list team-b, which she may not pull.
func (r *registry) setUpScanning() {
	r.t.Helper()
	r.operate(http.MethodPut, "policy", json.RawMessage(fmt.Sprintf(`{
		"robots": [{"name": %[1]q, "secret": %[2]q}], "scanning": {"robot": %[1]q}, "rules": [
		{"who": [%[1]q], "repositories": ["**"], "allow": ["pull", "push"]},
		{"who": ["ann"], "repositories": ["team-a/**"], "allow": ["pull", "list"]},
		{"who": ["ann"], "repositories": ["team-b/**"], "allow": ["list"]}]}`, scanRobot, strings.Repeat(scanRobot, 3))))
}

func (r *registry) pushScanResult(result *scanresult.Result) {
	r.t.Helper()
	encoded, err := scanresult.Encode(result)
	if err != nil {
		r.t.Fatal(err)
	}
	r.pushScanLayer(encoded)
}

func (r *registry) pushScanLayer(layer []byte) {
	r.t.Helper()
	upload := func(kind string, content []byte) string {
		d := r.push(scanRobot, http.MethodPost, "/v2/scans/blobs/uploads/?digest="+digest.FromBytes(content).String(), kind, content)
		return fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":%d}`, kind, d, len(content))
	}
	manifest := fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"artifactType":%q,"config":%s,"layers":[%s]}`,
		imageType, scanresult.MediaType, upload("application/vnd.oci.empty.v1+json", []byte("{}")), upload(scanresult.MediaType, layer))
	r.push(scanRobot, http.MethodPut, "/v2/scans/manifests/"+scanresult.Tag, imageType, manifest)
}

// joinPlatforms pushes an index of two tags of team-a/api, as amd64 and arm64.
func (r *registry) joinPlatforms(tag, amd64, arm64 string) {
	r.t.Helper()
	const indexType = "application/vnd.oci.image.index.v1+json"
	describe := func(child, arch string) string {
		body := r.getAs("root", "/v2/team-a/api/manifests/"+child).body
		return fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":%d,"platform":{"os":"linux","architecture":%q}}`,
			imageType, digest.FromString(body), len(body), arch)
	}
	index := fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"manifests":[%s,%s]}`,
		indexType, describe(amd64, "amd64"), describe(arm64, "arm64"))
	r.push("root", http.MethodPut, "/v2/team-a/api/manifests/"+tag, indexType, index)
}

func (r *registry) getAs(account, path string) reply {
	r.t.Helper()
	login := base64.StdEncoding.EncodeToString([]byte(account + ":" + strings.Repeat(account, 3)))
	return r.send(r.plainClient(), http.MethodGet, path, map[string]string{"Authorization": "Basic " + login}, "")
}

// pushScannedImages pushes an image in each state, and returns the result of their scan.
func (r *registry) pushScannedImages() *scanresult.Result {
	now := time.Now()
	result := &scanresult.Result{UpdatedAt: now, Images: map[digest.Digest]scanresult.Image{}, Findings: []scanresult.Finding{
		{ID: "CVE-1", Severity: "low", Package: "libstdc++", Installed: markup, Fixed: markup, Title: markup},
		{ID: "GHSA-2", Aliases: []string{"CVE-2"}, Severity: "critical", Package: "musl", Installed: "1.2.5-r0", Fixed: "1.2.5-r1"},
		{ID: markup, Aliases: []string{markup}, Severity: "unknown", Package: markup},
	}}
	for name, image := range map[string]scanresult.Image{
		"team-a/api:good":   {},
		"team-a/api:mild":   {Findings: []uint32{0}},
		"team-a/api:bad":    {Findings: []uint32{0, 1, 2}},
		"team-a/api:bare":   {IsEmpty: true},
		"team-a/api:failed": {Error: markup},
		"team-a/api:kept":   {Error: "denied", Findings: []uint32{1}},
		"team-b/secret:v1":  {Findings: []uint32{1}},
	} {
		repo, tag, _ := strings.Cut(name, ":")
		image.Repositories = []string{repo}
		image.Revision = scanresult.Revision
		image.AttemptedAt = now
		image.ScannedAt = now
		image.DatabaseAt = now.Add(-9 * time.Hour)
		image.Scanner = markup
		image.OS = markup
		result.Images[r.pushImage("root", repo, tag, "")] = image
	}
	r.joinPlatforms("both", "mild", "bad")
	r.joinPlatforms("half", "good", "v1")
	return result
}

func TestPagesShowFindings(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newGuarded(t)
		root, ann := r.browser(), r.browser()
		root.login("root", "rootrootroot", "/", nil).leads("/")
		ann.login("ann", "annannann", "/", nil).leads("/")
		result := r.pushScannedImages()
		views := []string{
			"/images/team-a/api", "/images/team-a/api:good", "/flotilla/v1/tags?repo=team-a/api", "/flotilla/v1/inspect?repo=team-a/api&ref=good",
		}
		open := func(path string) reply {
			if strings.HasPrefix(path, "/images") {
				return ann.get(path)
			}
			return r.getAs("ann", path)
		}
		for _, path := range views {
			open(path).want(200).lacks("ulnerabilit", "findings", "scan")
		}
		ann.get("/vulnerabilities").want(200, "does not scan")

		r.setUpScanning()
		r.pushScanLayer([]byte("damaged"))
		ann.get("/vulnerabilities?search=CVE-2").want(200, "Findings are unknown").lacks("No scanned image")
		for _, path := range views {
			open(path).want(200, "not scanned").lacks("none found")
		}

		r.pushScanResult(result)
		result.UpdatedAt = result.UpdatedAt.Add(time.Second) // a second scan must not add to the counts
		r.pushScanResult(result)
		ann.await("/vulnerabilities", "1 critical").want(200, "9 hours old", "1 image is not scanned", escapedMarkup).lacks("team-b", "<script>")
		for tag, texts := range map[string][]string{
			"v1":     {"not scanned"},
			"bare":   {"packages not recognised"},
			"failed": {"scan failed"},
			"kept":   {"scan failed", "1 critical"},
			"both":   {"1 critical", "1 low", "1 unknown"},
		} {
			for _, path := range []string{"/images/team-a/api?tag=", "/images/team-a/api:"} {
				ann.get(path+tag).want(200, texts...).lacks("none found", "clean", "2 low", "<script>")
			}
		}
		ann.get("/images/team-a/api?tag=half").want(200, "partly scanned").lacks("none found")
		ann.get("/images/team-a/api?tag=good").want(200, "none found", "9 hours old")
		ann.get("/images/team-a/api:good").want(200, "none found", "9 h ago").lacks("not scanned")
		root.get("/images/scans").want(200).lacks("not scanned", "none found")
		both := ann.get("/images/team-a/api:both").want(200, "1.2.5-r1", `"Found in">linux/arm64<`, "search=libstdc%2b%2b", escapedMarkup).body
		if strings.Count(both, ">CVE-1<") != 1 || strings.Index(both, ">GHSA-2<") > strings.Index(both, ">CVE-1<") {
			t.Errorf("the findings are not listed once each, by severity: %s", both)
		}

		for _, search := range []string{"GHSA-2", "+cve-2+", "musl"} {
			ann.get("/vulnerabilities?search="+search).want(200, "fixed in 1.2.5-r1", "These findings are from an earlier scan").lacks("team-b", "CVE-1")
		}
		ann.get("/vulnerabilities?search=%22%3E%3Cscript%3Ex").want(200, "No scanned image", "1 image is not scanned").lacks("<script>")
		root.get("/vulnerabilities?search=musl").want(200, "/images/team-b/secret@")
		r.browser().get("/vulnerabilities").want(303)
		ann.get("/images/team-b/secret").want(200, "v1").lacks("critical", "scan")
		r.getAs("ann", "/flotilla/v1/tags?repo=team-b/secret").want(200, "v1").lacks("findings")
		r.getAs("root", "/flotilla/v1/tags?repo=team-b/secret").want(200, `"critical":1`)
	})
}

func renderView(t *testing.T, view web.View) reply {
	t.Helper()
	pages, err := web.New()
	if err != nil {
		t.Fatal(err)
	}
	w := httptest.NewRecorder()
	if err := pages.Write(w, http.StatusOK, view); err != nil {
		t.Fatal(err)
	}
	return reply{t, w.Code, w.Header(), w.Body.String()}
}

func TestListsOfFindingsAreBounded(t *testing.T) {
	t.Parallel()
	names := strings.Split("abcdefgh", "")
	scan := admin.PlatformFindings{Summary: admin.FindingSummary{State: admin.ScanComplete, Counts: admin.SeverityCounts{Low: 1002}}}
	for i := range 1002 {
		scan.Findings = append(scan.Findings, admin.Finding{ID: fmt.Sprintf("CVE-%d", i), Severity: "low"})
	}
	scan.Findings[0].Aliases = names
	image := web.Image{Name: "app", Tag: "v1"}
	image.Details.Findings = &admin.ImageFindings{Summary: scan.Summary, Platforms: []admin.PlatformFindings{scan}}
	renderView(t, image).want(200, "992 more findings", "(a, b, c and 5 more)").lacks(">CVE-10<")
	image.ExpandsFindings = true
	renderView(t, image).want(200, ">2 more findings", ">CVE-999<").lacks(">CVE-1000<")

	row := admin.VulnerableImage{PlatformFindings: scan, Places: admin.ImagePlaces{ServedAt: admin.Places{Count: 38, Names: names}}}
	row.Places.MayBeServedAt.Count = 7
	search := web.Vulnerabilities{Frame: web.Frame{HasScans: true}, Search: "linux"}
	search.Found = admin.Vulnerabilities{Total: 101, Images: slices.Repeat([]admin.VulnerableImage{row}, 101)}
	search.Found.Scan.Old = true
	renderView(t, search).want(200, "may be served at 7 sites")
	renderView(t, search).want(200, "Only the first 100", "and 999 more", "served at 38 sites", "e and 33 more", "out of date").lacks(">CVE-3<")
	search.Found = admin.Vulnerabilities{}
	search.Found.Unknown = admin.ScanUnknowns{SiteCount: 9, Sites: slices.Repeat([]admin.UnknownSite{{Name: "ship", Why: markup}}, 9)}
	renderView(t, search).want(200, "ship: ", escapedMarkup, "and 4 more sites").lacks("<script>")
}

func TestSitePageMarksBlockedUse(t *testing.T) {
	t.Parallel()
	var site web.Site
	site.Report.Use.Images = []sitelist.UsedImage{{Repo: "app", Digest: "sha256:bad"}, {Repo: "app", Digest: "sha256:good"}}
	site.BlockedInUse = site.Report.Use.Images[:1]
	renderView(t, site).want(200, `bad</code> <span class="mark blocked">`, "good</code></div>")
}
