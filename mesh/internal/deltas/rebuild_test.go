package deltas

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
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// readSourceVersions is the texts of two versions of a layer: source code of this module, and the
// same with a word changed in most files.
func readSourceVersions(t testing.TB) (old, renewed []byte) {
	tree := os.DirFS("../../..")
	err := fs.WalkDir(tree, ".", func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() || !strings.HasSuffix(path, ".go") {
			return err
		}
		if len(old) > delta.FrameSize+minPieceSize/2 { // enough for two frames and two pieces
			return fs.SkipAll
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

// encodeLayer makes a layer of a text and packs it as a delta from a base.
func encodeLayer(t testing.TB, level int, base, text []byte) (layer, records []byte) {
	var z, out bytes.Buffer
	w, _ := gzip.NewWriterLevel(&z, level) // the level is valid
	_, err := w.Write(text)
	if err = errors.Join(err, w.Close()); err != nil {
		t.Fatal(err)
	}
	layer = z.Bytes()
	recipe, err := recode.RecogniseExpanded(bytes.NewReader(layer), int64(len(layer)), recode.ExpandNone)
	if err == nil {
		err = (&recordWriter{w: &out}).writeRecord(recRecipe, []byte(recipe.String()))
	}
	if err == nil {
		err = encodeRecords(&costGate{to: &out, ctx: t.Context(), scratch: memoryScratch, blobSize: int64(len(layer))}, deltaPlan{recipe: recipe}.newSplitFunc(bytes.NewReader(layer)), int64(len(layer)), deltaPlan{recipe: recipe}, newIndex(base))
	}
	if err != nil {
		t.Fatal(err)
	}
	return layer, out.Bytes()
}

// decodeLayer makes a layer of the records.
func decodeLayer(records, base []byte, size int64) ([]byte, error) {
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
	_, err = io.Copy(w, newFrameReader(bytes.NewReader(base), int64(len(base)), u.streamOf(recDelta)))
	return out.ready, errors.Join(err, w.Close())
}

// TestPackedLayer: what is packed comes back, and what is not as it was sent gives no
// wrong byte.
func TestPackedLayer(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	t.Parallel()
	base, text := readSourceVersions(t)
	layer, records := encodeLayer(t, gzip.BestSpeed, base, text) // each round compresses the text again
	got, err := decodeLayer(records, base, int64(len(layer)))
	if err != nil || !bytes.Equal(got, layer) {
		t.Fatalf("%d bytes of %d came back, %v", len(got), len(layer), err)
	}
	for i := range 20 {
		bad := bytes.Clone(records)
		bad[len(bad)*i/20]++
		if got, err := decodeLayer(bad, base, int64(len(layer))); !bytes.HasPrefix(layer, got) || (err == nil && len(got) < len(layer)) {
			t.Errorf("byte %d changed: %d bytes, of which some are wrong, %v", len(bad)*i/20, len(got), err)
		}
	}
}

// BenchmarkRebuild says how many bytes a second of a layer are made from a delta: on links
// that carry half of that, deltas do not pay.
func BenchmarkRebuild(b *testing.B) {
	base, text := readSourceVersions(b)
	layer, records := encodeLayer(b, gzip.DefaultCompression, base, text)
	b.SetBytes(int64(len(layer)))
	for b.Loop() {
		if _, err := decodeLayer(records, base, int64(len(layer))); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64(len(records))/float64(len(layer)), "sent/layer")
}

// delayedBody is a line that has nothing for a while, and then all at once.
type delayedBody struct {
	link.Body
	after time.Duration
}

func (l delayedBody) Read(p []byte) (int, error) {
	time.Sleep(l.after)
	return l.Body.Read(p)
}

// TestComputingAtOnce: where this node and the sender compute at the same time, that time
// counts once, and what came meanwhile says nothing of the link.
func TestComputingAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newLoneService(t)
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
			line := s.links.LimitResponseBody(t.Context(), io.NopCloser(bytes.NewReader(records.Bytes())), "far", -1, new(fakeDownload).CurrentCause, func() {})
			link.DescribeBody(line, true, false)
			r := &rebuildReader{rx: s.NewReceiver("", &fakeDownload{}), node: "far", size: 1 << 20, computeStart: time.Now()}
			r.body = delayedBody{line, row.silent}
			r.inbox = newDeltaInbox(r.body, &r.rx.partial, false)
			r.rx.startReceiving(t.Context(), r.inbox, r.node, Response{}, 0, r.size)
			r.records = newRecordReader(timedInboxReader{r})
			time.Sleep(row.busy)
			if _, err := r.records.readRecipe(); err != nil || r.computeTime != row.want {
				t.Errorf("%s: %v of computing, %v", row.name, r.computeTime, err)
			}
			if _, best := s.links.Classify("b", 1); best != 0 {
				t.Errorf("%s: the link is measured at %d bytes a second", row.name, best)
			}
			if err := line.Close(); err != nil {
				t.Error(err)
			}
		}
	})
}

// TestBreakEvenRate: a node that was too slow for a delta takes them over slower links only, until it
// has applied one quickly or an hour has passed.
func TestBreakEvenRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRebuildPool()
		want := func(when string, rate int64) {
			t.Helper()
			if got := r.breakEvenLinkRate(CompressedBlob); got != rate {
				t.Errorf("%s deltas pay below %d bytes a second", when, got)
			}
		}
		want("at first", link.FastRate)
		r.recordTooSlow(CompressedBlob, deltaFormat2Fast, link.FastRateWhenBusy/2)
		want("too late for a thin link", link.FastRate)
		r.recordTooSlow(CompressedBlob, deltaFormat2Fast, 2*link.FastRateWhenBusy)
		want("too late for a quick link", link.FastRateWhenBusy)
		time.Sleep(link.SpeedTTL)
		want("an hour later", link.FastRate)
		r.recordTooSlow(CompressedBlob, deltaFormat2Fast, 2*link.FastRateWhenBusy)
		r.recordSpeed(CompressedBlob, deltaFormat2Fast, 4*link.FastRate, time.Second)
		want("after a quick one", link.FastRate)
		r.recordSpeed(CompressedBlob, deltaFormat2Fast, link.FastRateWhenBusy, time.Second)
		want("after a slow one", link.FastRateWhenBusy/2)
	})
}

// TestStandstill: a node that takes deltas on all links waits for an hour while the sender makes
// progress, and gives up a minute after that has ended.
func TestStandstill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newLoneService(t)
		for _, status := range []senderStatus{0, senderQueued} {
			r := &rebuildReader{rx: s.NewReceiver("", &fakeDownload{}), node: "far", size: 1 << 20, inbox: &deltaInbox{}, waits: true}
			if waited := waitForSender(r, status|senderAdvanced); waited < time.Hour {
				t.Errorf("gave up on a working sender after %v", waited)
			}
			if waited := waitForSender(r, status); waited < rebuildStallTimeout || waited > rebuildStallTimeout+2*deltaKeepAliveInterval {
				t.Errorf("gave up on a hung sender after %v", waited)
			}
		}
	})
}

// TestSlowDecoderIsNoStandstill: a receiver keeps a delta for as long as its decoder takes new bytes.
func TestSlowDecoderIsNoStandstill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newLoneService(t)
		const reads = 4
		inbox := &deltaInbox{unsaved: make([]byte, reads)}
		r := &rebuildReader{rx: s.NewReceiver("", &fakeDownload{}), node: "far", size: 1 << 20, inbox: inbox, waits: true, computeStart: time.Now()}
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
		s := newLoneService(t)
		s.links.Speed("b").RecordCapacity(100<<10, time.Now())
		r := &rebuildReader{rx: s.NewReceiver("", &fakeDownload{}), node: "far", size: 600 * 100 << 10, inbox: &deltaInbox{}}
		r.format = deltaFormat2Fast // its budget for the first pieces adds five minutes
		if waited := waitForSender(r, senderAdvanced|senderQueued); waited < 15*time.Minute || waited > 16*time.Minute {
			t.Errorf("waited %v for a layer that takes 10 minutes", waited)
		}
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
		"hung sender":               {1 << 20, deltaFormat2Fast, 0, 50 * time.Second},
		"working sender":            {1 << 20, deltaFormat2Fast, senderAdvanced, 150 * time.Second},
		"working sender, fast link": {2 << 20, deltaFormat2Fast, senderAdvanced, 52 * time.Second},
		"working sender, slow link": {256 << 10, deltaFormat2, senderAdvanced, 200 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newLoneService(t)
			s.links.Speed("b").RecordCapacity(row.rate, time.Now())
			r := &rebuildReader{rx: s.NewReceiver("", &fakeDownload{}), node: "far", size: 100 * row.rate, format: row.format, inbox: &deltaInbox{}}
			if got := waitForSender(r, row.status) - s.self.Timeouts.Delta; got != row.want {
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

// FuzzRecordReader: whatever comes over a link, no more of it is kept than there may be.
func FuzzRecordReader(f *testing.F) {
	f.Add([]byte{recRecipe, 0, 0, 1, 'x', recKeepAlive, 0, 0, 0, recDelta, 0, 0, 2, 1, 2, recEnd, 0, 0, 0})
	f.Add([]byte{recLayout, 0, 0, 9, 1})
	f.Add([]byte{recEnd, 0, 0, 4, 'b', 'u', 's', 'y'})
	f.Add([]byte{recKinds, 255, 255, 255})
	f.Fuzz(func(t *testing.T, b []byte) {
		u := newRecordReader(bytes.NewReader(b))
		for _, kind := range []byte{recDelta, recChecksums, recLayout} {
			_, _ = io.Copy(io.Discard, u.streamOf(kind))
		}
		for kind := range u.queues {
			if n := u.queues[kind].Len(); n > maxBufferedPerKind+maxRecordSize {
				t.Errorf("%d bytes of kind %d are kept", n, kind)
			}
		}
	})
}

// TestClientEndsPatience: a background delta may take any time. Its budget begins when a client starts to wait.
func TestClientEndsPatience(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const megabit = 125_000 // bytes
		const rate = 50 * megabit
		s := newLoneService(t)
		s.links.Speed("b").RecordCapacity(rate, time.Now())
		download := &fakeDownload{isInBackground: true}
		r := &rebuildReader{rx: s.NewReceiver("", download), node: "far", size: 20 * rate, format: deltaFormat2, inbox: &deltaInbox{}, waits: true, beganInBackground: true}
		if waited := waitForSender(r, senderAdvanced); waited < time.Hour {
			t.Fatalf("gave up after %v without a client", waited)
		}
		r.computeStart = time.Now().Add(-time.Hour)
		if _, err := (baseObserver{r}).Write(nil); err != nil {
			t.Fatalf("gave up on the base without a client: %v", err)
		}
		download.isInBackground = false
		if waited := waitForSender(r, senderAdvanced); waited < 20*time.Second || waited > 25*time.Second {
			t.Errorf("the client waited %v for a layer that takes 20 s", waited)
		}
		if _, err := (baseObserver{r}).Write(nil); err == nil {
			t.Error("the base is still being decompressed")
		}
		if s.rebuilds.needsFastFormat(megabit) {
			t.Error("the abandoned delta counts against those of clients")
		}
	})
}
