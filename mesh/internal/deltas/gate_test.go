package deltas

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http/httptest"
	"os"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/klauspost/compress/zstd"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// bytesScratch is a Scratch in memory.
type bytesScratch struct {
	*bytes.Reader
	content []byte
}

func (s bytesScratch) Map() ([]byte, error) { return s.content, nil }
func (bytesScratch) Close() error           { return nil }

func memoryScratch(_ context.Context, r io.Reader, _ int64) (Scratch, error) {
	content, err := io.ReadAll(r)
	return bytesScratch{bytes.NewReader(content), content}, err
}

// randomPair returns a base and a target of the given size. The target has stretches that are
// unchanged, that are new, and that cost far more in a delta than in gzip.
func randomPair(seed uint64, size int) (base, target []byte) {
	random := rand.New(rand.NewPCG(seed, 0))
	noise := rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8)})
	kinds := 2 + random.IntN(2)
	for len(target) < size {
		part := make([]byte, 100_000+random.IntN(size/4))
		_, _ = noise.Read(part)
		switch random.IntN(kinds) {
		case 0: // new
		case 1: // repetitive, and matched approximately by a noisy base
			old := slices.Clone(part)
			for i := range part {
				part[i] = old[i%4096]
				if i > 4096 && i%4096 > 64 && i%4096 < 2000 {
					continue
				}
				old[i] = part[i]
			}
			base = append(base, old...)
		case 2: // unchanged
			base = append(base, part...)
		}
		target = append(target, part...)
	}
	return base, target
}

// TestDeltaNeverCostsMore: whether a delta is completed or aborted, its bytes and the rest of the layer
// are at most 1.02 times the layer. FLOTILLA_DELTA_SEEDS tries more pairs.
func TestDeltaNeverCostsMore(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	t.Parallel()
	seeds, _ := strconv.Atoi(os.Getenv("FLOTILLA_DELTA_SEEDS"))
	for seed := range uint64(max(seeds, 3)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			base, target := randomPair(seed, 1<<20<<(seed%3*3/2+seed/3%2))
			var layer bytes.Buffer
			z := gzip.NewWriter(&layer)
			if _, err := z.Write(target); err != nil || z.Close() != nil {
				t.Fatal(err)
			}
			size := int64(layer.Len())
			recipe, err := recode.RecogniseExpanded(bytes.NewReader(layer.Bytes()), size, recode.ExpandNone)
			if err != nil {
				t.Fatal(err)
			}
			var log bytes.Buffer
			gate := &costGate{to: &log, ctx: t.Context(), scratch: memoryScratch, blobSize: size}
			defer gate.discard()
			sendErr := encodeRecords(gate, deltaPlan{recipe: recipe}.newSplitFunc(&layer), size, deltaPlan{recipe: recipe}, newIndex(base))
			if declined, ok := errors.AsType[noDeltaError](sendErr); sendErr != nil && (!ok || declined.reason != ResultNotWorthIt) {
				t.Fatal(sendErr)
			}

			received := int64(log.Len())
			records := newRecordReader(&log)
			out := pieceVerifier{size: size, checksums: records.streamOf(recChecksums)}
			w := recipe.NewWriter(&out, records.streamOf(recLayout))
			_, err = io.Copy(w, newFrameReader(bytes.NewReader(base), int64(len(base)), records.streamOf(recDelta)))
			if out.verified < gate.rebuildable {
				t.Errorf("the sender counts on %d bytes of the layer, and the receiver has %d", gate.rebuildable, out.verified)
			}
			if err = errors.Join(err, w.Close()); (err == nil) != (sendErr == nil) {
				t.Fatalf("sender: %v; receiver: %v", sendErr, err)
			}
			cost := received + size - out.verified
			t.Logf("a layer of %d bytes cost %d: %v", size, cost, sendErr)
			if cost*100 > size*102 {
				t.Errorf("a layer of %d bytes cost %d", size, cost)
			}
		})
	}
}

// recordLog keeps a delta's records, and the length at which the gate first counted on each number of
// rebuildable bytes.
type recordLog struct {
	records []byte
	gate    *costGate
	lengths map[int64]int
}

func (l *recordLog) Write(record []byte) (int, error) {
	l.records = append(l.records, record...)
	if record[0] == recDelta && l.lengths[l.gate.rebuildable] == 0 {
		l.lengths[l.gate.rebuildable] = len(l.records)
	}
	return len(record), nil
}

// TestGateCountsOnlyRebuildableBytes cuts a delta after each frame. The layer equals its base, so a frame
// is one record.
func TestGateCountsOnlyRebuildableBytes(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	t.Parallel()
	content := make([]byte, 2*delta.FrameSize+100_000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(content)
	compress := func(newWriter func(io.Writer) (io.WriteCloser, error)) []byte {
		var b bytes.Buffer
		w, err := newWriter(&b)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := w.Write(content); err != nil || w.Close() != nil {
			t.Fatal(err)
		}
		return b.Bytes()
	}
	gzipped := compress(func(w io.Writer) (io.WriteCloser, error) { return gzip.NewWriterLevel(w, 1) })
	for name, row := range map[string]struct {
		layer []byte
		want  int64 // bytes that the gate counts on after two frames
	}{
		"gzip":            {gzipped, 7 << 20},
		"zstd":            {compress(func(w io.Writer) (io.WriteCloser, error) { return zstd.NewWriter(w) }), 7 << 20},
		"embedded stream": {append([]byte("header"), gzipped...), 4 << 20},
	} {
		t.Run(name, func(t *testing.T) {
			size := int64(len(row.layer))
			recipe, err := deltaFormat2Fast.detectRecipe(bytes.NewReader(row.layer), size, true)
			if err != nil {
				t.Fatal(err)
			}
			gate := &costGate{ctx: t.Context(), scratch: memoryScratch, blobSize: size}
			log := &recordLog{gate: gate, lengths: map[int64]int{}}
			gate.to = log
			err = (&recordWriter{w: log}).writeRecord(recRecipe, []byte(recipe.String()))
			if err := errors.Join(err, encodeRecords(gate, deltaPlan{recipe: recipe}.newSplitFunc(bytes.NewReader(row.layer)), size, deltaPlan{recipe: recipe}, newIndex(content))); err != nil {
				t.Fatal(err)
			}
			if log.lengths[row.want] == 0 {
				t.Errorf("the gate never counted on %d bytes: %v", row.want, log.lengths)
			}
			for rebuildable, length := range log.lengths {
				if got, _ := decodeLayer(log.records[:length], content, size); int64(len(got)) < rebuildable { // a cut delta fails
					t.Errorf("the gate counts on %d bytes, and the receiver has %d", rebuildable, len(got))
				}
			}
		})
	}
}

// TestCostGate: with any sequence of cheap and dear frames the bound holds, and a delta is aborted
// only if that is cheaper than completing it.
func TestCostGate(t *testing.T) {
	t.Parallel()
	for seed := range uint64(300) {
		random := rand.New(rand.NewPCG(seed, 1))
		const frames, perFrame = 40, 1000
		var out bytes.Buffer
		gate := &costGate{to: &out, ctx: t.Context(), scratch: memoryScratch, blobSize: frames * perFrame}
		costs, total, ratio := make([]int, frames), 0, 0
		for i := range costs {
			if i == 0 || random.IntN(8) == 0 {
				ratio = []int{1, 50, 99, 101, 130, 300}[random.IntN(6)]
			}
			costs[i] = perFrame * ratio / 100
			total += costs[i]
		}
		var err error
		for i := 0; i < frames && err == nil; i++ {
			if err = gate.flushIfAffordable(int64(costs[i]), int64(i*perFrame)); err == nil {
				err = (&recordWriter{w: gate}).writeRecord(recDelta, make([]byte, costs[i]-4))
			}
		}
		cost := 0
		if err == nil {
			if err := gate.flush(); err != nil || out.Len() != total {
				t.Fatalf("seed %d: %d of %d bytes were sent: %v", seed, out.Len(), total, err)
			}
			cost = total
		} else {
			whole := 0
			for left := out.Len(); left > 0; whole++ {
				left -= costs[whole]
			}
			cost = out.Len() + (frames-max(whole-1, 0))*perFrame
		}
		if cost*100 > frames*perFrame*101 || (err != nil && total < cost) {
			t.Errorf("seed %d: a delta of %d bytes cost %d: %v", seed, total, cost, err)
		}
		gate.discard()
	}
}

// TestAffordablePrefix grows a delta for a blob of 10,000 bytes. Its first 100 bytes yield half of the blob.
func TestAffordablePrefix(t *testing.T) {
	for name, row := range map[string]struct {
		off, rest int64 // bytes of the blob at the receiver; bytes of the delta after the checkpoint
		wantEarly int64 // bytes that are sent before the delta is complete
		wantErr   error
	}{
		"prefix pays off":           {1000, 100, 100, nil},
		"prefix yields known bytes": {4950, 100, 0, nil},
		"rest is too long":          {1000, 5001, 100, io.EOF},
		"whole delta is too long":   {9900, 1, 0, io.EOF},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := &cachedDelta{spool: newSpool(memoryScratch)}
			defer m.spool.close()
			grow := func(n int64) {
				if err := m.spool.write(t.Context(), make([]byte, n)); err != nil {
					t.Fatal(err)
				}
			}
			grow(100)
			m.checkpoints.add(deltaCheckpoint{100, 5000})
			var out bytes.Buffer
			var sent int64
			var err error
			go func() {
				keepAlives := newKeepAliveWriter(&out, new(scratchWrites), func() int64 { return 0 })
				sent, err = new(deltaCache).sendAffordablePrefix(t.Context(), keepAlives, Request{off: row.off}, m, 10_000, 0)
			}()
			synctest.Wait()
			early := int64(out.Len())
			grow(row.rest)
			m.spool.markEnded()
			synctest.Wait()
			isAborted := bytes.HasSuffix(out.Bytes(), []byte(ResultNotWorthIt))
			if early != row.wantEarly || sent != early || err != row.wantErr || isAborted != (err != nil) {
				t.Errorf("%s: %d bytes early, %d in all, aborted %v, error %v", name, early, sent, isAborted, err)
			}
		})
	}
}

// TestResumedDeltaStopsAtCheckpoint resumes a delta for a blob of 10,000 bytes. Its first two records
// end at 60 and 100, and yield half of the blob. The third is longer than the other half.
func TestResumedDeltaStopsAtCheckpoint(t *testing.T) {
	for name, row := range map[string]struct {
		firstOff, off  int64 // bytes of the blob at the receiver when the delta began, and now
		saved, wantEnd int64 // bytes of the delta at the receiver now, and after the abort
	}{
		"within a header":              {1000, 1000, 1, 100},
		"within a record":              {1000, 1000, 70, 100},
		"at the checkpoint":            {1000, 5000, 100, 100},
		"saved bytes not yet decoded":  {150, 150, 100, 100},
		"plain bytes between attempts": {0, 6000, 50, 60},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newLoneService(t)
			checkpoints := []deltaCheckpoint{{60, 0}, {100, 5000}, {9000, 9000}}
			var encoded bytes.Buffer
			for _, c := range checkpoints {
				if err := (&recordWriter{w: &encoded}).writeRecord(recDelta, make([]byte, int(c.length)-encoded.Len()-4)); err != nil {
					t.Fatal(err)
				}
			}
			journal := &memoryJournal{limit: 1000}
			label := deltaLabel{Base: newBaseList([]Base{{Digest: digest.FromString("base")}}), Format: deltaFormat2, BlobOffset: row.firstOff}
			before, after := &partialDelta{journal: journal, limit: 1000, label: label}, &partialDelta{journal: journal}
			label.BlobOffset = 0 // a resume must keep the first offset
			if err := errors.Join(before.save(t.Context(), encoded.Bytes()[:row.saved]), after.readJournal(), after.resumeOrRestartAt(label, row.saved, true)); err != nil {
				t.Fatal(err)
			}
			_, prefix := after.resumeMarks()
			q := Request{format: deltaFormat2, off: row.off, resumePrefix: parseDeltaPrefix(prefix.String())}

			m := &cachedDelta{spool: newSpool(memoryScratch)}
			defer m.spool.close()
			w, sent := httptest.NewRecorder(), make(chan int64, 1)
			go func() { sent <- s.sendDelta(w, httptest.NewRequest("GET", "/", nil), w, q, m, "", 10_000) }()
			for _, c := range checkpoints {
				if err := m.spool.write(t.Context(), encoded.Bytes()[m.spool.length():c.length]); err != nil {
					t.Fatal(err)
				}
				m.checkpoints.add(c)
				synctest.Wait()
			}
			m.spool.markEnded()
			if n := <-sent; row.saved+n != row.wantEnd || !bytes.HasSuffix(w.Body.Bytes(), []byte(ResultNotWorthIt)) {
				t.Errorf("%s: the delta ends at %d, want an abort at %d", name, row.saved+n, row.wantEnd)
			}
		})
	}
}

// TestUnreadBytesAreBounded: a delta cannot make the receiver hold a whole blob in memory.
func TestUnreadBytesAreBounded(t *testing.T) {
	t.Parallel()
	piece := make([]byte, minPieceSize)
	sum := sha256.Sum256(piece)
	v := pieceVerifier{size: 1 << 30, checksums: bytes.NewReader(bytes.Repeat(sum[:checksumLen], 32))}
	var err error
	for err == nil {
		_, err = v.Write(piece)
	}
	if !errors.Is(err, errMalformedDelta) {
		t.Errorf("after %d bytes: %v", len(v.ready), err)
	}
}

func FuzzJoinedBase(f *testing.F) {
	allowed := []Base{{Digest: digest.FromString("a")}, {Digest: digest.FromString("b")}}
	ranges := []delta.Range{{Start: 0, End: 7}, {Start: 900, End: 1 << 33}}
	f.Add(joinedBase{zeros: 5, parts: []basePart{{allowed[1], ranges}, {allowed[0], ranges}}}.marshal())
	f.Add(joinedBase{zeros: 0, parts: []basePart{{allowed[0], ranges}, {allowed[0], ranges}}}.marshal())
	f.Add(joinedBase{zeros: 0, parts: []basePart{{Base{Digest: digest.FromString("withheld")}, ranges}}}.marshal())
	f.Add(joinedBase{zeros: 1 << 40, parts: []basePart{{allowed[0], ranges}}}.marshal())
	f.Add([]byte{0})
	f.Fuzz(func(t *testing.T, record []byte) {
		base, err := parseJoinedBase(record, allowed)
		if err != nil {
			return
		}
		if base.zeros > delta.FrameSize || len(base.parts) == 0 || (len(base.parts) > 1 && base.parts[0].Digest == base.parts[1].Digest) {
			t.Fatalf("accepted %v", base)
		}
		for _, part := range base.parts {
			end := int64(0)
			for _, r := range part.ranges {
				if r.Start < end || r.End <= r.Start {
					t.Fatalf("accepted the ranges %v", part.ranges)
				}
				end = r.End
			}
			if end == 0 || !slices.Contains(allowed, part.Base) {
				t.Fatalf("accepted %v", part)
			}
		}
	})
}
