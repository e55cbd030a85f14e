package doctor

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node"
)

// wantAtSite checks that the report begins with the site, and has a finding with these words and this "RESULT CHECK CAUSE".
func wantAtSite(t *testing.T, site testNode, image, want, words string) {
	t.Helper()
	args := []string{image, "--server", site.url, "--platform", "linux/amd64", "--timeout", "1m"}
	m := newSetup(t, site).machine
	r, text, err := runForReport(t, m, args...)
	isWanted := func(f finding) bool {
		return f.Result+" "+f.Check+" "+f.Cause == want && strings.Contains(f.Message+" "+f.Remedy, words)
	}
	if r.Findings[0].Check != "site" || !slices.ContainsFunc(r.Findings, isWanted) || (err != nil) != strings.HasPrefix(want, "fault") {
		t.Errorf("%s: want %q with %q; error %v\n%s", image, want, words, err, text)
	}
	if printed, _, _ := runCommand(t, m, args...); strings.Fields(printed)[1] != "site" {
		t.Errorf("the output does not begin with the site:\n%s", printed)
	}
}

func awaitSite(t *testing.T, site testNode, what string, isDone func(admin.EdgeStatus) bool) {
	t.Helper()
	await(t, what, func() bool {
		status, err := site.operator.EdgeStatus(t.Context())
		return err == nil && isDone(status)
	})
}

func TestSetupsAtSites(t *testing.T) {
	isolate(t)
	centre, _ := startRegistry(t)
	var passedPrefix atomic.Value // of the paths that the link to the centre passes
	passedPrefix.Store("/")
	proxy := httputil.NewSingleHostReverseProxy(must(url.Parse(centre.url)))
	link := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, passedPrefix.Load().(string)) {
			proxy.ServeHTTP(w, r)
		} else {
			http.NotFound(w, r)
		}
	}))
	t.Cleanup(link.Close)
	invite := func(name string) node.Config {
		invitation := must(centre.operator.AddSite(t.Context(), admin.NewSite{Name: name, SiteEdit: admin.SiteEdit{Allow: []string{"team/**"}}}))
		return node.Config{Name: name, EdgeOf: link.URL, EdgeTokenFile: writeFile(t, filepath.Join(t.TempDir(), "token"), invitation.Token)}
	}
	must(centre.operator.AddSitePin(t.Context(), admin.SitePin{Site: "shop", Repo: "team/app", Tag: "v1"}))
	shop := startNode(t, invite("shop"))
	awaitSite(t, shop, "the image", func(s admin.EdgeStatus) bool { return s.State == admin.EdgeComplete && s.Tags == 1 })

	wantAtSite(t, shop, "team/app:v1", "ok site ", "shop follows "+link.URL+", and is complete")
	wantAtSite(t, shop, "team/app:v2", "unknown image ", "may pull it from its centre")
	wantAtSite(t, shop, "other/app:v1", "fault image site-not-allowed", "flotilla edge set shop --allow")

	t.Log("a paused site serves the old release")
	must(centre.operator.PauseSites(t.Context(), admin.SiteSelector{Site: "shop"}))
	next := digest.FromString(centre.pushImage(t, rootAccount, "team/app", "v1", "a newer layer"))
	awaitSite(t, shop, "the staged image", func(s admin.EdgeStatus) bool { return s.State == admin.EdgeStaged })
	wantAtSite(t, shop, "team/app:v1", "warning site site-paused", admin.ShortDigest(next)+" at the centre")

	t.Log("a proxy passes only /v2/")
	passedPrefix.Store("/v2/")
	behindProxy := startNode(t, invite("kiosk"))
	awaitSite(t, behindProxy, "a failed enrolment", func(s admin.EdgeStatus) bool { return s.State == admin.EdgeEnrolling && s.Problem != "" })
	wantAtSite(t, behindProxy, "team/app:v1", "fault image site-enrolling", "a proxy may not pass on")
	behindProxy.Stop()
	passedPrefix.Store("/")

	t.Log("the token was removed")
	cfg := invite("outlet")
	must(centre.operator.RemoveSite(t.Context(), "outlet"))
	removed := startNode(t, cfg)
	awaitSite(t, removed, "a refused enrolment", func(s admin.EdgeStatus) bool { return s.State == admin.EdgeEnrolling && s.Problem != "" })
	wantAtSite(t, removed, "team/app:v1", "fault image site-enrolling", "token")
	removed.Stop()

	t.Log("the link is down")
	_ = link.Listener.Close()
	link.CloseClientConnections()
	wantAtSite(t, shop, "team/app:v2", "fault image site-disconnected", "the site does not have team/app:v2, and cannot fetch it")
	wantAtSite(t, shop, "team/app:v1", "ok image ", "may be pulled")
}

func TestExpiredRobotAndPeerPort(t *testing.T) {
	isolate(t)
	n, _ := startRegistry(t)
	robot := must(n.operator.AddAccount(t.Context(), admin.NewAccount{Name: "ci", Kind: admin.RobotAccount, Expires: time.Now().Add(5 * time.Second)}))
	s := newSetup(t, n)
	s.saveLogin(s.host, "ci:"+robot.Secret)
	s.start()
	await(t, "the robot's end", func() bool {
		status, _ := n.request(http.MethodGet, "/v2/", "ci:"+robot.Secret, "", "")
		return status == http.StatusUnauthorized
	})
	if text, _, err := runCommand(t, s.machine, append(s.flags, s.host+"/"+s.image)...); err == nil || !strings.Contains(text, "flotilla robot rotate ci") {
		t.Errorf("%v\n%s", err, text)
	}

	peerAddress := must(n.operator.Status(t.Context())).Members[0].Address
	r, text, _ := runForReport(t, s.machine, peerAddress, "--timeout", "1m")
	if got := summarize(t, r); got != "fault protocol peer-port" {
		t.Errorf("found %q\n%s", got, text)
	}
}
