package e2e

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// registry is a node, and a user whose commands ask it.
type registry struct {
	*laptop
	addr, secret string
}

func newRegistry(t *testing.T, args ...string) registry {
	bin, data := build(t), t.TempDir()
	p, l := serve(t, bin, append(args, "--data", data)...), newLaptop(t, bin)
	l.environ = append(l.environ, "FLOTILLA_SERVER="+p.addr)
	return registry{l, p.addr, filepath.Join(data, "mesh.secret")}
}

// ok runs a command line that must succeed and say want.
func (r registry) ok(line string, want ...string) string {
	r.t.Helper()
	return r.says(append(want, ""), "a long password", strings.Fields(line)...)
}

// no runs a command line that must fail and say want.
func (r registry) no(line, want string) {
	r.t.Helper()
	r.fails(want, "a long password", strings.Fields(line)...)
}

// manifest sends a request for a manifest of the repository app.
func (r registry) manifest(method, ref, body string, want int) {
	r.t.Helper()
	req, err := http.NewRequest(method, "http://"+r.addr+"/v2/app/manifests/"+ref, strings.NewReader(body))
	if err != nil {
		r.t.Fatal(err)
	}
	req.Header.Set("Content-Type", oci.TypeIndex)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		r.t.Fatal(err)
	}
	resp.Body.Close()
	if resp.StatusCode != want {
		r.t.Fatalf("%s %s: %s, want %d", method, ref, resp.Status, want)
	}
}

// push stores a manifest with tags, and returns its body.
func (r registry) push(body string, tags ...string) string {
	r.t.Helper()
	for _, ref := range append(tags, digest.FromString(body).String()) {
		r.manifest(http.MethodPut, ref, body, http.StatusCreated)
	}
	return body
}

// answers checks the status of pulls by digest.
func (r registry) answers(status int, bodies ...string) {
	r.t.Helper()
	for _, body := range bodies {
		r.manifest(http.MethodGet, digest.FromString(body).String(), "", status)
	}
}

func indexOf(name string, children ...string) string {
	var list []string
	for _, c := range children {
		list = append(list, fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":%d}`, oci.TypeIndex, digest.FromString(c), len(c)))
	}
	return fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"manifests":[%s],"annotations":{"name":%q}}`, oci.TypeIndex, strings.Join(list, ","), name)
}

func shortOf(body string) string { return cli.ShortDigest(digest.FromString(body)) }

// TestOtherRegistry: a name with another registry's host changes nothing, every host of the
// mesh works, and no host gets credentials for being named.
func TestOtherRegistry(t *testing.T) {
	t.Parallel()
	held := httptest.NewServer(http.NotFoundHandler()) // so that no other server of this test gets the port
	defer held.Close()
	public := held.Listener.Addr().String()
	r, other := newRegistry(t, "--public-url", "http://"+public), newRegistry(t)
	r.push(indexOf("a"), "1", "2", "3")
	r.ok("user add ann --admin --password-stdin --secret-file " + r.secret)
	r.ok("login --user ann --password-stdin")
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if req.Header.Get("Authorization") != "" {
			t.Error("the named host got credentials")
		}
		httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: r.addr}).ServeHTTP(w, req)
	}))
	defer proxy.Close()
	plain := httptest.NewServer(http.NotFoundHandler())
	defer plain.Close()
	r.no("rm --yes "+other.addr+"/app:1", "is a different registry")
	r.no("tag "+other.addr+"/app:1 4", "is a different registry")
	r.no("tag app:1 "+other.addr+"/app:4", "is a different registry")
	r.no("rm --yes "+plain.Listener.Addr().String()+"/app:1", "could not be identified")
	for n, host := range []string{r.addr, public, proxy.Listener.Addr().String()} {
		r.ok(fmt.Sprintf("rm --yes %s/app:%d", host, n+1), "was removed")
	}
}

// TestRemoveIndex: no index loses a manifest, and none leaves one behind.
func TestRemoveIndex(t *testing.T) {
	t.Parallel()
	r := newRegistry(t)
	deep, shared, tagged := r.push(indexOf("deep")), r.push(indexOf("shared")), r.push(indexOf("tagged"), "arm")
	own, named := r.push(indexOf("own", deep)), r.push(indexOf("named"))
	one := r.push(indexOf("one", own, shared, tagged, indexOf("absent")), "1", "latest")
	two, three := r.push(indexOf("two", shared, named), "2"), r.push(indexOf("three", shared))
	r.no("rm --yes app@"+shortOf(own), "index app@"+shortOf(one)+" (tagged 1, latest)")
	r.no("rm app@"+digest.FromString("none").String(), "app has no image")
	r.no("rm --yes app:1@"+shortOf(two), "app:1 is not")
	r.ok("rm --yes app:1@"+shortOf(one), "2 manifests that only this index needs", "2 manifests with a tag or in another index")
	r.answers(http.StatusNotFound, one, own, deep)
	r.answers(http.StatusOK, shared, tagged, two)
	r.ok("rm --yes app@" + shortOf(named) + " app@" + shortOf(two) + " app:2 app@" + shortOf(three))
	r.answers(http.StatusNotFound, two, three, shared, named)
}

// TestRemoveSeveral: a tag may be named twice, and a refusal of one name removes nothing.
func TestRemoveSeveral(t *testing.T) {
	t.Parallel()
	r := newRegistry(t)
	r.push(indexOf("a"), "1", "2", "v1")
	r.ok("rm --yes app:1 "+r.addr+"/app:1", "app:1 was removed")
	pushIndex(t, r.addr, "base", "b", "1")
	const policy = `
immutable: [{repositories: [app], tags: [v1]}]
rules:
  - {who: [ann], repositories: [app], allow: [pull, list, delete]}
  - {who: [ann], repositories: [base], allow: [pull, list]}
`
	if err := os.WriteFile(filepath.Join(r.dir, "p.yaml"), []byte(policy), 0o600); err != nil {
		t.Fatal(err)
	}
	r.ok("user add admin --admin --password-stdin --secret-file " + r.secret)
	r.ok("user add ann --password-stdin --secret-file " + r.secret)
	r.ok("policy apply -f p.yaml --secret-file " + r.secret)
	r.ok("login --user ann --password-stdin")
	r.no("rm --yes app:2 app:v1", "app:v1: tag v1 is immutable; no changes made")
	r.no("rm --yes app:*", "tag v1 of app is immutable")
	r.no("rm --yes app:2 base:1", "may not delete")
	r.no("rm --yes --all base", "may not delete")
	r.ok("rm --yes app:2")
}

// TestFormsOfNames: commands take what other commands print, and what docker takes.
func TestFormsOfNames(t *testing.T) {
	t.Parallel()
	r := newRegistry(t)
	a, b := r.push(indexOf("a"), "old"), r.push(indexOf("b"), "new")
	r.ok("tag app@"+shortOf(a)[:14]+" 2", digest.FromString(a).String())
	r.ok("tag "+r.addr+"/app:new "+r.addr+"/app:3", "app:3 is now")
	r.ok("tag app:new other:3", "other:3 is now")
	r.no("tag app:new other/app", "specify the tag")
	r.no("tag app:new app:3 both", "given twice")
	r.no("tag app:new other:none both", "other has no image none")
	r.no("tag app:new other:1 app:both", "only the tag")
	r.ok("tags app@"+shortOf(a), "old")
	r.ok("where app@"+shortOf(a), digest.FromString(a).String())
	r.ok("images app:old", "old")
	r.no("images app:none", "no image matches")
	if out := r.ok("history app@"+shortOf(a), "app:old", "app:2"); strings.Contains(out, shortOf(b)) {
		t.Errorf("the history has another image:\n%s", out)
	}
	seen := map[string]string{}
	for n := 0; ; n++ { // until two digests begin alike
		body := indexOf(fmt.Sprint(n))
		prefix := shortOf(body)[:len("sha256:")+4]
		if seen[prefix] != "" {
			r.push(seen[prefix])
			r.push(body)
			r.no("rm --yes app@"+prefix, "give more digits")
			return
		}
		seen[prefix] = body
	}
}

// TestRemoveMany: the forms that select many tags or images, and attachments.
func TestRemoveMany(t *testing.T) {
	t.Parallel()
	r := newRegistry(t)
	amd := r.push(indexOf("amd"))
	old, release := r.push(indexOf("old", amd), "pr-1", "pr-2"), r.push(indexOf("release"), "v1")
	oldSig := r.push(indexOf("old signature"), oci.ReferrersTag(digest.FromString(old))+".sig")
	releaseSig := r.push(indexOf("signature"), oci.ReferrersTag(digest.FromString(release))+".sig")
	r.no("rm app:pr-*", "add --yes")
	r.no("rm --yes app:none-*", "no tag of app matches")
	r.no("rm --yes --all app:v1", "without a tag")
	r.no("rm --yes --older-than 1d app:v1", "needs --untagged")
	r.ok("rm --dry-run --yes app:pr-*", "2 tags of app would be removed: pr-1, pr-2")
	r.ok("rm --yes app:pr-*", "removed 2 tags")
	r.ok("rm --untagged --older-than 1d app", "no untagged images", "1 untagged image would stay")
	r.ok("rm --yes --untagged app", "1 untagged image of app", shortOf(old), "1 attachment", "deleted 1 untagged image")
	r.answers(http.StatusNotFound, old, amd, oldSig)
	r.ok("rm --dry-run app@"+shortOf(release), "with 1 tag: v1\n", "1 attachment")
	r.ok("rm --yes --json app@"+shortOf(release), `"manifests":["`+digest.FromString(releaseSig).String())
	r.push(indexOf("last"), "1")
	r.ok("rm --yes --all app", "The repository app and its 1 image", "app was deleted")
	r.ok("images", "no images")
}

func TestRemoveExplainsLostResponse(t *testing.T) {
	t.Parallel()
	r := newRegistry(t, "--open")
	r.push(indexOf("one"), "1")
	var deletions atomic.Int32
	node := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: r.addr})
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if strings.HasSuffix(req.URL.Path, "/deletions") && deletions.Add(1) > 1 { // the first is the preview
			panic(http.ErrAbortHandler)
		}
		node.ServeHTTP(w, req)
	}))
	defer proxy.Close()
	r.no("rm --yes app:1 --server "+proxy.URL, "either everything or nothing was deleted")
}
