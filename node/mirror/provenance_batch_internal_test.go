package mirror

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/tasks"
)

// recordServer is a node whose record of each blob is the blob's digest.
type recordServer struct {
	refusesLists bool // as the previous version does
	requests     atomic.Int64
}

func (s *recordServer) RoundTrip(r *http.Request) (*http.Response, error) {
	s.requests.Add(1)
	query, _ := io.ReadAll(r.Body)
	answer, err := answerRecordQuery(query, func(d digest.Digest) []string { return []string{d.String()} })

	w := httptest.NewRecorder()
	if err != nil || (s.refusesLists && query[0] == '[') {
		w.WriteHeader(http.StatusBadRequest)
		answer = json.RawMessage(oci.EncodeError(oci.ErrDigestInvalid))
	}
	_ = json.NewEncoder(w).Encode(answer)
	return w.Result(), nil
}

func TestConcurrentQuestionsForRecordsShareRequests(t *testing.T) {
	const blobs = 300
	for _, isPreviousVersion := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			server := &recordServer{refusesLists: isPreviousVersion}
			c := &recordClient{client: &http.Client{Transport: server}, background: new(tasks.Group)}
			defer c.background.Close()

			var asking sync.WaitGroup
			for i := range blobs {
				asking.Go(func() {
					d := digest.FromString(strconv.Itoa(i))
					if got, err := c.FetchRecord(t.Context(), "peer", d); err != nil || !slices.Equal(got, []string{d.String()}) {
						t.Errorf("previous version %v: the record of %s is %q: %v", isPreviousVersion, d, got, err)
					}
				})
			}
			asking.Wait()

			// A full batch is followed by one that leaves at once, however small it is.
			if n := server.requests.Load(); !isPreviousVersion && n > 6 {
				t.Errorf("%d questions took %d requests, want at most 6", blobs, n)
			}
		})
	}
}

func TestInvalidRecordQueriesAreRefused(t *testing.T) {
	valid := digest.FromString("layer")
	tooLong := slices.Repeat([]digest.Digest{valid}, maxRecordBatchSize+1)
	for _, query := range []any{nil, 1, "sha256:..", []string{}, []digest.Digest{valid, "../x"}, tooLong} {
		text, _ := json.Marshal(query)
		if answer, err := answerRecordQuery(text, func(digest.Digest) []string { return nil }); err == nil {
			t.Errorf("the query %.100s is answered with %v, want an error", text, answer)
		}
	}
}
