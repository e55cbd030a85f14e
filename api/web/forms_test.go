package web_test

import (
	"html"
	"maps"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node"
)

// pageForm is a form as a browser would send it.
type pageForm struct {
	action string
	fields url.Values
}

var (
	postedForm = regexp.MustCompile(`(?s)<form[^>]* method="post" action="([^"]*)".*?</form>`)
	formField  = regexp.MustCompile(`<input (?:type="hidden" |form="confirm" )?name="(\w+)" value="([^"]*)"`)
	outerField = regexp.MustCompile(`<input form="confirm"[^>]*>`)
)

// findForm returns the first form of a page whose markup has the text, with the values of its fields.
func (a reply) findForm(text string) pageForm {
	a.t.Helper()
	for _, match := range postedForm.FindAllStringSubmatch(a.body, -1) {
		if !strings.Contains(match[0], text) {
			continue
		}
		form := pageForm{html.UnescapeString(match[1]), url.Values{}}
		markup := match[0] + strings.Join(outerField.FindAllString(a.body, -1), "")
		for _, field := range formField.FindAllStringSubmatch(markup, -1) {
			form.fields.Set(field[1], html.UnescapeString(field[2]))
		}
		return form
	}
	a.t.Fatalf("no form has %s: %s", text, a.body)
	return pageForm{}
}

// with returns the form with other values. fields are pairs of names and values.
func (f pageForm) with(fields ...string) pageForm {
	f.fields = maps.Clone(f.fields)
	for pair := range slices.Chunk(fields, 2) {
		f.fields.Set(pair[0], pair[1])
	}
	return f
}

func (b browser) press(form pageForm) reply {
	b.t.Helper()
	header := map[string]string{"Accept": accepts, "Content-Type": "application/x-www-form-urlencoded", "Sec-Fetch-Site": "same-origin"}
	return b.send(b.client, http.MethodPost, form.action, header, form.fields.Encode())
}

func (r *registry) logIn(name string) browser {
	r.t.Helper()
	return teamFixture{registry: r}.loggedIn(name)
}

// addShop starts a site with the label ring=1 that polls the node at centre.
func (r *registry) addShop(name, centre string) *registry {
	r.t.Helper()
	profile := admin.SiteEdit{SetLabels: []string{"ring=1"}, Allow: []string{"team-a/**"}}
	token := r.operate(http.MethodPost, "sites", admin.NewSite{Name: name, SiteEdit: profile}).extract(`"token":\s*"([^"]+)"`)
	tokenFile := filepath.Join(r.t.TempDir(), "token")
	if err := os.WriteFile(tokenFile, []byte(token), 0o600); err != nil {
		r.t.Fatal(err)
	}
	return newRegistry(r.t, func(cfg *node.Config) {
		cfg.Name = name
		cfg.EdgeOf = centre
		cfg.EdgeTokenFile = tokenFile
	})
}

// release pushes versions of team-a/till, and moves its tag stable to each.
func (r *registry) release(versions ...string) {
	r.t.Helper()
	for _, version := range versions {
		r.pushImage("root", "team-a/till", version, "")
		r.operate(http.MethodPut, "tags?repo=team-a/till&tag=stable&ref="+version, nil)
	}
}

const stablePage = "/images/team-a/till:stable"

// newFleet is newGuarded with shops that follow team-a/till:stable.
func newFleet(t *testing.T, shops ...string) *registry {
	r := newGuarded(t)
	r.operate(http.MethodPost, "site-pins", admin.SitePin{Site: "shop-*", Repo: "team-a/**", Tag: "stable"})
	for _, name := range shops {
		r.addShop(name, r.url)
	}
	return r
}

// readSources returns the joined content of the files that match a pattern.
func readSources(t *testing.T, pattern string) (all string) {
	paths, err := filepath.Glob(pattern)
	if err != nil || len(paths) == 0 {
		t.Fatalf("found no file %s: %v", pattern, err)
	}
	for _, path := range paths {
		content, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		all += string(content)
	}
	return all
}

// listRoutedForms returns the names of the forms in the table of pages, and the paths of those without a name.
func listRoutedForms(t *testing.T) (forms []string) {
	routes := readSources(t, "../page_routes.go")
	routes = strings.NewReplacer("rollbackFormPath:", `"/releases/rollback":`).Replace(routes)

	for _, table := range regexp.MustCompile(`formHandlers\{([^}]*)\}`).FindAllStringSubmatch(routes, -1) {
		for _, name := range regexp.MustCompile(`"([a-z-]+)":`).FindAllStringSubmatch(table[1], -1) {
			forms = append(forms, name[1])
		}
	}
	for _, route := range regexp.MustCompile(`(?m)^\s*(\S+).*"POST":.*$`).FindAllStringSubmatch(routes, -1) {
		if !strings.Contains(route[0], "s.handleLog") { // TestSessions repeats logins and logouts
			forms = append(forms, strings.Trim(route[1], `":`))
		}
	}
	return forms
}

func TestEveryTemplateGivesItsFormsAnID(t *testing.T) {
	for _, form := range postedForm.FindAllString(strings.ReplaceAll(readSources(t, "*.html"), `"confirm"{{end}}`, ""), -1) {
		hasID := strings.Contains(form, `{{template "once"}}`) || strings.Contains(form, `{{template "form" `)
		if !hasID && !strings.Contains(form, `action="/log`) {
			t.Errorf("this form has no ID, so a double click would send it twice: %s", form)
		}
	}
}

// repeater sends forms several times, and remembers which.
type repeater struct {
	*registry
	sent map[string]bool
}

// repeat sends a form twice at once, and then again. Each must get the same response, and the last must change nothing.
func (p repeater) repeat(b browser, form pageForm) reply {
	p.t.Helper()
	name, _, _ := strings.Cut(form.action, "?")
	if form.fields.Has("form") {
		name = form.fields.Get("form")
	}
	p.sent[name] = true

	var replies [3]reply
	var clicks sync.WaitGroup
	for i := range 2 {
		clicks.Go(func() { replies[i] = b.press(form) })
	}
	clicks.Wait()

	readChanges := func() string {
		return p.operate(http.MethodGet, "history", nil).body + p.operate(http.MethodGet, "audit", nil).body
	}
	before := readChanges()
	replies[2] = b.press(form)
	if readChanges() != before {
		p.t.Errorf("the form %s has acted again", name)
	}

	first := replies[0]
	for _, other := range replies {
		if other.status >= 400 || other.body != first.body || other.header.Get("Location") != first.header.Get("Location") {
			p.t.Fatalf("the form %s got %d %s and %d %s, want one success", name, first.status, first.body, other.status, other.body)
		}
	}
	return first
}

func TestEveryFormActsOnce(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		p := repeater{newFleet(t, "shop-1"), map[string]bool{}}
		p.repeatImageForms()
		p.repeatRolloutForms()
		p.repeatTeamForms()
		p.repeatAccountForms(idptest.New(t, nil))

		// Only a zone that lacks an image has this form.
		_, stop := p.addShip()
		defer stop()
		root := p.logIn("root")
		p.repeat(root, root.await("/images/team-b/secret:v1", "Prefetch now").findForm("Prefetch now"))

		routed := listRoutedForms(t)
		for _, name := range routed {
			if !p.sent[name] {
				t.Errorf("this test does not send the form %s", name)
			}
		}
		for name := range p.sent {
			if !slices.Contains(routed, name) {
				t.Errorf("listRoutedForms does not find the form %s", name)
			}
		}
	})
}

func (p repeater) repeatImageForms() {
	root := p.logIn("root")
	p.repeat(root, root.previewTag("team-a/api:v1", "test").findForm("Set the tag")).leads("/images/team-a/api:test")
	p.repeat(root, root.follow(root.get("/images/team-a/api:test"), "Delete the tag…").findForm("Delete the tag"))
	p.repeat(root, root.get("/images/team-a/api").findForm("Restore")).leads("/images/team-a/api:test")
	p.repeat(root, root.previewTag("team-a/api:v1", "prod/api:v1").findForm("Promote")).leads("/images/prod/api:v1")

	p.operate(http.MethodDelete, "tags?repo=prod/api&ref="+root.get("/images/prod/api:v1").field("ref"), nil)
	p.repeat(root, root.get("/images/prod/api").findForm("/undelete"))
}

func (p repeater) repeatRolloutForms() {
	root := p.logIn("root")
	p.release("v1", "v2", "v3")
	p.repeat(root, root.follow(root.get("/releases"), "Roll back…").findForm("Move 1 tag"))
	root.await(stablePage, "complete at 1 of 1 site").want(200, "till:v2")

	p.repeat(root, root.follow(root.get("/"), "Pause sites…").findForm("pause-sites"))
	p.repeat(root, root.follow(root.get("/"), "Resume sites…").findForm("resume-sites"))
	p.repeat(root, root.follow(root.get(stablePage), "Recall…").findForm("add-block").with("reason", "wrong prices"))
	root.get(stablePage).want(200, "till:v1")
}

func (p repeater) repeatTeamForms() {
	const team, robot = "/teams/shop", "/robots/shop+ci"
	root := p.logIn("root")
	p.operate(http.MethodPost, "teams", map[string]string{"name": "shop"})

	p.repeat(root, root.get(team).findForm("add-robot").with("name", "ci")).shownSecret()
	secret := p.repeat(root, root.get(robot).findForm(`"rotate"`).with("keep", "1h")).shownSecret()
	p.repeat(root, root.get(robot).findForm("revoke-old"))
	teamFixture{registry: p.registry}.wantLogin("shop+ci", secret, 200)
	p.repeat(root, root.get(robot).findForm(`"remove"`).with("confirm", "shop+ci"))

	for _, who := range []string{"ann", "root"} {
		p.repeat(root, root.get(team).findForm("save-rule").with("who", who, "allow", "pull"))
	}
	p.repeat(root, root.get(team).findForm("move-rule-up").with("form", "move-rule-up"))
	preview := p.repeat(root, root.get(team).findForm("Remove rule 1").with("form", "preview-rule-removal"))
	p.repeat(root, preview.findForm("remove-rule"))
	root.get(team).want(200, `"Accounts">ann<`).lacks("Remove rule 2")
}

func (p repeater) repeatAccountForms(provider *idptest.Provider) {
	// The browser must not forget the cookie before its last click.
	ann := p.logIn("ann")
	form := ann.get("/account").findForm(`value="password"`)
	ann.client.Jar = unchangingJar{ann.client.Jar}
	p.repeat(ann, form.with("current", "annannann", "new", "a new password", "repeated", "a new password")).want(200, "was changed")

	p.operate(http.MethodPut, "policy", map[string]any{"login": map[string]any{
		"issuer": provider.URL, "client": idptest.ClientID, "secret": idptest.ClientSecret, "ca": provider.CA, "who": []string{"*"},
	}})
	provider.SetPerson(idptest.Claims{"sub": "1", "email": "joe@example.com", "email_verified": true})
	joe := p.browser()
	joe.get(joe.visitProvider(provider, "/")).leads("/")
	p.repeat(joe, joe.get("/account").findForm("issue-password").with("label", "laptop")).shownSecret()
	p.repeat(joe, joe.get("/account").findForm("revoke-password"))
}

type unchangingJar struct{ http.CookieJar }

func (unchangingJar) SetCookies(*url.URL, []*http.Cookie) {}

func TestASecretIsRepeatedOnlyToItsSession(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newGuarded(t)
		root := r.logIn("root")
		form := root.get("/teams").findForm("add-robot").with("name", "ci")
		secret := root.press(form).shownSecret()

		r.logIn("root").press(form).want(409).lacks(secret)
		r.logIn("ann").press(form).want(403).lacks(secret)
		r.browser().press(form).want(303).lacks(secret)
		root.press(form.with("name", "other")).want(200, "other was added").lacks(secret)
		root.press(form).want(200, secret)

		root.client.Jar = unchangingJar{root.client.Jar}
		root.post("/logout", nil).leads("/")
		root.press(form).want(303).lacks(secret)
	})
}

func TestARepeatAtAnotherNodeChangesNothingMore(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newFleet(t, "shop-1")
		other, stop := r.addShip()
		defer stop()
		root := r.logIn("root")
		pressAtBoth := func(form pageForm) {
			t.Helper()
			first := root.press(form)
			browser{other, root.client}.press(form).want(first.status).lacks("refusal")
		}

		r.release("v1", "v2", "v3", "v4")
		pressAtBoth(root.follow(root.get("/releases"), "Roll back…").findForm("Move 1 tag"))
		root.await(stablePage, "complete at 1 of 1 site").want(200, "till:v3")
		pressAtBoth(root.follow(root.get(stablePage), "Recall…").findForm("add-block").with("reason", "wrong prices"))
		root.get(stablePage).want(200, "till:v2")

		pressAtBoth(root.previewTag("team-a/api:v1", "test").findForm("Set the tag"))
		pressAtBoth(root.follow(root.get("/images/team-a/api:test"), "Delete the tag…").findForm("Delete the tag"))
		pressAtBoth(root.get("/images/team-a/api").findForm("Restore"))
		pressAtBoth(root.previewTag("team-a/api:v1", "prod/api:v1").findForm("Promote"))
		r.operate(http.MethodDelete, "tags?repo=prod/api&ref="+root.get("/images/prod/api:v1").field("ref"), nil)
		pressAtBoth(root.get("/images/prod/api").findForm("/undelete"))

		// A release in between is no repeat.
		outdated := root.follow(root.get("/releases"), "Roll back…").findForm("Move 1 tag")
		r.release("v5")
		root.press(outdated).want(409)
	})
}

func TestAFormOfAnEndedLoginChangesNothing(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) {
		cfg := newConfig(t)
		r, stop := start(t, cfg)
		defer func() { stop() }()
		r.addUser("root")
		r.pushImage("root", "app", "v1", "")
		newRobot := admin.NewAccount{Name: "ci", Kind: admin.RobotAccount, Admin: true, Expires: time.Now().Add(time.Minute)}
		secret := r.operate(http.MethodPost, "accounts", newRobot).extract(`"secret":\s*"([^"]+)"`)
		robot, root := r.browser(), r.logIn("root")
		robot.login("ci", secret, "/", nil).leads("/")

		sendAfter := func(client *http.Client, wait time.Duration) {
			b := browser{r, client}
			remove := b.follow(b.get("/images/app:v1"), "Delete the tag…").findForm("Delete the tag")
			add := b.get("/teams").findForm("add-robot").with("name", "late")
			client.Jar = unchangingJar{client.Jar}

			// Hours pass at no cost while the node is stopped.
			stop()
			time.Sleep(wait)
			r, stop = start(t, cfg)

			b = browser{r, client}
			b.press(remove).leads("/login?to=%2Fimages%2Fapp")
			b.press(add).leads("/login?to=%2Fteams")
		}
		sendAfter(robot.client, 2*time.Minute)
		sendAfter(root.client, 13*time.Hour)

		root = r.logIn("root")
		root.get("/images/app:v1").want(200)
		root.get("/robots/late").want(404)
	})
}

func TestPauseAndResumeActOnTheTypedSites(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newFleet(t, "shop-1", "shop-2")
		r.release("v1")
		root := r.logIn("root")
		root.await(stablePage, "complete at 2 of 2 sites")
		root.get("/").want(200).lacks("paused")

		pause := root.follow(root.get("/"), "Pause sites…").want(200, "/sites/shop-1", "/sites/shop-2").findForm("pause-sites")
		root.press(pause.with("label", "ring=2")).leads("/rollout/pause?label=ring%3D2&retyped=1&site=shop-%2A")
		root.press(pause.with("site", "")).leads("/rollout/pause?retyped=1")
		root.press(pause.with("preview", "1")).leads("/rollout/pause?site=shop-%2A")
		root.get("/sites?state=paused").want(200, "No site matches")
		root.press(pause).want(200, "pause of 2 sites")
		root.get("/").want(200, `href="/sites?state=paused"`, "2 sites are paused")

		resume := root.follow(root.get("/"), "Resume sites…").findForm("resume-sites")
		retyped := root.get(root.press(resume.with("site", "shop-2")).want(303).header.Get("Location"))
		root.press(retyped.want(200, "you typed other sites", "Resume 1 site?").lacks("/sites/shop-1").findForm("resume-sites")).want(200)
		root.get("/sites?state=paused").want(200, "/sites/shop-1", ">1</strong> of them paused").lacks("/sites/shop-2")

		r.operate(http.MethodPost, "sites", admin.NewSite{Name: "shop-3", SiteEdit: admin.SiteEdit{Allow: []string{"team-a/**"}}})
		root.press(resume).want(409, "other sites match", "/sites/shop-3")

		r.operate(http.MethodPost, "site-pins", admin.SitePin{Site: "ship-*", Repo: "team-a/till"})
		r.operate(http.MethodPost, "site-pins", admin.SitePin{Site: "office", Repo: "team-a/till", Tag: "beta"})
		offers := root.follow(root.get(stablePage), "Pause sites…").want(200, ">ship-*</a>").lacks("<button>Pause", "office")
		root.get("/rollout/pause"+offers.extract(`href="([^"]*)">shop-\*<`)).want(200, "Pause 3 sites?")
	})
}
