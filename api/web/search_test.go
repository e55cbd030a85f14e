package web_test

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestNoListOfTagsEndsSilently(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		b := r.browser()
		r.pushImage("", "app", "v1", "")
		for i := range 27 {
			r.operate(http.MethodPut, fmt.Sprint("tags?repo=app&ref=v1&tag=T", i), nil)
		}
		b.get("/images/app:v1").want(200, "and 7 more.")

		for i := range 27 {
			r.operate(http.MethodDelete, fmt.Sprint("tags?repo=app&ref=T", i), nil)
			if i == 21 {
				b.get("/images/app").want(200, `"Restore T0"`).lacks("Older deletions")
			}
		}
		b.get("/images/app").want(200, "Older deletions are not shown", `id="tag"`).lacks(`"Restore T0"`)
		b.get("/images/app?tag=t0").want(200, `"Restore T0"`).lacks("Older deletions", `"Restore T26"`)
		b.get("/activity?part=APP:t26").want(200, "T26 deleted")
	})
}

func TestASearchWithATagFindsTheMatches(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newGuarded(t)
		r.pushImage("root", "public/hello", "latest", "")
		r.apply(`{"anonymous": {"pull": ["public/**"]}}`)
		ann, nobody := r.logIn("ann"), r.browser()

		ann.get("/images?q=api:v1").want(200, `href="/images/team-a/api:v1">the tag`)
		ann.get("/images?q=api:v9").want(200, `href="/images/team-a/api"`).lacks("the tag")
		ann.get("/images?q=team-a/api:v1").leads("/images/team-a/api:v1")
		ann.get("/images?q=secret:v1").want(200, "No repository that you may see").lacks("team-b")
		r.logIn("root").get("/images?q=secret:v1").want(200, `href="/images/team-b/secret:v1">the tag`)
		nobody.get("/images?q=hello:latest").want(200, `href="/images/public/hello:latest">the tag`)
		nobody.get("/images?q=api:v1").want(200, "log in</a> to see more").lacks("team-a")

		nobody.get("/images/public/hello?sort=name").want(200, `href="/login?to=%2Fimages%2Fpublic%2Fhello%3Fsort%3Dname">Log in`)
	})
}

func TestAuditFindsASettingByTheNameOfItsCommand(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newGuarded(t)
		r.operate(http.MethodPut, "gc/untagged?after=48h", nil)
		root := r.logIn("root")
		for _, text := range []string{"keep-untagged", "keepUntagged", "KEEPUNTAGGED"} {
			root.get("/audit?text="+text).want(200, "48h")
		}
		root.get("/audit?text=keep-releases").want(200, "No entry matches")
	})
}
