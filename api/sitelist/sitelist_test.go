package sitelist

import (
	"bytes"
	"encoding/json"
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// listOf returns a whole list with one image for each TAG=CONTENT.
func listOf(entries ...string) List {
	l := List{Format: Format, Centre: "mesh/1", Images: []Image{}}
	for _, entry := range entries {
		tag, content, _ := strings.Cut(entry, "=")
		l.Images = append(l.Images, Image{Repo: "pos/till", Tag: tag, Digest: digest.FromString(content)})
	}
	l.Hash = l.ComputeHash()
	return l
}

func encode(v any) []byte {
	encoded, _ := json.Marshal(v)
	return encoded
}

func TestDiffAndPatch(t *testing.T) {
	base, next := listOf("a=1", "b=1", "c=1"), listOf("b=1", "c=2", "d=1")
	diff, err := Decode(bytes.NewReader(encode(Diff(base, next))))
	if err != nil || len(diff.Images) != 2 || len(diff.Removed) != 1 {
		t.Fatalf("%+v, %v", diff, err)
	}
	if got, err := Patch(base, diff); err != nil || !reflect.DeepEqual(got, next) {
		t.Errorf("%+v, %v", got, err)
	}
	damaged := listOf("a=1", "b=9", "c=1")
	damaged.Hash = base.Hash
	for _, wrong := range []List{next, damaged} {
		if _, err := Patch(wrong, diff); !errors.Is(err, ErrWrongBase) {
			t.Errorf("patching %+v: %v", wrong, err)
		}
	}
}

func TestManifestsOfADifferenceAreVerifiedAndNotKept(t *testing.T) {
	body := `{"schemaVersion":2,"manifests":[],"annotations":{"a":"<ü>"}}`
	base, next := listOf("a=1"), listOf("a="+body)
	sent := Diff(base, next)
	sent.Manifests = []Manifest{{Repo: "pos/till", MediaType: oci.TypeIndex, Body: body}}
	diff, err := Decode(bytes.NewReader(encode(sent)))
	if err != nil {
		t.Fatal(err)
	}
	if parsed, got, err := diff.FindManifest("pos/till", next.Images[0].Digest); string(got) != body || parsed.MediaType != oci.TypeIndex {
		t.Errorf("%q, %v", got, err)
	}
	for d, repo := range map[digest.Digest]string{next.Images[0].Digest: "pos/menu", base.Images[0].Digest: "pos/till", "md5:0": "pos/till"} {
		if _, _, err := diff.FindManifest(repo, d); err == nil {
			t.Errorf("found %s@%s", repo, d)
		}
	}
	if got, err := Patch(base, diff); !reflect.DeepEqual(got, next) {
		t.Errorf("%+v, %v", got, err)
	}
}

func TestDecodeRefusesInvalidLists(t *testing.T) {
	valid := string(encode(listOf("a=1", "b=1")))
	if _, err := Decode(strings.NewReader(`{"newer":true,` + valid[1:])); err != nil {
		t.Errorf("an unknown field: %v", err)
	}
	for want, text := range map[string]string{
		"not valid JSON":     valid[:40],
		"format 2":           strings.Replace(valid, `"format":1`, `"format":2`, 1),
		"match its hash":     strings.Replace(valid, `"tag":"b"`, `"tag":"c"`, 1),
		"listed twice":       strings.Replace(valid, `"tag":"b"`, `"tag":"a"`, 1),
		"invalid repository": strings.Replace(valid, "pos/till", "../till", 1),
		"but no base":        `{"manifests":[{}],` + valid[1:],
		"17 manifests":       `{"format":1,"manifests":[{}` + strings.Repeat(",{}", MaxManifests) + "]}",
		"more than the":      `{"format":1,"images":[{}` + strings.Repeat(",{}", MaxImages) + "]}",
	} {
		if _, err := Decode(strings.NewReader(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestDecodeRefusesALargeList(t *testing.T) {
	if _, err := Decode(bytes.NewReader(make([]byte, MaxListBytes+1))); err == nil || !strings.Contains(err.Error(), "larger than 16 MiB") {
		t.Errorf("got %v", err)
	}
}

func FuzzDecode(f *testing.F) {
	base := listOf("a=1", "b=1")
	f.Add(encode(base))
	f.Add(encode(Diff(base, listOf("b=2"))))
	f.Fuzz(func(t *testing.T, data []byte) {
		received, err := Decode(bytes.NewReader(data))
		if err != nil {
			return
		}
		if whole, err := Patch(base, received); err == nil && whole.Hash != whole.ComputeHash() {
			t.Errorf("accepted %+v", whole)
		}
	})
}

func TestTrimmedReportFitsAndCountsWhatItDropped(t *testing.T) {
	report := Report{Instance: "i", Message: "two\nlines\x1b" + strings.Repeat("é", 500)}
	for range 1000 {
		report.Incomplete = append(report.Incomplete, IncompleteImage{Repo: "pos/till", Tag: "v1", Digest: digest.FromString("1")})
	}
	got := report.Trim()
	if len(encode(got)) > MaxReportBytes || got.IncompleteCount != 1000 || len(got.Incomplete) == 0 || !strings.HasPrefix(got.Message, "two lines é") || got.Check() != nil {
		t.Errorf("%d bytes, %d of %d images, %q", len(encode(got)), len(got.Incomplete), got.IncompleteCount, got.Message)
	}
}

func TestWindowFollowsTheWallClock(t *testing.T) {
	berlin, err := Settings{TimeZone: "Europe/Berlin"}.Location()
	window, windowErr := ParseWindow("22:00-06:00")
	if err != nil || windowErr != nil {
		t.Fatal(err, windowErr)
	}
	for utc, want := range map[string]bool{"2026-03-28T20:59:00Z": false, "2026-03-28T21:00:00Z": true, "2026-03-29T03:59:00Z": true, "2026-03-29T04:00:00Z": false} {
		if at, _ := time.Parse(time.RFC3339, utc); window.Contains(at.In(berlin)) != want {
			t.Errorf("at %s, in the night in which summer time begins: want %t", utc, want)
		}
	}
}

func TestFindToken(t *testing.T) {
	token := NewToken()
	for _, text := range []string{token, "\n  " + token + " \n\n", `"` + token + `"`, `{"token":"` + token + `"}`, "# shop-7\nTOKEN=" + token + "\n"} {
		if found, err := FindToken(text); found != token || err != nil {
			t.Errorf("in %q: %q, %v", text, found, err)
		}
	}
	for text, isRefused := range map[string]bool{" \n": false, "flotilla: no such site": true, token + "\n" + NewToken(): true} {
		if found, err := FindToken(text); found != "" || (err != nil) != isRefused {
			t.Errorf("in %q: %q, %v", text, found, err)
		}
	}
}
