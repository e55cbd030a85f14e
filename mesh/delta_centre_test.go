package mesh_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/node/disk"
)

// deltaCentre is a zone that sends deltas to sites. It records its computations, and can hold them up.
type deltaCentre struct {
	*cluster
	site      *member      // of another mesh; it rebuilds the deltas
	bytesRead atomic.Int64 // of the centre's blobs

	mu           sync.Mutex
	computations []computation
	heldSizes    map[int]bool // the computations for blobs of these sizes crawl
}

// computation is the start of one encoding. The blobs of a test differ in size.
type computation struct {
	node     string
	blobSize int
}

// newDeltaCentre starts a node in each data directory.
func newDeltaCentre(t *testing.T, dirs ...string) *deltaCentre {
	c := &deltaCentre{heldSizes: map[int]bool{}}
	opt := option{replicas: len(dirs), disk: func(node int, cfg *disk.Config) { cfg.Dir = dirs[node] }}
	opt.config = func(cfg *mesh.BlobsConfig) {
		cfg.Scratch = c.watchScratch(cfg.ID, cfg.Scratch)
		cfg.Local = readCountingStore{cfg.Local.(*disk.Store), &c.bytesRead}
	}
	c.cluster = newDeltaCluster(t, upgrade{}, opt, slices.Repeat([]string{"centre"}, len(dirs))...)
	c.site = newDeltaCluster(t, upgrade{}, option{}, "site").nodes[0]
	return c
}

// watchScratch takes each file for a base as the start of a computation. Its limit is a multiple of the blob's size.
func (c *deltaCentre) watchScratch(node string, write mesh.NewScratch) mesh.NewScratch {
	const spoolPartSize, maxExpansionRatio = 1 << 20, 20
	return func(ctx context.Context, r io.Reader, most int64) (mesh.Scratch, error) {
		if most == spoolPartSize {
			return write(ctx, r, most)
		}
		size := int(most / maxExpansionRatio)
		c.mu.Lock()
		c.computations = append(c.computations, computation{node, size})
		c.mu.Unlock()
		var start bytes.Buffer
		for c.isHeld(size) && ctx.Err() == nil {
			_, _ = io.CopyN(&start, r, 1)
			<-time.After(100 * time.Millisecond)
		}
		return write(ctx, io.MultiReader(&start, r), most)
	}
}

func (c *deltaCentre) isHeld(size int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.heldSizes[size]
}

func (c *deltaCentre) setHeld(blob []byte, isHeld bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.heldSizes[len(blob)] = isHeld
}

func (c *deltaCentre) listComputations() []computation {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.computations)
}

func (c *deltaCentre) awaitComputations(n int) {
	c.t.Helper()
	until(c.t, fmt.Sprint(n, " computations have started"), func() bool { return len(c.listComputations()) >= n })
}

// wantComputed checks for which blobs computations have started, and in which order.
func (c *deltaCentre) wantComputed(blobs ...[]byte) {
	c.t.Helper()
	got := c.listComputations()
	if !slices.EqualFunc(got, blobs, func(started computation, blob []byte) bool { return started.blobSize == len(blob) }) {
		c.t.Errorf("computations %v, want %d in the order of the test", got, len(blobs))
	}
}

// addVersions stores n versions of an uncompressed layer everywhere, each a byte longer than the last.
func (c *deltaCentre) addVersions(n, size int) (versions [][]byte) {
	content := bytesOf(uint64(size%60_000), size)
	for i := range n {
		content = append(slices.Clone(content), 0)
		copy(content[i*2000:], bytesOf(uint64(i+1), 2000))
		versions = append(versions, content)
		for _, p := range append([]*member{c.site}, c.nodes...) {
			p.hold(c.t, content)
		}
	}
	return versions
}

// rankNodes returns the nodes in the order in which they compute the deltas of blob.
func (c *deltaCentre) rankNodes(blob []byte) (nodes []*member) {
	for _, n := range c.Ring().Head(digest.FromBytes(blob), "centre") {
		nodes = append(nodes, c.peer(n.ID))
	}
	return nodes
}

type readCountingStore struct {
	*disk.Store
	bytesRead *atomic.Int64
}

func (s readCountingStore) Open(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	f, size, err := s.Store.Open(ctx, d)
	return readCountingFile{f, s.bytesRead}, size, err
}

type readCountingFile struct {
	io.ReadSeekCloser
	bytesRead *atomic.Int64
}

func (f readCountingFile) Read(p []byte) (int, error) {
	n, err := f.ReadSeekCloser.Read(p)
	f.bytesRead.Add(int64(n))
	return n, err
}

// siteRequest is the request of a site for a delta.
type siteRequest struct {
	blob      []byte
	bases     [][]byte
	forbidden []byte // a base that the site may not pull
	isUrgent  bool

	body   logBuffer
	cancel context.CancelFunc
	done   chan struct{}
}

// send starts the request at node.
func (q *siteRequest) send(t *testing.T, node *member) *siteRequest {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	q.cancel = cancel
	q.done = make(chan struct{})
	r := httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil)
	r.Header.Set("A-IM", "flotilla-delta-1")
	r.Header.Set("Flotilla-A-IM", "flotilla-delta-3, flotilla-delta-2")
	r.Header.Set("Flotilla-Least", "0")
	r.Header.Set("Flotilla-Delta-Wait", "1")
	if q.isUrgent {
		r.Header.Set("Flotilla-Delta-Wait", "urgent")
	}
	for _, base := range digestsOf(q.bases) {
		r.Header.Add("If-None-Match", strconv.Quote(base.String()))
	}
	mayPull := func(d digest.Digest) bool { return d != digest.FromBytes(q.forbidden) }
	go func() {
		defer close(q.done)
		defer cancel()
		node.blobs.ServeDelta(teeWriter{httptest.NewRecorder(), &q.body}, r, digest.FromBytes(q.blob), int64(len(q.blob)), mayPull, nil)
	}()
	return q
}

func askForUpdate(t *testing.T, node *member, blob []byte, bases ...[]byte) *siteRequest {
	return (&siteRequest{blob: blob, bases: bases}).send(t, node)
}

// awaitQueued returns once a keep-alive has said that the request waits in a moving queue.
func (q *siteRequest) awaitQueued(t *testing.T) {
	t.Helper()
	until(t, "the delta is queued", func() bool { return strings.Contains(q.body.String(), "\x05\x00\x00\x01\x03") })
}

// wantRebuilt waits for the response to q, and checks that it is a delta which yields the blob.
func (c *deltaCentre) wantRebuilt(q *siteRequest) {
	c.t.Helper()
	<-q.done
	rebuilt, err := c.site.blobs.OpenDelta(c.t.Context(), strings.NewReader(q.body.String()), int64(len(q.blob)), digestsOf(q.bases))
	if err != nil {
		c.t.Fatalf("no delta for the blob of %d bytes: %v", len(q.blob), err)
	}
	defer rebuilt.Close()
	got, err := io.ReadAll(rebuilt)
	if err != nil {
		c.t.Fatal(err)
	}
	if !bytes.Equal(got, q.blob) {
		c.t.Fatal("the delta yields other bytes")
	}
}

const (
	smallLayerSize = 100_000
	bulkLayerSize  = 4<<20 + 1000 // the least that is not in the lane of small layers
)

func TestUrgentAndSmallDeltasPassLargeOnes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newDeltaCentre(t, t.TempDir(), t.TempDir())
		bulk := c.addVersions(4, bulkLayerSize)
		fix := c.addVersions(2, smallLayerSize)
		blob := bulk[3]
		forwarder := c.rankNodes(blob)[1]
		c.setHeld(blob, true)
		running := askForUpdate(t, forwarder, blob, bulk[0])
		c.awaitComputations(1)
		queued := askForUpdate(t, forwarder, blob, bulk[1])
		queued.awaitQueued(t)
		recalled := askForUpdate(t, forwarder, blob, bulk[2])
		recalled.awaitQueued(t)

		for _, node := range c.nodes {
			c.wantRebuilt(askForUpdate(t, node, fix[1], fix[0]))
		}
		c.wantComputed(blob, fix[1])
		urgent := (&siteRequest{blob: blob, bases: recalled.bases, isUrgent: true}).send(t, forwarder)
		c.awaitComputations(3)

		c.setHeld(blob, false)
		for _, q := range []*siteRequest{urgent, recalled, running, queued} {
			c.wantRebuilt(q)
		}
		c.wantComputed(blob, fix[1], blob, blob)
	})
}

func TestSmallDeltaPassesOnTheSameNode(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newDeltaCentre(t, t.TempDir())
		bulk := c.addVersions(2, bulkLayerSize)
		fix := c.addVersions(2, smallLayerSize)
		c.setHeld(bulk[1], true)
		askForUpdate(t, c.nodes[0], bulk[1], bulk[0])
		c.awaitComputations(1)
		c.wantRebuilt(askForUpdate(t, c.nodes[0], fix[1], fix[0]))
	})
}

func TestUnwantedDeltasLeaveTheQueue(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newDeltaCentre(t, t.TempDir())
		node := c.nodes[0]
		v := c.addVersions(6, smallLayerSize)
		c.setHeld(v[1], true)
		withdrawn := []*siteRequest{askForUpdate(t, node, v[1], v[0])}
		c.awaitComputations(1)
		for _, blob := range v[2:5] {
			q := askForUpdate(t, node, blob, v[0])
			q.awaitQueued(t)
			withdrawn = append(withdrawn, q)
		}
		next := askForUpdate(t, node, v[5], v[0])
		next.awaitQueued(t)
		for _, q := range withdrawn {
			q.cancel()
			<-q.done
		}
		c.setHeld(v[1], false)
		c.wantRebuilt(next)
		c.wantRebuilt(askForUpdate(t, node, v[1], v[0])) // it was running, so it has been finished
		c.wantComputed(v[1], v[5])
	})
}

func TestSmallLayerSearchesLittleOfALargeOne(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newDeltaCentre(t, t.TempDir())
		large := c.addVersions(1, 2*bulkLayerSize)[0]
		unrelated := bytesOf(99, 20_000)
		c.nodes[0].hold(t, unrelated)
		<-askForUpdate(t, c.nodes[0], unrelated, large).done
		if n := c.bytesRead.Load(); n > bulkLayerSize {
			t.Errorf("%d bytes were read for a layer of %d, want at most half of the large one", n, len(unrelated))
		}
	})
}

func TestAnotherOfferReadsOnlyItsUnknownLayers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newDeltaCentre(t, t.TempDir())
		v := c.addVersions(2, 5*smallLayerSize)
		other := c.addVersions(1, 30_000)[0]
		c.wantRebuilt(askForUpdate(t, c.nodes[0], v[1], v[0]))
		c.bytesRead.Store(0)
		c.wantRebuilt(askForUpdate(t, c.nodes[0], v[1], other, v[0]))
		if n := c.bytesRead.Load(); n != int64(len(other)) {
			t.Errorf("%d bytes were read, want the %d of the unknown layer", n, len(other))
		}
		c.wantComputed(v[1])
	})
}

func TestFleetNeedsEachDeltaOnce(t *testing.T) {
	t.Parallel()
	const sites, services, oldVersions = 100, 3, 3
	for name, losesNode := range map[string]bool{"healthy": false, "a node is killed halfway": true} {
		simulateCase(t, name, func(t *testing.T) {
			c := newDeltaCentre(t, t.TempDir(), t.TempDir(), t.TempDir())
			var versions [][][]byte
			for i := range services {
				versions = append(versions, c.addVersions(oldVersions+1, smallLayerSize+100*i))
			}
			otherImages := [][]byte{c.addVersions(1, 20_000)[0], c.addVersions(1, 21_000)[0]}
			live := c.nodes
			rebuilt := map[string]bool{}
			for half := range 2 {
				var requests []*siteRequest
				for site := half * sites / 2; site < (half+1)*sites/2; site++ {
					for _, v := range versions {
						node := live[site/oldVersions%len(live)]
						requests = append(requests, askForUpdate(t, node, v[oldVersions], v[site%oldVersions], otherImages[half]))
					}
				}
				for _, q := range requests {
					<-q.done
					response := fmt.Sprint(len(q.blob), len(q.bases[0]), q.body.String())
					if !rebuilt[response] {
						rebuilt[response] = true
						c.wantRebuilt(q)
					}
				}
				if losesNode && half == 0 {
					ranked := c.rankNodes(versions[0][oldVersions])
					ranked[0].kill()
					live = ranked[1:]
				}
			}
			got := c.listComputations()
			if len(got) != services*oldVersions {
				t.Errorf("%d computations, want %d: %v", len(got), services*oldVersions, got)
			}
			if !slices.ContainsFunc(got, func(other computation) bool { return other.node != got[0].node }) {
				t.Errorf("one node has computed everything: %v", got)
			}
		})
	}
}

func TestAnotherNodeTakesOverADelta(t *testing.T) {
	t.Parallel()
	for name, feed := range map[string]func(w http.ResponseWriter, r *http.Request, next http.Handler){
		"older": func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
			w.WriteHeader(http.StatusMethodNotAllowed)
		},
		"silent": func(_ http.ResponseWriter, r *http.Request, _ http.Handler) {
			_, _ = io.Copy(io.Discard, r.Body)
			<-r.Context().Done()
		},
		"dies within the delta": func(w http.ResponseWriter, r *http.Request, next http.Handler) { next.ServeHTTP(&cutAfter{w, 1000}, r) },
		"falls silent within the delta": func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			next.ServeHTTP(&gatedWriter{w, 1000, r.Context().Done()}, r)
		},
		"disk is full": func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
			_, _ = io.WriteString(w, "\x06\x00\x00\x09disk_full")
		},
		"answers without progress": func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
			for http.NewResponseController(w).Flush() == nil {
				_, _ = io.WriteString(w, "\x05\x00\x00\x01\x00")
				<-time.After(time.Second)
			}
		},
	} {
		simulateCase(t, name, func(t *testing.T) {
			c := newDeltaCentre(t, t.TempDir(), t.TempDir(), t.TempDir())
			v := c.addVersions(2, smallLayerSize)
			nodes := c.rankNodes(v[1])
			nodes[0].setTamper(exceptPings(feed))
			for _, q := range []*siteRequest{askForUpdate(t, nodes[2], v[1], v[0]), askForUpdate(t, nodes[1], v[1], v[0])} {
				c.wantRebuilt(q)
			}
			got := slices.DeleteFunc(c.listComputations(), func(started computation) bool { return started.node == nodes[0].id })
			if want := []computation{{nodes[1].id, len(v[1])}}; !slices.Equal(got, want) {
				t.Errorf("the healthy nodes computed %v, want %v", got, want)
			}
		})
	}
}

// A node of another version may encode differently, so its part of a delta is useless to the node that takes over.
func TestForecastsAndBundlesRestartADeltaThatDiffers(t *testing.T) {
	t.Parallel()
	for name, isBundle := range map[string]bool{"forecast": false, "bundle": true} {
		simulateCase(t, name, func(t *testing.T) {
			old := bytesOf(1, smallLayerSize)
			u := upgrade{old, slices.Concat(old, []byte("new"))}
			c := &deltaCentre{cluster: newDeltaCluster(t, u, option{replicas: 2}, "centre", "centre")}
			nodes := c.rankNodes(u.v2)
			for _, p := range nodes {
				p.hold(t, u.v1)
				p.hold(t, u.v2)
			}
			var hasDied atomic.Bool
			nodes[0].setTamper(exceptPings(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if r.URL.Path != "/blobs/deltas" {
					next.ServeHTTP(w, r)
				} else if !hasDied.Swap(true) {
					_, _ = io.WriteString(w, "\x01\x00\x00\x05other") // a recipe
					_ = http.NewResponseController(w).Flush()
					<-time.After(time.Second)
				}
			}))
			blob := oci.Descriptor{Digest: u.d2(), Size: int64(len(u.v2))}
			site := mesh.DeltaReceiver{Has: map[digest.Digest]bool{u.d1(): true}, Formats: []string{"flotilla-delta-2"}}
			if isBundle {
				file, err := nodes[1].blobs.EncodeDeltaInFormats(t.Context(), "app", blob, site.Has, nil)
				if file == nil {
					t.Fatalf("the bundle takes the whole layer, with the error %v", err)
				}
				_ = file.Content.Close()
				return
			}
			length, result, err := nodes[1].blobs.NewDeltaEstimator().Estimate(t.Context(), "app", blob, site)
			if result != "made" {
				t.Errorf("the forecast has %d bytes, the result %q and the error %v", length, result, err)
			}
		})
	}
}

func TestStoredDeltaOutlastsARestartAndANight(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		dir := t.TempDir()
		c := newDeltaCentre(t, dir)
		v := c.addVersions(3, smallLayerSize)
		c.wantRebuilt(askForUpdate(t, c.nodes[0], v[1], v[0]))
		<-time.After(12 * time.Hour)
		c.wantRebuilt(askForUpdate(t, c.nodes[0], v[1], v[0]))
		c.wantComputed(v[1])

		restart := func() *deltaCentre {
			copied := t.TempDir()
			if err := os.CopyFS(copied, os.DirFS(dir)); err != nil {
				t.Fatal(err)
			}
			restarted := newDeltaCentre(t, copied)
			restarted.site = c.site
			return restarted
		}
		c = restart()
		c.setHeld(v[2], true) // a stored delta waits for no other
		askForUpdate(t, c.nodes[0], v[2], v[0])
		c.awaitComputations(1)
		c.wantRebuilt(askForUpdate(t, c.nodes[0], v[1], v[0]))
		c.wantComputed(v[2])

		files, _ := fs.Glob(os.DirFS(dir), "fills/derived/*") // the pattern is valid
		for _, file := range files {
			if err := os.Truncate(dir+"/"+file, 100); err != nil {
				t.Fatal(err)
			}
		}
		c = restart()
		c.wantRebuilt(askForUpdate(t, c.nodes[0], v[1], v[0]))
		c.wantComputed(v[1])
	})
}

func TestReturningNodeCopiesTheDeltaThatItMissed(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newDeltaCentre(t, t.TempDir(), t.TempDir())
		v := c.addVersions(2, bulkLayerSize)
		nodes := c.rankNodes(v[1])
		c.setDown(nodes[0], true)
		c.wantRebuilt(askForUpdate(t, nodes[1], v[1], v[0]))
		findStoredDelta(t, nodes[1], v[0])
		c.setDown(nodes[0], false)
		c.wantRebuilt(askForUpdate(t, nodes[0], v[1], v[0]))
		c.wantComputed(v[1])
	})
}

// findStoredDelta waits until p has stored a delta from base, and returns its file.
func findStoredDelta(t *testing.T, p *member, base []byte) (path string, content []byte) {
	t.Helper()
	until(t, "the delta is stored", func() bool {
		files, _ := fs.Glob(os.DirFS(p.dir), "fills/derived/[0-9a-f]*") // the pattern is valid
		return slices.ContainsFunc(files, func(file string) bool {
			path = p.dir + "/" + file
			content, _ = os.ReadFile(path) // a file that has gone does not match
			return bytes.Contains(content, []byte(digest.FromBytes(base)))
		})
	})
	return path, content
}

// The first site that gets a damaged delta takes the whole layer. The next must get a sound one.
func TestDamagedDeltaNeitherStaysNorSpreads(t *testing.T) {
	t.Parallel()
	for rank, name := range []string{"at its node", "through another node"} {
		t.Run(name, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) {
				c := newDeltaCentre(t, t.TempDir(), t.TempDir())
				v := c.addVersions(2, smallLayerSize)
				nodes := c.rankNodes(v[1])
				<-askForUpdate(t, nodes[0], v[1], v[0]).done
				<-time.After(5 * time.Minute)
				path, content := findStoredDelta(t, nodes[0], v[0])
				content[len(content)/2]++
				if err := os.WriteFile(path, content, 0o600); err != nil {
					t.Fatal(err)
				}
				<-askForUpdate(t, nodes[rank], v[1], v[0]).done
				synctest.Wait()
				c.wantRebuilt(askForUpdate(t, nodes[rank], v[1], v[0]))
			})
		})
	}
}

func TestSharedDeltaHasNoForbiddenBase(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newDeltaCentre(t, t.TempDir(), t.TempDir())
		v := c.addVersions(3, smallLayerSize)
		forwarder := c.rankNodes(v[2])[1]
		for _, forbidden := range [][]byte{nil, v[1]} {
			q := (&siteRequest{blob: v[2], bases: [][]byte{v[1], v[0]}, forbidden: forbidden}).send(t, forwarder)
			c.wantRebuilt(q)
			if isUsed := strings.Contains(q.body.String(), digest.FromBytes(v[1]).String()); isUsed != (forbidden == nil) {
				t.Errorf("the best base is forbidden: %t, and used: %t", forbidden != nil, isUsed)
			}
		}
	})
}
