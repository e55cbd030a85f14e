package e2e

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
	"github.com/flotilla-registry/flotilla/node"
)

// readPage returns a page as an administrator sees it. addViewer must have been called.
func (c *releaseCentre) readPage(path string) string {
	request, err := http.NewRequestWithContext(c.Context(), http.MethodGet, "http://"+c.addr+path, nil)
	c.must(err)
	request.SetBasicAuth("viewer", pipelineSecret)
	request.Header.Set("Accept", "text/html")
	response, err := http.DefaultClient.Do(request)
	c.must(err)
	defer response.Body.Close()
	page, err := io.ReadAll(response.Body)
	c.must(err)
	return string(page)
}

func (c *releaseCentre) addViewer() { c.addRobot("viewer --admin") }

func (c *releaseCentre) wantOnPage(path string, patterns ...string) {
	c.Helper()
	page := c.readPage(path)
	for _, pattern := range patterns {
		if !regexp.MustCompile(pattern).MatchString(page) {
			c.Errorf("%s lacks %q:\n%s", path, pattern, page)
		}
	}
}

// startSite enrols a site, and returns it as a centre that has no accounts yet.
func (c *releaseCentre) startSite(name, allow string, flags ...string) *releaseCentre {
	token := filepath.Join(c.TempDir(), "token")
	c.must(os.WriteFile(token, []byte(c.run("edge add "+name+" --allow "+allow, nil).stdout), 0o600))
	data := c.TempDir()
	flags = append(flags, "--data", data, "--edge-of", "http://"+c.addr, "--edge-token-file", token)
	site := serve(c.T, c.bin, flags...)
	return &releaseCentre{T: c.T, bin: c.bin, addr: site.addr, secretFile: filepath.Join(data, "mesh.secret"), centre: site}
}

func TestSitesThatServeATakenBackImageAreNamed(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 3)
	c.addViewer()
	c.release("111", "222")
	c.push("pos/pay", "v2", "build-7")
	c.awaitSites(3, 0)
	if out := c.expect(commands.ExitFailed, "where pos/pay:v2 --site shop-*"); strings.Contains(out, "no longer pinned") {
		t.Error("the current release is called lingering")
	}
	c.ok("edge pause shop-1")
	c.must(c.shops[1].cmd.Process.Kill())
	_ = c.shops[1].wait()
	c.ok("rollback pos/**:stable --yes")
	c.awaitSites(1, 1)

	advisesPin := regexp.MustCompile(`\bpin\b|is not pinned`)
	const named = `at 2 sites:\n shop-1: staged; served it .*waits for flotilla edge resume shop-1\n shop-2: .*served it`
	for _, image := range []string{"pos/pay:v2", "pos/pay:build-7", nameVersion("pos/pay", "v2")} {
		if out := c.expect(commands.ExitFailed, "where --site shop-* "+image, named, "it was rolled back"); advisesPin.MatchString(out) {
			t.Errorf("%s: the advice is to pin it", image)
		}
	}
	c.wantOnPage("/", "2 sites may still serve", `(?s)/sites/shop-1.*pos/till v2.*rolled back.*edge resume shop-1.*/sites/shop-2`)
	c.wantOnPage("/releases", `href="/sites/shop-1"`, `href="/sites/shop-2"`)
	for _, path := range []string{"/", "/releases"} {
		if _, page := c.send(http.MethodGet, path, ""); strings.Contains(page, "shop-1") {
			t.Errorf("%s names a site to the pipeline", path)
		}
	}

	c.ok("pin add --site shop-* --repo pos/pay --tag v*")
	c.ok("where pos/pay:v2 --site shop-1 --wait 1m", "shop-1: .*served it as stable")

	c.ok("edge resume shop-1")
	c.ok("where pos/pay:stable --site shop-1 --wait 1m")
	c.wantOnPage("/", "1 site may still serve")
}

func TestSitesThatServeABlockedImageAreNamed(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 2)
	c.addViewer()
	c.release("111")
	c.awaitSites(2, 0)
	c.must(c.shops[1].cmd.Process.Kill())
	_ = c.shops[1].wait()
	c.release("222")
	c.awaitSites(1, 0)
	if strings.Contains(c.readPage("/"), "still serve") {
		t.Error("a release that is merely older is called bad")
	}
	c.ok("block add " + nameVersion("pos/pay", "v1") + " --reason bad --yes")
	c.expect(commands.ExitFailed, "where pos/pay:v1 --site shop-*", `at 1 site:\n shop-2: .*served it`, "it is blocked")
	c.wantOnPage("/", "1 site may still serve", `(?s)/sites/shop-2.*pos/pay v1</a> \(blocked\)`)
}

func TestSitesOfASiteAreMentioned(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 0)
	c.addViewer()
	region := c.startSite("shop-north", "pos/**")
	region.ok("robot add root --admin")
	region.ok("pin add --site * --repo pos/** --tag stable")
	region.startSite("till-1", "pos/**")
	c.release("111")
	region.awaitOutput("edge list", "1 complete")
	region.ok("edge pause till-1")
	c.release("222")

	const behind = `not counted: 1 site downstream of shop-north, of which 1 may be out of sync`
	c.ok("where pos/pay:stable --site shop-* --wait 1m", "complete at 1 of 1 site\n"+behind)
	for _, line := range []string{"edge list", "releases", "pin status", "rollback pos/**:stable --dry-run"} {
		c.ok(line, behind)
	}
	for _, path := range []string{"/", "/sites", "/releases", "/images/pos/pay:stable"} {
		c.wantOnPage(path, behind)
	}
	c.ok("edge show shop-north", "complete; downstream sites: 1, of which 1 may be out of sync")
	region.ok("edge status", "own sites 1 downstream site, of which 1 may be out of sync")
	for _, path := range []string{"/", "/releases", "/flotilla/v1/site-where?repo=pos/pay&ref=stable&site=*"} {
		if _, body := c.send(http.MethodGet, path, ""); strings.Contains(body, "shop-north") {
			t.Errorf("%s names a site to the pipeline", path)
		}
	}

	region.ok("edge resume till-1")
	c.awaitOutput("edge list", "downstream sites: 1, all in sync")
	c.ok("block add " + nameVersion("pos/pay", "v1") + " --reason bad --yes")
	c.awaitOutput("block list", `(?s)1 of 1.*confirmations also cover 1 site downstream of shop-north`)
}

// newMirroringCentre returns a centre, and its upstream, whose pos/till:stable it has synced as v1.
func newMirroringCentre(t *testing.T) (c, upstream *releaseCentre) {
	upstream = newReleaseCentre(t, 0)
	upstream.push("pos/till", "v1", "stable")
	c = newReleaseCentre(t, 0)
	add := fmt.Sprintf("upstream add %s --url http://%[1]s --allow pos/** --username ci --password-stdin", upstream.addr)
	if got := c.run(add, strings.NewReader(pipelineSecret)); got.code != 0 {
		t.Fatalf("%+v", got)
	}
	c.ok("sync add " + upstream.addr + "/pos/till --tag stable")
	c.awaitOutput("sync status", "current")
	return c, upstream
}

func spellAsFolder(host string) string { return strings.ReplaceAll(host, ":", "_") }

func TestEveryArgumentTakesTheHostOfAnUpstream(t *testing.T) {
	t.Parallel()
	c, upstream := newMirroringCentre(t)
	c.push("pos/till", "own", "stable")
	repo := upstream.addr + "/pos/till"
	stored := spellAsFolder(repo)
	_, sum, _ := strings.Cut(nameVersion("pos/till", "v1"), "@sha256:")
	for _, line := range []string{"where %s:stable", "tags %s", "inspect %s:stable", "releases %s:stable", "block add %s@sha256:" + sum + " --reason x --dry-run"} {
		c.ok(fmt.Sprintf(line, repo), sum[:12])
	}
	for _, line := range []string{"images %s", "quota set %s 1GiB", "quota remove %s", "bundle export - --dry-run --repo %s"} {
		c.ok(fmt.Sprintf(line, repo), stored)
	}
	c.ok("tag " + repo + ":stable pos/till:promoted")
	c.ok("edge token add shops --names shop-* --uses 1 --allow pos/** --allow " + repo)
	c.ok("edge token list --json", stored)
	site := c.startSite("shop-1", repo)
	c.ok("edge set shop-1 --allow " + upstream.addr + "/**")
	c.ok("pin add --site shop-1 --repo " + repo)
	asRobot := runArguments(t, nil, []string{"where", repo + ":stable", "--site", "shop-1", "--wait", "1m", "--server", "http://ci:" + pipelineSecret + "@" + c.addr})
	if asRobot.code != 0 || !strings.Contains(asRobot.stdout, sum) {
		t.Errorf("as a robot: %+v", asRobot)
	}
	site.ok("tags "+repo, sum[:12])

	other := startOperatedNode(t, node.Config{Name: "other"}).cfg.Listen
	c.expect(commands.ExitUsage, "quota set "+other+"/** 1GiB", "write "+spellAsFolder(other))
	for _, place := range []string{"--site shop-*", "--zone default"} {
		c.expect(commands.ExitUsage, "where "+other+"/pos/till:stable "+place, "is a different registry")
	}
	c.ok("where --zone default "+reservePort(t)+"/pos/till:stable", "could not be identified")
}

func TestWhereWaitsForATagToNameADigest(t *testing.T) {
	t.Parallel()
	c, upstream := newMirroringCentre(t)
	repo := spellAsFolder(upstream.addr) + "/pos/till"
	c.startSite("shop-1", "**")
	c.ok("pin add --site shop-* --repo " + repo + "/** --tag stable")
	_, sum, _ := strings.Cut(nameVersion("pos/till", "v2"), "@")
	results := make(chan outcome, 2)
	for _, place := range []string{" --site shop-*", " --zone default"} {
		c.expect(commands.ExitFailed, "where --wait 1s "+repo+":next@"+sum+place, "after 1s: the tag does not exist")
		go func() {
			results <- runInProcess(t, c.addr, c.secretFile, nil, "where --wait 1m "+repo+":stable@"+sum[:19]+place)
		}()
		c.expect(commands.ExitFailed, "where --wait 1s "+repo+":stable@"+sum+place, "after 1s: it points to sha256:")
	}
	upstream.push("pos/till", "v2", "stable")
	c.ok("sync run " + upstream.addr + "/pos/till")
	for range cap(results) {
		if got := <-results; got.code != 0 || !strings.Contains(got.stdout, sum) {
			t.Errorf("%+v", got)
		}
	}

	// A tag that no pin selects only describes the digest. A pinned tag must name it at the site.
	c.release("222")
	c.ok("where --wait 1m --site shop-* pos/till:v2@" + sum)
	c.ok("pin add --site shop-* --repo pos/till --tag v*")
	c.ok("edge pause shop-1")
	c.release("333")
	_, sum, _ = strings.Cut(nameVersion("pos/till", "v3"), "@")
	c.ok("where --wait 1m --site shop-* pos/till:v3@" + sum)
	c.expect(commands.ExitFailed, "where --wait 1s --site shop-* pos/till:stable@"+sum, "complete at 0 of 1")
}

func TestTheWayBackOfAMirroredTagWorks(t *testing.T) {
	t.Parallel()
	c, upstream := newMirroringCentre(t)
	folder := spellAsFolder(upstream.addr)
	c.startSite("shop-1", "**")
	c.ok("pin add --site shop-* --repo " + folder + "/** --tag stable")
	awaitAtShop := func(version string) {
		_, sum, _ := strings.Cut(nameVersion("pos/till", version), "@")
		c.awaitOutput("where --site shop-1 "+folder+"/pos/till:stable", sum+"\ncomplete at 1")
	}
	release := func(version string) {
		upstream.push("pos/till", version, "stable")
		c.ok("sync run " + upstream.addr + "/pos/till")
		awaitAtShop(version)
	}
	release("v2")
	const wayBack = "move the mirrored tags back in their upstream, or .*flotilla block add"
	c.ok("releases", "To roll back: "+wayBack)
	c.expect(commands.ExitFailed, "rollback "+folder+"/**:stable --yes", wayBack)
	release("v1")
	release("v3")
	c.ok("block add " + folder + "/" + nameVersion("pos/till", "v3") + " --reason bad --rollback --yes")
	awaitAtShop("v1")
}

func TestSitesThatServeATakenBackListAreNamed(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 1)
	c.addViewer()
	file := filepath.Join(t.TempDir(), "images.txt")
	for _, version := range []string{"v1", "v2", "v1"} {
		c.push("pos/till", version)
		c.must(os.WriteFile(file, []byte("pos/till:"+version), 0o600))
		c.ok("pin add --site shop-* --yes --images " + file)
		c.ok("where --site shop-* --wait 1m pos/till:" + version)
	}
	c.expect(commands.ExitFailed, "where --site shop-* pos/till:v2", "shop-1: complete; served it .*grace period", "it was rolled back")
	c.wantOnPage("/", "1 site may still serve")
}
