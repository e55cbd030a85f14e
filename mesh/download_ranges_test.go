package mesh_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh"
)

// TestEndFirst: a client reads the end of a blob while the copy here has half of
// it. It costs that part, and a node that sent wrong bytes of it is known once the
// whole is here.
func TestEndFirst(t *testing.T) {
	const size, end = 4 << 20, 100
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
				w = &gated{w, size / 2, open}
			case wrong && !strings.HasSuffix(asked, "-"):
				w = zeros{w}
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
		if n, _ := c.between("b", "a", mesh.CausePull); n > size*3/4 {
			t.Errorf("%d bytes came for the last %d", n, end)
		}
		close(open)
		if _, err := f.Seek(0, io.SeekStart); err != nil {
			t.Fatal(err)
		}
		if got, err = io.ReadAll(f); err != nil || !bytes.Equal(got, content) {
			t.Errorf("%d bytes of the whole, %v", len(got), err)
		}
		_ = f.Close()
		if wrong {
			until(t, "the holder is doubted", func() bool { return strings.Contains(reader.log.String(), "wrong bytes of a part") })
		}
	}
}

// FetchRange makes the balancer an upstream that serves ranges.
func (b *balancer) FetchRange(ctx context.Context, d digest.Digest, off, end int64) (io.ReadCloser, error) {
	body, _, _, err := b.Fetch(ctx, d, off, http.Header{"Range": {fmt.Sprintf("bytes=%d-%d", off, end-1)}})
	return body, err
}

// TestParallelRanges: a client reads a blob in 16 ranges at once over a link. All ranges but the first
// get nearly all their bytes while the download stands still, and these bytes cross the link once,
// also if the client's node follows another one.
func TestParallelRanges(t *testing.T) {
	t.Parallel()
	const parts, partSize, size = 16, 512 << 10, 16 * 512 << 10
	content := bytesOf(1, size)
	d := digest.FromBytes(content)
	for _, name := range []string{"zone", "chain", "upstream"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			open := make(chan struct{})
			// A follower whose request to its neighbour times out fetches that range over the link itself.
			opt := option{silence: time.Minute, patience: noTimeouts}
			c := newCluster(t, opt, "b", "-a", "-a")
			holder, readers := c.nodes[0], c.nodes[1:]
			holder.hold(t, content)
			holder.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if r.Method == http.MethodGet && r.Header.Get("Range") == "" {
					w = &gated{w, 100_000, open}
				}
				next.ServeHTTP(w, r)
			})
			release := sync.OnceFunc(func() { close(open) })
			defer release()
			reader := readers[0]
			switch head := c.Ring().Head(d, "a")[0].ID; {
			case name == "upstream":
				upstream := &gatedUpstream{newBalancer(t, size, func() []*peer { return []*peer{holder} }), open}
				opt.config = func(cfg *mesh.BlobsConfig) { cfg.Outside = upstream }
				readers = newCluster(t, opt, "site").nodes
				reader = readers[0]
			case (name == "zone") != (reader.id == head):
				reader = readers[1]
			}
			var moved atomic.Int64
			var reads sync.WaitGroup
			for i := range parts {
				reads.Go(func() {
					f, _, err := reader.blobs.Open(t.Context(), d)
					if err != nil {
						t.Error(err)
						return
					}
					defer f.Close()
					_, err = f.Seek(int64(i*partSize), io.SeekStart)
					var got bytes.Buffer
					for _, n := range []int64{partSize - 64<<10, 64 << 10} {
						if err == nil {
							_, err = io.CopyBuffer(struct{ io.Writer }{&got}, io.LimitReader(f, n), make([]byte, 32<<10))
						}
						if n > 64<<10 {
							moved.Add(1)
						}
					}
					if err != nil || !bytes.Equal(got.Bytes(), content[i*partSize:][:partSize]) {
						t.Errorf("range %d: %d bytes, %v", i, got.Len(), err)
					}
				})
			}
			until(t, "the ranges move", func() bool { return moved.Load() == parts-1 })
			release()
			reads.Wait()
			until(t, "the blob is stored", func() bool { return reader.holds(d) })
			var crossed int64
			for _, p := range readers {
				n, _ := p.came()
				crossed += n
			}
			if crossed > size*102/100 {
				t.Errorf("%d bytes crossed for a blob of %d", crossed, size)
			}
		})
	}
}

// TestShortAdjacentRanges: ranges that are each too short for the download to leave its source cross the
// link once if they are long enough together.
func TestShortAdjacentRanges(t *testing.T) {
	t.Parallel()
	const parts, partSize, size = 7, 128 << 10, 4 << 20
	content := bytesOf(1, size)
	d := digest.FromBytes(content)
	c := newCluster(t, option{silence: time.Minute, patience: noTimeouts}, "b", "-a")
	holder, reader := c.nodes[0], c.nodes[1]
	holder.hold(t, content)
	open := make(chan struct{})
	release := sync.OnceFunc(func() { close(open) })
	defer release()
	holder.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if r.Method == http.MethodGet && r.Header.Get("Range") == "" {
			w = &gated{w, 100_000, open}
		}
		next.ServeHTTP(w, r)
	})
	f, _, err := reader.blobs.Open(t.Context(), d)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for off := size - partSize; off >= size-parts*partSize; off -= partSize { // backwards, so that no read extends a range
		if _, err := f.Seek(int64(off), io.SeekStart); err != nil {
			t.Fatal(err)
		}
		got := make([]byte, partSize)
		if _, err := io.ReadFull(f, got); err != nil || !bytes.Equal(got, content[off:][:partSize]) {
			t.Fatalf("the range at %d is wrong: %v", off, err)
		}
	}
	release()
	until(t, "the blob is stored", func() bool { return reader.holds(d) })
	if crossed, _ := reader.came(); crossed > size*102/100 {
		t.Errorf("%d bytes crossed for a blob of %d", crossed, size)
	}
}

// TestShortParallelRanges: more short ranges than the budget for duplicate bytes admits all get their first byte
// before any fetch is complete. They finish while the download stands still, and cross the link once.
func TestShortParallelRanges(t *testing.T) {
	t.Parallel()
	const parts, start = 32, 2 << 20
	for _, partSize := range []int{64 << 10, 100_000, 256 << 10} {
		t.Run(fmt.Sprint(partSize), func(t *testing.T) {
			t.Parallel()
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
			if crossed, _ := s.reader.came(); crossed > int64(len(s.content))*102/100 {
				t.Errorf("%d bytes crossed for a blob of %d", crossed, len(s.content))
			}
		})
	}
}

// TestScatteredRanges: short ranges with gaps between them cross a link twice, so those beyond the budget
// get only enough bytes to keep moving. Adjacent ranges that the download will take use none of the budget.
func TestScatteredRanges(t *testing.T) {
	t.Parallel()
	const size, partSize, budget = 8 << 20, 64 << 10, 1 << 20
	patience := noTimeouts
	patience.Stall, patience.Link = 4*time.Second, time.Hour
	s := newStalledDownload(t, size, patience)
	s.releaseRanges()
	off := size
	for _, step := range []int{partSize, 2 * partSize} { // backwards, so that no read extends a range
		for range budget / partSize {
			off -= step
			received := s.startRead(t, off, partSize)
			until(t, "a range within the budget is complete", func() bool { return received.Load() == partSize })
		}
	}
	received := s.startRead(t, off-2*partSize, partSize)
	for range 3 {
		before := received.Load()
		until(t, "the range beyond the budget moves", func() bool { return received.Load() > before })
	}
	if n := received.Load(); n > partSize/4 {
		t.Errorf("%d bytes crossed beyond the budget", n)
	}
	s.releaseDownload()
	s.reads.Wait()
}

// stalledDownload is a blob behind a link. Its download and each fetch of a range stop after their first
// bytes, until they are released.
type stalledDownload struct {
	reader          *peer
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
			w = &gated{w, 100_000, download.Done()}
		default:
			w = &gated{w, 1000, ranges.Done()}
		}
		next.ServeHTTP(w, r)
	})
	s := &stalledDownload{
		reader: c.nodes[1], content: content, digest: digest.FromBytes(content),
		releaseDownload: releaseDownload, releaseRanges: releaseRanges,
	}
	t.Cleanup(s.reads.Wait)
	return s
}

// startRead reads and checks a range in the background, and returns the counter of its bytes.
func (s *stalledDownload) startRead(t *testing.T, off, length int) *atomic.Int64 {
	f, _, err := s.reader.blobs.Open(t.Context(), s.digest)
	if err != nil {
		t.Fatal(err)
	}
	var received atomic.Int64
	s.reads.Go(func() {
		defer f.Close()
		_, err := f.Seek(int64(off), io.SeekStart)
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
// has reached. That holds after the budget for bytes that cross twice is spent, and if the client's node follows another.
func TestParallelRangesBehindDelta(t *testing.T) {
	t.Parallel()
	const parts, partSize, size, budget = 8, 2 << 20, 16 << 20, 1 << 20
	old := bytesOf(1, size)
	u := upgrade{old, slices.Concat(old[:partSize/2], bytesOf(2, partSize/2), old[partSize:])}
	for _, name := range []string{"zone", "chain"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := upgrading(t, u, option{silence: time.Minute, config: func(cfg *mesh.BlobsConfig) {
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
					w = &gated{w, 300_000, open}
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
					f, _, err := reader.blobs.Open(t.Context(), u.d2())
					if err != nil {
						t.Error(err)
						return
					}
					defer f.Close()
					_, err = f.Seek(int64(i*partSize), io.SeekStart)
					got := make([]byte, partSize)
					for at, n := 0, 0; err == nil && at < partSize; at += n {
						n, err = f.Read(got[at:])
						received[i].Add(int64(n))
					}
					if err != nil && err != io.EOF || !bytes.Equal(got, u.v2[i*partSize:][:partSize]) {
						t.Errorf("range %d is wrong: %v", i, err)
					}
				})
			}
			until(t, "the budget is spent", func() bool { return rangeBytes.Load() > budget })
			for range 2 {
				var before [parts]int64
				for i := range parts {
					before[i] = received[i].Load()
				}
				for i := range parts {
					until(t, "the range moves", func() bool { return received[i].Load() > before[i] })
				}
			}
			if n := rangeBytes.Load(); n > budget*11/10 {
				t.Errorf("%d bytes crossed as ranges, with a budget of %d", n, budget)
			}
			release()
			reads.Wait()
		})
	}
}

// gatedUpstream holds back a whole blob after its first bytes, until open is closed.
type gatedUpstream struct {
	*balancer
	open <-chan struct{}
}

func (g *gatedUpstream) Fetch(ctx context.Context, d digest.Digest, off int64, ask http.Header) (io.ReadCloser, int64, http.Header, error) {
	body, size, header, err := g.balancer.Fetch(ctx, d, off, ask)
	if err != nil {
		return nil, 0, nil, err
	}
	return struct {
		io.Reader
		io.Closer
	}{io.MultiReader(io.LimitReader(body, 100_000), closedSignal(g.open), body), body}, size, header, nil
}

// closedSignal is an empty reader that blocks until the channel is closed.
type closedSignal <-chan struct{}

func (c closedSignal) Read([]byte) (int, error) {
	<-c
	return 0, io.EOF
}

// zeros sends other bytes.
type zeros struct{ http.ResponseWriter }

func (z zeros) Unwrap() http.ResponseWriter { return z.ResponseWriter }

func (z zeros) Write(p []byte) (int, error) { return z.ResponseWriter.Write(make([]byte, len(p))) }
