package deletion

import (
	"context"
	"fmt"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// The test is not parallel, because it counts the allocations of the process.
func TestPreviewIsLinearInAttachmentsAndPlatforms(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f, _ := newFixtureWithClock(t)
		deleter := New(f, protectNothing)
		deleter.LoadReasons = func(context.Context) (Protection, Criteria, error) { return Protection{}, Criteria{}, nil }

		countAllocations := func(parts int) float64 {
			index := fmt.Sprint("index of ", parts)
			var children []string
			for i := range parts {
				f.push(fmt.Sprint(index, ", platform ", i))
				children = append(children, fmt.Sprint("child=", index, ", platform ", i))
			}
			f.push(index, children...)
			for i := range parts {
				f.push(fmt.Sprint(index, ", report ", i), "subject="+index)
			}

			request := admin.DeletionRequest{Targets: []admin.DeletionTarget{{Repository: f.repo, Digest: image(index).Digest}}}
			return testing.AllocsPerRun(1, func() {
				_, err := deleter.Delete(f.Context(), request)
				f.must(err)
			})
		}

		if few, many := countAllocations(10), countAllocations(50); many > 7*few {
			t.Errorf("a preview allocates %.0f times, and %.0f times with five times as many parts; want linear growth", few, many)
		}
	})
}
