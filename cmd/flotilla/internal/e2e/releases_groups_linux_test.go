package e2e

import (
	"errors"
	"html"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

func TestARollbackNamesTheReleaseThatOnlyLacksANewTag(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 0)
	c.release("111", "222")
	skipped := c.listReleases()[0].ID
	c.push("pos/gift", "v1")
	c.ok("tag pos/till:v2 pos/pay:v2 pos/menu:v2 pos/gift:v1 stable")
	c.ok("rollback pos/**:stable --dry-run", "2 releases back", "skipped the release "+skipped+", because it differs only by not having pos/gift:stable")
}

func TestAPinOfAllTagsRollsBackBesideAPinOfOne(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 0)
	c.release("111", "222")
	c.ok("pin add --site lab --repo pos/**")
	c.expect(commands.ExitFailed, "rollback pos/** --dry-run", "name one group")
	c.ok("rollback pos/**:* --dry-run", "3 tags would be rolled back")
	_, page := c.send(http.MethodGet, "/releases", "")
	links := regexp.MustCompile(`href="(/releases/rollback[^"]*)"`).FindAllStringSubmatch(page, -1)
	if len(links) != 4 {
		t.Fatalf("the buttons lead to %q", links)
	}
	for _, link := range links {
		if _, page := c.send(http.MethodGet, html.UnescapeString(link[1]), ""); !strings.Contains(page, "Move 3 tags") {
			t.Errorf("%s: %s", link[1], page)
		}
	}
}

// A pause holds up no new tag, so such a site is staged although it lacks nothing.
func TestThePausedSiteOfANewestPinIsKnown(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 1)
	awaitLine := func(line string) {
		await(t, line, func() error {
			if out := c.ok("edge show shop-1"); !regexp.MustCompile(line).MatchString(out) {
				return errors.New(out)
			}
			return nil
		})
	}
	c.release("111")
	c.ok("pin add --site shop-1 --repo pos/kiosk --newest 1")
	c.push("pos/kiosk", "v1")
	awaitLine(`pos/kiosk:v1 .* all in sync`)
	c.push("pos/kiosk", "v2")
	awaitLine(`pos/kiosk:v1 is \S+ no longer pinned, and served until`)
	c.ok("edge pause shop-1")
	c.push("pos/kiosk", "v3")
	awaitLine(`(?s)state: staged.*pos/kiosk:v3 [^\n]* all in sync`)

	c.ok("releases pos/**:stable", `v1 v1 v1 1 current\n`)
	out := c.ok("edge resume shop-1 --dry-run", "pos/kiosk:v2 ")
	if strings.Contains(out, "pos/kiosk:v1") || strings.Contains(out, "warning") {
		t.Errorf("a resume drops only v2, but: %s", out)
	}
}
