package peers

import (
	"bytes"
	"net/http/httptest"
	"slices"
	"testing"

	"github.com/opencontainers/go-digest"
)

func FuzzHoldingsRequest(f *testing.F) {
	good, err := PackDigests([]digest.Digest{digest.FromString("a"), digest.SHA512.FromString("b"), digest.FromString("c")})
	if err != nil {
		f.Fatal(err)
	}
	f.Add(good)
	f.Add(good[:len(good)-1])
	for _, s := range []string{"", "\x00", "\x01", "\x02", "\x03", "\xff"} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		ds, err := unpackDigests(b)
		if err != nil {
			return
		}
		for _, d := range ds {
			if err := d.Validate(); err != nil || len(ds) > MaxHoldingsDigests {
				t.Fatalf("accepted %q among %d: %v", d, len(ds), err)
			}
		}
		if back, err := PackDigests(ds); err != nil || !bytes.Equal(back, b) {
			t.Fatalf("%x came back as %x, %v", b, back, err)
		}
	})
}

func TestHoldingsRequestsAreBounded(t *testing.T) {
	d := digest.FromString("a")
	question, err := PackDigests(slices.Repeat([]digest.Digest{d}, MaxHoldingsDigests))
	if err != nil {
		t.Fatal(err)
	}
	if ds, err := unpackDigests(question); err != nil || len(ds) != MaxHoldingsDigests {
		t.Errorf("%d digests, %v", len(ds), err)
	}
	for _, row := range []struct {
		name string
		body []byte
	}{
		{"one blob too many", append(question, question[:33]...)},
		{"more bytes than any question has", make([]byte, maxHoldingsRequestSize+1)},
	} {
		w := httptest.NewRecorder()
		WriteError(w, ServeHoldings(w, httptest.NewRequest("POST", "/blobs/holdings", bytes.NewReader(row.body)), nil, nil))
		if w.Code != 400 {
			t.Errorf("%s: status %d", row.name, w.Code)
		}
	}
	for _, odd := range []digest.Digest{"", "sha256:", "sha256:00", "md5:" + digest.Digest(d.Encoded()), d + "0", "sha256:" + digest.Digest(bytes.Repeat([]byte("x"), 64))} {
		if _, err := PackDigests([]digest.Digest{odd}); err == nil {
			t.Errorf("%q was sent", odd)
		}
	}
}
