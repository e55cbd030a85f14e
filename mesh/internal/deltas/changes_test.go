package deltas

import (
	"archive/zip"
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

type zipEntry struct {
	name    string
	content []byte
}

// newClasses returns n entries of text that compresses to about a third.
func newClasses(n, size int) (entries []zipEntry) {
	random := rand.New(rand.NewPCG(1, 0))
	for i := range n {
		var text []byte
		for len(text) < size {
			text = fmt.Appendf(text, "call method%d(%x);\n", random.IntN(50), random.Uint32())
		}
		entries = append(entries, zipEntry{fmt.Sprint("Class", i), text})
	}
	return entries
}

// editClasses returns entries with a change at the start of every step-th one.
func editClasses(entries []zipEntry, step int) []zipEntry {
	edited := slices.Clone(entries)
	for i := 0; i < len(edited); i += step {
		edited[i].content = append([]byte("A NEW LINE\n"), edited[i].content[100:]...)
	}
	return edited
}

func packZip(t testing.TB, method uint16, entries ...zipEntry) []byte {
	var b bytes.Buffer
	w := zip.NewWriter(&b)
	for _, entry := range entries {
		f, err := w.CreateHeader(&zip.FileHeader{Name: entry.name, Method: method})
		if err != nil {
			t.Fatal(err)
		}
		_, _ = f.Write(entry.content) // Close returns the error
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// roundTrip computes a delta in the given format, and checks that it yields blob. It returns the delta, and the size of its base.
func roundTrip(t *testing.T, format deltaFormat, base, blob []byte) (records []byte, baseSize int64) {
	t.Helper()
	s := newMemoryService(t, base, blob)
	records = askForDelta(t, s, base, blob, format.String()).Body.Bytes()
	rebuilt, err := s.openDeltaRecords(t.Context(), bytes.NewReader(records), int64(len(blob)), []Base{{digest.FromBytes(base), s.self.ID}})
	if err != nil {
		t.Fatalf("%s: %v", format, err)
	}
	defer rebuilt.Close()
	got, err := io.ReadAll(rebuilt)
	if err != nil {
		t.Fatalf("%s: %v", format, err)
	}
	if !bytes.Equal(got, blob) {
		t.Fatalf("%s: the delta yields other bytes", format)
	}
	return records, rebuilt.base.Size()
}

// TestOnlyChangedEntriesAreOpened compares with deltaFormat2, which opens all. An opened entry makes the base larger.
func TestOnlyChangedEntriesAreOpened(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	jar := func(entries ...zipEntry) []byte { return packZip(t, zip.Deflate, entries...) }
	wrap := func(method uint16, inner []byte) []byte { return packZip(t, method, zipEntry{"lib.jar", inner}) }
	classes := newClasses(60, 5000)
	edited := editClasses(classes, 20)
	reversed := slices.Clone(edited)
	slices.Reverse(reversed)
	old := jar(classes...)
	huge := newClasses(1, 1_000_000)[0].content
	gzipped := func(content []byte) []byte {
		b := bytes.NewBufferString("header")
		z := gzip.NewWriter(b)
		_, _ = z.Write(content) // it writes to memory
		_ = z.Close()
		return b.Bytes()
	}
	for name, row := range map[string]struct {
		base, blob []byte
		opensFew   bool
	}{
		"a few changed":                  {old, jar(edited...), true},
		"in another order":               {old, jar(reversed...), true},
		"two entries from one":           {old, jar(append(slices.Clone(edited), zipEntry{"Copy", edited[0].content[9:]})...), true},
		"one name twice":                 {old, jar(append(slices.Clone(classes), edited[0])...), true},
		"a stored jar in a jar":          {wrap(zip.Store, old), wrap(zip.Store, jar(edited...)), true},
		"without its directory":          {old, jar(edited...)[:len(old)*9/10], true},
		"a deflated jar in a jar":        {wrap(zip.Deflate, old), wrap(zip.Deflate, jar(edited...)), false},
		"a jar in a gzip file":           {gzipped(old), gzipped(jar(edited...)), false},
		"all changed":                    {old, jar(editClasses(classes, 1)...), false},
		"the new version beside the old": {old, slices.Concat(old, jar(editClasses(classes, 1)...)), false},
		"no longer compressed":           {old, packZip(t, zip.Store, edited...), false},
		"unpacked beside its archive":    {old, slices.Concat(old, packZip(t, zip.Store, classes...)), false},
		"a part of one huge entry":       {jar(zipEntry{"huge", huge}), huge[600_000:630_000], false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				all, allOpened := roundTrip(t, deltaFormat2, row.base, row.blob)
				few, fewOpened := roundTrip(t, deltaFormat3, row.base, row.blob)
				const listSize = 32
				if len(few) > len(all)*105/100+listSize {
					t.Errorf("the delta has %d bytes, want about the %d with all entries open", len(few), len(all))
				}
				closed := int64(len(row.base))
				if row.opensFew && fewOpened-closed > (allOpened-closed)/3 {
					t.Errorf("the base grows from %d to %d bytes, and with all entries open to %d", closed, fewOpened, allOpened)
				}
			})
		})
	}
}

// A delta resumes at another sender only if that computes the same bytes.
func TestDeltaDoesNotDependOnCores(t *testing.T) {
	classes := newClasses(40, 10_000)
	base := packZip(t, zip.Deflate, classes...)
	blob := packZip(t, zip.Deflate, editClasses(classes, 7)...)
	synctest.Test(t, func(t *testing.T) {
		defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
		alone, _ := roundTrip(t, deltaFormat3, base, blob)
		runtime.GOMAXPROCS(4)
		if overlapped, _ := roundTrip(t, deltaFormat3, base, blob); !bytes.Equal(alone, overlapped) {
			t.Error("the deltas differ")
		}
	})
}

func TestSpansFitOneRecord(t *testing.T) {
	var base, target []recode.Stream
	for i := range int64(5 * maxOpenedSpans) {
		stream := recode.Stream{Span: recode.Span{Start: i << 20, End: i<<20 + i*10}, LastHeader: i << 20, Content: uint32(i)}
		base = append(base, stream)
		stream.Content += uint32(i%2) << 20
		target = append(target, stream)
	}
	opened := chooseSpans(base, target, nil)
	record := opened.marshal()
	parsed, err := parseOpenedSpans(record)
	if err != nil {
		t.Fatal(err)
	}
	if len(record) > maxRecordSize || !slices.Equal(parsed.base, opened.target) {
		t.Errorf("%d bytes for %d spans of the base, want the %d of the target", len(record), len(parsed.base), len(opened.target))
	}
}

// FuzzDeltaReader rebuilds a blob from any records. That must end, and yield only bytes whose checksums match.
func FuzzDeltaReader(f *testing.F) {
	classes := newClasses(3, 300)
	base := packZip(f, zip.Deflate, classes...)
	blob := packZip(f, zip.Deflate, editClasses(classes, 3)...)
	size := int64(len(blob))
	from := Base{digest.FromBytes(base), "here"}
	isSeed := map[string]bool{}
	for _, codec := range []delta.Codec{delta.Patches, delta.QuickPatches} {
		first := []recode.Span{{End: 1}}
		plan := deltaPlan{recipe: recode.Recipe{Family: recode.Plain, Expand: recode.ExpandAll}}
		plan.base = joinedBase{parts: []basePart{{from, []delta.Range{{End: int64(len(base))}}}}, opened: &openedSpans{codec, first, first}}
		var expanded, records bytes.Buffer
		_ = recode.ExpandSpans(&expanded, bytes.NewReader(base), first) // all three write to memory
		_ = (&recordWriter{w: &records}).writeRecord(recRecipe, []byte(plan.recipe.String()))
		_ = plan.base.writeRecords(&records)
		gate := &costGate{to: &records, ctx: f.Context(), scratch: memoryScratch, blobSize: size}
		if err := encodeRecords(gate, plan.newSplitFunc(bytes.NewReader(blob)), size, plan, newIndex(expanded.Bytes())); err != nil {
			f.Fatal(err)
		}
		f.Add(records.Bytes())
		isSeed[records.String()] = true
	}
	s := newMemoryService(f, base)
	f.Fuzz(func(t *testing.T, records []byte) {
		var got []byte
		rebuilt, err := s.openDeltaRecords(t.Context(), bytes.NewReader(records), size, []Base{from})
		if err == nil {
			defer rebuilt.Close()
			got, err = io.ReadAll(rebuilt)
		}
		mustBeWhole := err == nil || len(got) > 0 || isSeed[string(records)]
		if mustBeWhole && !bytes.Equal(got, blob) {
			t.Errorf("%d bytes that are not the blob: %v", len(got), err)
		}
	})
}
