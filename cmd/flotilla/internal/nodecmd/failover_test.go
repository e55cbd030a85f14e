package nodecmd

import (
	"bytes"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

func TestFailoverCommand(t *testing.T) {
	t.Parallel()
	inState := func(state string) admin.Failover {
		return admin.Failover{
			State: state, Zone: "b", NewestLog: "b1", Backup: "saved.tar",
			Kept: []admin.FailoverNode{{ID: "1", Name: "b1", Zone: "b"}}, Removed: []admin.FailoverNode{{ID: "2", Name: "a1", Zone: "a"}},
		}
	}
	possible, running, done := inState(admin.FailoverPossible), inState(admin.FailoverRunning), inState(admin.FailoverDone)
	abandoned, risky := possible, possible
	abandoned.Abandoned = "no failover: b2 gives no promise"
	risky.MayLosePushes = true

	for name, row := range map[string]struct {
		flags       string
		answers     []any // a status or an admin.Failover, for each GET
		starts      int32
		isBroken    bool
		hasBucket   bool
		says, fails string
	}{
		"a preview":              {answers: []any{possible}, isBroken: true, says: "1 image that no survivor has whole: app:v1", fails: cli.ErrNotConfirmed.Error()},
		"a dry run":              {flags: "--dry-run --yes", answers: []any{possible}, says: "no push that was acknowledged"},
		"the goal was not met":   {flags: "--dry-run", answers: []any{possible}, isBroken: true, says: "the last pushes"},
		"images are not checked": {flags: "--yes", answers: []any{possible, done}, starts: 1, says: "had no copy on the kept nodes"},
		"as JSON":                {flags: "--dry-run --json", answers: []any{possible}, says: `"newestLog":"b1"`},
		"with survive node":      {flags: "--dry-run", answers: []any{risky}, says: "the last pushes"},
		"with --without":         {flags: "--dry-run --without b2", answers: []any{possible}, says: "the last pushes"},
		"a failover":             {flags: "--yes", answers: []any{possible, 503, done}, starts: 1, says: "Keep a1 (zone a) out of the load balancer"},
		"with a bucket":          {flags: "--yes", answers: []any{possible, done}, starts: 1, hasBucket: true, says: "in zone b, and stop the old saver"},
		"a second command":       {answers: []any{running, done}, says: "has already begun"},
		"a repeat":               {flags: "--yes", answers: []any{done}, says: "no changes made"},
		"a refusal":              {flags: "--yes", answers: []any{409}, fails: "the reason"},
		"a later refusal":        {flags: "--yes", answers: []any{possible, 409}, starts: 1, fails: "the reason"},
		"it is given up":         {flags: "--yes", answers: []any{possible, abandoned}, starts: 1, fails: "gives no promise"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var polls, starts atomic.Int32
			mux := http.NewServeMux()
			mux.HandleFunc("GET /flotilla/v1/failover", func(w http.ResponseWriter, _ *http.Request) {
				answer := row.answers[min(int(polls.Add(1)), len(row.answers))-1]
				if status, isError := answer.(int); isError {
					w.WriteHeader(status)
					_, _ = w.Write([]byte(`{"errors":[{"code":"CONFLICT","message":"the reason"}]}`))
					return
				}
				_ = json.NewEncoder(w).Encode(answer)
			})
			mux.HandleFunc("POST /flotilla/v1/failover", func(w http.ResponseWriter, _ *http.Request) {
				starts.Add(1)
				_ = json.NewEncoder(w).Encode(running)
			})
			mux.HandleFunc("GET /flotilla/v1/broken", func(w http.ResponseWriter, _ *http.Request) {
				broken := []admin.BrokenImage{}
				if row.isBroken {
					broken = append(broken, admin.BrokenImage{Repository: "app", Tag: "v1"})
				}
				_ = json.NewEncoder(w).Encode(admin.BrokenList{Images: broken})
			})
			mux.HandleFunc("GET /flotilla/v1/bucket", func(w http.ResponseWriter, _ *http.Request) {
				_ = json.NewEncoder(w).Encode(admin.BucketStatus{IsUnsavedSinceFailover: row.hasBucket})
			})
			server := httptest.NewServer(mux)
			defer server.Close()

			var out bytes.Buffer
			c := FailoverCommand()
			c.SetArgs(append(strings.Fields(row.flags), "--to", "b", "--server", server.URL, "--secret-file", ""))
			c.SetIn(strings.NewReader("y\n"))
			c.SetOut(&out)
			c.SetErr(&out)
			c.SilenceErrors, c.SilenceUsage = true, true
			err := c.ExecuteContext(t.Context())

			isErrorRight := (err == nil) == (row.fails == "") && (err == nil || strings.Contains(err.Error(), row.fails))
			if !isErrorRight || starts.Load() != row.starts || !strings.Contains(out.String(), row.says) {
				t.Errorf("%d starts and the error %v, want %d, %q and the text %q; it says\n%s", starts.Load(), err, row.starts, row.fails, row.says, &out)
			}
		})
	}
}
