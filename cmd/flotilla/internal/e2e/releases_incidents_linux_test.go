package e2e

import (
	"errors"
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"
)

const rollbackAll = "rollback pos/**:stable"

func (c *releaseCentre) awaitOutput(line, pattern string) {
	c.Helper()
	await(c.T, pattern, func() error {
		got := c.run(line, nil)
		out := squeezeOutput(got)
		if got.code != 0 || !regexp.MustCompile(pattern).MatchString(out) {
			return errors.New(out)
		}
		return nil
	})
}

func TestARollbackOfAllDoesNotUndoThatOfOneService(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 1)
	c.release("111", "221", "331")
	bad := c.listReleases()[0].ID
	c.ok("rollback pos/till:stable --yes")
	c.awaitShop(1, "231")
	c.ok(rollbackAll+" --yes", "skipped the release "+bad+", because pos/till:stable was rolled back from v3", "--to ID")
	c.awaitShop(1, "221")
	if out := c.ok(rollbackAll + " --yes"); strings.Contains(out, "skipped") || strings.Contains(out, "further back") {
		t.Errorf("the step to the first release: %s", out)
	}
	c.awaitShop(1, "111")
	c.release("441")
	c.ok(rollbackAll+" --yes", "skipped the release "+bad) // (andres-montanez/Magallanes#93)
	c.awaitShop(1, "111")
}

func TestTheListingARollbackAndARecallAgreeOnARevertedService(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 0)
	c.release("111", "221", "321", "421", "511")
	c.ok(rollbackAll+" --dry-run", "pos/till:stable v5 v1 ", "pos/pay:stable was rolled back from v2")
	c.ok("block add "+nameVersion("pos/till", "v5")+" --reason bad --rollback --dry-run", "pos/till:stable v5 v1 ")
	c.ok("releases", `current\n(.* rolled back\n){3}.* v1 v1 v1 - -`)
}

func TestPlansAfterAnUndoNameTheReleasesBetween(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 0)
	c.release("111", "222", "333", "444", "555")
	all := c.listReleases()
	c.ok(rollbackAll + " --yes --to " + all[4].ID)
	c.ok(rollbackAll + " --yes --to " + all[0].ID)
	recall := "block add " + nameVersion("pos/till", "v5") + " --reason bad --rollback"
	for _, line := range []string{rollbackAll + " --dry-run", recall + " --dry-run", recall} {
		c.ok(line, "pos/till:stable v5 v1 ", "skipped the release "+all[1].ID, all[2].ID, all[3].ID, "--to ID")
	}
}

func TestAPreviewSaysWhenEachSiteFollows(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 3)
	c.release("111", "222", "333")
	c.awaitSites(3, 0)
	c.ok("edge pause shop-3")
	c.awaitOutput("edge list", "shop-3 complete .* paused")
	for _, shop := range c.shops[:2] { // they miss a release
		c.must(shop.cmd.Process.Signal(syscall.SIGSTOP))
	}
	c.release("444")
	c.awaitSites(0, 1)
	c.release("555")
	c.awaitSites(0, 1)
	c.ok(rollbackAll+" --dry-run", `when sites switch: 1 \(shop-3\) after flotilla edge resume; 2 \(shop-1, shop-2\) at an unknown time`)
	c.release("666")
	opens := time.Now().UTC().Add(6 * time.Hour)
	c.awaitSites(0, 1)
	for _, shop := range c.shops[:2] {
		c.must(shop.cmd.Process.Signal(syscall.SIGCONT))
	}
	c.awaitSites(2, 1)
	c.ok("edge set shop-1 --window " + opens.Format("15:04-") + opens.Add(time.Hour).Format("15:04"))
	c.awaitOutput(rollbackAll+" --dry-run", `1 \(shop-2\) after a download; 1 \(shop-1\) when the download window or budget allows`)
	c.ok(rollbackAll+" --dry-run", `warning: .* wait for their download window or budget: 1 \(shop-1\); to bypass these limits`)
	c.ok("block add "+nameVersion("pos/till", "v6")+" --reason bad --rollback --dry-run", `2 \(shop-1, shop-2\) after a download`)
	if _, page := c.send(http.MethodGet, "/releases/rollback?repo=pos/**&tag=stable", ""); !strings.Contains(page, "1 site would switch after a download") || strings.Contains(page, "shop-") {
		t.Errorf("the pipeline's preview: %s", page)
	}
	c.ok(rollbackAll+" --yes --to "+c.listReleases()[3].ID, `1 \(shop-3\) already on these images; 2 \(shop-1, shop-2\) immediately`)
	c.awaitShop(1, "333")
}

func TestSitesStayCountedAfterARestartOfTheCentre(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 1)
	c.release("111", "222")
	c.awaitSites(1, 0)
	c.must(c.shops[0].cmd.Process.Signal(syscall.SIGSTOP))
	c.ok(rollbackAll + " --yes")
	before := c.ok("releases --limit 1")
	c.must(c.centre.cmd.Process.Signal(syscall.SIGTERM))
	c.must(c.centre.wait())
	c.addr = serve(t, c.bin, "--data", filepath.Dir(c.secretFile)).addr
	c.ok("releases", `warning: sites that may serve any release .*: 1 \(shop-1\)`)
	c.ok("edge list", "serves unknown, desired v1")
	if !strings.Contains(before, "sites that serve an older release: 1 (shop-1)") {
		t.Errorf("a short page loses the site: %s", before)
	}
}

func TestPlansNameARetiredService(t *testing.T) {
	t.Parallel()
	for name, first := range map[string]string{"that has moved": "111", "that never moved": "112"} {
		t.Run(name, func(t *testing.T) {
			c := newReleaseCentre(t, 0)
			c.release(first, "222", "332")
			target := c.listReleases()[1].ID
			c.ok("rm pos/menu:stable --yes")
			advice := "run flotilla undelete pos/menu:stable, and then flotilla rollback with --to " + target
			c.ok("block add "+nameVersion("pos/till", "v3")+" --reason bad --rollback --dry-run", advice)
			c.ok("releases", "without these deleted tags.*: pos/menu:stable")
			c.ok(rollbackAll+" --yes", advice)
			c.ok("undelete pos/menu:stable")
			c.ok(rollbackAll + " --yes --to " + target)
			c.awaitVersions(c.pipeline, "222")
		})
	}
}

func TestSitesShowWhatTheyServeAndWhatComesNext(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 2)
	c.release("111")
	c.awaitSites(2, 0)
	c.ok("edge pause shop-2")
	c.release("222")
	c.awaitSites(1, 1)
	c.ok("edge show shop-2", `pos/till:stable v1 v2 \(sha256:\w+\) all staged`, `serves: v1 \(desired: v2, downloaded\)\n`)
	c.ok("edge list", "VERSION LABELS DETAILS\n", "ring=1 serves v2\n", "ring=2 serves v1, desired v2; paused\n")
	c.release("311")
	c.awaitSites(1, 1)
	c.ok("edge list", `ring=2 serves till v1 \(desired: v3\), menu v1, pay v1; paused`)
	for path, want := range map[string]string{
		"/": "1 staged", "/releases": "1 staged", "/activity": "moved from v2 to <strong>v3", "/images/pos/till": "same image as stable",
	} {
		_, page := c.send(http.MethodGet, path, "")
		if !strings.Contains(page, want) || strings.Contains(page, "shop-") || strings.Contains(page, "ring=") {
			t.Errorf("%s lacks %q, or tells a pipeline of sites: %s", path, want, page)
		}
	}
}

func TestPlansKnowThatAKeptImageServesOnlyItsRepository(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 1)
	for _, versions := range []string{"111", "211", "311"} {
		c.release(versions)
		c.awaitSites(1, 0)
	}
	opens := time.Now().UTC().Add(6 * time.Hour)
	c.ok("edge set shop-1 --window " + opens.Format("15:04-") + opens.Add(time.Hour).Format("15:04"))
	c.ok("tag pos/till:v1 pos/gift:stable")
	c.awaitOutput("edge list", `shop-1 waiting .* gift none \(desired: sha256:`)
	c.ok(rollbackAll+" --dry-run", `1 \(shop-1\) when the download window`)
	c.ok("block add "+nameVersion("pos/till", "v3")+" --reason bad --rollback --dry-run", "not rolled back.*pos/gift:stable")
}
