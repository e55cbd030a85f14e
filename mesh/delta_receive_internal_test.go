package mesh

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"io/fs"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// sources is the texts of two versions of a layer: the source code of this module, and the
// same with a word changed in most files.
func sources(t testing.TB) (old, renewed []byte) {
	tree := os.DirFS("..")
	err := fs.WalkDir(tree, ".", func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() || !strings.HasSuffix(path, ".go") {
			return err
		}
		b, err := fs.ReadFile(tree, path)
		old = append(old, b...)
		renewed = append(renewed, bytes.Replace(b, []byte("import"), []byte("import // new"), 1)...)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return old, renewed
}

// sealed makes a layer of a text and packs it as a delta from a base.
func sealed(t testing.TB, level int, base, text []byte) (layer, records []byte) {
	var z, out bytes.Buffer
	w, _ := gzip.NewWriterLevel(&z, level) // the level is valid
	_, err := w.Write(text)
	if err = errors.Join(err, w.Close()); err != nil {
		t.Fatal(err)
	}
	layer = z.Bytes()
	recipe, err := recode.Recognise(bytes.NewReader(layer), int64(len(layer)))
	if err == nil {
		err = (&recordWriter{w: &out}).writeRecord(recRecipe, []byte(recipe.String()))
	}
	if err == nil {
		err = encodeRecords(&costGate{to: &out, ctx: t.Context(), scratch: memoryScratch, blobSize: int64(len(layer))}, bytes.NewReader(layer), int64(len(layer)), recipe, delta.NewIndex(base))
	}
	if err != nil {
		t.Fatal(err)
	}
	return layer, out.Bytes()
}

// unpack makes a layer of the records.
func unpack(records, base []byte, size int64) ([]byte, error) {
	u := newRecordReader(bytes.NewReader(records))
	word, err := u.readRecipe()
	if err != nil {
		return nil, err
	}
	recipe, err := recode.ParseRecipe(word)
	if err != nil {
		return nil, err
	}
	out := pieceVerifier{size: size, checksums: u.streamOf(recChecksums)}
	w := recipe.NewWriter(&out, u.streamOf(recLayout))
	_, err = io.Copy(w, delta.NewReader(bytes.NewReader(base), int64(len(base)), u.streamOf(recDelta)))
	return out.ready, errors.Join(err, w.Close())
}

// TestPackedLayer: what is packed comes back, and what is not as it was sent gives no
// wrong byte.
func TestPackedLayer(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	t.Parallel()
	base, text := sources(t)
	layer, records := sealed(t, gzip.BestSpeed, base, text) // each round compresses the text again
	got, err := unpack(records, base, int64(len(layer)))
	if err != nil || !bytes.Equal(got, layer) {
		t.Fatalf("%d bytes of %d came back, %v", len(got), len(layer), err)
	}
	for i := range 20 {
		bad := bytes.Clone(records)
		bad[len(bad)*i/20]++
		if got, err := unpack(bad, base, int64(len(layer))); !bytes.HasPrefix(layer, got) || (err == nil && len(got) < len(layer)) {
			t.Errorf("byte %d changed: %d bytes, of which some are wrong, %v", len(bad)*i/20, len(got), err)
		}
	}
}

// BenchmarkRebuild says how many bytes a second of a layer are made from a delta: on links
// that carry half of that, deltas do not pay.
func BenchmarkRebuild(b *testing.B) {
	base, text := sources(b)
	layer, records := sealed(b, gzip.DefaultCompression, base, text)
	b.SetBytes(int64(len(layer)))
	for b.Loop() {
		if _, err := unpack(records, base, int64(len(layer))); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64(len(records))/float64(len(layer)), "sent/layer")
}

// late is a line that has nothing for a while, and then all at once.
type late struct {
	sameZoneBody
	after time.Duration
}

func (l late) Read(p []byte) (int, error) {
	time.Sleep(l.after)
	return l.sameZoneBody.Read(p)
}

// TestComputingAtOnce: where this node and the sender compute at the same time, that time
// counts once, and what came meanwhile says nothing of the link.
func TestComputingAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := receiver(t, 0)
		const beats = 20
		var records bytes.Buffer
		p := &recordWriter{w: &records}
		for range beats {
			if err := p.writeRecord(recKeepAlive, nil); err != nil {
				t.Fatal(err)
			}
		}
		if err := p.writeRecord(recRecipe, make([]byte, 60<<10)); err != nil {
			t.Fatal(err)
		}
		for _, row := range []struct {
			name         string
			busy, silent time.Duration // of this node, and then of the sender
			want         time.Duration
		}{
			{"both", beats * deltaKeepAliveInterval, 0, beats * deltaKeepAliveInterval},
			{"only the sender", 0, deltaKeepAliveInterval, deltaKeepAliveInterval},
		} {
			line := b.limitResponseBody(t.Context(), io.NopCloser(bytes.NewReader(records.Bytes())), "far", -1, always(CausePull), func() {})
			line.(*crossZoneBody).isDelta = true
			r := &rebuildReader{dl: &download{b: b}, node: "far", size: 1 << 20, computeStart: time.Now()}
			r.body = late{sameZoneBody{line}, row.silent}
			r.inbox = newDeltaInbox(r.body, &r.dl.delta.partial, false)
			r.dl.startReceiving(t.Context(), r.inbox, r.node, deltaResponse{}, 0)
			r.records = newRecordReader(timedInboxReader{r})
			time.Sleep(row.busy)
			if _, err := r.records.readRecipe(); err != nil || r.computeTime != row.want {
				t.Errorf("%s: %v of computing, %v", row.name, r.computeTime, err)
			}
			if best, _ := b.linkLimits.forZone("b").speed.peakRate(time.Now()); best != 0 {
				t.Errorf("%s: the link is said to carry %d bytes a second", row.name, best)
			}
			if err := line.Close(); err != nil {
				t.Error(err)
			}
		}
		b.Close()
	})
}

// TestWorthBelow: a node that was too slow for a delta takes them over slower links only, until it
// has applied one quickly or an hour has passed.
func TestWorthBelow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRebuildPool()
		want := func(when string, rate int64) {
			t.Helper()
			if got := r.breakEvenLinkRate(compressedBlob); got != rate {
				t.Errorf("%s deltas pay below %d bytes a second", when, got)
			}
		}
		want("at first", fastLinkRate)
		r.recordTooSlow(compressedBlob, deltaFormat2Fast, fastLinkRateWhenBusy/2)
		want("too late for a thin link", fastLinkRate)
		r.recordTooSlow(compressedBlob, deltaFormat2Fast, 2*fastLinkRateWhenBusy)
		want("too late for a quick link", fastLinkRateWhenBusy)
		time.Sleep(speedTTL)
		want("an hour later", fastLinkRate)
		r.recordTooSlow(compressedBlob, deltaFormat2Fast, 2*fastLinkRateWhenBusy)
		r.recordSpeed(compressedBlob, deltaFormat2Fast, 4*fastLinkRate, time.Second)
		want("after a quick one", fastLinkRate)
		r.recordSpeed(compressedBlob, deltaFormat2Fast, fastLinkRateWhenBusy, time.Second)
		want("after a slow one", fastLinkRateWhenBusy/2)
	})
}

// TestStandstill: a node that takes deltas on all links waits for an hour while the sender makes
// progress, and gives up a minute after that has ended.
func TestStandstill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := receiver(t, 0)
		b.alwaysDeltas = true
		for _, status := range []senderStatus{0, senderQueued} {
			r := &rebuildReader{dl: &download{b: b}, node: "far", size: 1 << 20, inbox: &deltaInbox{}, waits: true}
			if waited := waitForSender(r, status|senderAdvanced); waited < time.Hour {
				t.Errorf("gave up on a working sender after %v", waited)
			}
			if waited := waitForSender(r, status); waited < rebuildStallTimeout || waited > rebuildStallTimeout+2*deltaKeepAliveInterval {
				t.Errorf("gave up on a hung sender after %v", waited)
			}
		}
		b.Close()
	})
}

// TestSlowDecoderIsNoStandstill: a receiver keeps a delta for as long as its decoder takes new bytes.
func TestSlowDecoderIsNoStandstill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := receiver(t, 0)
		defer b.Close()
		const reads = 4
		inbox := &deltaInbox{unsaved: make([]byte, reads)}
		r := &rebuildReader{dl: &download{b: b}, node: "far", size: 1 << 20, inbox: inbox, waits: true, computeStart: time.Now()}
		for range reads {
			time.Sleep(rebuildStallTimeout / 2)
			if _, err := (timedInboxReader{r}).Read(make([]byte, 1)); err != nil {
				t.Fatal(err)
			}
		}
		if err := r.checkBudget(); err != nil {
			t.Error(err)
		}
	})
}

// TestQueueOnMeasuredLink: a node that wants the layer soon waits in a moving queue for as long as the
// link would need for the whole layer.
func TestQueueOnMeasuredLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := receiver(t, 0)
		b.linkLimits.forZone("b").speed.recordCapacity(100<<10, time.Now())
		r := &rebuildReader{dl: &download{b: b}, node: "far", size: 600 * 100 << 10, inbox: &deltaInbox{}}
		if waited := waitForSender(r, senderAdvanced|senderQueued); waited < 10*time.Minute || waited > 13*time.Minute {
			t.Errorf("waited %v for a layer that takes 10 minutes", waited)
		}
		b.Close()
	})
}

// TestWaitForFirstPiece measures when a node gives up on a layer that its link carries in 100 s.
func TestWaitForFirstPiece(t *testing.T) {
	for name, row := range map[string]struct {
		rate   int64
		format deltaFormat
		status senderStatus
		want   time.Duration // besides Patience.Delta
	}{
		"released sender":           {1 << 20, deltaFormat1, 0, 25 * time.Second},
		"hung sender":               {1 << 20, deltaFormat2Fast, 0, 50 * time.Second},
		"working sender":            {1 << 20, deltaFormat2Fast, senderAdvanced, 150 * time.Second},
		"working sender, fast link": {2 << 20, deltaFormat2Fast, senderAdvanced, 52 * time.Second},
		"working sender, slow link": {256 << 10, deltaFormat2, senderAdvanced, 200 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := receiver(t, 0)
			defer b.Close()
			b.linkLimits.forZone("b").speed.recordCapacity(row.rate, time.Now())
			r := &rebuildReader{dl: &download{b: b}, node: "far", size: 100 * row.rate, format: row.format, inbox: &deltaInbox{}}
			if got := waitForSender(r, row.status) - b.timeouts.Delta; got != row.want {
				t.Errorf("%s: gave up after %v, want %v", name, got, row.want)
			}
		})
	}
}

// waitForSender gives r keep-alives for an hour or until it gives up, and returns the time that they
// stand for.
func waitForSender(r *rebuildReader, status senderStatus) (waited time.Duration) {
	for ; waited < time.Hour; waited += deltaKeepAliveInterval {
		r.waitTime = deltaKeepAliveInterval
		if r.onKeepAlive(status) != nil {
			break
		}
	}
	return waited
}
