package mesh_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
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
)

// openRanges opens a blob at p for a client that announces ranges, and seeks to the first.
func (p *member) openRanges(ctx context.Context, d digest.Digest, size int, ranges ...oci.ByteRange) (io.ReadSeekCloser, error) {
	f, _, err := p.blobs.OpenFor(ctx, d, oci.Read{Partial: &oci.PartialRead{Size: int64(size), Ranges: ranges}})
	if err == nil {
		_, err = f.Seek(ranges[0].Start, io.SeekStart)
	}
	return f, err
}

func span(off, length int) oci.ByteRange {
	return oci.ByteRange{Start: int64(off), End: int64(off + length)}
}

// readRange reads one range of the blob d at p, and compares it with content.
func (p *member) readRange(ctx context.Context, d digest.Digest, content []byte, r oci.ByteRange) error {
	f, err := p.openRanges(ctx, d, len(content), r)
	if err != nil {
		return err
	}
	defer f.Close()
	got := make([]byte, r.Len())
	if _, err = io.ReadFull(f, got); err == nil && !bytes.Equal(got, content[r.Start:r.End]) {
		err = fmt.Errorf("other bytes in %v", r)
	}
	return err
}

// TestEndFirst: a client seeks to the end of a blob while the copy here has half of it. That costs only this
// part. Wrong bytes in it fail the whole blob, and the node that sent them is named.
func TestEndFirst(t *testing.T) {
	t.Parallel()
	const size, end = 4 << 20, 100
	simnet.Run(t, func(t *testing.T) {
		for _, wrong := range []bool{false, true} {
			c := newCluster(t, option{replicas: 1, silence: time.Minute}, "-a", "b")
			reader, holder := c.nodes[0], c.nodes[1]
			content := bytesOf(1, size)
			d := digest.FromBytes(content)
			holder.hold(t, content)
			open := make(chan struct{})
			holder.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				asked := r.Header.Get("Range")
				switch {
				case r.Method != http.MethodGet:
				case asked == "":
					w = &gatedWriter{w, size / 2, open}
				case wrong && !strings.HasSuffix(asked, "-"):
					w = zeroWriter{w}
				}
				next.ServeHTTP(w, r)
			})
			f, _, err := reader.blobs.Open(t.Context(), d)
			if err != nil {
				t.Fatal(err)
			}
			until(t, "half of it is here", func() bool { return reader.store.Stats().BytesWritten >= size/2 })
			if _, err := f.Seek(-end, io.SeekEnd); err != nil {
				t.Fatal(err)
			}
			got, err := io.ReadAll(io.LimitReader(f, end))
			if err != nil || bytes.Equal(got, content[size-end:]) == wrong {
				t.Errorf("%d bytes, %v", len(got), err)
			}
			if n, _ := c.trafficBetween("b", "a", mesh.CausePull); n > size*3/4 {
				t.Errorf("%d bytes came for the last %d", n, end)
			}
			close(open)
			if _, err := f.Seek(0, io.SeekStart); err != nil {
				t.Fatal(err)
			}
			if got, err = io.ReadAll(f); (err != nil) != wrong || bytes.Equal(got, content) == wrong || (wrong && len(got) == size) {
				t.Errorf("%d bytes of the whole, %v", len(got), err)
			}
			_ = f.Close()
			if isNamed := strings.Contains(reader.log.String(), "it sent wrong bytes"); isNamed != wrong {
				t.Errorf("the log is %s", reader.log)
			}
			reader.mustRead(t, content)
		}
	})
}

// FetchRange makes the balancer an upstream that serves ranges.
func (b *balancer) FetchRange(ctx context.Context, d digest.Digest, off, end int64) (io.ReadCloser, error) {
	body, _, _, err := b.Fetch(ctx, d, off, http.Header{"Range": {fmt.Sprintf("bytes=%d-%d", off, end-1)}})
	return body, err
}

func (b *balancer) FetchRangeInBackground(ctx context.Context, d digest.Digest, off, end int64) (io.ReadCloser, error) {
	return b.FetchRange(ctx, d, off, end)
}

// forEachPlace runs test with a reader that lacks content: in the holder's zone, at the head of another zone, behind
// that head, and in a mesh whose upstream is the holder. sent counts the bytes that the holder sends.
func forEachPlace(t *testing.T, opt option, content []byte, test func(t *testing.T, reader *member, sent *atomic.Int64)) {
	d := digest.FromBytes(content)
	for _, name := range []string{"same zone", "zone", "chain", "upstream"} {
		simulateCase(t, name, func(t *testing.T) {
			c := newCluster(t, opt, "b", "-a", "-a", "-b")
			holder, reader, sent := c.nodes[0], c.nodes[1], new(atomic.Int64)
			holder.hold(t, content)
			holder.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if r.Method == http.MethodGet {
					w = countingWriter{w, sent}
				}
				next.ServeHTTP(w, r)
			})
			switch head := c.Ring().Head(d, "a")[0].ID; {
			case name == "same zone":
				reader = c.nodes[3]
			case name == "upstream":
				site, upstream := opt, countedUpstream{newBalancer(t, len(content), func() []*member { return []*member{holder} }), sent}
				site.config = func(cfg *mesh.BlobsConfig) {
					cfg.Outside = upstream
					if opt.config != nil {
						opt.config(cfg)
					}
				}
				reader = newCluster(t, site, "site").nodes[0]
			case (name == "zone") != (reader.id == head):
				reader = c.nodes[2]
			}
			test(t, reader, sent)
		})
	}
}

// TestParallelRanges: a client reads a blob in 16 ranges at once. All but the first finish although nobody reads the
// start, and each byte is sent once and written once.
func TestParallelRanges(t *testing.T) {
	t.Parallel()
	const parts, partSize, size = 16, 300_000, 16*300_000 - 1
	content := bytesOf(1, size)
	d := digest.FromBytes(content)
	forEachPlace(t, option{silence: time.Minute, patience: noTimeouts}, content, func(t *testing.T, reader *member, sent *atomic.Int64) {
		var reads sync.WaitGroup
		for i := parts - 1; i >= 0; i-- {
			if i == 0 {
				reads.Wait()
			}
			reads.Go(func() {
				if err := reader.readRange(t.Context(), d, content, span(i*partSize, min(partSize, size-i*partSize))); err != nil {
					t.Error(err)
				}
			})
		}
		reads.Wait()
		until(t, "the blob is stored", func() bool { return reader.holds(d) })
		if written := reader.store.Stats().BytesWritten; sent.Load() > size*102/100 || written != size {
			t.Errorf("%d bytes were sent and %d written for a blob of %d", sent.Load(), written, size)
		}
	})
}

// TestLazyReads: short reads cost only their bytes, however many they are. The rest follows if the cache can hold the
// blob. Otherwise the download ends, and a later reader starts it again.
func TestLazyReads(t *testing.T) {
	t.Parallel()
	const size, reads, readSize = 4 << 20, 300, 1000
	content := bytesOf(1, size)
	d := digest.FromBytes(content)
	for name, cacheSize := range map[string]int64{"fits": size, "too large": size - 1} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			opt := option{config: func(cfg *mesh.BlobsConfig) { cfg.CacheSize = cacheSize }}
			forEachPlace(t, opt, content, func(t *testing.T, reader *member, sent *atomic.Int64) {
				for i := range reads {
					if err := reader.readRange(t.Context(), d, content, span(size-readSize-i*10*readSize, readSize)); err != nil {
						t.Fatal(err)
					}
				}
				until(t, "the download ends", func() bool { return reader.holds(d) || (cacheSize < size && len(reader.blobs.Transfers()) == 0) })
				if want := map[bool]int64{true: size, false: reads * readSize}[cacheSize == size]; sent.Load() < want || sent.Load() > want*102/100 {
					t.Errorf("%d bytes were sent, want %d", sent.Load(), want)
				}
				received, _ := reader.blobs.Traffic()
				for _, route := range received {
					if route.Cause == mesh.CausePull && route.Bytes > reads*readSize+1 {
						t.Errorf("%d bytes had a client's priority", route.Bytes)
					}
				}
				reader.mustRead(t, content)
			})
		})
	}
}

// A reader that joins a download at the moment when it ends for lack of readers gets its bytes from a new one.
func TestReaderOutlivesAbandonedDownload(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		content := bytesOf(1, 4<<20)
		d := digest.FromBytes(content)
		c := newCluster(t, option{patience: noTimeouts, config: func(cfg *mesh.BlobsConfig) { cfg.CacheSize = 1 }}, "b", "-a")
		c.nodes[0].hold(t, content)
		reader := c.nodes[1]
		f, err := reader.openRanges(t.Context(), d, len(content), span(1<<20, 1000))
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		until(t, "the download runs", func() bool { return reader.blobs.AbandonDownload(d) })
		until(t, "the download ends", func() bool { return !reader.blobs.AbandonDownload(d) })
		if _, err := f.Seek(-1000, io.SeekEnd); err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(io.LimitReader(f, 1000)); err != nil || !bytes.Equal(got, content[len(content)-1000:]) {
			t.Errorf("%d bytes, %v", len(got), err)
		}
	})
}

// A reader of the whole blob outlives its download too, unless it has had bytes that the new one does not confirm.
func TestWholeReaderOutlivesAbandonedDownload(t *testing.T) {
	t.Parallel()
	const size = 4 << 20
	simnet.Run(t, func(t *testing.T) {
		content := bytesOf(1, size)
		d := digest.FromBytes(content)
		for _, wasWrong := range []bool{false, true} {
			c := newCluster(t, option{patience: noTimeouts, config: func(cfg *mesh.BlobsConfig) { cfg.CacheSize = 1 }}, "b", "-a")
			holder, reader := c.nodes[0], c.nodes[1]
			holder.hold(t, content)
			open := make(chan struct{})
			var gets atomic.Int64
			holder.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if r.Method == http.MethodGet && gets.Add(1) == 1 {
					w = (&gatedWriter{w, size / 2, open})
					if wasWrong {
						w = zeroWriter{w}
					}
				}
				next.ServeHTTP(w, r)
			})
			f, _, err := reader.blobs.Open(t.Context(), d)
			if err != nil {
				t.Fatal(err)
			}
			defer f.Close()
			start := make([]byte, 1000)
			if _, err := io.ReadFull(f, start); err != nil {
				t.Fatal(err)
			}
			until(t, "the download runs", func() bool { return reader.blobs.AbandonDownload(d) })
			until(t, "the download ends", func() bool { return !reader.blobs.AbandonDownload(d) })
			close(open)
			rest, err := io.ReadAll(f)
			if wasWrong != (err != nil) || (err == nil && !bytes.Equal(append(start, rest...), content)) {
				t.Errorf("after wrong bytes: %t: %d more bytes, %v", wasWrong, len(rest), err)
			}
		}
	})
}

// TestLazyReadsWithoutRoom: a node whose disk is full passes on exactly the ranges.
func TestLazyReadsWithoutRoom(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		content := bytesOf(1, 4<<20)
		c := newCluster(t, option{full: []int{1}}, "b", "-a")
		c.nodes[0].hold(t, content)
		for _, r := range []oci.ByteRange{span(len(content)-51, 51), span(0, 4096), span(1<<20, 5000)} {
			if err := c.nodes[1].readRange(t.Context(), digest.FromBytes(content), content, r); err != nil {
				t.Fatal(err)
			}
		}
		if sent := c.nodes[0].blobs.Stats().BytesToPeers; sent > 10_000 {
			t.Errorf("%d bytes were sent", sent)
		}
	})
}

// TestLazyReadsOutliveTheirSource: reads go on after the zone head has died, and then the holder that came next.
func TestLazyReadsOutliveTheirSource(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		content := bytesOf(1, 4<<20)
		d := digest.FromBytes(content)
		c := newCluster(t, option{replicas: 2, config: func(cfg *mesh.BlobsConfig) { cfg.CacheSize = 1 }}, "b", "c", "-a", "-a")
		c.nodes[0].hold(t, content)
		c.nodes[1].hold(t, content)
		zone := c.Ring().Head(d, "a")
		reader := c.peer(zone[1].ID)
		for i, victim := range []*member{c.peer(zone[0].ID), c.peer(c.Ring().Rank(d)[0].ID), nil} {
			if err := reader.readRange(t.Context(), d, content, span((3-i)<<20, 1000)); err != nil {
				t.Fatal(err)
			}
			if victim != nil {
				victim.kill()
			}
		}
		if got := reader.blobs.Stats().BytesFromPeers; got > 4000 {
			t.Errorf("%d bytes came for 3000", got)
		}
	})
}

// TestMismatchWithdrawsRanges: once the zone head has found its copy wrong, a follower serves neither the range that it
// has from there nor an unverified one.
func TestMismatchWithdrawsRanges(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		content := bytesOf(1, 2<<20)
		d, part := digest.FromBytes(content), span(1<<20, 1000)
		c := newCluster(t, option{patience: mesh.Patience{Pause: 10 * time.Millisecond}, config: func(cfg *mesh.BlobsConfig) { cfg.CacheSize = 1 }}, "b", "-a", "-a")
		zone := c.Ring().Head(d, "a")
		holder, head, follower := c.nodes[0], c.peer(zone[0].ID), c.peer(zone[1].ID)
		holder.hold(t, content)
		holder.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if r.Method == http.MethodGet {
				w = zeroWriter{w}
			}
			next.ServeHTTP(w, r)
		})
		if err := follower.readRange(t.Context(), d, make([]byte, len(content)), part); err != nil {
			t.Fatal(err)
		}
		if _, err := head.read(t.Context(), d); err == nil {
			t.Fatal("the head has served a wrong blob")
		}
		until(t, "the follower's download ends", func() bool { return follower.store.Stats().FillsFailed > 0 })
		if _, err := follower.openRanges(t.Context(), d, len(content), part); !errors.Is(err, oci.ErrUnavailable) {
			t.Errorf("a range of a wrong blob: %v", err)
		}
		holder.setTamper(nil)
		if err := follower.readRange(t.Context(), d, content, part); err != nil {
			t.Error(err)
		}
	})
}

// TestShortReadFailsWithoutSource: it does not wait for the link as long as a whole pull does.
func TestShortReadFailsWithoutSource(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		content := bytesOf(1, 2<<20)
		d, patience := digest.FromBytes(content), mesh.Patience{Stall: time.Second, Link: time.Hour, Persist: time.Hour, Pause: 10 * time.Millisecond}
		c := newCluster(t, option{patience: patience, config: func(cfg *mesh.BlobsConfig) { cfg.CacheSize = 1 }}, "b", "-a")
		c.nodes[0].hold(t, content)
		for i, want := range []error{nil, oci.ErrUnavailable} {
			if err := c.nodes[1].readRange(t.Context(), d, content, span(i<<20, 1000)); !errors.Is(err, want) {
				t.Errorf("read %d: %v", i, err)
			}
			c.nodes[0].kill()
		}
	})
}

// TestSourceWithoutRanges: a source that fails every request for a range is read as a stream.
func TestSourceWithoutRanges(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		content := bytesOf(1, 2<<20)
		for _, refused := range []string{"Flotilla-Ahead", "Flotilla-Partial"} { // the second includes probes
			c := newCluster(t, option{}, "b", "-a")
			c.nodes[0].hold(t, content)
			c.nodes[0].setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if r.Header.Get(refused) != "" {
					http.Error(w, "range", http.StatusBadRequest)
					return
				}
				next.ServeHTTP(w, r)
			})
			if err := c.nodes[1].readRange(t.Context(), digest.FromBytes(content), content, span(len(content)-51, 51)); err != nil {
				t.Errorf("without %s: %v", refused, err)
			}
		}
	})
}

// TestClientLeaves: once its client has left, a download is background work all along the chain, until the next comes.
func TestClientLeaves(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		content := bytesOf(1, 8<<20)
		d := digest.FromBytes(content)
		c := newCluster(t, option{config: func(cfg *mesh.BlobsConfig) { cfg.RepairRate, cfg.Patience.Stall = 32<<10, 3*time.Second }}, "b", "-a", "-a")
		c.nodes[0].hold(t, content)
		var isFast atomic.Bool
		c.nodes[0].setTamper(trickleUnless(&isFast))
		reader := c.peer(c.Ring().Head(d, "a")[1].ID)
		f, _, err := reader.blobs.Open(t.Context(), d)
		if err != nil {
			t.Fatal(err)
		}
		_ = f.Close()
		until(t, "the bytes cross as background work", func() bool {
			n, _ := c.trafficBetween("b", "a", mesh.CauseRepair)
			return n > 0
		})
		isFast.Store(true)
		if f, _, err = reader.blobs.Open(t.Context(), d); err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		until(t, "the blob is stored, which takes minutes at the repair rate", func() bool { return reader.holds(d) })
	})
}

// TestSlowHolder: the other holders take over from a slow one, which is then reported.
func TestSlowHolder(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, option{replicas: 3}, "a", "a", "a", "-a")
		slow, reader := c.nodes[0], c.nodes[3]
		slow.setTamper(trickleUnless(new(atomic.Bool)))
		size := 2 << 20
		until(t, "the holder is reported", func() bool {
			size++
			content, _ := contentFor(t, size, func(d digest.Digest) bool { return c.Ring().Head(d, "a")[0].ID == slow.id })
			for _, p := range c.nodes[:3] {
				p.hold(t, content)
			}
			reader.mustRead(t, content) // the slow holder alone would need 40 s
			return slices.Contains(reader.blobs.SlowHolders(), slow.id)
		})
	})
}

// TestStreamResumesAfterTrial: where two holders share a link, trying the second one ends the stream, and a new
// stream brings the rest. Under a rate limit, the first stream stays.
func TestStreamResumesAfterTrial(t *testing.T) {
	t.Parallel()
	for name, zoneRate := range map[string]int64{"no limit": 0, "limit": 64 << 20} {
		simulateCase(t, name, func(t *testing.T) {
			c := newCluster(t, withZoneRate(zoneRate, 2), "a", "a", "-b")
			link := time.NewTicker(time.Millisecond)
			defer link.Stop()
			var hasTrial, isResumed atomic.Bool
			for _, p := range c.nodes[:2] {
				p.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					switch part := r.Header.Get("Range"); {
					case strings.HasSuffix(part, "-"):
						isResumed.Store(true)
						next.ServeHTTP(w, r)
						return
					case part != "":
						hasTrial.Store(true)
						link.Reset(4 * time.Millisecond) // the trial must fail, even if a busy machine has lowered the rate before it
						defer link.Reset(time.Millisecond)
					}
					next.ServeHTTP(&trickle{w, link.C, r.Context().Done()}, r)
				})
			}
			content := bytesOf(1, 8<<20)
			for _, p := range c.nodes[:2] {
				p.hold(t, content)
			}
			c.nodes[2].mustRead(t, content)
			if !hasTrial.Load() || (zoneRate == 0 && !isResumed.Load()) {
				t.Fatalf("a trial ran: %v; a stream was resumed: %v", hasTrial.Load(), isResumed.Load())
			}
			if zoneRate > 0 && isResumed.Load() {
				t.Error("a stream was ended and resumed")
			}
		})
	}
}

// TestDamagedHolderAmongSeveral: a holder whose damaged bytes have spoilt a shared download loses its copy, and
// the intact holder keeps its own.
func TestDamagedHolderAmongSeveral(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, option{replicas: 2}, "a", "a", "-a")
		slow, damaged, reader := c.nodes[0], c.nodes[1], c.nodes[2]
		content, d := contentFor(t, 2<<20, func(d digest.Digest) bool { return c.Ring().Head(d, "a")[0].ID == slow.id })
		slow.hold(t, content)
		damaged.hold(t, content)
		if err := os.WriteFile(filepath.Join(damaged.dir, "blobs", "sha256", d.Encoded()[:2], d.Encoded()), bytesOf(2, len(content)), 0o600); err != nil {
			t.Fatal(err)
		}
		var isFast atomic.Bool
		slow.setTamper(trickleUnless(&isFast))
		if got, err := reader.read(t.Context(), d); err == nil || len(got) == len(content) {
			t.Fatalf("%d bytes of a wrong blob, %v", len(got), err)
		}
		until(t, "the damaged copy is gone", func() bool { return !damaged.holds(d) })
		isFast.Store(true)
		reader.mustRead(t, content)
	})
}

// TestShortParallelRanges: many short ranges all get their first byte
// before any fetch is complete. They finish while the download stands still, and cross the link once.
func TestShortParallelRanges(t *testing.T) {
	t.Parallel()
	const parts, start = 32, 2 << 20
	for _, partSize := range []int{64 << 10, 100_000, 256 << 10} {
		simulateCase(t, fmt.Sprint(partSize), func(t *testing.T) {
			s := newStalledDownload(t, start+parts*partSize, noTimeouts)
			var received [parts]*atomic.Int64
			for i := range parts {
				received[i] = s.startRead(t, start+i*partSize, partSize)
				until(t, fmt.Sprintf("range %d moves", i), func() bool { return received[i].Load() > 0 })
			}
			s.releaseRanges()
			for _, n := range received {
				until(t, "the range is complete", func() bool { return n.Load() == int64(partSize) })
			}
			s.releaseDownload()
			until(t, "the blob is stored", func() bool { return s.reader.holds(s.digest) })
			if crossed, _ := s.reader.receivedAndSaved(); crossed > int64(len(s.content))*102/100 {
				t.Errorf("%d bytes crossed for a blob of %d", crossed, len(s.content))
			}
		})
	}
}

// TestScatteredRanges: short ranges ahead of another client's stream, adjacent or not, cross the link once.
func TestScatteredRanges(t *testing.T) {
	t.Parallel()
	const size, partSize = 8 << 20, 64 << 10
	simnet.Run(t, func(t *testing.T) {
		s := newStalledDownload(t, size, noTimeouts)
		s.releaseRanges()
		off := size
		for _, step := range []int{partSize, 2 * partSize} {
			for range 32 {
				off -= step
				s.startRead(t, off, partSize)
				s.reads.Wait()
			}
		}
		s.releaseDownload()
		until(t, "the blob is stored", func() bool { return s.reader.holds(s.digest) })
		if crossed, _ := s.reader.receivedAndSaved(); crossed > size*102/100 {
			t.Errorf("%d bytes crossed for a blob of %d", crossed, size)
		}
	})
}

// stalledDownload is a blob behind a link. Its download and each fetch of a range stop after their first
// bytes, until they are released.
type stalledDownload struct {
	reader          *member
	content         []byte
	digest          digest.Digest
	releaseDownload func()
	releaseRanges   func()
	reads           sync.WaitGroup
}

func newStalledDownload(t *testing.T, size int, patience mesh.Patience) *stalledDownload {
	c := newCluster(t, option{silence: time.Minute, patience: patience}, "b", "-a")
	holder, content := c.nodes[0], bytesOf(1, size)
	holder.hold(t, content)
	download, releaseDownload := context.WithCancel(t.Context())
	ranges, releaseRanges := context.WithCancel(t.Context())
	holder.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		switch {
		case r.Method != http.MethodGet:
		case r.Header.Get("Range") == "":
			w = &gatedWriter{w, 100_000, download.Done()}
		default:
			w = &gatedWriter{w, 1000, ranges.Done()}
		}
		next.ServeHTTP(w, r)
	})
	s := &stalledDownload{
		reader: c.nodes[1], content: content, digest: digest.FromBytes(content),
		releaseDownload: releaseDownload, releaseRanges: releaseRanges,
	}
	t.Cleanup(s.reads.Wait)
	whole, _, err := s.reader.blobs.Open(t.Context(), s.digest)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = whole.Close() })
	return s
}

// startRead reads and checks a range in the background, and returns the counter of its bytes.
func (s *stalledDownload) startRead(t *testing.T, off, length int) *atomic.Int64 {
	f, err := s.reader.openRanges(t.Context(), s.digest, len(s.content), span(off, length))
	if err != nil {
		t.Fatal(err)
	}
	var received atomic.Int64
	s.reads.Go(func() {
		defer f.Close()
		got := make([]byte, length)
		for at, n := 0, 0; err == nil && at < length; at += n {
			n, err = f.Read(got[at:])
			received.Add(int64(n))
		}
		if !bytes.Equal(got, s.content[off:][:length]) {
			t.Errorf("the range at %d is wrong: %v", off, err)
		}
	})
	return &received
}

// TestParallelRangesBehindDelta: while a delta stands still, all ranges keep moving, including the one that it
// has reached. Nearly all of their bytes still come from the delta, also if the client's node follows another.
func TestParallelRangesBehindDelta(t *testing.T) {
	t.Parallel()
	const parts, partSize, size = 8, 2 << 20, 16 << 20
	old := bytesOf(1, size)
	u := upgrade{old, slices.Concat(old[:partSize/2], bytesOf(2, partSize/2), old[partSize:])}
	for _, name := range []string{"zone", "chain"} {
		simulateCase(t, name, func(t *testing.T) {
			c := newDeltaCluster(t, u, option{silence: time.Minute, config: func(cfg *mesh.BlobsConfig) {
				cfg.ZoneRate, cfg.AlwaysDeltas, cfg.Patience.Stall, cfg.Patience.Link = 0, true, 4*time.Second, time.Hour
			}}, "hub", "-ship", "-ship")
			hub, ships := c.nodes[0], c.nodes[1:]
			hub.hold(t, u.v1)
			hub.hold(t, u.v2)
			ships[0].hold(t, u.v1)
			ships[1].hold(t, u.v1)
			open := make(chan struct{})
			release := sync.OnceFunc(func() { close(open) })
			defer release()
			var rangeBytes atomic.Int64
			hub.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				var first, last int64
				if n, _ := fmt.Sscanf(r.Header.Get("Range"), "bytes=%d-%d", &first, &last); n == 2 {
					rangeBytes.Add(last + 1 - first)
				} else if r.Method == http.MethodGet {
					w = &gatedWriter{w, 300_000, open}
				}
				next.ServeHTTP(w, r)
			})
			reader := ships[0]
			if isHead := reader.id == c.Ring().Head(u.d2(), "ship")[0].ID; isHead != (name == "zone") {
				reader = ships[1]
			}
			var received [parts]atomic.Int64
			var reads sync.WaitGroup
			for i := range parts {
				reads.Go(func() {
					f, err := reader.openRanges(t.Context(), u.d2(), size, span(i*partSize, partSize))
					if err != nil {
						t.Error(err)
						return
					}
					defer f.Close()
					got := make([]byte, partSize)
					for at, n := 0, 0; err == nil && at < partSize; at += n {
						n, err = f.Read(got[at:])
						received[i].Add(int64(n))
					}
					if (err != nil && err != io.EOF) || !bytes.Equal(got, u.v2[i*partSize:][:partSize]) {
						t.Errorf("range %d is wrong: %v", i, err)
					}
				})
			}
			for range 3 {
				var before [parts]int64
				for i := range parts {
					before[i] = received[i].Load()
				}
				for i := range parts {
					until(t, "the range moves", func() bool { return received[i].Load() > before[i] })
				}
			}
			if err := reader.readRange(t.Context(), u.d2(), u.v2, span(size-50_000, 50_000)); err != nil {
				t.Errorf("a short read: %v", err)
			}
			release()
			reads.Wait()
			if n := rangeBytes.Load(); n > size/100 {
				t.Errorf("%d bytes crossed as ranges", n)
			}
		})
	}
}

// countedUpstream adds the length of each requested range to sent.
type countedUpstream struct {
	*balancer
	sent *atomic.Int64
}

func (c countedUpstream) FetchRange(ctx context.Context, d digest.Digest, off, end int64) (io.ReadCloser, error) {
	c.sent.Add(end - off)
	return c.balancer.FetchRange(ctx, d, off, end)
}

func (c countedUpstream) FetchRangeInBackground(ctx context.Context, d digest.Digest, off, end int64) (io.ReadCloser, error) {
	return c.FetchRange(ctx, d, off, end)
}

// countingWriter adds the bytes of a response to sent.
type countingWriter struct {
	http.ResponseWriter
	sent *atomic.Int64
}

func (c countingWriter) Unwrap() http.ResponseWriter { return c.ResponseWriter }

func (c countingWriter) Write(p []byte) (int, error) {
	c.sent.Add(int64(len(p)))
	return c.ResponseWriter.Write(p)
}

// trickleUnless returns a tamper function that sends 50 KB a second until isFast is set.
func trickleUnless(isFast *atomic.Bool) func(http.ResponseWriter, *http.Request, http.Handler) {
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		next.ServeHTTP(trickled{w, isFast}, r)
	}
}

type trickled struct {
	http.ResponseWriter
	isFast *atomic.Bool
}

func (w trickled) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w trickled) Write(p []byte) (done int, err error) {
	control := http.NewResponseController(w)
	for ; len(p)-done > 1000 && !w.isFast.Load(); done += 1000 {
		_ = control.SetWriteDeadline(time.Now().Add(time.Minute))
		if _, err := w.ResponseWriter.Write(p[done : done+1000]); err != nil {
			return done, err
		}
		_ = control.Flush()
		time.Sleep(20 * time.Millisecond)
	}
	n, err := w.ResponseWriter.Write(p[done:])
	return done + n, err
}

// zeroWriter sends other bytes.
type zeroWriter struct{ http.ResponseWriter }

func (z zeroWriter) Unwrap() http.ResponseWriter { return z.ResponseWriter }

func (z zeroWriter) Write(p []byte) (int, error) { return z.ResponseWriter.Write(make([]byte, len(p))) }
