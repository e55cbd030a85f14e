package web_test

import (
	"html"
	"net/http"
	"regexp"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

var pageLink = regexp.MustCompile(`<a [^>]*href="(/[^"#]*)`)

func TestAnAuditorOpensEveryPageAndLink(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newFleet(t, "shop-1")
		r.addUser("eve")
		r.setUpScanning()
		r.pushScanResult(r.pushScannedImages())
		r.pushImage("root", "team-a/api", "noted", `,"annotations":{"note":"private content"}`)
		r.release("v1", "v2")
		r.operate(http.MethodPost, "blocks", admin.NewBlock{Repository: "team-b/old", Digest: r.pushImage("root", "team-b/old", "v1", ""), Reason: "old"})
		r.operate(http.MethodPost, "teams", map[string]string{"name": "bank"})
		r.apply(`{"anonymous": {"pull": []}, "rules": [{"who": ["eve"], "repositories": ["**"], "allow": ["audit"]},
			{"who": ["ann"], "repositories": ["team-a/**"], "allow": ["pull", "list"]}]}`)
		eve := r.logIn("eve")
		eve.await(stablePage, "complete at 1 of 1 site")

		queue := []string{"/"}
		for i := 0; i < len(queue); i++ {
			page := eve.get(queue[i])
			if page.status != http.StatusOK {
				t.Errorf("a link leads an auditor to %s, which answers %d", queue[i], page.status)
			}
			page.lacks("private content", "/download?", "/rollout/", "Prefetch", "Tag or promote", "hidden from your account", "that you may pull")
			for _, match := range pageLink.FindAllStringSubmatch(page.body, -1) {
				if link := html.UnescapeString(match[1]); !slices.Contains(queue, link) {
					queue = append(queue, link)
				}
			}
		}
		for _, page := range []string{
			"/vulnerabilities", "/releases", "/blocks", "/retention", "/audit", "/webhooks", "/sites/shop-1", "/teams/bank", "/images/team-a/api:noted",
		} {
			if !slices.Contains(queue, page) {
				t.Errorf("no link leads an auditor to %s", page)
			}
		}

		eve.get("/vulnerabilities?search=CVE-2").want(200, "/images/team-b/secret@", "/images/team-a/api@")
		eve.get("/images/team-b/secret").want(200, "1 critical")
		eve.get("/images/team-b/secret:v1").want(200, "GHSA-2", "may not pull").lacks("Nothing is attached", "Contents")
		r.getAs("eve", "/flotilla/v1/vulnerabilities?search=CVE-2").want(200, "team-b/secret").lacks("imagesHidden")
		r.getAs("eve", "/flotilla/v1/inspect?repo=team-a/api&ref=noted").want(200, "contentHidden").lacks("private content")
		r.getAs("eve", "/v2/team-b/secret/manifests/v1").want(403)

		// The note is the same whether or not a hidden image has the finding.
		for _, search := range []string{"CVE-2", "CVE-404"} {
			r.logIn("ann").get("/vulnerabilities?search="+search).want(200, "images hidden from your account").lacks("team-b")
			r.getAs("ann", "/flotilla/v1/vulnerabilities?search="+search).want(200, `"imagesHidden":true`).lacks("team-b")
		}
	})
}

func TestOnlyAuditorsGetWarningsAboutAccess(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newGuarded(t)
		r.apply(`{"quotas": [{"repositories": ["team-b/**"], "bytes": "1"}], "rules": [
			{"who": ["*"], "repositories": ["team-a/**"], "allow": ["pull"]},
			{"who": ["ann"], "repositories": ["**"], "allow": ["pull", "push"]}]}`)

		r.logIn("root").await("/", "Rule 1 of the access policy shadows rule 2", "A quota is")
		r.logIn("ann").get("/").want(200, "pulled and pushed.</h1>", "shown only to administrators").lacks("shadows", "A quota is")
	})
}
