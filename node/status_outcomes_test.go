package node

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// withRealOutcomeWindow undoes what Config.Quick does to the outcomes.
func withRealOutcomeWindow(cfg *Config) {
	cfg.adjustTiming = func(t *timing) {
		toleratePauses(t)
		t.outcomeWindow = 0
	}
}

func findWarning(s admin.Status, code string) (admin.Warning, bool) {
	i := slices.IndexFunc(s.Warnings, func(w admin.Warning) bool { return w.Code == code })
	if i < 0 {
		return admin.Warning{}, false
	}
	return s.Warnings[i], true
}

// replaceWithFile puts a file in the place of a directory of node 0.
func (c *cluster) replaceWithFile(name string) (undo func()) {
	dir := filepath.Join(c.cfgs[0].Data, name)
	if os.Rename(dir, dir+".aside") != nil || os.WriteFile(dir, nil, 0o600) != nil {
		c.t.Fatal("cannot replace ", dir)
	}
	return func() {
		if os.Remove(dir) != nil || os.Rename(dir+".aside", dir) != nil {
			c.t.Fatal("cannot restore ", dir)
		}
	}
}

// changeBlobFiles applies change to each blob of node 0.
func (c *cluster) changeBlobFiles(change func(path string) error) {
	err := filepath.WalkDir(filepath.Join(c.cfgs[0].Data, "blobs"), func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		return change(path)
	})
	if err != nil {
		c.t.Fatal(err)
	}
}

// breakage is a way to make the requests of clients at node 0 fail.
type breakage struct {
	name  string
	nodes int
	code  string // of the warning that must appear
	// apply causes the fault after a request that succeeds. It returns a client's nth attempt, and optionally the repair.
	apply func(c *cluster) (attempt func(n int) error, undo func())
}

func breakPushes(cause func(c *cluster) (undo func())) func(*cluster) (func(int) error, func()) {
	return func(c *cluster) (func(int) error, func()) {
		c.push(0, "secret/plans", "v0", newImage(100))
		return func(n int) error { return c.tryPush(0, "secret/plans", fmt.Sprint("v", n), newImage(100<<10)) }, cause(c)
	}
}

func breakBlobFiles(change func(path string) error) func(*cluster) (func(int) error, func()) {
	return func(c *cluster) (func(int) error, func()) {
		img := newImage(100 << 10)
		c.push(0, "secret/plans", "v0", img)
		c.pull(0, "secret/plans", "v0", img)
		c.changeBlobFiles(change)
		return func(int) error { return c.tryPull(0, "secret/plans", "v0", img) }, nil
	}
}

func breakUpstream(fault func() registrytest.Fault) func(*cluster) (func(int) error, func()) {
	return func(c *cluster) (func(int) error, func()) {
		hub := c.outside(0, registrytest.DockerHub)
		name := hub.Name("plans")
		var pulls sync.WaitGroup
		pull := func(n int) error {
			pulls.Add(1)
			defer pulls.Done()

			tag := fmt.Sprint("v", n)
			return c.pullMirrored(0, asNamed(hub.Host, name), tag, hub.Image(name, "amd64", []int{100<<10 + n}, tag).Digest)
		}
		if err := pull(0); err != nil {
			c.t.Fatal(err)
		}
		hub.Break(fault())
		return pull, func() {
			hub.Break(registrytest.Fault{})

			// Pulls that have reached the stalled upstream still fail, at their timeouts.
			pulls.Wait()
		}
	}
}

func listBreakages() []breakage {
	return []breakage{
		{"the directory of blobs is unusable", 1, "pushes-failing", breakPushes(func(c *cluster) func() {
			return c.replaceWithFile("blobs/sha256")
		})},
		{"the directory of uploads is a file", 1, "pushes-failing", breakPushes(func(c *cluster) func() {
			return c.replaceWithFile("uploads")
		})},
		{"the disk is full", 1, "pushes-failing", func(c *cluster) (func(int) error, func()) {
			c.nodes[0].Stop()
			c.cfgs[0].Capacity = "1MiB"
			c.restart(0)
			c.push(0, "secret/plans", "v0", newImage(100))
			return func(int) error { return c.tryPush(0, "secret/plans", "v1", newImage(1<<20)) }, nil
		}},
		{"two of three voters vanish", 3, "pushes-failing", breakPushes(func(c *cluster) func() {
			c.nodes[1].crash()
			c.nodes[2].crash()
			return nil
		})},
		{"no peer takes a copy", 2, "pushes-failing", breakPushes(func(c *cluster) func() {
			simnet.Of(c.t).LimitPacketSize("n0", "n1", 1200) // gossip and heartbeats still pass
			return nil
		})},
		// A blob without a whole copy gets 404, so that clients push it again. The census reports it.
		{"blobs cannot be opened", 1, "blobs-lost", breakBlobFiles(func(path string) error {
			_ = os.Remove(path) // if it stays, the link fails
			return os.Symlink(path, path)
		})},
		{"blobs are deleted", 1, "blobs-lost", breakBlobFiles(os.Remove)},
		{"blobs are corrupt", 1, "blobs-lost", breakBlobFiles(func(path string) error {
			content, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			content[0]++
			return os.WriteFile(path, content, 0o600)
		})},
		{"the upstream answers 500", 1, "pulls-failing", breakUpstream(func() registrytest.Fault {
			return registrytest.Fault{Status: http.StatusInternalServerError}
		})},
		{"the upstream stalls in each blob", 1, "pulls-failing", breakUpstream(func() registrytest.Fault {
			return registrytest.Fault{On: []string{"blobs"}, Hold: make(chan struct{})}
		})},
	}
}

func TestStatusReportsTenBreakages(t *testing.T) {
	t.Parallel()
	for _, b := range listBreakages() {
		t.Run(b.name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, b.check)
		})
	}
}

func (b breakage) check(t *testing.T) {
	c := newCluster(t, b.nodes, withRealOutcomeWindow)
	attempt, undo := b.apply(c)
	began := time.Now()
	var clients sync.WaitGroup
	t.Cleanup(clients.Wait) // the end of the test's context ends their requests
	var s admin.Status
	for n, isReported := 1, false; !isReported; n++ {
		if time.Since(began) >= time.Minute {
			t.Fatalf("after a minute, the health is %q, with the notes %q", s.Health, s.Notes)
		}
		clients.Go(func() { _ = attempt(n) })
		time.Sleep(5 * time.Second)
		s = c.nodes[0].Status(t.Context())
		_, isReported = findWarning(s, b.code)
	}
	w, _ := findWarning(s, b.code)
	t.Logf("after %s: %s", time.Since(began).Round(time.Second), w.Message)
	if s.Health == "ok" || w.Severity != admin.SeverityCritical {
		t.Errorf("the health is %q beside %+v", s.Health, w)
	}
	for _, private := range []string{"secret", "plans", "sha256", c.dir} {
		if strings.Contains(w.Message, private) {
			t.Errorf("the warning names %s: %s", private, w.Message)
		}
	}
	c.do(0, http.StatusOK, http.MethodGet, "/readyz", nil)
	if undo == nil {
		return
	}
	undo()
	for began = time.Now(); s.Health != "ok"; s = c.nodes[0].Status(t.Context()) {
		if time.Since(began) > 3*time.Minute {
			t.Fatalf("without further requests, the health stays %q", s.Health)
		}
		time.Sleep(10 * time.Second)
	}
}

func TestFailingPushesReachOtherMembersAndTheOverview(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		undo := c.replaceWithFile("uploads")
		for range 3 {
			_ = c.tryPush(0, "app", "v1", newImage(100)) // the status shows that it has failed
		}
		c.await("the other member to report it", func() error {
			if s := c.nodes[1].Status(t.Context()); !strings.HasPrefix(s.Health, "n0: most pushes fail") || !s.IsMeshProblem {
				return fmt.Errorf("the health is %q", s.Health)
			}
			return nil
		})
		for i, headline := range []string{"<h1>Most pushes fail on this node.", ", but most pushes fail on n0.</h1>"} {
			page := string(c.do(i, http.StatusOK, http.MethodGet, "/", nil, "Accept", "text/html").body)
			if !strings.Contains(page, headline) || !strings.Contains(page, "not a directory") {
				t.Errorf("the overview of node %d lacks %q or the error:\n%s", i, headline, page)
			}
		}
		c.awaitWarningGauge(0, "pushes-failing", admin.SeverityCritical, 1)
		undo()
		c.push(0, "app", "v1", newImage(100))
		c.awaitWarningGauge(0, "pushes-failing", admin.SeverityCritical, 0)
	})
}

// watchOutcomes runs the clients at once, and fails the test if a node blames itself before they end.
func (c *cluster) watchOutcomes(clients ...func()) {
	var running sync.WaitGroup
	for _, client := range clients {
		running.Go(client)
	}
	done := make(chan struct{})
	go func() {
		running.Wait()
		close(done)
	}()
	for isDone := false; !isDone; {
		select {
		case <-done:
			isDone = true
		case <-time.After(2 * time.Second):
		}
		for _, n := range c.nodes {
			if reason := n.outcomes.ExplainFailingPulls() + n.outcomes.ExplainFailingPushes(); reason != "" {
				c.t.Errorf("%s reports: %s", n.cfg.Name, reason)
				<-done
				return
			}
		}
	}
}

// sendRaw writes each part of a request to node 0 and then pauses, and hangs up without reading.
func (c *cluster) sendRaw(pause time.Duration, parts ...string) {
	conn, err := simnet.Of(c.t).DialContext(context.Background(), "tcp", c.nodes[0].Addr())
	if err != nil {
		c.t.Error(err)
		return
	}
	defer conn.Close()
	for _, part := range parts {
		_, _ = io.WriteString(conn, part) // the node may have hung up first
		time.Sleep(pause)
	}
}

func TestSlowWrongAndVanishingClientsRaiseNothing(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newCluster(t, 1, withRealOutcomeWindow)
		layer := make([]byte, 16<<20) // more than a connection buffers
		c.push(0, "app", "v1", imageOf(layer))
		const rest = " HTTP/1.1\r\nHost: a\r\n"
		download := "GET /v2/app/blobs/" + digest.FromBytes(layer).String() + rest + "\r\n"
		upload := "POST /v2/app/blobs/uploads/?digest=" + digest.FromString("abc").String() + rest + "Content-Length: 3\r\n\r\n"
		manifest := "PUT /v2/app/manifests/v2" + rest + "Content-Length: 300\r\n\r\n{"
		var clients []func()
		for range 4 { // no good request stands against any of these
			for _, pause := range []time.Duration{0, time.Second, 20 * time.Second, 70 * time.Second} {
				for _, request := range []string{download, upload + "a", manifest} {
					clients = append(clients, func() { c.sendRaw(pause, request) })
				}
			}
			clients = append(clients, func() { c.sendRaw(40*time.Second, upload+"x", "y", "z") }, func() {
				unknown := digest.FromString("unknown").String()
				c.do(0, http.StatusNotFound, http.MethodGet, "/v2/app/manifests/typo", nil)
				c.do(0, http.StatusNotFound, http.MethodGet, "/v2/app/blobs/"+unknown, nil)
				c.do(0, http.StatusNotFound, http.MethodPatch, "/v2/app/blobs/uploads/gone", []byte("a"))
				c.do(0, http.StatusBadRequest, http.MethodPost, "/v2/app/blobs/uploads/?digest="+unknown, []byte("a"))
				c.do(0, http.StatusBadRequest, http.MethodPut, "/v2/app/manifests/v2", newImage(1).manifest)
				c.do(0, http.StatusRequestedRangeNotSatisfiable, http.MethodGet, "/v2/app/blobs/"+digest.FromBytes(layer).String(), nil, "Range", "bytes=99999999-")
			})
		}
		c.watchOutcomes(clients...)
		if s := c.nodes[0].Status(t.Context()); s.Health != "ok" || len(s.Warnings) > 0 {
			t.Errorf("the health is %q, with the notes %q", s.Health, s.Notes)
		}
	})
}

// watchSlowRequest fails the test unless request succeeds after a wait that would be a hang, and raises nothing.
func (c *cluster) watchSlowRequest(request func() error) {
	c.watchOutcomes(func() {
		began := time.Now()
		if err := request(); err != nil || time.Since(began) < 45*time.Second {
			c.t.Errorf("after %s: %v", time.Since(began), err)
		}
	})
}

func TestPushOverSlowLinkRaisesNothing(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newCluster(t, 1, withRealOutcomeWindow, func(cfg *Config) { cfg.Zone = "a" })
		c.add(withRealOutcomeWindow, func(cfg *Config) { cfg.Zone = "b" })
		c.awaitUp()
		c.await("the goal", func() error { return c.nodes[0].catalog.SetSurviveZone(t.Context(), "", true) })
		simnet.Of(t).Host("n0").SetBandwidth(1e6, 1e6)
		simnet.Of(t).Host("n1").SetBandwidth(1e6, 1e6)
		c.watchSlowRequest(func() error { return c.tryPush(0, "app", "v1", newImage(7<<20)) })
	})
}

// slowBody is a response body that yields 600 bytes a second.
type slowBody struct{ io.ReadCloser }

func (b slowBody) Read(p []byte) (int, error) {
	time.Sleep(time.Second)
	return b.ReadCloser.Read(p[:min(len(p), 600)])
}

func TestPullFromSlowUpstreamRaisesNothing(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newCluster(t, 1, withRealOutcomeWindow)
		upstream := registry(t, registrytest.Plain)
		target, err := url.Parse(upstream.URL)
		if err != nil {
			t.Fatal(err)
		}
		proxy := httputil.NewSingleHostReverseProxy(target)
		proxy.ModifyResponse = func(resp *http.Response) error {
			resp.Body = slowBody{resp.Body}
			return nil
		}
		link := simnet.Of(t).StartServer(simnet.Of(t).Relay(proxy))
		defer link.Close()
		c.addUpstream(0, admin.Upstream{Host: upstream.Host, URL: link.URL})
		img := upstream.Image("app", "amd64", []int{30 << 10}, "v1") // the client gets none of these bytes before the digest is checked
		c.watchSlowRequest(func() error { return c.pullMirrored(0, asNamed(upstream.Host, "app"), "v1", img.Digest) })
	})
}
