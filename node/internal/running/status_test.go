package running

import (
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
)

func TestWhenTheLastAssessmentWillDo(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		const refreshAge, blocks = time.Minute, 7
		f := newFixture(t)
		f.cfg.BlocksRevision = func() uint64 { return blocks }
		f.report("m", "app")

		for name, row := range map[string]struct {
			age                time.Duration
			blocks             uint64
			err                error
			isKnown, isRenewed bool
		}{
			"a recent one":       {blocks: blocks, isKnown: true},
			"one just in time":   {age: refreshAge, blocks: blocks, isKnown: true},
			"one before a block": {blocks: blocks - 1, isKnown: true, isRenewed: true},
			"an older one":       {age: refreshAge + time.Second, blocks: blocks, isKnown: true, isRenewed: true},
			"a much older one":   {age: 2*refreshAge + maxSummaryAge, blocks: blocks, isRenewed: true},
			"a failed one":       {blocks: blocks, err: oci.ErrUnavailable},
		} {
			f.statusWanted = make(chan struct{}, 1)
			f.status.Store(cached.Entry[assessment]{Value: assessment{began: time.Now().Add(-row.age), blocks: row.blocks, err: row.err}})

			_, isKnown := f.PeekList(refreshAge)

			if isRenewed := len(f.statusWanted) > 0; isKnown != row.isKnown || isRenewed != row.isRenewed {
				t.Errorf("%s counts as known: %t, and is renewed: %t; want %t and %t", name, isKnown, isRenewed, row.isKnown, row.isRenewed)
			}
		}
	})
}

func TestWithoutReportsTheEmptyListIsKnownAtOnce(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)

		_, isKnown := f.PeekList(time.Minute)

		if !isKnown || len(f.statusWanted) > 0 {
			t.Errorf("without reports, the list is known: %t, after %d requests; want true and 0", isKnown, len(f.statusWanted))
		}
	})
}
