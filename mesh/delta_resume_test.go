package mesh_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/node/disk"
)

// newResumeText is how many random bytes the new layer of resumableUpgrade adds. Its delta is at most
// 2 % longer.
const newResumeText = 200_000

func resumableUpgrade(t testing.TB) upgrade {
	made, _ := upgrades.LoadOrStore("resumable", sync.OnceValue(func() upgrade {
		old := textOf(77, 800_000)
		return upgrade{gzipOf(t, old), gzipOf(t, slices.Concat(old, bytesOf(78, newResumeText)))}
	}))
	return made.(func() upgrade)()
}

func alwaysDeltas(cfg *mesh.BlobsConfig) { cfg.ZoneRate, cfg.AlwaysDeltas = 0, true }

// diskAfterCrash returns a data directory with p's journal, as a kill of p would leave it, and the
// journal's path there.
func diskAfterCrash(t *testing.T, p *member) (dir, journal string) {
	journals, err := filepath.Glob(filepath.Join(p.dir, "fills", "*-journal"))
	if err != nil || len(journals) != 1 {
		t.Fatalf("journals %q, %v", journals, err)
	}
	dir = t.TempDir()
	journal = filepath.Join(dir, "fills", filepath.Base(journals[0]))
	saved, err := os.ReadFile(journals[0])
	if err := errors.Join(err, os.Mkdir(filepath.Dir(journal), 0o700), os.WriteFile(journal, saved, 0o600)); err != nil {
		t.Fatal(err)
	}
	return dir, journal
}

func journalSize(p *member) int64 {
	journals, _ := filepath.Glob(filepath.Join(p.dir, "fills", "*-journal")) // the pattern is valid
	for _, name := range journals {
		if info, err := os.Stat(name); err == nil {
			return info.Size()
		}
	}
	return 0
}

// TestDeltaResumesAfterCrash: a receiver is killed with most of a delta. The next process gets only the
// rest, although its sender is a new process too.
func TestDeltaResumesAfterCrash(t *testing.T) {
	t.Parallel()
	const before = newResumeText * 3 / 4
	u := resumableUpgrade(t)
	for _, row := range []struct {
		name     string
		isPush   bool
		linkRate int64 // before the crash; 0 for AlwaysDeltas
		tear     int64 // bytes cut off the journal
		most     int64 // bytes that may cross after the crash
	}{
		{name: "pull", most: newResumeText*102/100 - before},
		{name: "push", isPush: true, most: newResumeText*102/100 - before},
		{name: "begun in the fast format", linkRate: 513 << 10, most: newResumeText*102/100 - before},
		{name: "torn write", tear: 3000, most: newResumeText*110/100 - before},
	} {
		simulateCase(t, row.name, func(t *testing.T) {
			first := newDeltaCluster(t, u, option{silence: time.Minute, config: func(cfg *mesh.BlobsConfig) {
				cfg.ZoneRate, cfg.AlwaysDeltas = row.linkRate, row.linkRate == 0
			}}, "hub", "-ship")
			hub, ship := first.nodes[0], first.nodes[1]
			hub.hold(t, u.v1)
			hub.hold(t, u.v2)
			ship.hold(t, u.v1)
			hub.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if r.Method == http.MethodGet {
					w = &gatedWriter{w, before, first.over}
				}
				next.ServeHTTP(w, r)
			})
			f, _, err := ship.blobs.Open(t.Context(), u.d2())
			if err != nil {
				t.Fatal(err)
			}
			defer f.Close()
			until(t, "the bytes are saved", func() bool {
				received, _ := ship.receivedAndSaved()
				return received >= before && journalSize(ship) >= before-100
			})
			dir, journal := diskAfterCrash(t, ship)
			if info, err := os.Stat(journal); err != nil || os.Truncate(journal, info.Size()-row.tear) != nil {
				t.Fatalf("tear the journal: %v", err)
			}

			// The new process knows nothing of the link.
			opt := option{config: func(cfg *mesh.BlobsConfig) { cfg.ZoneRate = 0 }, disk: func(node int, cfg *disk.Config) {
				if node == 1 {
					cfg.Dir = dir
				}
			}}
			zone := "-ship"
			if row.isPush {
				opt.replicas, zone = 2, "ship"
			}
			second := newDeltaCluster(t, u, opt, "hub", zone)
			newHub, ship := second.nodes[0], second.nodes[1]
			newHub.hold(t, u.v1)
			ship.hold(t, u.v1)
			if !row.isPush {
				newHub.hold(t, u.v2)
				ship.mustRead(t, u.v2)
			} else if err := newHub.blobs.Put(t.Context(), u.d2(), int64(len(u.v2)), bytes.NewReader(u.v2)); err != nil {
				t.Fatal(err)
			}
			until(t, "the layer is stored, and the journal gone", func() bool { return ship.holds(u.d2()) && journalSize(ship) == 0 })
			if received, _ := ship.receivedAndSaved(); received > row.most {
				t.Errorf("%d bytes crossed after the crash, want at most %d: %s", received, row.most, ship.deltaResults())
			}
		})
	}
}

// balancer is an upstream mesh behind a load balancer, which passes each request to the next node.
type balancer struct {
	fakeUpstreams
	addDemand func(digest.Digest, *mesh.Interest) (remove func())

	client *http.Client
	url    string
	budget atomic.Int64 // bytes that may still cross; at 0, downloads are cancelled
}

func newBalancer(t *testing.T, size int, nodes func() []*member) *balancer {
	var requests atomic.Int64
	srv := simnet.Of(t).StartServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		p := nodes()[int(requests.Add(1))%len(nodes())]
		d := digest.Digest(r.URL.Query().Get("digest"))
		if p.blobs.ServeDelta(w, r, d, int64(size), func(digest.Digest) bool { return true }, nil) {
			return
		}
		f, _, err := p.blobs.Open(r.Context(), d)
		if err != nil {
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		defer f.Close()
		http.ServeContent(w, r, "blob", time.Time{}, f)
	}))
	b := &balancer{client: simnet.Of(t).Client(), url: srv.URL + "/?size=" + strconv.Itoa(size) + "&digest="}
	b.budget.Store(1 << 40)
	return b
}

func (*balancer) Mirrored(ds []digest.Digest) (only, again []bool, err error) {
	return make([]bool, len(ds)), make([]bool, len(ds)), nil
}

func (*balancer) GivesDeltas(context.Context, digest.Digest) bool { return true }

func (b *balancer) AttachDemands(add func(digest.Digest, *mesh.Interest) func()) { b.addDemand = add }

// importBlob imports d at site as the mirror does for a pin. With isHurried, a client waits for it too.
func (b *balancer) importBlob(ctx context.Context, site *member, d digest.Digest, isHurried bool) error {
	var job mesh.Interest
	job.Require()
	job.NoteClient(!isHurried)
	job.SetAwaited(isHurried)
	defer b.addDemand(d, &job)()
	return site.blobs.Import(ctx, d, oci.Read{}, false, func() {})
}

// meteredBalancer is a balancer behind a link whose bytes count.
type meteredBalancer struct{ *balancer }

func (meteredBalancer) DescribeFetch(digest.Digest) mesh.FetchState {
	return mesh.FetchState{IsMetered: true}
}

// windowClosedError ends a download permanently.
type windowClosedError struct{}

func (windowClosedError) Error() string { return "the window is closed" }
func (windowClosedError) Final()        {}

func (b *balancer) Fetch(ctx context.Context, d digest.Digest, off int64, ask http.Header) (io.ReadCloser, int64, http.Header, error) {
	if b.budget.Load() <= 0 {
		return nil, 0, nil, windowClosedError{}
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, b.url+d.String(), nil)
	if err != nil {
		return nil, 0, nil, err
	}
	r.Header = ask.Clone()
	if r.Header.Get("Range") == "" {
		r.Header.Set("Range", "bytes="+strconv.FormatInt(off, 10)+"-")
	}
	resp, err := b.client.Do(r)
	if err != nil {
		return nil, 0, nil, err
	}
	size, err := strconv.ParseInt(r.URL.Query().Get("size"), 10, 64)
	return budgetBody{resp.Body, &b.budget}, size, resp.Header, err
}

type budgetBody struct {
	io.ReadCloser
	budget *atomic.Int64
}

func (b budgetBody) Read(p []byte) (int, error) {
	left := b.budget.Load()
	if left <= 0 {
		return 0, windowClosedError{}
	}
	n, err := b.ReadCloser.Read(p[:min(int64(len(p)), left)])
	b.budget.Add(-int64(n))
	return n, err
}

// TestDeltaResumesAcrossWindows: a site gets a quarter of a delta each week, each time from another
// node of its centre. One of them must first fetch the layer from its zone.
func TestDeltaResumesAcrossWindows(t *testing.T) {
	t.Parallel()
	const week = 7 * 24 * time.Hour
	u := resumableUpgrade(t)
	simnet.Run(t, func(t *testing.T) {
		centre := newDeltaCluster(t, u, option{}, "hub", "hub", "hub")
		centre.nodes[0].hold(t, u.v1)
		centre.nodes[0].hold(t, u.v2)
		centre.nodes[1].hold(t, u.v2)
		upstream := newBalancer(t, len(u.v2), func() []*member { return centre.nodes })
		site := newDeltaCluster(t, u, option{
			config: func(cfg *mesh.BlobsConfig) { alwaysDeltas(cfg); cfg.Outside = upstream },
			disk:   func(_ int, cfg *disk.Config) { cfg.PartialTTL = 4 * week },
		}, "site").nodes[0]
		site.hold(t, u.v1)
		for window := range 4 {
			upstream.budget.Store(newResumeText * 102 / 100 / 4)
			err := upstream.importBlob(t.Context(), site, u.d2(), true)
			if isLast := window == 3; isLast != (err == nil) {
				t.Fatalf("window %d: %v", window+1, err)
			}
			site.store.Sweep(time.Now().Add(week))
		}
		site.mustRead(t, u.v2)
	})
}

// TestDeltaRestartsIfItDiffers: a sender whose encoding differs from the saved bytes sends its own from
// the start, and not the whole layer.
func TestDeltaRestartsIfItDiffers(t *testing.T) {
	t.Parallel()
	u := resumableUpgrade(t)
	simnet.Run(t, func(t *testing.T) {
		hub, ship := hubAndShip(t, u, option{config: alwaysDeltas})
		var requests atomic.Int64
		hub.setTamper(deltaOnly(func(w http.ResponseWriter) http.ResponseWriter {
			if requests.Add(1) == 1 {
				return &cutAfter{&byteFlipper{w, 20_000}, 30_000}
			}
			return w
		}))
		ship.mustRead(t, u.v2)
		if received, _ := ship.receivedAndSaved(); received > newResumeText*102/100+30_000 || ship.deltaResults() != "reused 1" {
			t.Errorf("%d bytes crossed: %s", received, ship.deltaResults())
		}
	})
}

// byteFlipper changes the byte at one offset of a body.
type byteFlipper struct {
	http.ResponseWriter
	at int
}

func (f *byteFlipper) Unwrap() http.ResponseWriter { return f.ResponseWriter }

func (f *byteFlipper) Write(p []byte) (int, error) {
	p = slices.Clone(p)
	if f.at >= 0 && f.at < len(p) {
		p[f.at]++
	}
	f.at -= len(p)
	return f.ResponseWriter.Write(p)
}

// withoutJournal is a disk that has no room for journals.
type withoutJournal struct{ *disk.Store }

func (withoutJournal) Journal(digest.Digest) (disk.SideFile, error) { return nil, oci.ErrDiskFull }

// TestDeltaWithoutJournal: a delta that cannot be saved is still applied.
func TestDeltaWithoutJournal(t *testing.T) {
	t.Parallel()
	u := resumableUpgrade(t)
	simnet.Run(t, func(t *testing.T) {
		_, ship := hubAndShip(t, u, option{config: func(cfg *mesh.BlobsConfig) {
			alwaysDeltas(cfg)
			cfg.Local = withoutJournal{cfg.Local.(*disk.Store)}
		}})
		ship.mustRead(t, u.v2)
		if received, _ := ship.receivedAndSaved(); received > newResumeText*102/100 {
			t.Errorf("%d bytes crossed: %s", received, ship.deltaResults())
		}
	})
}

// TestSenderWithoutRoomEndsDelta: a sender that cannot store the delta cannot store its last record
// either. The receiver still learns why the delta ends, and does not ask for it again.
func TestSenderWithoutRoomEndsDelta(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		old := bytesOf(1, 300_000)
		u := upgrade{old, slices.Concat(old, bytesOf(2, 1_100_000))}
		var parts atomic.Int32
		_, ship := hubAndShip(t, u, option{config: func(cfg *mesh.BlobsConfig) {
			alwaysDeltas(cfg)
			write := cfg.Scratch
			cfg.Scratch = func(ctx context.Context, r io.Reader, most int64) (mesh.Scratch, error) {
				if most == 1<<20 && parts.Add(1)%2 == 0 { // the first part of each encoding has the records that are held back
					return nil, oci.ErrDiskFull
				}
				return write(ctx, r, most)
			}
		}})
		ship.mustRead(t, u.v2)
		if got := ship.deltaResults(); got != "disk_full 1" || parts.Load() != 2 {
			t.Errorf("results after %d parts: %s", parts.Load(), got)
		}
	})
}

// TestDeltaThatAlwaysRestarts: if a delta restarts after each break, the whole layer is sent.
func TestDeltaThatAlwaysRestarts(t *testing.T) {
	t.Parallel()
	u := resumableUpgrade(t)
	simnet.Run(t, func(t *testing.T) {
		hub, ship := hubAndShip(t, u, option{config: alwaysDeltas})
		var attempts atomic.Int32
		hub.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if r.Header.Get("A-IM") != "" && attempts.Add(1) < 20 {
				r.Header.Del("Flotilla-Delta-Prefix")
				r.Header.Del("Flotilla-Delta-Mark")
				w = &cutAfter{w, newResumeText / 2}
			}
			next.ServeHTTP(w, r)
		})
		ship.mustRead(t, u.v2)
		if got := ship.deltaResults(); got != "broken 1" {
			t.Errorf("results after %d attempts: %s", attempts.Load(), got)
		}
	})
}

// TestSenderThatAlwaysCrashes: a sender that reports progress and then loses its work each time is
// asked for the whole layer in the end. A link that breaks as often during one encoding changes nothing.
func TestSenderThatAlwaysCrashes(t *testing.T) {
	t.Parallel()
	const breaks = 8
	u := resumableUpgrade(t)
	simnet.Run(t, func(t *testing.T) {
		for want, losesWork := range map[string]bool{"broken 1": true, "made 1": false} {
			hub, ship := hubAndShip(t, u, option{config: alwaysDeltas})
			var attempts atomic.Int32
			hub.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if r.Header.Get("A-IM") == "" || attempts.Add(1) > breaks {
					next.ServeHTTP(w, r)
					return
				}
				id := "A"
				if losesWork {
					id = strings.Repeat(id, int(attempts.Load()))
				}
				for name, value := range map[string]string{
					"IM": "flotilla-delta-2", "Delta-Base": strconv.Quote(u.d1().String()), oci.SizeHeader: strconv.Itoa(len(u.v2)),
					"Flotilla-Delta": "made", "Flotilla-Delta-Mark": id + " 0",
				} {
					w.Header().Set(name, value)
				}
				w.WriteHeader(http.StatusIMUsed)
				_, _ = (&cutAfter{w, 5}).Write([]byte{5, 0, 0, 1, 1}) // a keep-alive that reports progress
			})
			ship.mustRead(t, u.v2)
			if got := ship.deltaResults(); got != want {
				t.Errorf("results after %d attempts: %s, want %s", attempts.Load(), got, want)
			}
		}
	})
}

// TestWaitingForFullQueue: a member with --deltas=always and a site with a budget wait for a sender
// whose queue is full. Both hear at once, and then each second, whether it makes progress.
func TestWaitingForFullQueue(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		all := layers(t, 6, 600<<10)
		u := upgrade{all[0], all[5]}
		var isHeld atomic.Bool
		isHeld.Store(true)
		c := newDeltaCluster(t, u, option{config: func(cfg *mesh.BlobsConfig) {
			alwaysDeltas(cfg)
			write := cfg.Scratch
			cfg.Scratch = func(ctx context.Context, r io.Reader, most int64) (mesh.Scratch, error) {
				if cfg.Zone != "hub" || (!isHeld.Load() && ctx.Value(queuedKey{}) == nil) {
					return write(ctx, r, most)
				}
				for isHeld.Load() && ctx.Err() == nil { // an encoding that crawls
					_, _ = io.CopyN(io.Discard, r, 100)
					time.Sleep(50 * time.Millisecond)
				}
				return nil, errors.New("this delta only fills the queue")
			}
		}}, "hub", "-ship")
		hub, ship := c.nodes[0], c.nodes[1]
		for _, b := range all {
			hub.hold(t, b)
		}
		hub.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), queuedKey{}, true)))
		})
		for i := range 17 {
			defer c.askDelta(ship, hub, digest.FromBytes(all[i%5]), digest.FromBytes(all[(i%5+i/5+1)%5])).Body.Close()
		}
		var heard logBuffer
		hub.setTamper(deltaOnly(func(w http.ResponseWriter) http.ResponseWriter { return teeWriter{w, &heard} }))
		upstream := newBalancer(t, len(u.v2), func() []*member { return []*member{hub} })
		site := newDeltaCluster(t, u, option{config: func(cfg *mesh.BlobsConfig) { cfg.ZoneRate, cfg.Outside = 0, meteredBalancer{upstream} }}, "site").nodes[0]
		site.hold(t, u.v1)
		ship.hold(t, u.v1)
		var pulls sync.WaitGroup
		pulls.Go(func() {
			if err := upstream.importBlob(t.Context(), site, u.d2(), true); err != nil {
				t.Error(err)
			}
		})
		shipPull := pullAll(t, []*member{ship}, u.v2)
		until(t, "both hear of a moving queue", func() bool {
			received, _ := site.receivedAndSaved()
			return received > 0 && bytes.Contains([]byte(heard.String()), []byte{5, 0, 0, 1, 3})
		})
		isHeld.Store(false)
		pulls.Wait()
		shipPull.Wait()
		for _, p := range []*member{ship, site} {
			if received, _ := p.receivedAndSaved(); received > int64(len(u.v2))/20 {
				t.Errorf("%d bytes crossed for a layer of %d: %s", received, len(u.v2), p.deltaResults())
			}
		}
	})
}

// queuedKey marks the requests that only fill the sender's queue.
type queuedKey struct{}

// teeWriter copies a body to another writer.
type teeWriter struct {
	http.ResponseWriter
	copy io.Writer
}

func (w teeWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w teeWriter) Write(p []byte) (int, error) {
	return io.MultiWriter(w.copy, w.ResponseWriter).Write(p)
}

// TestPushWaitsForItsDelta: a push does not time out while its own node is still encoding the delta
// that the other zone waits for.
func TestPushWaitsForItsDelta(t *testing.T) {
	t.Parallel()
	u := resumableUpgrade(t)
	simnet.Run(t, func(t *testing.T) {
		var offers atomic.Int64
		c := newDeltaCluster(t, u, option{replicas: 2, config: func(cfg *mesh.BlobsConfig) {
			alwaysDeltas(cfg)
			if write := cfg.Scratch; cfg.Zone == "hub" {
				cfg.Patience.Durable = 5 * time.Second // each offer takes a second
				cfg.Scratch = func(ctx context.Context, r io.Reader, most int64) (mesh.Scratch, error) {
					var start bytes.Buffer
					for offers.Load() < 8 && ctx.Err() == nil { // an encoding that crawls, and rests for two offers
						if n := offers.Load(); n != 4 && n != 5 {
							_, _ = io.CopyN(&start, r, 100)
						}
						time.Sleep(50 * time.Millisecond)
					}
					return write(ctx, io.MultiReader(&start, r), most)
				}
			}
		}}, "hub", "ship")
		hub, ship := c.nodes[0], c.nodes[1]
		hub.hold(t, u.v1)
		ship.hold(t, u.v1)
		ship.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if r.Method == http.MethodPut {
				offers.Add(1)
			}
			next.ServeHTTP(w, r)
		})
		if err := hub.blobs.Put(t.Context(), u.d2(), int64(len(u.v2)), bytes.NewReader(u.v2)); err != nil {
			t.Fatalf("after %d offers: %v", offers.Load(), err)
		}
		until(t, "the other zone has its copy", func() bool { return ship.holds(u.d2()) })
		if received, _ := ship.receivedAndSaved(); received > newResumeText*102/100 {
			t.Errorf("%d bytes crossed: %s", received, ship.deltaResults())
		}
	})
}

// TestAssumedSlowLinkIsNotMeasured: the first request asks for the delta, so no byte of the layer crosses.
func TestAssumedSlowLinkIsNotMeasured(t *testing.T) {
	t.Parallel()
	u := resumableUpgrade(t)
	simnet.Run(t, func(t *testing.T) {
		hub := newDeltaCluster(t, u, option{}, "hub").nodes[0]
		hub.hold(t, u.v1)
		hub.hold(t, u.v2)
		upstream := newBalancer(t, len(u.v2), func() []*member { return []*member{hub} })
		site := newDeltaCluster(t, u, option{config: func(cfg *mesh.BlobsConfig) { cfg.ZoneRate, cfg.Outside = 0, upstream }}, "site").nodes[0]
		site.hold(t, u.v1)
		if err := upstream.importBlob(t.Context(), site, u.d2(), false); err != nil {
			t.Fatal(err)
		}
		if received, _ := site.receivedAndSaved(); received > newResumeText*102/100 {
			t.Errorf("%d bytes crossed for a layer of %d: %s", received, len(u.v2), site.deltaResults())
		}
	})
}

// sharedLink is an upstream whose body is silent until the download has twice asked whether the link is alive.
type sharedLink struct {
	*balancer
	content         []byte
	fetches, checks atomic.Int32
	resumed         chan struct{}
}

func (l *sharedLink) DescribeFetch(digest.Digest) mesh.FetchState {
	if l.fetches.Load() > 0 && l.checks.Add(1) == 2 {
		close(l.resumed)
	}
	return mesh.FetchState{IsLinkAlive: true}
}

func (l *sharedLink) Fetch(ctx context.Context, _ digest.Digest, off int64, _ http.Header) (io.ReadCloser, int64, http.Header, error) {
	l.fetches.Add(1)
	r, w := io.Pipe()
	go func() {
		select {
		case <-l.resumed:
			_, _ = w.Write(l.content[off:]) // fails only if the download has left
		case <-ctx.Done():
		}
		_ = w.Close()
	}()
	return r, int64(len(l.content)), http.Header{}, nil
}

func TestDownloadWaitsForItsTurnOnASharedLink(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		link := &sharedLink{balancer: newBalancer(t, 1, func() []*member { return nil }), content: bytesOf(1, 1000), resumed: make(chan struct{})}
		site := newCluster(t, option{silence: 10 * time.Millisecond, config: func(cfg *mesh.BlobsConfig) { cfg.Outside = link }}, "site").nodes[0]
		if err := link.importBlob(t.Context(), site, digest.FromBytes(link.content), true); err != nil || link.fetches.Load() != 1 {
			t.Errorf("after %d requests: %v", link.fetches.Load(), err)
		}
	})
}
