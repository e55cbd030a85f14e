package scanresult

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	"pgregory.net/rapid"
)

const validText = `{"version":1,"findings":1,"images":1,"newer":true}
GHSA-1	CVE-1 CVE-2	high	musl	1.0	1.1	a title	source	0.9	a newer column
{"digest":"sha256:44136fa355b3678a1146ad16f7e8649e94fb4fc21fe77e8310c060f61caaff8a",` +
	`"repositories":["app"],"scannedAt":"2026-01-02T03:04:05Z","findings":"AA=="}
`

func compress(text string) []byte {
	var b bytes.Buffer
	w, _ := gzip.NewWriterLevel(&b, gzip.BestSpeed)
	w.Write([]byte(text))
	w.Close()
	return b.Bytes()
}

func TestDecodeReadsVersion1(t *testing.T) {
	result, err := Decode(bytes.NewReader(compress(validText)))
	if err != nil {
		t.Fatal(err)
	}
	image := result.Images[digest.FromString("{}")]
	want := Finding{"GHSA-1", []string{"CVE-1", "CVE-2"}, "high", "musl", "1.0", "1.1", "a title", "source", "0.9"}
	if image.State() != Scanned || !reflect.DeepEqual(result.Findings[image.Findings[0]], want) {
		t.Errorf("got %+v", result)
	}
}

func TestDecodeReadsFindingsWithoutSources(t *testing.T) {
	result, err := Decode(bytes.NewReader(compress(strings.Replace(validText, "\tsource\t0.9\ta newer column", "", 1))))
	if err != nil || result.Findings[0].Title != "a title" || result.Findings[0].Source != "" {
		t.Errorf("got %+v, %v", result, err)
	}
}

func TestDecodeRefusesDamage(t *testing.T) {
	for _, row := range []struct{ old, new, want string }{
		{`"version":1`, `"version":2`, "needs a newer flotilla"},
		{`"findings":1`, `"findings":-1`, "invalid header"},
		{`"findings":1`, `"findings":500001`, "the limits are"},
		{`"findings":1`, `"findings":2`, "too few columns"},
		{`"images":1`, `"images":2`, "line 4"},
		{`"images":1`, `"images":0`, "data follows"},
		{"high", "severe", "severity"},
		{"a title", "\x1b[2J", "control characters"},
		{"musl", "\u202e", "control characters"},
		{"musl", strings.Repeat("m", maxTextSize+1), "more than 256 bytes"},
		{"musl", strings.Repeat("m", maxLineSize), "is too long: the limit is 1 MiB"},
		{"sha256:4", "sha256:", "invalid digest"},
		{`"app"`, `"../app"`, "invalid repository"},
		{"scannedAt", "attemptedAt", "time of the scan"},
		{"AA==", "AQ==", "out of range"},
		{"AA==", "AAA=", "out of order"},
		{"AA==", "gA==", "invalid indexes"},
	} {
		_, err := Decode(bytes.NewReader(compress(strings.Replace(validText, row.old, row.new, 1))))
		if !strings.Contains(fmt.Sprint(err), row.want) {
			t.Errorf("with %.40q: got %v, want %s", row.new, err, row.want)
		}
	}
	whole := compress(validText)
	for size := range whole {
		if _, err := Decode(bytes.NewReader(whole[:size])); err == nil {
			t.Errorf("accepted %d of %d bytes", size, len(whole))
		}
	}
}

func TestDecodeLimitsDecompression(t *testing.T) {
	line := compress("CVE-1\t\tlow\t\t\t\t\t\t\t" + strings.Repeat("x", maxLineSize/2) + "\n")
	bomb := append(compress(`{"version":1,"findings":1000}`+"\n"), bytes.Repeat(line, 1000)...)
	if _, err := Decode(bytes.NewReader(bomb)); !strings.Contains(fmt.Sprint(err), "larger than") {
		t.Errorf("got %v", err)
	}
}

// drawResult draws from few values, so that results share images and times.
func drawResult(t *rapid.T) *Result {
	pick := func(texts ...string) string { return rapid.SampledFrom(texts).Draw(t, "text") }
	result := &Result{Images: map[digest.Digest]Image{}}
	for range 3 {
		text := pick("", "a", "a\tb\n\xff", strings.Repeat("é", 200))
		f := Finding{ID: pick("A", "B"), Aliases: []string{text, "B"}, Severity: pick("LOW", "?"), Title: text, Source: pick("", text), SourceVersion: pick("", "1")}
		result.Findings = append(result.Findings, f)
		image := Image{Repositories: []string{pick("a", "b")}, AttemptedAt: time.Unix(rapid.Int64Range(1, 2).Draw(t, "time"), 0)}
		image.Error = pick("", "", "one", "\x1b")
		if image.Error == "" {
			image.ScannedAt = image.AttemptedAt
			image.IsEmpty = rapid.Bool().Draw(t, "empty")
			image.Gap = pick("", "end-of-life")
			image.Revision = rapid.IntRange(0, Revision).Draw(t, "revision")
			image.Findings = rapid.SliceOfN(rapid.Uint32Range(0, 2), 0, 3).Draw(t, "findings")
		}
		result.Images[digest.FromString(pick("a", "b"))] = image
	}
	return result
}

func TestMergeLaws(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		a, b, c := drawResult(t), drawResult(t), drawResult(t)
		want := Merge(a, b, c)
		encoded, err := Encode(want)
		if err != nil {
			t.Fatal(err)
		}
		decoded, _ := Decode(bytes.NewReader(encoded))
		for law, got := range map[string]*Result{
			"commutative": Merge(c, b, a), "associative": Merge(a, Merge(b, c)), "idempotent": Merge(want, a, want), "round trip": decoded,
		} {
			if !reflect.DeepEqual(got, want) {
				t.Fatalf("%s: got %+v, want %+v", law, got, want)
			}
		}
	})
}

func TestMergeKeepsFindingsUntilNextSuccess(t *testing.T) {
	d := digest.FromString("{}")
	first, _ := Decode(bytes.NewReader(compress(validText)))
	at := first.Images[d].ScannedAt
	failed := Merge(first, &Result{Images: map[digest.Digest]Image{d: {AttemptedAt: at.Add(1), Error: "blocked"}}})
	if image := failed.Images[d]; image.State() != Failed || len(image.Findings) != 1 || !image.ScannedAt.Equal(at) {
		t.Errorf("after a failure: %+v", image)
	}
	fixed := Merge(failed, &Result{Images: map[digest.Digest]Image{d: {AttemptedAt: at.Add(2), ScannedAt: at.Add(2)}}})
	if fixed.Images[d].State() != Scanned || len(fixed.Findings) != 0 {
		t.Errorf("after a success: %+v", fixed)
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(validText)
	f.Fuzz(func(t *testing.T, text string) {
		result, err := Decode(bytes.NewReader(compress(text)))
		if err != nil {
			return
		}
		if merged := Merge(result); !reflect.DeepEqual(merged, Merge(merged, result)) {
			t.Errorf("a repeated merge changes %+v", merged)
		}
	})
}

// BenchmarkDecode reads 3,000 images with 300 findings each, of 60,000 distinct ones.
func BenchmarkDecode(b *testing.B) {
	result := &Result{Images: map[digest.Digest]Image{}}
	for n := range 60_000 {
		id := fmt.Sprint("CVE-2099-", n/3)
		f := Finding{id, nil, "high", fmt.Sprint("lib", n%900), fmt.Sprint("1.", n%70), "2.0", digest.FromString(id).String(), "", ""}
		result.Findings = append(result.Findings, f)
	}
	for n := range 3000 {
		image := Image{Repositories: []string{fmt.Sprint("team/app", n)}, ScannedAt: time.Now(), Scanner: "trivy 0.70.0", OS: "debian 12"}
		for _, index := range rand.Perm(len(result.Findings))[:300] {
			image.Findings = append(image.Findings, uint32(index))
		}
		result.Images[digest.FromString(fmt.Sprint(n))] = image
	}
	encoded, err := Encode(result)
	if err != nil {
		b.Fatal(err)
	}
	b.ReportAllocs()
	for b.Loop() {
		if _, err := Decode(bytes.NewReader(encoded)); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64(len(encoded)), "stored-bytes")
}
