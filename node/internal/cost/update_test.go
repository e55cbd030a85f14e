package cost

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// download counts a blob of 100,000 bytes for the image REPO:VERSION.
func (r *record) download(name string, bytes int64, result string) {
	repo, _, _ := strings.Cut(name, ":")
	image := sitelist.Image{Repo: repo, Tag: "stable", Digest: digest.FromString(name)}
	blob := digest.FromString(fmt.Sprint(name, bytes))
	r.addTransfer(blob, pendingBlob{transfer: transfer{bytes, result}, Image: image, Size: 100_000}, time.Now())
	r.finishBlob(blob)
}

func TestWhichUpdateABlobCountsFor(t *testing.T) {
	var r record
	for _, step := range []struct {
		what      string
		images    []string // each takes 10 bytes
		wantBytes int64
		wantNames string // an earlier image is in brackets
	}{
		{"a release", []string{"till:1", "pay:1"}, 20, "pay=10 till=10"},
		{"a late signature", []string{"till:1"}, 30, "till=20 pay=10"},
		{"a release of one image", []string{"pay:2"}, 10, "pay=10 (till=20)"},
		{"a repair of an earlier image", []string{"till:1"}, 10, "pay=10 (till=30)"},
		{"two versions at once", []string{"till:2", "till:3"}, 20, "till=10 till=10 (pay=10)"},
	} {
		for _, name := range step.images {
			r.download(name, 10, "made")
		}
		r.finishUpdate("list")
		var names []string
		for _, image := range r.Trim().Images {
			name := fmt.Sprint(image.Repo, "=", image.Bytes)
			if image.IsEarlier {
				name = "(" + name + ")"
			}
			names = append(names, name)
		}
		if got := strings.Join(names, " "); r.Bytes != step.wantBytes || got != step.wantNames {
			t.Errorf("%s: %d bytes, %s", step.what, r.Bytes, got)
		}
	}
}

func TestPartsOfASecondPollerJoinTheUpdateOfTheirList(t *testing.T) {
	var r record
	count := func(list, name string, bytes int64) digest.Digest {
		d := digest.FromString(name)
		image := sitelist.Image{Repo: name, Tag: "stable", Digest: d}
		r.addTransfer(d, pendingBlob{transfer: transfer{bytes, "no_base"}, Image: image, List: list, Size: 100}, time.Now())
		return d
	}
	r.finishBlob(count("first", "till", 60))
	r.finishUpdate("first")

	count("first", "till", 40) // the other poller has taken this part of the blob, and is stopped
	r.finishBlob(count("first", "pay", 100))
	if r.Bytes != 200 || r.Size != 200 || r.IsUnfinished || len(r.Pending) > 0 {
		t.Errorf("after the late parts: %+v", r)
	}
	r.finishBlob(count("second", "scale", 100))
	if r.Bytes != 100 || r.Size != 100 || !r.IsUnfinished {
		t.Errorf("with the next list: %+v", r)
	}
}

func TestLargeUpdateKeepsItsSumsAndItsLargestLayers(t *testing.T) {
	var r record
	for i := range int64(5000) {
		r.download(fmt.Sprint("service-", i/5, ":1"), 1+(i*7)%5000, "no_base")
	}
	const sum = 5000 * 5001 / 2
	stored, _ := json.Marshal(r)
	got := r.Trim()
	if got.Bytes != sum || got.WholeBytes["no_base"] != sum || got.Size != 5000*100_000 || len(stored) > 100<<10 {
		t.Errorf("%d bytes are stored: %+v", len(stored), got)
	}
	if first := got.Images[0]; first.Bytes < 24_000 || len(first.Whole) != 3 || first.Whole[0].Bytes < first.Whole[2].Bytes {
		t.Errorf("the first image: %+v", first)
	}
}

func TestInterruptedBlobsCountTheirSizeOnlyIfTheyHaveArrived(t *testing.T) {
	var r record
	for name, crossed := range map[string]transfer{"abandoned": {10, ""}, "rebuilt": {10, "made"}, "whole": {100, "no_base"}} {
		r.addTransfer(digest.FromString(name), pendingBlob{transfer: crossed, Size: 100}, time.Now())
	}
	r.finishUpdate("list")
	if r.Bytes != 120 || r.Size != 200 || r.Pending != nil {
		t.Errorf("got %+v", r)
	}
}

func TestMeterIsBoundedAndCountsOnce(t *testing.T) {
	var m Meter
	running := digest.FromString("running")
	for i := range 5 * meterGeneration {
		m.CountBytes(digest.FromString(fmt.Sprint(i)), 1)
		m.CountBytes(running, 1)
	}
	m.NoteResult(running, "made")
	if got := m.take(running); got != (transfer{5 * meterGeneration, "made"}) || m.take(running) != (transfer{}) {
		t.Errorf("got %+v", got)
	}
	if n := len(m.newer) + len(m.older); n > 2*meterGeneration {
		t.Errorf("it has %d blobs", n)
	}
}
