package api_test

import (
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/apitest"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// TestNamespace: a client that means another registry never gets a repository of
// this mesh that has the same name, nor the bytes in it.
func TestNamespace(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newNode(t, nil)
		d := n.pushImage(t, "library/app", "app", "v1")
		blob := n.pushBlob(t, "library/app", "layer")
		named := n.handlerWithPublicURL(t, "https://registry.example")
		paths := []string{
			"/manifests/v1", "/manifests/" + d.String(), "/blobs/" + blob.String(), "/tags/list", "/referrers/" + d.String(),
		}
		for name, row := range map[string]struct {
			h    http.Handler
			host string
			ns   string
			own  bool
		}{
			"another registry":              {n.handler, "mesh.lan:5000", "docker.io", false},
			"another one at the same port":  {n.handler, "mesh.lan:5000", "registry.lan:5000", false},
			"no host":                       {n.handler, "mesh.lan:5000", "<script>", false},
			"the host asked":                {n.handler, "mesh.lan:5000", "mesh.lan:5000", true},
			"the host asked, standard port": {n.handler, "mesh.lan", "mesh.lan:80", true},
			"the host asked, another port":  {n.handler, "mesh.lan:5000", "mesh.lan:5001", false},
			"the public URL":                {named, "mesh.lan:5000", "registry.example", true},
			"the public URL, written out":   {named, "mesh.lan:5000", "Registry.example:443", true},
			"beside a public URL":           {named, "mesh.lan:5000", "registry.example.com", false},
			"a member, which is called n1":  {n.handler, "n2.lan:5000", "n1.lan:5000", true},
			"its name in another domain":    {n.handler, "n2.lan:5000", "n1.example:5000", false},
			"its name at another port":      {n.handler, "n2.lan:5000", "n1.lan", false},
			"a member by its address":       {n.handler, "127.0.0.2:5000", "127.0.0.1:5000", true},
			"a member by its name alone":    {n.handler, "n2:5000", "n1:5000", true},
			"another name of loopback":      {n.handler, "[::1]:5000", "localhost:5000", true},
			"loopback, asked from afar":     {n.handler, "mesh.lan", "localhost", false},
			"none":                          {n.handler, "mesh.lan:5000", "", true},
		} {
			simnet.RunRow(t, name, func(t *testing.T) {
				for _, path := range paths {
					for _, method := range []string{"GET", "HEAD"} {
						r := ask(row.h, method, "http://"+row.host+"/v2/library/app"+path+"?ns="+url.QueryEscape(row.ns), nil, "")
						if row.own {
							r.want(t, 200, head{"OCI-Namespace": row.ns})
							continue
						}
						r.want(t, 404, head{"OCI-Namespace": "", "WWW-Authenticate": ""})
						if method == "GET" && !strings.Contains(r.body, "NAME_UNKNOWN") {
							t.Errorf("%s: %s", path, r.body)
						}
					}
				}
			})
		}
		ask(n.handler, "POST", "http://mesh.lan/v2/library/app/blobs/uploads/?ns=docker.io", nil, "").refused(t, 404, "NAME_UNKNOWN")
		ask(n.handler, "GET", "https://mesh.lan/v2/library/app/tags/list?ns=mesh.lan:443", nil, "").want(t, 200, nil)
		ask(n.handler, "GET", "http://mesh.lan/token?ns=docker.io", nil, "").want(t, 200, nil)
	})
}

// takenOverWildcard is a mirror of Docker Hub's alpine, in a mesh that has taken over old.example as
// its wildcard upstream.
type takenOverWildcard struct{ apitest.Mirror }

func (takenOverWildcard) TakenOverName(host, name string) (string, bool) {
	return name, host == "old.example"
}

func (takenOverWildcard) Resolve(_, name string) (string, bool) {
	if strings.Contains(name, "docker.io/") {
		return "docker.io/library/alpine", true
	}
	return name, false
}

func (takenOverWildcard) Pushes(repo string) error {
	return oci.ErrDenied.Because("%s is mirrored", repo)
}

// TestTakenOverHostNormalizesNames: a mirrored repository has one name, whichever host a client uses.
func TestTakenOverHostNormalizesNames(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newNode(t, func(cfg *api.Config, _ *metadata.Cluster) { cfg.Mirror = takenOverWildcard{} })
		for _, target := range []string{
			"http://old.example/v2/docker.io/alpine/blobs/uploads/",
			"http://mesh.lan/v2/index.docker.io/library/alpine/blobs/uploads/?ns=old.example",
		} {
			if r := ask(n.handler, "POST", target, nil, ""); !strings.Contains(r.body, `"docker.io/library/alpine is mirrored`) {
				t.Errorf("%s: %s", target, r.body)
			}
		}
		ask(n.handler, "POST", "http://old.example/v2/team/app/blobs/uploads/", nil, "").want(t, 202, nil)
	})
}

// wildcardMirror mirrors every host, and refuses pushes with the name of the repository.
type wildcardMirror struct{ takenOverWildcard }

func (wildcardMirror) Resolve(host, name string) (string, bool) {
	return strings.TrimPrefix(host+"/"+name, "/"), true
}

func TestWildcardUpstreamTakesOnlyHostsThatFormAName(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newNode(t, func(cfg *api.Config, _ *metadata.Cluster) { cfg.Mirror = wildcardMirror{} })
		for ns, want := range map[string]string{"up.example": `"up.example/app is mirrored`, "mesh.lan": `"app is mirrored`, "-": "NAME_INVALID"} {
			if got := ask(n.handler, "POST", "http://mesh.lan/v2/app/blobs/uploads/?ns="+ns, nil, ""); !strings.Contains(got.body, want) {
				t.Errorf("a push with ns=%s: got %s, want %s in it", ns, got.body, want)
			}
		}
	})
}

// A client that got a 404 would not ask another node.
func TestJoiningNodeDoesNotCallAMembersNameUnknown(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newNode(t, nil)
		joining, _ := openCatalog(t, t.TempDir(), n)
		defer joining.Close()

		n.serveCatalog(t, joining).do(t, "GET", "/v2/app/tags/list?ns=n1.lan", nil, nil).want(t, 503, nil)
	})
}
