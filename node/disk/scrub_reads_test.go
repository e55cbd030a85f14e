package disk

import (
	"bytes"
	"io"
	"testing"
	"testing/synctest"
	"time"
)

func TestRereadsFindDamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore(t, Config{VerifyRereads: true})
		b, d := content(1000)
		must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b)))
		read := func(times int, bytes int64) {
			t.Helper()
			for range times {
				r, _, err := s.Open(t.Context(), d)
				must(t, err)
				_, err = io.CopyN(io.Discard, r, bytes)
				must(t, err)
				must(t, r.Close())
				advance(time.Second)
			}
		}
		read(5, 0)
		read(5, 999)
		read(100, 1000)
		if checks := s.Stats().BytesScrubbed / 1000; checks != 3 {
			t.Errorf("100 reads caused %d checks, want 3", checks)
		}
		advance(readCountWindow)
		s.damage(t, d)
		read(2, 1000)
		if s.Has(d) {
			t.Error("a damaged blob is still served after a retry")
		}
	})
}
