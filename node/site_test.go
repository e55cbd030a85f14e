package node

import (
	"bytes"
	"context"
	"encoding/json"
	"encoding/pem"
	"errors"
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
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// headOffice is a centre behind a proxy with TLS and HTTP/2. Its account ci may push below pos.
type headOffice struct {
	*cluster
	proxy    *httptest.Server
	target   atomic.Pointer[url.URL]
	bytes    atomic.Int64 // in both directions between the sites and the proxy
	polls    atomic.Int64
	requests atomic.Int64 // of the registry API
	blobs    atomic.Int64 // those of requests that are for a blob
	sending  atomic.Int64 // requests for a blob that have not ended
	asked    sync.Map     // by tag or digest, the Range header of the first request that named it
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
	h, silent := &headOffice{}, log.New(io.Discard, "", 0)
	h.proxy = simnet.Of(t).NewServer(simnet.Of(t).Relay(&httputil.ReverseProxy{ErrorLog: silent, Rewrite: func(r *httputil.ProxyRequest) {
		r.SetURL(h.target.Load())
		if r.In.URL.Path == sitelist.ListPath {
			h.polls.Add(1)
		} else if strings.HasPrefix(r.In.URL.Path, "/v2/") {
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
	for _, name := range []string{"ann", "ci"} { // the first is an administrator
		h.operate(0, http.StatusCreated, http.MethodPost, "accounts", []byte(`{"name":"`+name+`","kind":"user","password":"a long password"}`)...)
	}
	return h
}

func (h *headOffice) newMesh(t *testing.T, change ...func(*Config)) *cluster {
	return newCluster(t, 1, append(change, func(cfg *Config) { cfg.PublicURL = h.proxy.URL })...)
}

// ciLogin is the Authorization header of ci.
const ciLogin = "Basic Y2k6YSBsb25nIHBhc3N3b3Jk"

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
	return newCluster(h.t, nodes, append(change, func(cfg *Config) {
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

// attachTo returns a small artifact that refers to subject.
func attachTo(subject image) image { return attachImageTo(subject, newImage(100)) }

func attachImageTo(subject, artifact image) image {
	artifact.manifest = fmt.Appendf(bytes.TrimSuffix(artifact.manifest, []byte("}")), `,"subject":{"mediaType":%q,"digest":%q,"size":%d}}`,
		v1.MediaTypeImageManifest, subject.digest, len(subject.manifest))
	artifact.digest = digest.FromBytes(artifact.manifest)
	return artifact
}

func TestSiteFollowsItsCentre(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		till1, till2 := newUpgrade(1<<20, 1000)
		printer1, printer2, printer3, signature, sbom := newImage(1000), newImage(1000), newImage(3<<20), newImage(100), attachTo(till1)
		signatureTag := strings.Replace(till1.digest.String(), ":", "-", 1) + ".sig"
		h.publish("pos/till", "stable", till1)
		h.publish("pos/till", signatureTag, signature)
		h.publish("pos/till", sbom.digest.String(), sbom)
		h.publish("pos/printer", "stable", printer1)
		h.publish("pos/printer", "2", printer2)
		h.publish("pos/till", "2", till2)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable","together":true}`)
		oldBackup := h.backup(0, "")
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", till1)
		h.expectLocalPull(shop, "pos/till", "stable", till1)
		h.expectLocalPull(shop, "pos/till", signatureTag, signature)
		h.expectLocalPull(shop, "pos/till", sbom.digest.String(), sbom)
		if metrics := shop.do(0, http.StatusOK, http.MethodGet, "/metrics", nil).body; !bytes.Contains(metrics, []byte(`flotilla_edge_state{state="complete"} 1`)) {
			t.Error("the metrics do not show the state")
		}

		t.Log("an idle site is cheap")
		sample := func(polls int64) int64 { // returns the bytes up to the start of a poll
			h.await("a poll", func() error {
				if h.polls.Load() < polls {
					return errors.New("none")
				}
				return nil
			})
			return h.bytes.Load()
		}
		next := h.polls.Load() + 1
		start := sample(next)
		perPoll := sample(next+1) - start
		const packetHeaders = 4 * 52 // of the request, the response and their acknowledgements
		t.Logf("an idle poll takes %d bytes", perPoll)
		if (perPoll+packetHeaders)*8 > 150*int64(sitelist.DefaultWait.Seconds()) {
			t.Error("that is more than 150 bit/s")
		}

		t.Log("a new image needs only requests for its blobs")
		others := h.requests.Load() - h.blobs.Load()
		extra := newImage(1000)
		h.publish("pos/printer", "stable", extra)
		h.awaitShop(admin.SiteComplete, "", extra)
		if n := h.requests.Load() - h.blobs.Load() - others; n > 0 {
			t.Errorf("there were %d others", n)
		}

		t.Log("a release moves two tags at once, and crosses as a delta")
		h.administer(http.MethodPatch, "sites?site=shop-1", `{"budget":1000000000}`)
		release := `{"tags":[{"repository":"pos/till","image":"2","tag":"stable"},{"repository":"%s","image":"2","tag":"stable"}]}`
		h.do(0, http.StatusForbidden, http.MethodPost, "/flotilla/v1/tags/batch", fmt.Appendf(nil, release, "other"), "Authorization", ciLogin)
		h.do(0, http.StatusUnauthorized, http.MethodPost, "/flotilla/v1/tags/batch", fmt.Appendf(nil, release, "pos/printer"))
		before := h.bytes.Load()
		h.do(0, http.StatusOK, http.MethodPost, "/flotilla/v1/tags/batch", fmt.Appendf(nil, release, "pos/printer"), "Authorization", ciLogin)
		h.awaitShop(admin.SiteComplete, "", till2)
		if crossed, size := h.bytes.Load()-before, len(till2.blobs[till2.layer()]); crossed > int64(size/4) {
			t.Errorf("%d bytes crossed for a small change of a layer of %d", crossed, size)
		}
		h.expectLocalPull(shop, "pos/printer", "stable", printer2)
		h.expectLocalPull(shop, "pos/till", till1.digest.String(), till1)

		t.Log("the budget stops a download, which resumes after a restart; its group waits")
		h.administer(http.MethodPatch, "sites?site=shop-1", fmt.Sprintf(`{"budget":%d,"rate":%d}`, shop.awaitEdgeState(0, admin.EdgeComplete).Report.BytesToday+(2<<20), 2<<20))
		h.publish("pos/printer", "2", printer3)
		h.publish("pos/till", "2", till1)
		before = h.bytes.Load()
		h.administer(http.MethodPost, "tags/batch", fmt.Sprintf(release, "pos/printer"))
		h.awaitShop(admin.SiteWaiting, sitelist.ReasonBudget, printer3)
		shop.nodes[0].crash()
		shop.restart(0)
		shop.awaitEdgeState(0, admin.EdgeWaiting)
		h.expectLocalPull(shop, "pos/till", "stable", till2)
		h.expectLocalPull(shop, "pos/printer", "stable", printer2)
		h.administer(http.MethodPatch, "sites?site=shop-1", `{"budget":0}`)
		h.awaitShop(admin.SiteComplete, "", printer3)
		crossed := h.bytes.Load() - before
		t.Logf("%d bytes crossed for a layer of %d", crossed, 3<<20)
		if crossed > 3<<20+640<<10 { // the stop loses the receive window of 512 KiB at most
			t.Error("the download did not resume at the byte")
		}
		h.expectLocalPull(shop, "pos/till", "stable", till1)

		t.Log("a removed site keeps serving, and returns with a new token")
		h.administer(http.MethodDelete, "sites/shop-1", "")
		shop.awaitEdgeState(0, admin.EdgeRevoked)
		shop.noted(0, "this site is revoked", true)
		h.expectLocalPull(shop, "pos/printer", "stable", printer3)
		h.issueToken(shop.cfgs[0].EdgeTokenFile, "sites", `{"name":"shop-1","allow":["pos/**"]}`)
		h.awaitShop(admin.SiteComplete, "", printer3)

		t.Log("a centre that is restored from an old backup downgrades nothing until it is resumed")
		old, restored := h.cluster, h.newMesh(t)
		restored.operate(0, http.StatusOK, http.MethodPost, "restore", oldBackup...)
		h.cluster = restored
		h.issueToken(shop.cfgs[0].EdgeTokenFile, "sites", `{"name":"shop-1","allow":["pos/**"]}`)
		h.target.Store(&url.URL{Scheme: "http", Host: restored.nodes[0].Addr()})
		old.nodes[0].Stop()
		h.awaitShop(admin.SiteHeld, sitelist.ReasonHeld, printer1)
		h.expectLocalPull(shop, "pos/printer", "stable", printer3)
		h.administer(http.MethodPost, "site-resume?site=shop-*", "")
		h.awaitShop(admin.SiteComplete, "", printer1)
		h.expectLocalPull(shop, "pos/printer", "stable", printer1)
	})
}

func TestClientOfThePollerLiftsTheRateOfItsDownload(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const rate, size = 16 << 10, 1 << 20
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable"}`)
		shop := h.newShop(3)
		shop.awaitEdgeState(0, admin.EdgeComplete)
		h.administer(http.MethodPatch, "sites?site=shop-1", fmt.Sprintf(`{"rate":%d}`, rate))
		var poller int
		shop.await("a single poller", func() error {
			pollers := slices.DeleteFunc(shop.others(), func(i int) bool {
				_, isPoller := shop.nodes[i].site.LocalStatus()
				return !isPoller
			})
			if len(pollers) != 1 {
				return fmt.Errorf("the nodes %v poll", pollers)
			}
			poller = pollers[0]
			return nil
		})
		img := newImage(size)
		for shop.nodes[poller].members.Ring().Rank(img.layer())[0].ID == shop.nodes[poller].id() { // another node fetches for clients
			img = newImage(size)
		}
		before := h.bytes.Load()
		h.publish("pos/till", "stable", img)
		shop.await("a part of the layer", func() error {
			if n := h.bytes.Load() - before; n < 4*rate {
				return fmt.Errorf("%d bytes", n)
			}
			return nil
		})
		began := time.Now()
		shop.pull(poller, "pos/till", "stable", img)
		if took, crossed := time.Since(began), h.bytes.Load()-before; took > size/rate/2*time.Second || crossed > size*3/2 {
			t.Errorf("the pull took %v, and %d bytes have crossed", took, crossed)
		}
	})
}

func TestSiteKeepsToItsRateAndWindow(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const (
			rate = 64 << 10
			size = 64 * rate // takes longer than patience, so the window closes in mid-download on any machine
			// unpaced is the number of bytes that may cross ahead of the rate: a receive window, a burst, and the polls and handshakes.
			unpaced = rate + rate/8 + 32<<10
		)
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable"}`)
		shop, img := h.newShop(1), newImage(size)
		shop.awaitEdgeState(0, admin.EdgeComplete)
		setLimits := func(opensIn time.Duration, bytesPerSecond int) {
			opens := time.Now().UTC().Add(opensIn)
			h.administer(http.MethodPatch, "sites?site=shop-1", fmt.Sprintf(`{"window":"%s-%s","rate":%d}`,
				opens.Format("15:04"), opens.Add(4*time.Hour).Format("15:04"), bytesPerSecond))
		}
		partialSize := func() (size int64) {
			names, _ := filepath.Glob(filepath.Join(shop.cfgs[0].Data, "fills", "part-*"+img.layer().Encoded()+"*"))
			for _, name := range names {
				if info, err := os.Stat(name); err == nil {
					size = max(size, info.Size())
				}
			}
			return size
		}

		t.Log("a download is no faster than the rate")
		setLimits(-2*time.Hour, rate)
		began, before := time.Now(), h.bytes.Load()
		h.publish("pos/till", "stable", img)
		shop.await("a part of the layer", func() error {
			if n := partialSize(); n < 5*rate && !shop.nodes[0].disk.Has(img.layer()) {
				return fmt.Errorf("%d bytes", n)
			}
			return nil
		})
		crossed, elapsed := h.bytes.Load()-before, time.Since(began)
		t.Logf("%d bytes crossed in %v", crossed, elapsed)
		if crossed > int64(rate*elapsed.Seconds())+unpaced {
			t.Fatalf("that is more than %d bytes per second", rate)
		}

		t.Log("a window that closes stops the download")
		setLimits(2*time.Hour, rate)
		shop.awaitEdgeState(0, admin.EdgeWaiting)
		whenClosed := h.bytes.Load()
		shop.await("the end of the download", func() error {
			if n := h.sending.Load(); n > 0 {
				return fmt.Errorf("the centre is sending %d blobs", n)
			}
			return nil
		})
		h.awaitShop(admin.SiteWaiting, sitelist.ReasonWindow, img)
		kept := partialSize()
		if late := h.bytes.Load() - whenClosed; late > unpaced || kept < 5*rate || kept >= size {
			t.Fatalf("%d bytes crossed after the window closed, and the site keeps %d of %d as a partial file", late, kept, size)
		}

		t.Log("the download resumes at its byte when the window opens")
		h.asked.Clear()
		setLimits(-2*time.Hour, 0)
		shop.awaitEdgeState(0, admin.EdgeComplete)
		byteRange, _ := h.asked.Load(img.layer().String())
		var offset int64
		if _, err := fmt.Sscanf(fmt.Sprint(byteRange), "bytes=%d-", &offset); err != nil || offset < kept {
			t.Errorf("the site had %d bytes, and asked for the range %q", kept, byteRange)
		}
		t.Logf("%d bytes crossed for a layer of %d, which resumed at %d", h.bytes.Load()-before, size, offset)
		h.expectLocalPull(shop, "pos/till", "stable", img)
	})
}

func TestSiteMakesRoomButKeepsItsCurrentImage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const size = 3 << 20
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable"}`)
		shop := h.newShop(1, func(cfg *Config) { cfg.Capacity = "14MiB" }) // three quarters are for blobs: three versions
		shop.awaitEdgeState(0, admin.EdgeComplete)
		shop.addUpstream(0, Upstream{Host: "*", URL: h.proxy.URL}) // drops the credentials, which the site restores
		var versions []image
		for i := range 5 {
			versions = append(versions, newImage(size))
			h.publish("pos/till", "stable", versions[i])
			h.awaitShop(admin.SiteComplete, "", versions[i])
		}
		h.expectLocalPull(shop, "pos/till", versions[3].digest.String(), versions[3])
		if shop.nodes[0].disk.Has(versions[0].layer()) {
			t.Error("the oldest version is still on the disk")
		}
		huge := newImage(4 * size)
		h.publish("pos/till", "stable", huge)
		h.awaitShop(admin.SiteFailing, sitelist.ReasonDiskFull, huge)
		h.expectLocalPull(shop, "pos/till", "stable", versions[4])
		h.expectLocalPull(shop, "pos/till", versions[3].digest.String(), versions[3])
	})
}

func TestSiteOfThreeNodesHasOnePoller(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		first, second := newImage(1000), newImage(1000)
		h.publish("pos/till", "stable", first)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable"}`)
		shop := h.newShop(3)
		poller := -1
		shop.await("one poller", func() error {
			var pollers []int
			for i, n := range shop.nodes {
				if _, isPoller := n.site.LocalStatus(); isPoller {
					pollers = append(pollers, i)
				}
			}
			if len(pollers) != 1 {
				return fmt.Errorf("pollers: %v", pollers)
			}
			poller = pollers[0]
			return nil
		})
		other := (poller + 1) % 3
		shop.await("the first image", func() error { return shop.tryPull(other, "pos/till", "stable", first) })
		shop.awaitEdgeState(other, admin.EdgeComplete)
		shop.nodes[poller].Stop()
		h.publish("pos/till", "stable", second)
		shop.await("the second image", func() error { return shop.tryPull(other, "pos/till", "stable", second) })
		shop.awaitEdgeState(other, admin.EdgeComplete)
	})
}

func TestSiteFlagsAreChecked(t *testing.T) {
	t.Parallel()
	for want, cfg := range map[string]Config{
		"need --edge-of":   {EdgeTokenFile: "token"},
		"the centre's URL": {EdgeOf: "https://registry.example?token=secret"},
		"--edge-name":      {EdgeOf: "https://registry.example", EdgeName: "Shop 1"},
		"--outside=false":  {EdgeOf: "https://registry.example", NoOutside: true},
	} {
		if err := cfg.Check(); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%v, want an error with %q", err, want)
		}
	}
}
