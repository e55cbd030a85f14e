package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// TestMirrorKeepsReferrers: a signature that is here is listed once, whether the upstream has it or not.
func TestMirrorKeepsReferrers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		s := newCluster(t, 2).scene(t, "signed.example")
		signature := s.outer.Referrer("app", "application/signature", s.old).Digest.String()
		s.ask(0, http.StatusOK, http.MethodGet, "/manifests/"+signature)
		listed := func(when string) {
			if a := s.ask(0, http.StatusOK, http.MethodGet, "/referrers/"+s.old.Digest.String()); strings.Count(string(a.body), signature) != 1 {
				t.Errorf("%s: %s", when, a.body)
			}
		}
		listed("at first")
		s.outer.Tag("app", "sha256-"+s.old.Digest.Encoded(), "")
		listed("deleted")
		s.outer.Break(registrytest.Fault{Status: http.StatusNotFound})
		listed("repository deleted")
	})
}

// TestMirrorListsManyTags: the tags here are listed beyond one page of the metadata.
func TestMirrorListsManyTags(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.addUpstream(0, admin.Upstream{Host: "old.example", Offline: true})
		img := newImage(10)
		c.push(0, "old.example/app", "z", img)
		for i := range 100 {
			var tags []string
			for k := range 100 {
				tags = append(tags, fmt.Sprintf("tag=t%d-%d", i, k))
			}
			c.do(0, http.StatusCreated, http.MethodPut, "/v2/old.example/app/manifests/"+img.digest.String()+"?"+strings.Join(tags, "&"), img.manifest, "Content-Type", oci.TypeImage)
		}
		if a := c.do(0, http.StatusOK, http.MethodGet, "/v2/old.example/app/tags/list?last=u", nil); !strings.Contains(string(a.body), `["z"]`) {
			t.Errorf("the last page is %s", a.body)
		}
	})
}

// TestMirrorListsInSilence: clients get the lists of the mesh before a request to a silent upstream has failed.
func TestMirrorListsInSilence(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		s := newCluster(t, 2).scene(t, "silent.example")
		hold := make(chan struct{})
		defer close(hold)
		s.outer.Break(registrytest.Fault{Hold: hold})
		for i, rest := range []string{"/tags/list", "/referrers/" + s.old.Digest.String()} {
			if a := s.ask(i, http.StatusOK, http.MethodGet, rest); !strings.Contains(a.header.Get("Warning"), "the cached ones") {
				t.Errorf("%s: %v", rest, a.header)
			}
			if list := string(s.operate(0, http.StatusOK, http.MethodGet, "upstreams").body); strings.Contains(list, "cannot be reached") {
				t.Fatalf("%s waited until the request failed: %s", rest, list)
			}
		}
	})
}

// TestMirrorFailoverEnds: a client that has waited long for one node does not wait for the next too.
func TestMirrorFailoverEnds(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		for _, n := range c.nodes {
			n.mirror.Pause, n.mirror.Failover = time.Hour, time.Nanosecond
		}
		s := c.outside(0, registrytest.Plain)
		s.Break(registrytest.Fault{Status: http.StatusGatewayTimeout})
		for want := 1; want <= 2; want++ { // the next question goes to the next node
			c.do(0, http.StatusServiceUnavailable, http.MethodGet, asNamed(s.Host, "app")("/manifests/v"), nil)
			if n := s.Counts().Requests["HEAD manifests"]; n != want {
				t.Fatalf("%d requests for %d questions", n, want)
			}
		}
	})
}

// TestMirrorPasswordExpired: the list of upstreams shows a password that has run out, whichever
// node found out. One forbidden repository is no such failure.
func TestMirrorPasswordExpired(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		s := registry(t, registrytest.Amazon)
		user, password := s.Account()
		c.addUpstream(0, admin.Upstream{Host: s.Host, URL: s.URL, Username: user, Password: password})
		path := asNamed(s.Host, "app")
		blobs := c.parts(0, path, s.Image("app", "amd64", []int{1, 2, 3, 4, 5, 6}, "v").Digest)
		fails := func(rest string, well bool) {
			c.do(0, http.StatusServiceUnavailable, http.MethodGet, path(rest), nil)
			if list := string(c.operate(0, http.StatusOK, http.MethodGet, "upstreams").body); !strings.Contains(list, fmt.Sprintf(`"reachable":%v`, well)) {
				t.Errorf("after %s: %s", rest, list)
			}
		}
		s.Break(registrytest.Fault{Status: http.StatusForbidden, On: []string{"manifests"}})
		fails("/manifests/v", true)
		s.Break(registrytest.Fault{})
		s.Expire()
		fails("/manifests/v", false)
		for _, b := range blobs {
			fails("/blobs/"+b.Digest.String(), false)
		}
	})
}
