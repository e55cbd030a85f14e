package node

import (
	"bytes"
	"context"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// headOffice is a centre behind a proxy with TLS and HTTP/2. Its account ci may push below pos.
type headOffice struct {
	*cluster
	proxy    *httptest.Server
	target   atomic.Pointer[url.URL]
	bytes    atomic.Int64 // in both directions between the sites and the proxy
	polls    atomic.Int64
	requests atomic.Int64 // of the registry API, apart from its version check
	blobs    atomic.Int64 // those of requests that are for a blob
	sending  atomic.Int64 // requests for a blob that have not ended
	asked    sync.Map     // by tag or digest, the Range header of the first request that named it

	hidesFromReports atomic.Pointer[string] // a JSON field that the proxy renames, as if the site were older
}

type meteredListener struct {
	net.Listener
	bytes *atomic.Int64
}

func (l meteredListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return meteredConn{conn, l.bytes}, err
}

type meteredConn struct {
	net.Conn
	bytes *atomic.Int64
}

func (c meteredConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.bytes.Add(int64(n))
	return n, err
}

func (c meteredConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	c.bytes.Add(int64(n))
	return n, err
}

func newHeadOffice(t *testing.T, change ...func(*Config)) *headOffice {
	skipIfShort(t)
	return newSmallHeadOffice(t, change...)
}

// newSmallHeadOffice is newHeadOffice for a test of the quick tier.
func newSmallHeadOffice(t *testing.T, change ...func(*Config)) *headOffice {
	h, silent := &headOffice{}, log.New(io.Discard, "", 0)
	h.proxy = simnet.Of(t).NewServer(simnet.Of(t).Relay(&httputil.ReverseProxy{ErrorLog: silent, Rewrite: func(r *httputil.ProxyRequest) {
		r.SetURL(h.target.Load())
		if field := h.hidesFromReports.Load(); field != nil && r.In.URL.Path == sitelist.ReportPath {
			body, _ := io.ReadAll(r.In.Body) // the centre refuses a report that is cut off
			r.Out.Body = io.NopCloser(bytes.NewReader(bytes.ReplaceAll(body, []byte(*field), bytes.Repeat([]byte("x"), len(*field)))))
		}
		if r.In.URL.Path == sitelist.ListPath {
			h.polls.Add(1)
		} else if strings.HasPrefix(r.In.URL.Path, "/v2/") && r.In.URL.Path != "/v2/" {
			h.asked.LoadOrStore(r.In.URL.Path[strings.LastIndexByte(r.In.URL.Path, '/')+1:], r.In.Header.Get("Range"))
			h.requests.Add(1)
			if strings.Contains(r.In.URL.Path, "/blobs/") {
				h.blobs.Add(1)
				h.sending.Add(1)
				context.AfterFunc(r.In.Context(), func() { h.sending.Add(-1) })
			}
		}
	}}))
	h.proxy.Listener, h.proxy.EnableHTTP2, h.proxy.Config.ErrorLog = meteredListener{h.proxy.Listener, &h.bytes}, true, silent
	h.proxy.StartTLS()
	t.Cleanup(h.proxy.Close)
	h.cluster = h.newMesh(t, change...)
	h.target.Store(&url.URL{Scheme: "http", Host: h.nodes[0].Addr()})
	h.operate(0, http.StatusOK, http.MethodPut, "policy", []byte(`{"anonymous":{"pull":[]},"rules":[{"who":["ci"],"repositories":["pos/**"],"allow":["pull","push"]}]}`)...)
	for _, name := range []string{"ann", "ci"} {
		h.addUser(name, name == "ann")
	}
	return h
}

func (h *headOffice) newMesh(t *testing.T, change ...func(*Config)) *cluster {
	return newSmallCluster(t, 1, append(change, func(cfg *Config) { cfg.PublicURL = h.proxy.URL })...)
}

func (h *headOffice) publish(repo, ref string, img image) {
	h.t.Helper()
	for d, blob := range img.blobs {
		h.do(0, http.StatusCreated, http.MethodPost, "/v2/"+repo+"/blobs/uploads/?digest="+d.String(), blob, "Authorization", ciLogin)
	}
	h.do(0, http.StatusCreated, http.MethodPut, "/v2/"+repo+"/manifests/"+ref, img.manifest, "Authorization", ciLogin, "Content-Type", v1.MediaTypeImageManifest)
}

// administer sends a request of the admin API that must succeed, and returns the response's body.
func (h *headOffice) administer(method, path, body string) []byte {
	h.t.Helper()
	a, err := h.try(0, method, "/flotilla/v1/"+path, []byte(body), "Authorization", "Bearer "+h.token(time.Now()))
	if err != nil || a.status >= 300 {
		h.t.Fatalf("%s %s: %d %s %v", method, path, a.status, a.body, err)
	}
	return a.body
}

// issueToken writes the token of the response to a request into the file that sites read.
func (h *headOffice) issueToken(file, path, request string) {
	h.t.Helper()
	var token admin.EnrolmentToken
	if err := json.Unmarshal(h.administer(http.MethodPost, path, request), &token); err != nil {
		h.t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte(token.Token+"\n"), 0o600); err != nil {
		h.t.Fatal(err)
	}
}

// newShop starts the site shop-1 from a reusable token.
func (h *headOffice) newShop(nodes int, change ...func(*Config)) *cluster {
	h.t.Helper()
	token, ca := filepath.Join(h.dir, "token"), filepath.Join(h.dir, "ca.pem")
	h.issueToken(token, "site-tokens", `{"name":"shops","names":"shop-*","uses":10,"allow":["pos/**"]}`)
	if err := os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: h.proxy.Certificate().Raw}), 0o600); err != nil {
		h.t.Fatal(err)
	}
	return newSmallCluster(h.t, nodes, append(change, func(cfg *Config) {
		cfg.EdgeOf, cfg.EdgeTokenFile, cfg.EdgeName, cfg.EdgeCA = h.proxy.URL, token, "shop-1", ca
	})...)
}

// awaitShop waits until the centre shows shop-1 in a state, on the strength of a report about a list
// that has img.
func (h *headOffice) awaitShop(state string, reason sitelist.Reason, img image) {
	h.t.Helper()
	h.await("shop-1 is "+state, func() error {
		var site admin.SiteDetails
		a, _ := h.try(0, http.MethodGet, "/flotilla/v1/sites/shop-1", nil, "Authorization", "Bearer "+h.token(time.Now()))
		_ = json.Unmarshal(a.body, &site)
		isListed := slices.ContainsFunc(site.Listed, func(i sitelist.Image) bool { return i.Digest == img.digest })
		if !isListed || site.State != state || site.Report.Reason != reason || site.Report.Current != site.List {
			return fmt.Errorf("%s", a.body)
		}
		return nil
	})
}

func (c *cluster) awaitEdgeState(i int, state string) (status admin.EdgeStatus) {
	c.t.Helper()
	c.await("the site is "+state, func() error {
		status, _ = c.nodes[i].site.EdgeStatus(context.Background())
		if status.State != state {
			return fmt.Errorf("%+v", status)
		}
		return nil
	})
	return status
}

// expectLocalPull pulls without credentials, and checks that the centre is not asked for the image. A site
// may meanwhile retry another image.
func (h *headOffice) expectLocalPull(shop *cluster, repo, ref string, img image) {
	h.t.Helper()
	h.asked.Clear()
	shop.pull(0, repo, ref, img)
	for name := range h.asked.Range {
		if d := digest.Digest(name.(string)); name == ref || d == img.digest || img.blobs[d] != nil {
			h.t.Fatalf("the pull of %s:%s asked the centre for %s", repo, ref, name)
		}
	}
}

func attachImageTo(subject, artifact image) image {
	artifact.manifest = fmt.Appendf(bytes.TrimSuffix(artifact.manifest, []byte("}")), `,"subject":{"mediaType":%q,"digest":%q,"size":%d}}`,
		v1.MediaTypeImageManifest, subject.digest, len(subject.manifest))
	artifact.digest = digest.FromBytes(artifact.manifest)
	return artifact
}

// publishVersions gives each tag of repo a new image.
func (h *headOffice) publishVersions(repo string, tags ...string) map[string]image {
	images := map[string]image{}
	for _, tag := range tags {
		images[tag] = newImage(100)
		h.publish(repo, tag, images[tag])
	}
	return images
}

// carryBundleTo imports a new bundle for the site "ship". The import and its dry run must leave nothing incomplete.
func (h *headOffice) carryBundleTo(ship *headOffice) (result admin.BundleImport) {
	h.t.Helper()
	archive := string(h.administer(http.MethodPost, "bundles/export", `{"site":"ship"}`))
	for _, isDryRun := range []bool{true, false} {
		var err error
		result, err = ship.webhookClient(0).ImportBundle(h.t.Context(), strings.NewReader(archive), admin.ImportOptions{DryRun: isDryRun})
		if err != nil || len(result.Incomplete)+len(result.Missing) > 0 || result.Held != "" {
			h.t.Fatalf("dry run %t: %+v, %v", isDryRun, result, err)
		}
	}
	return result
}

func (h *headOffice) addShip() *headOffice {
	ship := &headOffice{cluster: newSmallCluster(h.t, 1)}
	h.administer(http.MethodPost, "sites", `{"name":"ship","allow":["pos/**"]}`)
	ship.trustKeyOf(h)
	return ship
}

// removeAsOperator is flotilla rm, and returns its preview.
func (c *cluster) removeAsOperator(target admin.DeletionTarget) admin.Deletion {
	c.t.Helper()
	request := admin.DeletionRequest{Targets: []admin.DeletionTarget{target}}
	preview, err := c.webhookClient(0).Delete(c.t.Context(), request)
	if err == nil {
		request.Plan = preview.Plan
		_, err = c.webhookClient(0).Delete(c.t.Context(), request)
	}
	if err != nil {
		c.t.Fatal(err)
	}
	return preview
}

const blockReason = `corrupts <receipts>`

// blockTill blocks an image of pos/till.
func (c *cluster) blockTill(d digest.Digest) admin.BlockChange {
	c.t.Helper()
	done, err := c.webhookClient(0).AddBlock(c.t.Context(), admin.NewBlock{Repository: "pos/till", Digest: d, Reason: blockReason})
	if err != nil {
		c.t.Fatal(err)
	}
	return done
}

// expectBlocked checks GET and HEAD of references in pos/till.
func (c *cluster) expectBlocked(refs ...digest.Digest) {
	c.t.Helper()
	for _, ref := range refs {
		for _, method := range []string{http.MethodHead, http.MethodGet} {
			a := c.do(0, http.StatusForbidden, method, "/v2/pos/till/manifests/"+ref.String(), nil)
			if !strings.Contains(fmt.Sprint(a.header.Values("Warning")), blockReason) {
				c.t.Fatalf("%s %s gives no reason: %v", method, ref, a.header)
			}
		}
	}
}

func (c *cluster) awaitUnconfirmed(want ...string) {
	c.t.Helper()
	c.await("the confirmations", func() error {
		list, err := c.webhookClient(0).Blocks(c.t.Context())
		var names []string
		for _, site := range list.Unconfirmed {
			names = append(names, site.Name)
		}
		if err != nil || fmt.Sprint(names) != fmt.Sprint(want) {
			return fmt.Errorf("%+v, %v", list, err)
		}
		return nil
	})
}

// awaitLeaving waits until the site's only leaving tag has this name, and isExpected holds for it.
func (c *cluster) awaitLeaving(name string, isExpected func(sitelist.LeavingTag) bool) {
	c.t.Helper()
	c.await("the leaving tag", func() error {
		status, err := c.nodes[0].site.EdgeStatus(c.t.Context())
		if leaving := status.Report.Leaving; len(leaving) != 1 || leaving[0].Tag != name || !isExpected(leaving[0]) {
			return fmt.Errorf("%+v, %v", status, err)
		}
		return nil
	})
}

func (h *headOffice) trustKeyOf(centre *headOffice) {
	var key admin.BundleKey
	if err := json.Unmarshal(centre.administer(http.MethodPost, "bundles/key", ""), &key); err != nil {
		h.t.Fatal(err)
	}
	h.administer(http.MethodPut, "bundles/trust", fmt.Sprintf(`{"key":%q,"allow":["**"]}`, key.Key))
}

// attach pushes a referrer with a layer of the given size.
func (h *headOffice) attach(repo string, subject image, size int) image {
	artifact := attachImageTo(subject, newImage(size))
	h.publish(repo, artifact.digest.String(), artifact)
	return artifact
}

// releaseSigned makes a new image with both forms of signatures pos/till:stable.
func (h *headOffice) releaseSigned() image {
	img := newImage(1000)
	h.publish("pos/till", img.digest.String(), img)
	h.publish("pos/till", strings.Replace(img.digest.String(), ":", "-", 1)+".sig", newImage(100))
	h.attach("pos/till", img, 100)
	h.publish("pos/till", "stable", img)
	return img
}
