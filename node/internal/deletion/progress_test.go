package deletion

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/progresstest"
)

// Without reports, the client of a long deletion takes the node for stalled.
func TestDeletionReportsEachStep(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		f, _ := newFixtureWithClock(t)
		f.pushWholeImage()
		deleter := New(&scriptedCommits{fixture: f}, func(bool) (Protection, error) {
			progresstest.AwaitReport()
			return Protection{}, nil
		})
		deleter.LoadReasons = func(context.Context) (Protection, Criteria, error) {
			progresstest.AwaitReport()
			return Protection{}, Criteria{}, nil
		}

		reports := progresstest.Record(t, func(ctx context.Context) error {
			targets := []admin.DeletionTarget{{Repository: "app", Digest: image("index").Digest}}
			_, err := deleter.Delete(ctx, admin.DeletionRequest{Targets: targets})
			f.must(err)

			batch := []step{{repo: "app", manifest: digest.FromString("index")}}
			_, err = deleter.commitBatches(ctx, [][]step{batch, batch})
			return err
		})

		var got []string
		for _, report := range reports {
			got = append(got, fmt.Sprintf("%s %d/%d", report.Step, report.Done, report.Total))
		}
		const want = "finding what to delete 0/0, reading the images of app 4/4, deleting 0/0, deleting 1/2, deleting 2/2"
		f.wantText("the reports of a preview and of two batches", strings.Join(got, ", "), want)
	})
}
