package peers

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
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
	longest, err := PackDigests(slices.Repeat([]digest.Digest{digest.SHA512.FromString("a")}, MaxHoldingsDigests+1))
	if err != nil {
		t.Fatal(err)
	}
	for _, row := range []struct {
		name string
		body []byte
	}{
		{"one blob too many", append(question, question[:33]...)},
		{"more bytes than any question has", longest},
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

// handlerTransport answers each request to the member "other" by a direct call.
type handlerTransport func(http.ResponseWriter, *http.Request) error

func (serve handlerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Host != "other" {
		return nil, fmt.Errorf("no member is named %q", r.URL.Host)
	}
	w := httptest.NewRecorder()
	if err := serve(w, r); err != nil {
		WriteError(w, err)
	}
	return w.Result(), nil
}

func newDirectClient(serve handlerTransport) *Client {
	return NewClient(&Self{Timeouts: WithDefaults(Patience{})}, &http.Client{Transport: serve}, nil)
}

func TestEachBlobGetsItsOwnAnswer(t *testing.T) {
	var ds []digest.Digest
	var want []bool
	for i := range MaxHoldingsDigests {
		ds = append(ds, digest.SHA512.FromString(strconv.Itoa(i)))
		want = append(want, i%3 == 0)
	}

	for _, membership := range []string{"", "a&b"} {
		c := newDirectClient(func(w http.ResponseWriter, r *http.Request) error {
			lookup := func(under string, asked []digest.Digest) (func(digest.Digest) bool, error) {
				return func(d digest.Digest) bool { return under == membership && want[slices.Index(asked, d)] }, nil
			}
			return ServeHoldings(w, r, lookup, func(under string) int64 { return int64(len(under)) + NoRoom })
		})
		for _, count := range []int{0, 1, 8, 9, MaxHoldingsDigests} {
			got, err := c.RequestHoldingsAndRoom(t.Context(), "other", ds[:count], membership)
			wantRoom := int64(len(membership)) + NoRoom
			if err != nil || !slices.Equal(got.Held, want[:count]) || got.Room != wantRoom {
				t.Errorf("asking about %d blobs under %q: %+v, %v; want every third held, and the room %d", count, membership, got, err, wantRoom)
			}
		}
	}
}

func TestHoldingsKeepTheirReleasedFormat(t *testing.T) {
	d := digest.FromString("a")
	ds := slices.Repeat([]digest.Digest{d}, 9)
	held := []bool{0: true, 2: true, 8: true}
	for _, row := range []struct {
		name    string
		answer  string
		want    Holdings
		wantErr error
	}{
		{name: "with room", answer: "\x05\x01\x00\x00\x00\x00\x00\x00\x01\x02", want: Holdings{Held: held, Room: 0x102}},
		{name: "without room", answer: "\x05\x01", wantErr: oci.ErrUnavailable},
		{name: "too short", answer: "\x05", wantErr: oci.ErrUnavailable},
		{name: "beyond any limit", answer: strings.Repeat("x", maxCallResponseSize+1), wantErr: oci.ErrUnavailable},
		{name: "too long", answer: "\x05\x01\x00", wantErr: oci.ErrUnavailable},
	} {
		c := newDirectClient(func(w http.ResponseWriter, _ *http.Request) error {
			_, err := io.WriteString(w, row.answer)
			return err
		})
		if got, err := c.RequestHoldingsAndRoom(t.Context(), "other", ds, ""); !reflect.DeepEqual(got, row.want) || !errors.Is(err, row.wantErr) {
			t.Errorf("an answer %s is read as %+v, %v; want %+v, %v", row.name, got, err, row.want, row.wantErr)
		}
	}

	long := digest.SHA512.FromString("b")
	packed, err := PackDigests([]digest.Digest{d, long})
	if want := "01" + d.Encoded() + "02" + long.Encoded(); fmt.Sprintf("%x", packed) != want || err != nil {
		t.Errorf("two digests are packed as %x, %v; want %s", packed, err, want)
	}
}

func TestUnansweredHoldingsAreNoDenial(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	d := digest.FromString("a")
	for _, row := range []struct {
		name      string
		ctx       context.Context // of the handler
		digest    digest.Digest
		lookupErr error
		want      error
	}{
		{name: "answered", ctx: t.Context(), digest: d},
		{name: "the lookup fails", ctx: t.Context(), digest: d, lookupErr: oci.ErrDiskFull, want: oci.ErrDiskFull},
		{name: "the request has ended", ctx: ended, digest: d, want: oci.ErrUnavailable},
		{name: "an invalid digest", ctx: t.Context(), digest: ":", want: oci.ErrDigestInvalid},
	} {
		c := newDirectClient(func(w http.ResponseWriter, r *http.Request) error {
			return ServeHoldings(w, r.WithContext(row.ctx), func(string, []digest.Digest) (func(digest.Digest) bool, error) {
				return func(digest.Digest) bool { return true }, row.lookupErr
			}, nil)
		})
		if held, err := c.RequestHoldings(t.Context(), "other", []digest.Digest{row.digest}); !errors.Is(err, row.want) || (err == nil) != slices.Equal(held, []bool{true}) {
			t.Errorf("%s: %v, %v; want the error %v, or else the copy", row.name, held, err, row.want)
		}
	}
}
