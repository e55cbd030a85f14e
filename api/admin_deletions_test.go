package api_test

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// countingDeleter counts the requests that have passed the checks of package api.
type countingDeleter struct{ requests atomic.Int32 }

func (d *countingDeleter) Delete(context.Context, admin.DeletionRequest) (admin.Deletion, error) {
	d.requests.Add(1)
	return admin.Deletion{}, nil
}

func TestDeletionFollowsThePolicy(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		audit, deleter := new(lines), new(countingDeleter)
		n := newNode(t, func(cfg *api.Config, _ *metadata.Cluster) {
			cfg.Audit, cfg.Admin.Deleter = slog.New(slog.NewJSONHandler(audit, nil)), deleter
		})
		for _, name := range []string{root, alice} {
			if _, _, err := n.auth.AddUser(t.Context(), "test", name, strings.Repeat(name, 3), false); err != nil {
				t.Fatal(err)
			}
		}
		n.apply(t, `rules:
  - {who: [alice], repositories: [own], allow: [pull, list, delete]}
  - {who: [alice], repositories: [unlisted], allow: [delete]}
  - {who: [alice], repositories: [foreign], allow: [pull, push, list]}`)
		for _, row := range []struct {
			what, repo string
			who        head
			status     int
		}{
			{"anonymous", "own", as(""), 401},
			{"no right to delete", "foreign", as(alice), 403},
			{"no right to list", "unlisted", as(alice), 403},
			{"a token for pulls", "own", n.token(t, alice, "repository:own:pull"), 401},
			{"all rights", "own", as(alice), 200},
		} {
			request := `{"targets":[{"repository":"own","tag":"*"},{"repository":"` + row.repo + `","all":true}]}`
			if got := n.do(t, "POST", "/flotilla/v1/deletions", row.who, request); got.status != row.status {
				t.Errorf("%s: got %d %s, want %d", row.what, got.status, got.body, row.status)
			}
		}
		if got := deleter.requests.Load(); got != 1 {
			t.Errorf("%d requests were passed on, want 1", got)
		}
		if !strings.Contains(audit.String(), `"repositories":["own","foreign"],"status":403`) {
			t.Errorf("audit log: %s", audit)
		}
	})
}
