package web_test

import (
	"fmt"
	"html"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// TestAttachedAndHappened: the page of an image has its signatures and SBOMs by the names
// that people use, and the changes of its tag alone.
func TestAttachedAndHappened(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		b := r.browser()
		old := r.pushImage("", "app", "v1", "")
		b.get("/images/app:v1").want(200, "Nothing is attached", "Tag history", "pushed").lacks("moved from")
		d := r.pushImage("", "app", "v1", `,"annotations":{"a":"b"}`)
		for i, more := range []string{
			`"artifactType":"application/vnd.dev.cosign.artifact.sig.v1+json"`,
			`"artifactType":"application/spdx+json"`,
			`"artifactType":"application/vnd.in-toto+json","annotations":{"in-toto.io/predicate-type":"https://slsa.dev/provenance/v1"}`,
		} {
			r.pushImage("", "app", fmt.Sprint("attached-", i), fmt.Sprintf(`,%s,"subject":{"mediaType":%q,"digest":%q,"size":1}`, more, imageType, d))
		}
		b.get("/images/app:v1").want(200, ">Signature</a>", ">SBOM</a>", ">Provenance</a>", "https://slsa.dev/provenance/v1",
			"moved from", "/images/app@"+old.String(), `href="/activity?part=app:v1"`).lacks("Nothing is attached")
		b.get("/images/app@"+d.String()).want(200, ">SBOM</a>").lacks("Tag history")
	})
}

// pushBlob stores content, and returns its descriptor with more at the end.
func (r *registry) pushBlob(repo, mediaType, content, more string) string {
	r.t.Helper()
	d := r.push("", http.MethodPost, "/v2/"+repo+"/blobs/uploads/?digest="+digest.FromString(content).String(), "application/octet-stream", []byte(content))
	return fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":%d%s}`, mediaType, d, len(content), more)
}

// pushManifest stores a manifest with an image's config and one layer, with more at the end.
func (r *registry) pushManifest(repo, tag, config, layer, more string) digest.Digest {
	r.t.Helper()
	body := fmt.Sprintf(`{"schemaVersion":2,"config":%s,"layers":[%s]%s}`, r.pushBlob(repo, "application/vnd.oci.image.config.v1+json", config, ""), layer, more)
	return r.push("", http.MethodPut, "/v2/"+repo+"/manifests/"+tag, imageType, []byte(body))
}

// wantOrder fails the test unless the answer has the texts in this order.
func (a reply) wantOrder(texts ...string) {
	a.t.Helper()
	rest, found := a.body, false
	for _, text := range texts {
		_, rest, found = strings.Cut(rest, text)
		if !found {
			a.t.Fatalf("the answer lacks %q, of %q in this order: %s", text, texts, a.body)
		}
	}
}

// TestSignedImage follows an image with a signature and an SBOM through the lists, the search and the
// downloads.
func TestSignedImage(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		b := r.browser()
		const app, layerType, sbom = "team/app", "application/vnd.oci.image.layer.v1.tar", "<script>alert(1)</script>"
		d := r.pushManifest(app, "1.10", `{"os":"windows","architecture":"amd64","os.version":"10.0.1","created":"2020-02-03T04:05:06Z",
		"config":{"Entrypoint":["run","a b"],"Labels":{"<i>":"\u001b[2J\u202e"}},"history":[{"created_by":"COPY <a> /"}]}`, r.pushBlob(app, layerType, strings.Repeat("x", 5000), ""), "")
		r.pushImage("", "zoo", "v1", "")
		r.pushImage("", app, "RC-1", "")
		r.pushImage("", app, "1.9", "")
		signatureTag := "sha256-" + d.Encoded() + ".sig"
		r.pushManifest(app, signatureTag, "{}", r.pushBlob(app, "application/vnd.dev.cosign.simplesigning.v1+json", "payload", ""), "")
		r.pushManifest(app, "sha256-"+d.Encoded()+".sbom", "{}", r.pushBlob(app, "text/html", sbom, `,"annotations":{"org.opencontainers.image.title":"sbom.html"}`), "")

		page := b.await("/images/team/app:1.10", "windows/amd64:10.0.1")
		page.want(200, "signed, not verified", "3 February 2020", "run &#34;a b&#34;", "&lt;i&gt;", `\x1b[2J\u202e`, "COPY &lt;a&gt; /", "docker pull ", ">Signature</a>", ">SBOM</a>", "25 B").lacks("\x1b", "<i>")
		links := regexp.MustCompile(`href="(/download[^"]*)" aria-label="Download`).FindAllStringSubmatch(page.body, -1)
		if len(links) != 2 {
			t.Fatalf("downloads: %q", links)
		}
		signature, download := html.UnescapeString(links[0][1]), html.UnescapeString(links[1][1])

		b.get(signature).want(200, "simplesigning")
		for suffix, want := range map[string]string{"": "application/octet-stream attachment", "&view": "text/plain; charset=utf-8 inline"} {
			h := b.get(download+suffix).want(200, sbom).header
			if got := h.Get("Content-Type") + " " + h.Get("Content-Disposition"); !strings.HasPrefix(got, want) || !strings.HasSuffix(got, `.txt"`) ||
				h.Get("X-Content-Type-Options") != "nosniff" || !strings.HasPrefix(h.Get("Content-Security-Policy"), "sandbox;") {
				t.Errorf("%q: %v", suffix, h)
			}
		}
		r.send(r.plainClient(), http.MethodGet, download, map[string]string{"Range": "bytes=0-1,3-4"}, "").want(200, sbom)
		if h := b.get("/download?repo=team/app&ref="+d.String()+"&digest="+digest.FromString(sbom).String()).want(404, "has no file").header; h.Get("Content-Disposition") != "" {
			t.Errorf("an error page is a download: %v", h)
		}

		b.get("/").want(200, "team/app:1.9").lacks("sha256-")
		b.get("/images").want(200, `href="/images/team/app:1.9"`, ">3</td>").lacks("sha256-")
		b.get("/images/team/app").want(200, "does not verify").lacks(signatureTag).wantOrder(">1.9<", ">RC-1<", `>1.10</a> <span class="mark signed">`)
		b.get("/images/team/app?all=1").want(200, signatureTag)
		b.get("/images/team/app?sort=name").wantOrder(">1.9<", ">1.10<", ">RC-1<")
		b.get("/images/team/app?sort=size").wantOrder(">1.10<", ">1.9<")
		b.get("/images/team/app?tag=rc").want(200, ">RC-1<").lacks(">1.9<")
		r.pushImage("", "zoo", "v2", "")
		r.pushManifest("zoo", "v2", "{}", r.pushBlob("zoo", "application/vnd.oci.image.layer.v1.tar", "empty", ""), "")
		b.await("/images/zoo:v2", "Layers").lacks("<h2>Details</h2>")
		b.get("/space/zoo").want(200, "flotilla rm --untagged zoo")
		b.get("/images?sort=pushed").wantOrder(">zoo<", ">team/app<")
		b.get("/images?sort=tags").wantOrder(">team/app<", ">zoo<")
		b.get("/images?sort=colour").want(400, "name, pushed, size, tags")
		b.get("/images?sort=size&skip=-1").want(400)
		short, whole := d.String()[:19], "/images/team/app@"+d.String()
		find := func(b browser, text string) reply { return b.get("/images?" + url.Values{"q": {text}}.Encode()) }

		for text, path := range map[string]string{
			"team/app:1.10@" + d.String(): whole, d.String(): whole, short: whole, short[7:] + "…": whole,
			"1.10  " + short + "  5 KiB  linux/amd64  2026-01-02 15:04  ann": whole,
			signatureTag: whole, "team/app:sha256-" + short[7:] + "*.sig": "/images/team/app@" + short,
			"flotilla tag team/app@" + short + " latest": "/images/team/app@" + short,

			"other.example/team/app:1.9": "/images/team/app:1.9", "node2:5000/team/app:RC-1": "/images/team/app:RC-1",
			"docker run --platform linux/amd64 'team/app:1.9'":                      "/images/team/app:1.9",
			"helm pull oci://r.example/team/app --version 1.0.0+a --plain-http":     "/images/team/app:1.0.0_a",
			"docker buildx build --cache-from type=registry,ref=team/app:1.9,a=b .": "/images/team/app:1.9",
		} {
			find(b, text).leads(path)
		}
		b.get("/images/team/app@" + short).leads(whole)
		b.get("/images/team/app:1.9@"+d.String()).want(200, "3 February 2020")
		b.get("/images/team").leads("/images?q=team%2F%2A%2A")
		find(b, "team/**").want(200, ">team/app<").lacks(">zoo<")
		find(b, digest.FromString(sbom).String()).want(200, ">team/app<", "a layer, config or file")
		find(b, digest.FromString(sbom).String()[:19]).want(200, ">team/app<", "a layer, config or file").lacks(">zoo<")
		find(b, "sha256:0000000000").want(200, "has the digest")
		find(b, "Team/App:no-tag!@").want(200)
		b.get("/images/app:v1").want(404, `href="/images?q=app"`)

		r.addUser("root")
		r.addUser("ann")
		b.get(download).want(303).lacks(sbom)
		root, ann := r.browser(), r.browser()
		root.login("root", "rootrootroot", "/", nil).leads("/")
		ann.login("ann", "annannann", "/", nil).leads("/")
		root.get(download).want(200, sbom)
		ann.get(download).want(403)
		ann.get("/images/team").want(403)
		find(ann, digest.FromString(sbom).String()[:19]).want(200).lacks("team/app")
		find(ann, short).want(200).lacks("team/app")
		find(ann, digest.FromString(sbom).String()).want(200).lacks("team/app")
	})
}

// TestPageAsksNoUpstream: the page of a mirrored image shows its config once a client has pulled it.
func TestPageAsksNoUpstream(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		const config = `{"config":{"User":"somebody"}}`
		manifest := fmt.Sprintf(`{"schemaVersion":2,"config":{"mediaType":"application/vnd.oci.image.config.v1+json","digest":%q,"size":%d},"layers":[]}`, digest.FromString(config), len(config))
		var blobRequests atomic.Int32
		upstream := simnet.Of(t).StartServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			content := manifest
			switch {
			case strings.HasPrefix(req.URL.Path, "/v2/app/blobs/"):
				content = config
				blobRequests.Add(1)
			case req.URL.Path != "/v2/" && req.URL.Path != "/v2/app/manifests/v1" && req.URL.Path != "/v2/app/manifests/"+digest.FromString(manifest).String():
				http.NotFound(w, req)
				return
			}
			w.Header().Set("Content-Type", imageType)
			w.Header().Set("Docker-Content-Digest", digest.FromString(content).String())
			http.ServeContent(w, req, "", time.Time{}, strings.NewReader(content))
		}))
		t.Cleanup(upstream.Close)
		r := newRegistry(t, nil)
		r.operate(http.MethodPost, "upstreams", map[string]any{"host": "up.example", "url": upstream.URL})
		b := r.browser()
		b.await("/v2/up.example/app/manifests/v1", "schemaVersion")
		b.await("/images/up.example/app:v1", "because the mesh does not have it", "The upstream may have attachments")
		if n := blobRequests.Load(); n > 0 {
			t.Errorf("the page caused %d requests for blobs", n)
		}
		b.await("/v2/up.example/app/blobs/"+digest.FromString(config).String(), "somebody")
		b.await("/images/up.example/app:v1", "somebody")
	})
}
