package bulk

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/lock"
)

const roundTrip = 200 * time.Millisecond

var errFailed = errors.New("failed")

func zeros(size int64) io.Reader { return bytes.NewReader(make([]byte, size)) }

func storeInOneRoundTrip(ctx context.Context, content io.Reader) error {
	_, err := io.Copy(io.Discard, content)
	backoff.Sleep(ctx, roundTrip)
	return cmp.Or(err, ctx.Err())
}

func TestBlobsShareTheirRoundTrips(t *testing.T) {
	for _, row := range []struct{ count, size, wantRoundTrips int64 }{
		{1000, 1000, 4},
		{128, 16 << 10, 1},
		{500, 16 << 10, 3},
		{15, MaxHeldSize + 1, 5},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			group := NewJobBudget().NewGroup(t.Context())
			var err error
			for range row.count {
				err = cmp.Or(err, group.Store(zeros(row.size), row.size, storeInOneRoundTrip))
			}
			err = cmp.Or(err, group.Flush())

			took := int64(time.Since(began) / roundTrip)
			if err := cmp.Or(err, group.Wait()); err != nil || took == 0 || took > row.wantRoundTrips {
				t.Errorf("storing takes %d round trips, %v; want %+v", took, err, row)
			}
		})
	}
}

// A copy that waits for two minutes behind others fails.
func TestNoBlobWaitsLongOnAThinLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 128 << 10 // a second at 1 Mbit/s
		var link lock.Mutex
		var longest time.Duration
		send := func(context.Context, io.Reader) error {
			began := time.Now()
			link.Lock()
			defer link.Unlock()
			time.Sleep(time.Second)
			longest = max(longest, time.Since(began))
			return nil
		}

		group := NewJobBudget().NewGroup(t.Context())
		var err error
		for range 100 {
			err = cmp.Or(err, group.Store(zeros(size), size, send))
		}

		if err := cmp.Or(group.Wait(), err); err != nil || longest > 20*time.Second {
			t.Errorf("a blob has taken %v, %v; want at most 20s", longest, err)
		}
	})
}

func TestTheFirstFailureCancelsTheRestAndIsReported(t *testing.T) {
	for _, size := range []int64{1, MaxHeldSize + 1} {
		synctest.Test(t, func(t *testing.T) {
			group := NewJobBudget().NewGroup(t.Context())
			firstErr := group.Store(zeros(1), 1, func(ctx context.Context, _ io.Reader) error {
				<-ctx.Done()
				return ctx.Err()
			})
			_ = group.Store(zeros(size), size, func(context.Context, io.Reader) error { return errFailed }) // a stream fails at once

			errs := []error{group.Flush(), group.Store(zeros(1), 1, storeInOneRoundTrip), group.Wait()}
			if firstErr != nil || !slices.Equal(errs, []error{errFailed, errFailed, errFailed}) {
				t.Errorf("after a failed blob of %d bytes, Flush, Store and Wait give %v; want its error", size, errs)
			}
		})
	}
}

func TestABrokenSourceLetsEarlierBlobsFinish(t *testing.T) {
	for _, size := range []int64{0, 1, MaxHeldSize + 1} {
		synctest.Test(t, func(t *testing.T) {
			group := NewJobBudget().NewGroup(t.Context())
			firstErr := group.Store(zeros(1), 1, storeInOneRoundTrip)

			err := group.Store(iotest.ErrReader(errFailed), size, storeInOneRoundTrip)

			if waitErr := cmp.Or(firstErr, group.Wait()); err != errFailed || waitErr != nil {
				t.Errorf("a broken source of %d bytes gives %v, and the earlier blob %v; want only the first", size, err, waitErr)
			}
		})
	}
}

func TestReadAheadKeepsTheOrderAndLeavesFaultsToItsCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		contents := append(slices.Repeat([]string{"aa", "bb"}, 200), "long", "s", "")
		sourceOf := func(content string) Source {
			return Source{Size: 2, Open: func(context.Context) (io.ReadCloser, error) {
				time.Sleep(roundTrip)
				if content == "" {
					return nil, errFailed
				}
				return io.NopCloser(strings.NewReader(content)), nil
			}}
		}

		began := time.Now()
		var bodies []string
		err := ReadAhead(t.Context(), slices.Values(contents), sourceOf, func(_ string, body []byte) error {
			bodies = append(bodies, string(body))
			return nil
		})

		want := append(slices.Clone(contents[:400]), "", "", "")
		if took := time.Since(began) / roundTrip; err != nil || !slices.Equal(bodies, want) || took > 4 {
			t.Errorf("read %q in %d round trips, %v; want the sound ones in order, in 4", bodies, took, err)
		}
	})
}

func TestSenderFindsTheLimitOfTheNode(t *testing.T) {
	for limit, want := range map[int64]error{maxRequests: nil, 3: nil, 1: nil, 0: errFailed} {
		synctest.Test(t, func(t *testing.T) {
			var running, served atomic.Int64
			serve := func(context.Context, int) error {
				if running.Add(1) > limit {
					running.Add(-1)
					return errFailed
				}
				time.Sleep(roundTrip)
				running.Add(-1)
				served.Add(1)
				return nil
			}
			newSender := func() *Sender { return NewSender(func(err error) bool { return err == errFailed }) }
			items := make([]int, 50)
			read := func(_ context.Context, _ int, store StoreFunc) error { return store(zeros(1), 1) }
			upload := func(ctx context.Context, item int, _ io.Reader) error { return serve(ctx, item) }

			sendErr := Send(t.Context(), newSender(), items, nil, serve)
			uploadErr := Upload(t.Context(), newSender(), NewBudget(Memory, 1), items, read, upload)

			if sendErr != want || uploadErr != want || (want == nil && served.Load() != 100) {
				t.Errorf("with the limit %d, %d of 100 are served, %v, %v; want %v", limit, served.Load(), sendErr, uploadErr, want)
			}
		})
	}
}

func TestAWrongPasswordIsSentOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sent atomic.Int64
		sender := NewSender(func(error) bool { return false })

		err := Send(t.Context(), sender, make([]int, 50), nil, func(context.Context, int) error {
			sent.Add(1)
			time.Sleep(roundTrip)
			return errFailed
		})

		if err != errFailed || sent.Load() != 1 {
			t.Errorf("sent %d requests, %v; want one, and its refusal", sent.Load(), err)
		}
	})
}

func TestWavesPutEachItemAfterWhatItNeeds(t *testing.T) {
	needs := map[string][]string{"index": {"nested", "amd64", "absent"}, "nested": {"amd64"}, "loop": {"loop"}}

	got := Waves([]string{"index", "amd64", "nested", "loop", "amd64"}, func(item string) []string { return needs[item] })

	if want := [][]string{{"amd64", "loop"}, {"nested"}, {"index"}}; !reflect.DeepEqual(got, want) {
		t.Errorf("the waves are %v, want %v", got, want)
	}
}
