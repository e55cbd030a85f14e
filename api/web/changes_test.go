package web_test

import (
	"html"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// post sends a form of a page that has no fields, as a browser does that shows it.
func (b browser) post(path string, more map[string]string) reply {
	b.t.Helper()
	header := map[string]string{"Accept": accepts, "Content-Type": "application/x-www-form-urlencoded", "Origin": b.url, "Sec-Fetch-Site": "same-origin"}
	maps.Copy(header, more)
	return b.send(b.client, http.MethodPost, path, header, "")
}

// form returns where the form leads that has a button of this name.
func (a reply) form(button string) string {
	a.t.Helper()
	for _, m := range regexp.MustCompile(`<form method="post" action="([^"]*)"><button[^>]*>([^<]*)</button>|<form class="fields" method="post" action="([^"]*)"><button>([^<]*)</button>`).FindAllStringSubmatch(a.body, -1) {
		if m[2]+m[4] == button {
			return html.UnescapeString(m[1] + m[3])
		}
	}
	a.t.Fatalf("no button %s: %s", button, a.body)
	return ""
}

// follow opens the first link of a page that has this text.
func (b browser) follow(page reply, text string) reply {
	b.t.Helper()
	return b.get(page.extract(`href="([^"]*)">` + regexp.QuoteMeta(text) + `</a>`))
}

// TestDeleteAndPutBack: a tag that was deleted on its page is put back from three others.
func TestDeleteAndPutBack(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		d := r.pushImage("", "team-a/api", "v1", "")
		b := r.browser()
		for _, from := range []string{"/images/team-a/api?deleted=v1", "/images/team-a/api", "/activity"} {
			b.post(b.follow(b.get("/images/team-a/api:v1").want(200), "Delete the tag…").form("Delete the tag"), nil).leads("/images/team-a/api?deleted=v1")
			b.get("/images/team-a/api:v1").want(404)
			b.post(b.get(from).want(200, "v1").form("Restore"), nil).leads("/images/team-a/api:v1")
			b.get("/images/team-a/api:v1").want(200, d.String(), "just now", "restored")
			b.get("/images/team-a/api").lacks("Restore", "Deleted tags")
			b.get("/activity").lacks("Restore")
		}
		r.pushImage("", "team-a/api", "v1", `,"annotations":{"a":"b"}`)
		b.get("/activity?part=api:v").want(200, "moved from")
		b.post(b.follow(b.get("/activity"), "Undo…").form("Move 1 tag"), nil).leads("/activity")
		b.get("/images/team-a/api:v1").want(200, d.String())
		b.get("/activity?part=nothing").want(200, "No change that you may see has “nothing”")
		b.post("/tags/delete?repo=team-a/api&ref="+d.String(), nil).want(400)
	})
}

// TestFormsOfAnOldPage: they do not undo a push that the page has not shown.
func TestFormsOfAnOldPage(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		r.pushImage("", "app", "v1", "")
		b := r.browser()
		remove := b.follow(b.get("/images/app:v1"), "Delete the tag…").form("Delete the tag")
		b.post(remove, nil).leads("/images/app?deleted=v1")
		back := b.get("/images/app").form("Restore")
		newer := r.pushImage("", "app", "v1", `,"annotations":{"a":"b"}`)
		for _, form := range []string{remove, back} {
			b.post(form, nil).want(409, "v1 has changed since")
			b.get("/images/app:v1").want(200, "app@"+newer.String())
		}
	})
}

// TestChangesNeedTheirRights: forms change what the API would for the same account, and
// nothing that a page of another site asks for.
func TestChangesNeedTheirRights(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newGuarded(t)
		root, ann, nobody := r.browser(), r.browser(), r.browser()
		root.login("root", "rootrootroot", "/", nil).leads("/")
		ann.login("ann", "annannann", "/", nil).leads("/")
		remove := root.follow(root.get("/images/team-a/api:v1").want(200, "by root"), "Delete the tag…").form("Delete the tag")

		root.post(remove, map[string]string{"Origin": "https://evil.example", "Sec-Fetch-Site": "cross-site"}).want(403)
		root.post(remove, map[string]string{"Origin": "null", "Sec-Fetch-Site": ""}).want(403)
		ann.get("/images/team-a/api:v1").want(200).lacks("Delete the tag")
		ann.post(remove, nil).want(403)
		nobody.post(remove, nil).leads("/login?to=" + url.QueryEscape("/images/team-a/api"))
		root.get("/images/team-a/api:v1").want(200)
		root.get(remove).want(405)

		root.post(remove, nil).leads("/images/team-a/api?deleted=v1")
		back := root.get("/images/team-a/api").form("Restore")
		ann.get("/images/team-a/api").want(200, "Deleted tags").lacks("Restore")
		ann.get("/activity").want(200, "team-a/api").lacks("team-b", "Restore")
		ann.post(back, nil).want(403)
		ann.post(strings.Replace(back, "team-a", "team-b", 1), nil).want(403)
		root.post(back, nil).leads("/images/team-a/api:v1")

		ann.get("/").lacks(`href="/access"`, `href="/pins"`)
		ann.get("/access").want(403)
		ann.get("/upstreams").want(403)
		nobody.get("/access").leads("/login?to=%2Faccess")
		root.get("/").want(200, `href="/access"`, `href="/upstreams"`)
		root.get("/upstreams").want(200, "no upstream")
		root.get("/access").want(200, "team-a/**", "pull and list", "ann", "flotilla apply")
		for question, answer := range map[string]string{
			"who=ann&what=team-a/api":   "May pull and list.",
			"who=ann&what=team-b/x":     "May do nothing.",
			"who=root&what=team-b/x":    "root is an administrator",
			"who=&what=team-a/api":      "no rule matches",
			"who=ann&what=No":           "invalid repository name",
			"who=%3Cb%3E&what=team-a/x": "invalid account name",
		} {
			root.get("/access?"+question).want(200, answer).lacks("<b>")
		}
	})
}

func TestAccessWithoutAccounts(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		newRegistry(t, nil).browser().get("/access").want(200, "only clients on its own machine may pull, push and delete")
	})
}
