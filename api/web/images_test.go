package web_test

import (
	"fmt"
	"html"
	"regexp"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestFindAnImage(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		b := r.browser()
		b.get("/images").want(200, "There is no repository that you may see")
		d := r.pushImage("", "team-a/api", "1.42.0", "")
		r.pushImage("", "web/shop", "v1", "")

		b.get("/images").want(200, `href="/images/team-a/api"`, `href="/images/web/shop"`)
		b.get("/images?q=API").want(200, "team-a/api").lacks("web/shop")
		b.get("/images?q=nothing").want(200, "No repository that you may see has “nothing” in its name")
		b.get("/images/team-a/api").want(200, `href="/images/team-a/api:1.42.0"`)

		host := strings.TrimPrefix(r.url, "http://")
		for _, path := range []string{"/images/team-a/api:1.42.0", "/images/team-a/api@" + d.String()} {
			b.get(path).want(200, host+"/team-a/api@"+d.String(), "layer", "config", "oslo", "complete")
			found := b.get("/images?q=" + host + strings.TrimPrefix(path, "/images")).want(303)
			if got := found.header.Get("Location"); got != path {
				t.Errorf("a reference leads to %q, want %q", got, path)
			}
		}
		b.get("/images/team-a/api:other").want(404, "<h1>Not Found</h1>")
		b.get("/images/Team-A").want(400, "invalid repository name")
	})
}

func TestLongListsHavePages(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		for i := range 101 {
			r.pushImage("", "many", fmt.Sprintf("v%03d", i), "")
		}
		b := r.browser()
		next := regexp.MustCompile(`href="(/images/many\?last=v001[^"]*)"`).FindStringSubmatch(b.get("/images/many").want(200, "v100<", "v001<", "101, newest first").lacks("v000<").body)
		if next == nil {
			t.Fatal("nothing leads to older tags")
		}
		b.get(html.UnescapeString(next[1])).want(200, "v000<").lacks("v001<", "Older tags")
		b.get("/images/many?tag=07").want(200, "v070<", "11 with").lacks("v080<")
		b.get("/images/many?sort=name").want(200, "v000<", "/images/many?sort=name&amp;skip=100").lacks("v100<")
		b.get("/images/many?sort=name&skip=100").want(200, "v100<").lacks("v099<", "More tags")
		b.get("/images/many?last=v099").want(400)
	})
}

// TestHostileText holds that what people write into images stays text.
func TestHostileText(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		const evil = `\"'><script>alert(1)</script><img src=x onerror=alert(2)>`
		d := r.pushImage("", "evil", "v1", fmt.Sprintf(`,"annotations":{"%s":"%s","long":"%s"}`, evil, evil, strings.Repeat("ü", 3000)))
		r.pushImage("", "evil", "signature", fmt.Sprintf(`,"artifactType":"text/%s","subject":{"mediaType":%q,"digest":%q,"size":1}`, evil, imageType, d))
		b := r.browser()
		b.get("/images/evil:v1").want(200, "&lt;script&gt;alert(1)", "text/&#34;", "ü…").lacks("<script>alert", "<img", "\ufffd")
		b.get("/images?q="+`%22%3E%3Cscript%3Ealert(1)`).want(200, "&lt;script").lacks("<script>alert")
	})
}
