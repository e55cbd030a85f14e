package mesh_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/line"
	"github.com/flotilla-registry/flotilla/node/disk"
)

// fakeRelatives is the layers that the metadata would call earlier ones of others.
type fakeRelatives struct {
	mu    sync.Mutex
	bases map[digest.Digest][]digest.Digest
}

func (v *fakeRelatives) Relatives(d digest.Digest, _ string, n int) ([]digest.Digest, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.bases[d][:min(n, len(v.bases[d]))], nil
}

func (v *fakeRelatives) DeltaBases(d digest.Digest, repo string, n int) (deltas.Candidates, error) {
	earlier, err := v.Relatives(d, repo, n)
	return deltas.Candidates{Earlier: earlier}, err
}

// upgrade is two versions of a layer, as a builder compresses them.
type upgrade struct{ v1, v2 []byte }

func (u upgrade) d1() digest.Digest { return digest.FromBytes(u.v1) }
func (u upgrade) d2() digest.Digest { return digest.FromBytes(u.v2) }

// upgrades has what newUpgrade returned, by the length of the texts: to compress them takes
// longer than most tests.
var upgrades sync.Map

const (
	shortText = 2 << 20         // its layer has two pieces, and takes over a second at thinRate
	longText  = 8<<20 + 100_000 // its delta has three frames
)

// newUpgrade returns two layers whose texts have so many bytes and differ in few places. They
// are the same for all tests.
func newUpgrade(t testing.TB, text int) upgrade {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	made, _ := upgrades.LoadOrStore(text, sync.OnceValue(func() upgrade { return makeUpgrade(t, text) }))
	return made.(func() upgrade)()
}

// textOf returns n bytes that gzip compresses to about 57 %. Random bytes and runs of zeros keep the
// encoder fast; a few digits make its output depend on the level.
func textOf(seed uint64, n int) []byte {
	const record, unique, digits = 2048, 1150, 64
	b := bytesOf(seed, n+record)
	for at := 0; at < n; at += record {
		hex.Encode(b[at:], b[at+unique:][:digits/2])
		clear(b[at+unique : at+record])
	}
	return b[:n]
}

func makeUpgrade(t testing.TB, text int) upgrade {
	old := textOf(77, text)
	renewed := slices.Clone(old)
	for at := 1000; at < len(renewed); at += 500_000 {
		copy(renewed[at:], "a line that is new")
	}
	// Of long texts each frame of a delta has something new.
	for at := 3 << 20; at < len(renewed); at += 4 << 20 {
		copy(renewed[at:], bytesOf(uint64(at>>20), freshText))
	}
	renewed = slices.Insert(renewed, len(renewed)/3, bytesOf(78, 1000)...)
	return upgrade{gzipOf(t, old), gzipOf(t, renewed)}
}

// freshText is how many bytes are new in each frame of a long text.
const freshText = 80_000

// gzipOf compresses at the level that takes the least CPU to recognise and to repeat.
func gzipOf(t testing.TB, text []byte) []byte { return gzipAtLevel(t, gzip.BestSpeed, text) }

func gzipAtLevel(t testing.TB, level int, text []byte) []byte {
	var b bytes.Buffer
	z, err := gzip.NewWriterLevel(&b, level)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := z.Write(text); err != nil {
		t.Fatal(err)
	}
	if err := z.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// thinRate is that of a link on which deltas pay.
const thinRate = 1 << 20

// newDeltaCluster is a cluster whose nodes take and give deltas, and know that u.v1 is an earlier
// version of u.v2.
func newDeltaCluster(t testing.TB, u upgrade, opt option, zones ...string) *cluster {
	known := &fakeRelatives{bases: map[digest.Digest][]digest.Digest{u.d2(): {u.d1()}}}
	opt.patience = mesh.Patience{Answer: 20 * time.Second, Persist: time.Minute, Pause: 10 * time.Millisecond, Delta: time.Minute}
	more := opt.config
	opt.config = func(cfg *mesh.BlobsConfig) {
		cfg.Relatives, cfg.Scratch, cfg.ZoneRate = known, cfg.Local.(*disk.Store).Scratch, thinRate
		if more != nil {
			more(cfg)
		}
	}
	return newCluster(t, opt, zones...)
}

// hubAndShip returns two nodes of such a cluster: a hub with both versions of u, and a ship with the
// old one.
func hubAndShip(t testing.TB, u upgrade, opt option) (hub, ship *member) {
	c := newDeltaCluster(t, u, opt, "hub", "-ship")
	hub, ship = c.nodes[0], c.nodes[1]
	hub.hold(t, u.v1)
	hub.hold(t, u.v2)
	ship.hold(t, u.v1)
	return hub, ship
}

// askDelta has p ask another node for a blob as its difference to a base. The caller closes the
// answer.
func (c *cluster) askDelta(p, other *member, d, base digest.Digest) *http.Response {
	c.t.Helper()
	r, err := http.NewRequestWithContext(c.t.Context(), http.MethodGet, "https://"+other.id+"/blobs/"+d.String(), nil)
	if err != nil {
		c.t.Fatal(err)
	}
	r.Header.Set("A-IM", "flotilla-delta-1")
	r.Header.Set("Flotilla-A-IM", "flotilla-delta-2-fast")
	r.Header.Set("Flotilla-Least", "0")
	r.Header.Set("If-None-Match", `"`+base.String()+`"`)
	resp, err := c.client(p.id).Do(r)
	if err != nil {
		c.t.Fatal(err)
	}
	return resp
}

// receivedAndSaved returns how many bytes of blobs came to p from other zones, and how many deltas saved.
func (p *member) receivedAndSaved() (received, saved int64) {
	list, _ := p.blobs.Traffic()
	for _, r := range list {
		received += r.Bytes
	}
	_, list = p.blobs.Deltas()
	for _, r := range list {
		saved += r.Bytes
	}
	return received, saved
}

// deltaResults returns how layers crossed to p, as "made 1, no_base 2".
func (p *member) deltaResults() string {
	list, _ := p.blobs.Deltas()
	var all []string
	for _, r := range list {
		all = append(all, fmt.Sprint(r.Result, " ", r.Layers))
	}
	return strings.Join(all, ", ")
}

// TestUpgradeCrossesAsDifference: of a new version of a layer only the difference crosses
// to a zone that has the old one, and the zone has the very same bytes.
func TestUpgradeCrossesAsDifference(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, shortText)
	simnet.Run(t, func(t *testing.T) {
		_, ship := hubAndShip(t, u, option{})
		ship.mustRead(t, u.v2)
		until(t, "it is stored", func() bool { return ship.holds(u.d2()) })
		received, saved := ship.receivedAndSaved()
		if whole := int64(len(u.v2)); received > whole/20 || received+saved != whole {
			t.Errorf("%d bytes crossed for a layer of %d, and %d were saved", received, whole, saved)
		}
		if got := ship.deltaResults(); got != "made 1" {
			t.Errorf("results: %s", got)
		}
	})
}

// TestBaseIsFound: the earlier version need not be the one that the metadata calls likeliest.
func TestBaseIsFound(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, shortText)
	unrelated := gzipOf(t, textOf(9, 400<<10))
	var skipped []digest.Digest
	for i := range 50 {
		skipped = append(skipped, digest.FromString(fmt.Sprint("version ", i)))
	}
	for name, likelier := range map[string][]digest.Digest{
		"another layer of the image": {digest.FromBytes(unrelated)},
		"many versions behind":       skipped,
	} {
		simulateCase(t, name, func(t *testing.T) {
			known := &fakeRelatives{bases: map[digest.Digest][]digest.Digest{u.d2(): append(likelier, u.d1())}}
			hub, ship := hubAndShip(t, u, option{config: func(cfg *mesh.BlobsConfig) { cfg.Relatives = known }})
			hub.hold(t, unrelated)
			ship.hold(t, unrelated)
			ship.mustRead(t, u.v2)
			if received, _ := ship.receivedAndSaved(); received > int64(len(u.v2))/20 {
				t.Errorf("%d bytes crossed for a layer of %d: %s", received, len(u.v2), ship.deltaResults())
			}
		})
	}
}

// TestWholeLayers: where a delta does not pay or cannot be, the layer crosses as it is, and
// the node can say why.
func TestWholeLayers(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, shortText)
	small := newUpgrade(t, 100<<10)
	for _, row := range []struct {
		name  string
		u     upgrade
		here  bool // the ship has the old version
		there bool // the hub has it
		cfg   func(cfg *mesh.BlobsConfig)
		older bool // the hub knows no deltas
		want  string
	}{
		{name: "no base here", u: u, there: true, want: "no_base 1"},
		{name: "no base there", u: u, here: true, want: "no_base 1"},
		{name: "small", u: small, here: true, there: true, want: "small 1"},
		{name: "unknown encoder", u: upgrade{u.v1, append([]byte("\x1f\x8b\x08"), bytesOf(5, 2<<20)...)}, here: true, there: true, want: "unknown_encoder 1"},
		{name: "a node of an earlier version", u: u, here: true, there: true, older: true, want: "unsupported 1"},
		{name: "turned off", u: u, here: true, there: true, cfg: func(cfg *mesh.BlobsConfig) { cfg.Relatives, cfg.Scratch = nil, nil }, want: "unsupported 1"},
		{name: "no room for the text of the base", u: u, here: true, there: true, cfg: func(cfg *mesh.BlobsConfig) {
			if cfg.Zone == "ship" {
				cfg.Scratch = func(context.Context, io.Reader, int64) (mesh.Scratch, error) { return nil, oci.ErrDiskFull }
			}
		}, want: "disk_full 1"},
	} {
		simulateCase(t, row.name, func(t *testing.T) {
			c := newDeltaCluster(t, row.u, option{config: row.cfg}, "hub", "-ship")
			hub, ship := c.nodes[0], c.nodes[1]
			hub.hold(t, row.u.v2)
			if row.there {
				hub.hold(t, row.u.v1)
			}
			if row.here {
				ship.hold(t, row.u.v1)
			}
			if row.older {
				hub.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					r.Header.Del("A-IM")
					r.Header.Del("If-None-Match")
					next.ServeHTTP(w, r)
				})
			}
			ship.mustRead(t, row.u.v2)
			if received, saved := ship.receivedAndSaved(); received < int64(len(row.u.v2)) || saved > 0 {
				t.Errorf("%d bytes crossed, %d saved, of a layer of %d", received, saved, len(row.u.v2))
			}
			if got := ship.deltaResults(); got != row.want {
				t.Errorf("results: %q, want %q", got, row.want)
			}
		})
	}
}

// TestAlwaysDeltas: where each byte counts, an upgrade crosses a quick link as its difference
// too, and nothing of the layer is sent to find out how quick that is.
func TestAlwaysDeltas(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, shortText)
	simnet.Run(t, func(t *testing.T) {
		for _, always := range []bool{false, true} {
			_, ship := hubAndShip(t, u, option{config: func(cfg *mesh.BlobsConfig) { cfg.ZoneRate, cfg.AlwaysDeltas = 0, always }})
			if !always {
				ship.blobs.RecordFastLink("hub")
			}
			ship.mustRead(t, u.v2)
			received, _ := ship.receivedAndSaved()
			if short := received < int64(len(u.v2))/20; short != always {
				t.Errorf("always %v: %d bytes crossed for a layer of %d, %s", always, received, len(u.v2), ship.deltaResults())
			}
		}
	})
}

// TestUpgradeCrossesOnce: three nodes of a zone want the new version at once, and none of
// them has all that it takes: one difference crosses.
func TestUpgradeCrossesOnce(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, shortText)
	simnet.Run(t, func(t *testing.T) {
		c := newDeltaCluster(t, u, option{}, "hub", "-hub", "-ship", "-ship", "-ship", "-ship")
		c.nodes[0].hold(t, u.v2)
		c.nodes[1].hold(t, u.v1) // the base lies at a neighbour of the sender
		c.nodes[5].hold(t, u.v1) // and at one that does not ask
		var asking sync.WaitGroup
		for _, p := range c.nodes[2:5] {
			asking.Go(func() {
				if got, err := p.read(t.Context(), u.d2()); err != nil || !bytes.Equal(got, u.v2) {
					t.Errorf("node %s: %d bytes, %v", p.id, len(got), err)
				}
			})
		}
		asking.Wait()
		received := int64(0)
		for _, p := range c.nodes[2:] {
			n, _ := p.receivedAndSaved()
			received += n
		}
		if received > int64(len(u.v2))/20 {
			t.Errorf("%d bytes crossed for a layer of %d", received, len(u.v2))
		}
	})
}

// TestManyZonesOneDelta: ten zones ask for the same upgrade, and it is computed once.
func TestManyZonesOneDelta(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, shortText)
	simnet.Run(t, func(t *testing.T) {
		zones := []string{"hub"}
		for i := range 10 {
			zones = append(zones, fmt.Sprintf("-ship%d", i))
		}
		c := newDeltaCluster(t, u, option{}, zones...)
		c.nodes[0].hold(t, u.v1)
		c.nodes[0].hold(t, u.v2)
		var asking sync.WaitGroup
		for _, p := range c.nodes[1:] {
			p.hold(t, u.v1)
			asking.Go(func() {
				if got, err := p.read(t.Context(), u.d2()); err != nil || !bytes.Equal(got, u.v2) {
					t.Errorf("node %s: %d bytes, %v", p.id, len(got), err)
				}
			})
		}
		asking.Wait()
		results := map[string]int{}
		for _, p := range c.nodes[1:] {
			results[p.deltaResults()]++
		}
		if results["made 1"] != 1 || results["reused 1"] != 9 {
			t.Errorf("results %v", results)
		}
	})
}

// deltaOnly applies a change to answers that are deltas.
func deltaOnly(change func(w http.ResponseWriter) http.ResponseWriter) func(http.ResponseWriter, *http.Request, http.Handler) {
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if r.Method == http.MethodGet && r.Header.Get("A-IM") != "" {
			w = change(w)
		}
		next.ServeHTTP(w, r)
	}
}

// TestGrowingUpgrade: the nodes of the zone have the first bytes of the new version while
// the difference still comes.
func TestGrowingUpgrade(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, longText)
	simnet.Run(t, func(t *testing.T) {
		c := newDeltaCluster(t, u, option{}, "hub", "-ship", "-ship")
		hub := c.nodes[0]
		hub.hold(t, u.v1)
		hub.hold(t, u.v2)
		c.nodes[1].hold(t, u.v1)
		rest := make(chan struct{})
		hub.setTamper(deltaOnly(func(w http.ResponseWriter) http.ResponseWriter {
			return &gatedWriter{w, freshText * 3 / 2, rest} // the first frame, and some of the next
		}))
		var files []io.ReadCloser
		for _, p := range c.nodes[1:] {
			f, _, err := p.blobs.Open(t.Context(), u.d2())
			if err != nil {
				t.Fatal(err)
			}
			defer f.Close()
			begin := make([]byte, 1<<20)
			if _, err := io.ReadFull(f, begin); err != nil || !bytes.Equal(begin, u.v2[:len(begin)]) {
				t.Fatalf("node %s: the first bytes are others, %v", p.id, err)
			}
			files = append(files, f)
		}
		close(rest)
		for _, f := range files {
			if b, err := io.ReadAll(f); err != nil || !bytes.Equal(b, u.v2[1<<20:]) {
				t.Errorf("the last %d bytes are others, %v", len(b), err)
			}
		}
	})
}

// TestSlowDelta: the sender computes for longer than a source may be silent. The other nodes of
// the zone wait for the one that gets the difference, and none begins a crossing of its own.
func TestSlowDelta(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, longText)
	simnet.Run(t, func(t *testing.T) {
		c := newDeltaCluster(t, u, option{silence: 3 * time.Second}, "hub", "-ship", "-ship", "-ship", "-ship")
		hub, ships := c.nodes[0], c.nodes[1:]
		hub.hold(t, u.v1)
		hub.hold(t, u.v2)
		rest := make(chan struct{})
		open := sync.OnceFunc(func() { close(rest) })
		defer open()
		var deltas atomic.Int64
		hub.setTamper(deltaOnly(func(w http.ResponseWriter) http.ResponseWriter {
			deltas.Add(1)
			return &gatedWriter{w, freshText * 3 / 2, rest} // the first frame, and some of the next
		}))
		// The zone head may move a node to a better neighbour, which also counts as a replaced source.
		var steps, moves atomic.Int64
		for _, p := range ships {
			p.hold(t, u.v1)
			p.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if !strings.HasSuffix(r.URL.Path, "/line") {
					next.ServeHTTP(w, r)
					return
				}
				steps.Add(1)
				if serveChainStep(w, r, next) {
					moves.Add(1)
				}
			})
		}
		pulls := pullAll(t, ships, u.v2)
		until(t, "the others follow its copy", func() bool {
			following := 0
			for _, p := range ships {
				if p.blobs.Stats().BytesFromPeers >= 1<<20 {
					following++
				}
			}
			return following == len(ships)-1
		})
		before := steps.Load()
		until(t, "each says for 4 s that it waits", func() bool { return steps.Load() >= before+8*int64(len(ships)-1) })
		open()
		pulls.Wait()
		replaced := int64(0)
		for _, p := range ships {
			replaced += p.store.Stats().SourcesReplaced
		}
		if n := deltas.Load(); n != 1 || replaced > moves.Load() {
			t.Errorf("%d deltas were asked for, and %d sources replaced, %d of them by the zone head", n, replaced, moves.Load())
		}
	})
}

// serveChainStep has next answer a report to the zone head. It reports whether the answer moves a node
// that has not asked for another source.
func serveChainStep(w http.ResponseWriter, r *http.Request, next http.Handler) (isMove bool) {
	var request bytes.Buffer
	r.Body = io.NopCloser(io.TeeReader(r.Body, &request))
	response := httptest.NewRecorder()
	next.ServeHTTP(response, r)
	maps.Copy(w.Header(), response.Header())
	w.WriteHeader(response.Code)
	_, _ = w.Write(response.Body.Bytes()) // fails only if the node has disconnected
	var step line.Step
	var turn line.Turn
	return json.Unmarshal(request.Bytes(), &step) == nil && json.Unmarshal(response.Body.Bytes(), &turn) == nil && !step.Ask && turn.From != ""
}

// TestDeltaFails: whatever happens to a difference on its way, the receiver has the right
// bytes, of that or of the layer itself.
func TestDeltaFails(t *testing.T) {
	t.Parallel()
	long, short := newUpgrade(t, longText), newUpgrade(t, shortText)
	half := freshText * 3 / 2
	flipOne := func(p *member) { p.damage(t, short.d1(), flip(int64(len(short.v1)/2))) }
	for _, row := range []struct {
		name   string
		before func(hub, ship *member)
		tamper func(w http.ResponseWriter, n int32) http.ResponseWriter // the nth answer with a delta
		want   string
		gone   int // the node whose base goes into quarantine, from 1 on
	}{
		{name: "the link breaks once", want: "reused 1", tamper: func(w http.ResponseWriter, n int32) http.ResponseWriter {
			if n == 1 {
				return &cutAfter{w, half}
			}
			return w
		}},
		{name: "the link breaks each time", want: "reused 1", tamper: func(w http.ResponseWriter, _ int32) http.ResponseWriter {
			return &cutAfter{w, half / 2}
		}},
		{name: "nothing of it comes", want: "broken 1", tamper: func(w http.ResponseWriter, _ int32) http.ResponseWriter {
			return &cutAfter{w, 1}
		}},
		{name: "another encoder makes other bytes", want: "broken 1", tamper: func(w http.ResponseWriter, _ int32) http.ResponseWriter {
			return &recordCorrupter{ResponseWriter: w, kind: 1}
		}},
		{name: "a seal does not fit", want: "broken 1", tamper: func(w http.ResponseWriter, _ int32) http.ResponseWriter {
			return &recordCorrupter{ResponseWriter: w, kind: 2}
		}},
		{name: "a frame is damaged", want: "broken 1", tamper: func(w http.ResponseWriter, _ int32) http.ResponseWriter {
			return &recordCorrupter{ResponseWriter: w, kind: 4}
		}},
		{name: "the base is damaged at the receiver", want: "broken 1", before: func(_, ship *member) { flipOne(ship) }, gone: 2},
		{name: "the base is damaged at the sender", want: "broken 1", before: func(hub, _ *member) { flipOne(hub) }, gone: 1},
	} {
		simulateCase(t, row.name, func(t *testing.T) {
			u := short
			if strings.Contains(row.name, "breaks") {
				u = long // some of it is there before
			}
			hub, ship := hubAndShip(t, u, option{})
			if row.before != nil {
				row.before(hub, ship)
			}
			if row.tamper != nil {
				var n atomic.Int32
				hub.setTamper(deltaOnly(func(w http.ResponseWriter) http.ResponseWriter { return row.tamper(w, n.Add(1)) }))
			}
			ship.mustRead(t, u.v2)
			if got := ship.deltaResults(); got != row.want {
				t.Errorf("results: %q, want %q", got, row.want)
			}
			if received, _ := ship.receivedAndSaved(); row.want == "reused 1" && received > freshText*7/2 {
				t.Errorf("%d bytes crossed for a difference of some %d", received, 3*freshText)
			}
			if row.gone > 0 {
				until(t, "the damaged base is put aside", func() bool { return ![]*member{hub, ship}[row.gone-1].holds(u.d1()) })
			}
		})
	}
}

// recordCorrupter changes a byte of the first record of one kind.
type recordCorrupter struct {
	http.ResponseWriter
	kind byte
	done bool
}

func (s *recordCorrupter) Unwrap() http.ResponseWriter { return s.ResponseWriter }

func (s *recordCorrupter) Write(p []byte) (int, error) {
	p = slices.Clone(p)
	for at := 0; !s.done && at+4 < len(p); {
		n := int(p[at+1])<<16 | int(p[at+2])<<8 | int(p[at+3])
		if p[at] == s.kind {
			last := &p[at+3+len(bytes.TrimSuffix(p[at+4:at+4+n], []byte("+expand-fast")))]
			*last ^= '6' ^ '1' // in a recipe, the level
			s.done = true
		}
		at += 4 + n
	}
	return s.ResponseWriter.Write(p)
}

// TestSenderDies: another node of its zone goes on.
func TestSenderDies(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, longText)
	simnet.Run(t, func(t *testing.T) {
		c := newDeltaCluster(t, u, option{replicas: 2}, "hub", "hub", "-ship")
		ship := c.nodes[2]
		ship.hold(t, u.v1)
		var dead atomic.Pointer[member]
		for _, p := range c.nodes[:2] {
			p.hold(t, u.v1)
			p.hold(t, u.v2)
			p.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if r.Method == http.MethodGet && r.Header.Get("A-IM") != "" && dead.CompareAndSwap(nil, p) {
					w = &cutAfter{w, freshText * 3 / 2}
				} else if dead.Load() == p {
					panic(http.ErrAbortHandler)
				}
				next.ServeHTTP(w, r)
			})
		}
		ship.mustRead(t, u.v2)
		if received, _ := ship.receivedAndSaved(); received > int64(len(u.v2))/2 {
			t.Errorf("%d bytes crossed for a layer of %d", received, len(u.v2))
		}
	})
}

// TestDeltaResumesAtItsSender: after a break it does not begin anew at another node that has
// the layer.
func TestDeltaResumesAtItsSender(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, longText)
	simnet.Run(t, func(t *testing.T) {
		c := newDeltaCluster(t, u, option{replicas: 2}, "hub", "hub", "-ship")
		ship := c.nodes[2]
		ship.hold(t, u.v1)
		var broke atomic.Bool
		for _, p := range c.nodes[:2] {
			p.hold(t, u.v1)
			p.hold(t, u.v2)
			p.setTamper(deltaOnly(func(w http.ResponseWriter) http.ResponseWriter {
				if broke.CompareAndSwap(false, true) {
					return &cutAfter{w, freshText * 3 / 2}
				}
				return w
			}))
		}
		ship.mustRead(t, u.v2)
		if got := ship.deltaResults(); got != "reused 1" {
			t.Errorf("results: %s", got)
		}
	})
}

// TestLyingDelta: a node sends a difference that makes another layer, with seals that fit. No
// client gets all of that, and the next one the right bytes.
func TestLyingDelta(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, shortText)
	wrong := newUpgrade(t, shortText+2)
	simnet.Run(t, func(t *testing.T) {
		c := newDeltaCluster(t, u, option{}, "hub", "-ship")
		hub, ship := c.nodes[0], c.nodes[1]
		for _, b := range [][]byte{u.v1, u.v2, wrong.v2} {
			hub.hold(t, b)
		}
		ship.hold(t, u.v1)
		hub.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if r.Method == http.MethodGet && r.Header.Get("A-IM") != "" {
				r.URL.Path = "/blobs/" + wrong.d2().String()
			}
			next.ServeHTTP(w, r)
		})
		if got, err := ship.read(t.Context(), u.d2()); err == nil || len(got) >= len(wrong.v2) {
			t.Fatalf("read %d bytes of another layer, %v", len(got), err)
		}
		ship.mustRead(t, u.v2)
		if !hasWarning(ship.log.String(), hub.id, u.d2()) {
			t.Errorf("no warning that names node and digest:\n%s", ship.log)
		}
	})
}

// trickle sends a body as a thin link would: some bytes at each tick.
type trickle struct {
	http.ResponseWriter
	tick <-chan time.Time
	gone <-chan struct{} // the receiver has
}

func (s *trickle) Unwrap() http.ResponseWriter { return s.ResponseWriter }

func (s *trickle) Write(p []byte) (int, error) {
	done := 0
	for done < len(p) {
		select {
		case <-s.tick:
		case <-s.gone:
			return done, http.ErrHandlerTimeout
		}
		n, err := s.ResponseWriter.Write(p[done:min(done+4000, len(p))])
		done += n
		if err != nil {
			return done, err
		}
		_ = http.NewResponseController(s.ResponseWriter).Flush()
	}
	return done, nil
}

// runOnMeasuredLink runs transfer as a subtest, and compares the results of its receiver with want.
func runOnMeasuredLink(t *testing.T, name, want string, transfer func(*testing.T) (receiver *member)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		simnet.RunSimulated(t, func(t *testing.T) { // on a busy machine, loopback is a thin link too
			if got := transfer(t).deltaResults(); got != want {
				t.Errorf("results: %q, want %q", got, want)
			}
		})
	})
}

// TestUnknownLink: nothing is known of a link. The layer begins to cross as it is; once the
// link turns out to be thin, the difference does the rest.
func TestUnknownLink(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, shortText)
	for _, row := range []struct {
		name string
		thin bool
		want string
	}{{"thin", true, "made 1"}, {"fast", false, "fast 1"}} {
		runOnMeasuredLink(t, row.name, row.want, func(t *testing.T) *member {
			hub, ship := hubAndShip(t, u, option{config: func(cfg *mesh.BlobsConfig) { cfg.ZoneRate = 0 }})
			if row.thin {
				tick := time.NewTicker(20 * time.Millisecond)
				defer tick.Stop()
				hub.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					if r.Method == http.MethodGet && r.Header.Get("A-IM") == "" {
						w = &trickle{w, tick.C, r.Context().Done()}
					}
					next.ServeHTTP(w, r)
				})
			}
			ship.mustRead(t, u.v2)
			if received, _ := ship.receivedAndSaved(); row.thin && received > int64(len(u.v2))/10 {
				t.Errorf("%d bytes crossed for a layer of %d", received, len(u.v2))
			}
			return ship
		})
	}
}

// TestPushCrossesAsDifference: the copies that a push makes in other zones come as a
// difference too, or the receiver counts why they do not.
func TestPushCrossesAsDifference(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, shortText)
	for _, row := range []struct {
		name, want string
		rate       int64 // 0: nothing is known of the link
		slow       bool
		noBase     bool
		never      bool // at the sender
		oneWay     bool // the receiver cannot fetch from it
	}{
		{name: "a thin link", rate: thinRate, want: "made 1"},
		{name: "a link that turns out thin", slow: true, want: "made 1"},
		{name: "a link that turns out fast", want: "fast 1"},
		{name: "no earlier version", rate: thinRate, noBase: true, want: "no_base 1"},
		{name: "a sender without deltas", rate: thinRate, never: true, want: "unsupported 1"},
		{name: "a sender that serves nothing", rate: thinRate, oneWay: true, want: "broken 1"},
	} {
		runOnMeasuredLink(t, row.name, row.want, func(t *testing.T) *member {
			known := &pushRelatives{repo: "team/app", base: u.d1()}
			c := newDeltaCluster(t, u, option{replicas: 2, config: func(cfg *mesh.BlobsConfig) {
				cfg.Relatives, cfg.ZoneRate = known, row.rate
				if row.never && cfg.Zone == "hub" {
					cfg.Scratch = nil
				}
			}}, "hub", "ship")
			hub, ship := c.nodes[0], c.nodes[1]
			hub.hold(t, u.v1)
			if !row.noBase {
				ship.hold(t, u.v1)
			}
			tick := time.NewTicker(20 * time.Millisecond)
			defer tick.Stop()
			hub.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				switch {
				case row.oneWay:
					w.WriteHeader(http.StatusBadGateway)
					return
				case row.slow && r.Method == http.MethodGet && r.Header.Get("A-IM") == "":
					w = &trickle{w, tick.C, r.Context().Done()}
				}
				next.ServeHTTP(w, r)
			})
			id, err := hub.blobs.Start(t.Context(), known.repo, digest.SHA256)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := hub.blobs.Finish(t.Context(), oci.Upload{Repo: known.repo, ID: id}, 0, bytes.NewReader(u.v2), u.d2()); err != nil {
				t.Fatal(err)
			}
			until(t, "the other zone has its copy", func() bool { return ship.holds(u.d2()) })
			most := int64(len(u.v2))
			if row.want == "made 1" {
				most /= 20
			}
			if row.slow {
				most += 48 << 10 // the sample
			}
			received, _ := ship.blobs.Traffic()
			if len(received) != 1 || received[0].Cause != mesh.CausePush || received[0].Bytes > most {
				t.Errorf("for a layer of %d bytes there came %v", len(u.v2), received)
			}
			return ship
		})
	}
}

// pushRelatives knows the earlier version of a blob that nothing names, by where it is pushed.
type pushRelatives struct {
	repo string
	base digest.Digest
}

func (p *pushRelatives) Relatives(_ digest.Digest, repo string, _ int) ([]digest.Digest, error) {
	if repo != p.repo {
		return nil, nil
	}
	return []digest.Digest{p.base}, nil
}

func (p *pushRelatives) DeltaBases(d digest.Digest, repo string, n int) (deltas.Candidates, error) {
	earlier, err := p.Relatives(d, repo, n)
	return deltas.Candidates{Earlier: earlier}, err
}
