// Package progresstest lets a test in simulated time see the progress reports that the client of a request would get.
package progresstest

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/progress"
)

// AwaitReport sleeps until the progress so far has been reported, which happens once a second.
func AwaitReport() { time.Sleep(1100 * time.Millisecond) }

// Record returns the reports of work, which must succeed. The last one has its final progress.
func Record(t testing.TB, work func(context.Context) error) (reports []progress.Report) {
	t.Helper()
	request := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/", nil)
	request.Header.Set(progress.RequestHeader, "1")
	response := httptest.NewRecorder()
	_, request, finish := progress.Serve(response, request)

	err := work(request.Context())
	AwaitReport()
	finish(false)
	if err != nil {
		t.Fatal(err)
	}

	for frames := json.NewDecoder(response.Body); frames.More(); {
		var frame struct{ Progress progress.Report }
		if err := frames.Decode(&frame); err != nil {
			t.Fatal(err)
		}
		reports = append(reports, frame.Progress)
	}
	return reports
}
