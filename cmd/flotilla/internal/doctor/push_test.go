package doctor

import (
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"net/http/httputil"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node"
)

func TestRefusedPushes(t *testing.T) {
	isolate(t)
	n, _ := startRegistry(t)
	n.pushImage(t, rootAccount, "full/app", "v1", "a layer")
	key := pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: must(x509.MarshalPKIXPublicKey(issue(nil, "", nil).Leaf.PublicKey))})
	must(n.operator.ApplyPolicy(t.Context(), fmt.Appendf(nil, `
rules: [{who: [ann], repositories: ["team/**", "full/**"], allow: [pull, push]}, {who: [ann], repositories: ["**"], allow: [pull]}]
immutable: [{repositories: ["team/**"], tags: ["v*"]}]
quotas: [{repositories: ["full/**"], bytes: 100}, {repositories: ["team/**", "full/**"], bytes: 1GiB}]
signers: [{name: release, keys: %q}]
require: [{repositories: ["team/**"], tags: [prod], signedBy: release}]`, key), false))
	hidePaths := func(isHidden func(path string) bool) func(*setup) {
		return func(s *setup) {
			s.intercept(func(w http.ResponseWriter, r *http.Request) bool {
				if isHidden(r.URL.Path) {
					http.NotFound(w, r)
				}
				return isHidden(r.URL.Path)
			})
		}
	}
	for name, row := range map[string]struct {
		image, want, text string
		edit              func(*setup)
	}{
		"a new tag":         {image: "team/app:v2", text: "left of the quota"},
		"a new repository":  {image: "team/new:v1", text: "may be pushed"},
		"only pull rights":  {image: "other/app:v1", want: "fault push image-denied", text: "access check ACCOUNT push"},
		"an immutable tag":  {image: "team/app:v1", want: "fault push tag-immutable"},
		"a full quota":      {image: "full/app:v2", want: "fault push quota-exceeded", text: "full/** uses"},
		"a signature":       {image: "team/app:prod", want: "warning push signature-required", text: "a signature by release"},
		"a mirrored folder": {image: "hub.test/app:v1", want: "fault push repository-mirrored", text: "a name of your own"},
		"no login": {
			image: "team/app:v2", want: "warning login login-missing, fault push login-missing",
			edit: func(s *setup) { s.saveDockerConfig("{}") },
		},
		"a proxy that passes only /v2/": {
			image: "team/app:v1", want: "fault push tag-immutable",
			edit: hidePaths(func(path string) bool { return !strings.HasPrefix(path, "/v2/") }),
		},
		"a node without the route": {
			image: "team/app:v1", want: "unknown push ", text: "the login may push",
			edit: hidePaths(func(path string) bool { return strings.HasSuffix(path, admin.PushCheckSuffix) }),
		},
		"a proxy that allows only reads": {
			image: "team/app:v2", want: "unknown proxy , fault push method-refused", text: "POST, PUT, PATCH",
			edit: func(s *setup) {
				s.intercept(func(w http.ResponseWriter, r *http.Request) bool {
					if r.Method != http.MethodGet {
						w.WriteHeader(http.StatusForbidden)
					}
					return r.Method != http.MethodGet
				})
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSetup(t, n)
			s.saveLogin(s.host, annAccount)
			s.proxy.ModifyResponse = func(r *http.Response) error {
				if r.Request.Method != http.MethodGet && r.StatusCode < 400 {
					t.Errorf("%s %s succeeded", r.Request.Method, r.Request.URL)
				}
				return nil
			}
			if row.edit != nil {
				row.edit(s)
			}
			s.start()
			r, text, err := runForReport(t, s.machine, append(s.flags, "--push", s.host+"/"+row.image)...)
			r.Findings = slices.DeleteFunc(r.Findings, func(f finding) bool { return f.Check == "mesh" }) // it warns of the full quota
			if got := summarize(t, r); got != row.want || !strings.Contains(text, row.text) || (err != nil) != strings.Contains(got, "fault") {
				t.Errorf("found %q, want %q and %q; error %v\n%s", got, row.want, row.text, err, text)
			}
		})
	}
}

func TestPushToFullNode(t *testing.T) {
	isolate(t)
	n := startNode(t, node.Config{Name: "n1", Capacity: "8MiB"})
	await(t, "a layer that does not fit", func() bool {
		layer := strings.Repeat(rand.Text(), 8<<10)
		status, _ := n.request("POST", "/v2/app/blobs/uploads/?digest="+digest.FromString(layer).String(), "", "", layer)
		return status == http.StatusInsufficientStorage
	})
	await(t, "the warning", func() bool {
		warnings := must(n.operator.Status(t.Context())).Warnings
		return slices.ContainsFunc(warnings, func(w admin.Warning) bool { return w.Code == "disk-low" || w.Code == "disk-full" })
	})
	r, text, _ := runForReport(t, newSetup(t, n).machine, "--push", n.Addr()+"/app:v1", "--timeout", "1m")
	if !strings.Contains(summarize(t, r), "warning push disk-low") || strings.Contains(text, "may be pushed") {
		t.Error(text)
	}
}

func TestSecondMeshBehindTheName(t *testing.T) {
	isolate(t)
	n, _ := startRegistry(t)
	stray := startNode(t, node.Config{Name: "stray", Open: true})
	divert := func(s *setup, isForStray func(*http.Request) bool) {
		rewrite := s.proxy.Rewrite
		s.proxy.Rewrite = func(r *httputil.ProxyRequest) {
			rewrite(r)
			if isForStray(r.In) {
				r.Out.URL.Host = stray.Addr()
			}
		}
	}
	addStrayAddress := func(s *setup) {
		divert(s, func(r *http.Request) bool {
			return strings.HasPrefix(r.Context().Value(http.LocalAddrContextKey).(net.Addr).String(), "127.0.0.2:")
		})
		s.addAddress(s.cert)
	}
	for name, row := range map[string]struct {
		want string
		edit func(*setup)
	}{
		"in DNS": {"warning addresses second-mesh, warning addresses answers-differ", addStrayAddress},
		"for a push": {"fault addresses second-mesh, warning addresses answers-differ", func(s *setup) {
			s.flags = append(s.flags, "--push")
			addStrayAddress(s)
		}},
		"behind a load balancer": {"warning addresses second-mesh", func(s *setup) {
			var probes atomic.Int32
			divert(s, func(r *http.Request) bool { return r.URL.Path == admin.ProbePath && probes.Add(1)%6 == 0 })
		}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSetup(t, n)
			s.saveLogin(s.host, rootAccount)
			row.edit(s)
			s.start()
			r, text, _ := runForReport(t, s.machine, append(s.flags, s.host+"/"+s.image)...)
			if got := summarize(t, r); got != row.want || !strings.Contains(text, "the node stray") || strings.Contains(text, "the same results") {
				t.Errorf("found %q, want %q\n%s", got, row.want, text)
			}
		})
	}
}
