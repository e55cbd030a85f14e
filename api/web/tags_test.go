package web_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// previewTag fills in the form "Tag or promote" on the page of an image.
func (b browser) previewTag(image, to string) reply {
	b.t.Helper()
	page := b.get("/images/"+image).want(200, "Tag or promote")
	return b.get("/tags/set/preview?" + url.Values{"repo": {page.field("repo")}, "ref": {page.field("ref")}, "to": {to}}.Encode())
}

func TestSetMoveAndDeleteOneOfSeveralTags(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		first := r.pushImage("", "a/b/app", "v1", "")
		second := r.pushImage("", "a/b/app", "v2", "")
		b := r.browser()
		const page = "/images/a/b/app:stable"
		set := b.previewTag("a/b/app:v1", "stable").want(200, "The tag is new").form("Set the tag")
		b.get(page).want(404)
		b.post(set, nil).leads(page)
		for _, to := range []string{" stable ", "a/b/app:stable", strings.TrimPrefix(r.url, "http://") + "/a/b/app:stable"} {
			b.post(b.previewTag("a/b/app:v1", to).want(200, "already points to").form("Set the tag"), nil).leads(page)
		}
		b.post(b.previewTag("a/b/app:v2", "stable").want(200, "would move from "+admin.ShortDigest(first)).form("Move the tag"), nil).leads(page)
		b.post(set, nil).want(409, "has changed since")

		preview := b.follow(b.get(page), "Delete the tag…").want(200, "keeps 1 other tag.", "you can restore the tag")
		b.get(page).want(200, "app@"+second.String())
		b.post(preview.form("Delete the tag"), nil).want(303)
		b.get("/images/a/b/app:v1").want(200, "app@"+first.String())
		b.get("/images/a/b/app:v2").want(200, "app@"+second.String())

		for _, to := range []string{"", "-1", "prod/app", "Prod/app:1", ":1", "app:", "app@" + first.String(), "other.example:5000/app:1", "<b>"} {
			b.previewTag("a/b/app:v1", to).want(400).lacks("<b>")
		}
	})
}

func TestPromoteOnAPage(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newGuarded(t)
		image := r.pushImage("root", "team-a/api", "v2", "")
		signature := fmt.Sprintf("sha256-%s.sig", image.Encoded())
		r.pushImage("root", "team-a/api", signature, "")
		r.operate(http.MethodPut, "policy", json.RawMessage(`{"immutable": [{"repositories": ["prod/**"], "tags": ["v*"]}], "rules": [
		{"who": ["ann"], "repositories": ["team-a/**"], "allow": ["pull"]},
		{"who": ["ann"], "repositories": ["prod/**"], "allow": ["pull", "push"]}]}`))
		ann := r.browser()
		ann.login("ann", "annannann", "/", nil).leads("/")

		promote := ann.previewTag("team-a/api:v2", "prod/api:v2").want(200, "prod/api would be created").form("Promote the image")
		ann.post(promote, map[string]string{"Origin": "https://other.example", "Sec-Fetch-Site": "cross-site"}).want(403)
		ann.post(promote, nil).leads("/images/prod/api:v2")
		ann.get("/images/prod/api:v2").want(200, image.String(), "by ann")
		ann.get("/images/prod/api:" + signature).want(200)
		ann.post(promote, nil).leads("/images/prod/api:v2")

		ann.previewTag("team-a/api:v1", "prod/api:v2").want(403, "immutable")
		ann.previewTag("team-a/api:v1", "stable").want(403)
		ann.previewTag("team-a/api:v1", "team-b/secret:v1").want(403).lacks("sha256:")
		ann.post("/tags/promote?repo=prod/api&from=team-b/secret&ref=v1&tag=x", nil).want(403)
		ann.get("/tags/delete/preview?repo=team-a/api&ref=v2&was=" + image.String()).want(403)
	})
}

func TestListsMarkBlockedTagsAndNameRetention(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		r.pushImage("", "app", "good", "")
		bad := r.pushImage("", "app", "bad", "")
		r.operate(http.MethodPost, "blocks", admin.NewBlock{Repository: "app", Digest: bad, Reason: "crashes"})
		r.operate(http.MethodPut, "policy", json.RawMessage(`{"retention": [{"repositories": ["app"], "tags": ["pr-*"], "newest": 1}]}`))
		for _, path := range []string{"/", "/images", "/images/app"} {
			r.browser().get(path).want(200, `bad</a> <span class="mark blocked">`).lacks(`good</a> <span class="mark blocked">`)
		}
		r.browser().get("/images/app").want(200, "Retention: no rule matches")
	})
}

func TestMirroredTagsAreCopies(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		upstream := newRegistry(t, nil)
		upstream.pushImage("", "synced", "v1", "")
		upstream.pushImage("", "pulled", "v1", "")
		r := newRegistry(t, nil)
		const document = `{"upstreams": [{"host": "up.example", "url": %q}], "syncs": [{"repo": "up.example/synced"}]}`
		r.operate(http.MethodPut, "policy", json.RawMessage(fmt.Sprintf(document, upstream.url)))
		r.send(r.plainClient(), http.MethodGet, "/v2/up.example/pulled/manifests/v1", map[string]string{"Accept": imageType}, "").want(200)
		b := r.browser()
		b.await("/activity", "synced:v1", "pulled:v1").want(200, "synced:v1</a> mirrored or restored", "pulled:v1</a> mirrored or restored")
		b.get("/images/up.example/synced:v1").want(200, "<td>mirrored or restored")
		b.previewTag("up.example/synced:v1", "mine").want(403, "up.example")
		b.post(b.previewTag("up.example/pulled:v1", "own:v1").form("Promote the image"), nil).leads("/images/own:v1")
		b.follow(b.get("/images/up.example/synced:v1"), "Delete the tag…").want(200, "cannot be restored").lacks("you can restore")
	})
}

func TestPageSaysThatImageWasTakenBack(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		r.pushImage("", "app", "v1", "")
		r.pushImage("", "app", "v2", "")
		b := r.browser()
		release := func(image, button string) { b.post(b.previewTag(image, "stable").form(button), nil).want(303) }
		release("app:v1", "Set the tag")
		release("app:v2", "Move the tag")
		b.get("/images/app:v1").want(200).lacks("was rolled back")

		release("app:v1", "Move the tag")
		b.get("/images/app:v2").want(200, "This image was rolled back", "Tag or promote anyway")
		b.get("/images/app:v1").want(200).lacks("was rolled back")

		release("app:v2", "Move the tag")
		b.get("/images/app:v2").want(200).lacks("was rolled back")
	})
}
