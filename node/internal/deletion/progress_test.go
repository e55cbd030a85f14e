package deletion

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/progress"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// Without reports, the client of a long deletion takes the node for stalled.
func TestDeletionReportsEachStep(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		f, _ := newFixtureWithClock(t)
		f.pushWholeImage()
		awaitReport := func() { time.Sleep(1100 * time.Millisecond) }
		deleter := New(&scriptedCommits{fixture: f}, func(bool) (Protection, error) {
			awaitReport()
			return Protection{}, nil
		})
		deleter.LoadReasons = func(context.Context) (Protection, Criteria, error) {
			awaitReport()
			return Protection{}, Criteria{}, nil
		}
		request := httptest.NewRequestWithContext(f.Context(), http.MethodPost, "/", nil)
		request.Header.Set(progress.RequestHeader, "1")
		response := httptest.NewRecorder()
		_, request, finish := progress.Serve(response, request)
		defer finish(false)

		targets := []admin.DeletionTarget{{Repository: "app", Digest: image("index").Digest}}
		_, err := deleter.Delete(request.Context(), admin.DeletionRequest{Targets: targets})
		f.must(err)
		batch := []step{{repo: "app", manifest: digest.FromString("index")}}
		_, err = deleter.commitBatches(request.Context(), [][]step{batch, batch})
		f.must(err)
		finish(false)

		var got []string
		for line := range strings.Lines(response.Body.String()) {
			var frame struct{ Progress progress.Report }
			f.must(json.Unmarshal([]byte(line), &frame))
			got = append(got, fmt.Sprintf("%s %d/%d", frame.Progress.Step, frame.Progress.Done, frame.Progress.Total))
		}
		const want = "finding what to delete 0/0, reading the images of app 4/4, deleting 0/0, deleting 1/2"
		f.wantText("the reports of a preview and of two batches", strings.Join(got, ", "), want)
	})
}
