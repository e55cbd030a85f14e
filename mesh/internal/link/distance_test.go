package link

import (
	"cmp"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
)

func TestRankZone(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	members := peerstest.Members{{ID: "here", Zone: "a"}, {ID: "near", Zone: "b"}, {ID: "unmeasured", Zone: "b"}, {ID: "far", Zone: "c"}}
	for name, row := range map[string]struct {
		near, far time.Duration
		nearRate  int64 // of a pull that the near zone has served
		limit     int64
		want      int // -1 if the near zone comes first
	}{
		"clearly nearer":   {near: 10 * ms, far: 200 * ms, want: -1},
		"about as near":    {near: 2 * ms, far: 12 * ms},
		"unknown and far":  {far: 200 * ms, want: -1},
		"near and unknown": {near: 10 * ms, want: -1},
		"near and fast":    {near: 10 * ms, far: 200 * ms, nearRate: 100 * megabit, want: -1},
		"near but slow":    {near: 10 * ms, far: 200 * ms, nearRate: 10 * megabit, want: 1},
		"limited":          {near: 10 * ms, far: 200 * ms, limit: 1 << 20},
	} {
		synctest.Test(t, func(t *testing.T) {
			self, client := peerstest.NewNode(t, "here", members, nil)
			roundTrips := map[string]time.Duration{"near": row.near, "far": row.far}
			links := New(Config{Self: self, Peers: client, Rate: row.limit, RoundTripTo: func(id string) time.Duration { return roundTrips[id] }})

			size := 2 * row.nearRate
			raw := io.NopCloser(pacedReader(row.nearRate))
			body := links.LimitResponseBody(t.Context(), raw, "near", size, func() Cause { return CausePull }, func() {})
			defer body.Close()
			if _, err := io.CopyN(io.Discard, body, size); err != nil {
				t.Fatal(err)
			}

			if got := cmp.Compare(links.RankZone("b"), links.RankZone("c")); got != row.want {
				t.Errorf("%s: the ranks compare as %d; want %d", name, got, row.want)
			}
		})
	}
}

const megabit = 1_000_000 / 8 // in bytes

// pacedReader yields that many bytes a second, without end.
type pacedReader int64

func (rate pacedReader) Read(b []byte) (int, error) {
	time.Sleep(time.Duration(len(b)) * time.Second / time.Duration(rate))
	return len(b), nil
}
