package web_test

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// These tests cover faults that users report in the pages of other registries.

// TestAnyName: every name that can be pushed can be listed, opened, deleted and put back,
// also those that look like a part of an address.
func TestAnyName(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		b := r.browser()
		for _, repo := range []string{"test/abc/test/alpine", "user/php-5.5", "banner-service/10", "images", "login", "a/manifests/b", "a/tags/list", "x__y", "pins/web"} {
			for _, tag := range []string{"_1", "V1.0-rc.1_x"} {
				r.pushImage("", repo, tag, "")
				page := "/images/" + repo
				b.get("/images").want(200, `href="`+page+`"`, `href="`+page+":"+tag+`"`)
				b.get(page).want(200, `href="`+page+":"+tag+`"`)
				b.post(b.follow(b.get(page+":"+tag).want(200, "complete"), "Delete the tag…").form("Delete the tag"), nil).leads(page + "?deleted=" + tag)
				b.post(b.get(page).want(200).form("Restore"), nil).leads(page + ":" + tag)
			}
		}
		b.get("/images/test%2Fabc%2Ftest%2Falpine:_1").want(200, "complete")
	})
}

// TestPastedCommands: what users copy elsewhere leads to its image.
func TestPastedCommands(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		host := strings.TrimPrefix(r.url, "http://")
		for _, pasted := range []string{"docker pull " + host + "/team/api:v1", " " + host + "/team/api:v1\n", "docker://" + host + "/team/api:v1", "oci://" + host + "/team/api:v1", "team/api:v1"} {
			r.browser().get("/images?" + url.Values{"q": {pasted}}.Encode()).leads("/images/team/api:v1")
		}
		r.pushImage("", "team/api", "v1", "")
		r.browser().get("/images?"+url.Values{"q": {host + "/team/api"}}.Encode()).want(200, `href="/images/team/api"`)
	})
}

// TestSearchFindsAll: a search is not of the first page of the list alone.
func TestSearchFindsAll(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		for i := range 102 {
			r.pushImage("", fmt.Sprintf("team/app-%03d", i), "v1", "")
		}
		b := r.browser()
		b.get("/images").want(200, "app-099", "More repositories").lacks("app-100")
		b.get("/images?q=app-101").want(200, `href="/images/team/app-101"`)
		b.get("/images?last=team/app-099").want(200, "app-100", "app-101").lacks("More repositories")
	})
}

// TestDeletedImage: its tags go with it, and no page shows what is not there any more.
func TestDeletedImage(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		d := r.pushImage("", "app", "v1", "")
		r.pushImage("", "app", "v2", `,"annotations":{"a":"b"}`)
		r.send(r.plainClient(), http.MethodDelete, "/v2/app/manifests/"+d.String(), nil, "").want(202)
		b := r.browser()
		b.get("/images/app").want(200, "v2").lacks(`href="/images/app:v1"`)
		b.get("/images/app:v1").want(404, `href="/images/app"`)
		b.get("/activity").want(200, "deleted, and with it v1")
		b.get("/").want(200, "app:v2").lacks("app:v1")
	})
}

// TestImagesOfOtherKinds: an index of platforms with an attestation, a build cache and a
// chart have pages too.
func TestImagesOfOtherKinds(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		const index = "application/vnd.oci.image.index.v1+json"
		d, attestation := r.pushImage("", "app", "amd64", ""), r.pushImage("", "app", "about", "")
		child := func(d digest.Digest, platform string) string {
			return fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":400,"platform":%s}`, imageType, d, platform)
		}
		r.push("", http.MethodPut, "/v2/app/manifests/all", index, fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"manifests":[%s,%s]}`, index,
			child(d, `{"os":"linux","architecture":"amd64"}`), child(attestation, `{"os":"unknown","architecture":"unknown"}`)))
		r.pushImage("", "chart", "1.0", `,"artifactType":"application/vnd.cncf.helm.config.v1+json"`)
		b := r.browser()
		b.get("/images/app").want(200, "all", "linux/amd64").lacks("unknown")
		b.get("/images/app:all").want(200, "linux/amd64", "attestation").lacks("unknown")
		b.get("/images/app@"+d.String()).want(200, "Tagged", "amd64").lacks("Delete the tag")
		b.get("/images/chart:1.0").want(200, "/chart:1.0", "complete")
	})
}
