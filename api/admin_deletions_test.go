package api_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/apitest"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// countingDeleter counts the requests that have passed the checks of package api.
type countingDeleter struct {
	apitest.Deleter
	requests atomic.Int32
}

func (d *countingDeleter) Delete(context.Context, admin.DeletionRequest) (admin.Deletion, error) {
	d.requests.Add(1)
	return admin.Deletion{}, nil
}

func (d *countingDeleter) DeleteAsAdmin(ctx context.Context, r admin.DeletionRequest) (admin.Deletion, error) {
	return d.Delete(ctx, r)
}

func TestDeletionFollowsThePolicy(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		audit, deleter := new(lines), new(countingDeleter)
		n := newNode(t, func(cfg *api.Config, _ *metadata.Cluster) {
			cfg.Audit, cfg.Admin.Deleter = slog.New(slog.NewJSONHandler(audit, nil)), deleter
		})
		for _, name := range []string{root, alice} {
			if _, _, err := n.auth.AddUser(t.Context(), "test", name, strings.Repeat(name, 3), name == root); err != nil {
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

func (m *fakeMesh) Delete(_ context.Context, r admin.DeletionRequest) (admin.Deletion, error) {
	return m.deletion, m.call("Delete", r.Targets[0].Repository, r.Plan)
}

func (m *fakeMesh) DeleteAsAdmin(_ context.Context, r admin.DeletionRequest) (admin.Deletion, error) {
	return m.deletion, m.call("DeleteAsAdmin", r.Targets[0].Repository, r.Plan)
}

func (m *fakeMesh) CheckUnlisted(_ context.Context, repo string, ref oci.Reference, isAdmin bool) error {
	return m.call("CheckUnlisted", repo, ref.Tag+ref.Digest.String(), isAdmin)
}

const (
	previewDeletion = `POST /flotilla/v1/deletions {"targets":[{"repository":"short","all":true}]}`
	commitDeletion  = `POST /flotilla/v1/deletions {"targets":[{"repository":"short","all":true}],"plan":"p1"}`
)

func TestADeletionReportsWhatItTakes(t *testing.T) {
	inMirror := func(image string, tags, images int) func(*fakeMesh) {
		return func(m *fakeMesh) {
			m.cacheOldLayer()
			m.deletion.Results = []admin.DeletionResult{{Repository: "a", Digest: m.digests[image], TagCount: tags, Images: images}}
		}
	}
	const final, loss = `"final":true`, "OnLoss[[a]]"
	runHandlerCases(t, map[string]handlerCase{
		"a preview": {
			arrange: inMirror("", 1, 0), sender: operator, request: previewDeletion, status: 200,
			shows: []string{"DeleteAsAdmin[a ]", `"preview":true`, `"undoFor":"1d"`, final}, omits: []string{loss, "Warning:"},
		},
		"a tag of a cached image": {arrange: inMirror("OLD", 1, 0), request: commitDeletion, status: 200, shows: []string{"DeleteAsAdmin[a p1]", loss, final, "not yet applied"}},
		"a tag of a pushed image": {arrange: inMirror("NEW", 1, 0), request: commitDeletion, status: 200, omits: []string{final}},
		"an untagged image":       {arrange: inMirror("OLD", 0, 1), request: commitDeletion, status: 200, shows: []string{loss}, omits: []string{final}},
		"nothing":                 {arrange: inMirror("", 0, 0), request: commitDeletion, status: 200, omits: []string{loss}},
		"own repositories": {
			arrange: func(m *fakeMesh) {
				m.deletion = admin.Deletion{Everywhere: true, Results: []admin.DeletionResult{
					{Repository: "a", Digest: m.digests["NEW"], Images: 1, Platforms: 2, Attachments: 4},
					{Repository: "b", Digest: m.digests["NEW"], TagCount: 1, Tags: []string{"prod"}},
					{Repository: "c", Manifests: []digest.Digest{m.digests["OLD"]}, TagCount: 2, Images: 1},
				}}
			},
			request: commitDeletion, status: 200, omits: []string{"OnLoss[", final, "Warning:"},
			shows: []string{`"deleted":["a@NEW","b:prod","c@OLD"],"tagCount":3,"manifestCount":8`},
		},
		"an ordinary account": {
			arrange: func(m *fakeMesh) { m.deletion.InUse = []string{"pinned for sites shop-1"} },
			rights:  "list, delete", request: previewDeletion, status: 200, shows: []string{"Delete[a ]", `"pinned for sites"`},
		},
		"no account":              {sender: anonymous, request: previewDeletion, status: 401, shows: []string{"repository:a:delete"}},
		"no target":               {request: "POST /flotilla/v1/deletions {}", status: 400},
		"a malformed plan":        {request: strings.Replace(commitDeletion, `"p1"`, "1", 1), status: 400},
		"a malformed name":        {request: strings.Replace(commitDeletion, "short", "-", 1), status: 400},
		"the time to undo":        {request: previewDeletion, status: 200, shows: []string{"undoFor"}},
		"an unknown time to undo": {arrange: func(m *fakeMesh) { m.isKeepDeletedUnreadable.Store(true) }, request: previewDeletion, status: 200, omits: []string{"undoFor"}},
	})
}

// losingFleet has the site shop-1, which loses something by each deletion.
type losingFleet struct {
	apitest.Fleet
	sites int
	err   error
}

func (f losingFleet) CountSites() int { return f.sites }

func (f losingFleet) PreviewLosses(_ context.Context, _ admin.SiteProposal, deleted []admin.DeletionResult) (admin.SiteLosses, error) {
	return admin.SiteLosses{Sites: len(deleted), Keepers: []string{"shop-1"}, Groups: []admin.SiteLoss{{Sites: []string{"shop-1"}}}}, f.err
}

func TestThePreviewOfADeletionSaysWhatSitesLose(t *testing.T) {
	withSites := func(sites int, err error) func(*api.Config, *metadata.Cluster) {
		return func(cfg *api.Config, _ *metadata.Cluster) { cfg.Fleet = losingFleet{sites: sites, err: err} }
	}
	oneResult := func(m *fakeMesh) { m.deletion.Results = []admin.DeletionResult{{Repository: "a"}} }
	const loss, name, unknown = `"sites":1`, "shop-1", "not known whether sites lose"
	runHandlerCases(t, map[string]handlerCase{
		"an administrator":    {configure: withSites(1, nil), arrange: oneResult, request: previewDeletion, status: 200, shows: []string{loss, name}, omits: []string{unknown}},
		"an ordinary account": {configure: withSites(1, nil), arrange: oneResult, rights: "list, delete", request: previewDeletion, status: 200, shows: []string{loss}, omits: []string{name}},
		"a failure":           {configure: withSites(1, oci.ErrUnavailable), request: previewDeletion, status: 200, shows: []string{unknown}},
		"no sites":            {configure: withSites(0, oci.ErrUnavailable), request: previewDeletion, status: 200, omits: []string{unknown}},
		"the deletion itself": {configure: withSites(1, nil), arrange: oneResult, request: commitDeletion, status: 200, omits: []string{loss}},
	})
}

func TestASingleDeletionAsksTheSiteListAndReportsItsLoss(t *testing.T) {
	const tag, image, blob = "DELETE /v2/a/manifests/prod", "DELETE /v2/a/manifests/NEW", "DELETE /v2/a/blobs/LAYER"
	mirror := func(m *fakeMesh) { m.mirrored = "a" }
	list := func(m *fakeMesh) { m.fail("CheckUnlisted", oci.ErrDenied) }
	unreported := []string{"OnLoss[", "OnDeleted["}
	runHandlerCases(t, map[string]handlerCase{
		"a tag": {
			arrange: mirror, request: tag, status: 202, tags: "- NEW",
			shows: []string{"CheckUnlisted[a prod true]", "changed by root", "OnLoss[[a]]", `"digest":"NEW"`}, omits: []string{"OnDeleted[", `"tags"`},
		},
		"an image": {
			arrange: mirror, rights: "delete", request: image, status: 202, tags: "- NEW",
			shows: []string{"CheckUnlisted[a NEW false]", "changed by alice", "OnLoss[[a]]", "OnDeleted[a NEW]", `"tags":["prod"]`},
		},
		"a blob":              {arrange: mirror, request: blob, status: 202, shows: []string{"CheckUnlisted[a LAYER true]", "changed by root", "OnLoss[[a]]", "OnDeleted[a LAYER]"}},
		"a listed tag":        {arrange: list, request: tag, status: 403},
		"a listed image":      {arrange: list, request: image, status: 403, omits: unreported},
		"a listed blob":       {arrange: list, rights: "delete", request: blob, status: 403, shows: []string{"CheckUnlisted[a LAYER false]"}, omits: unreported},
		"an unknown image":    {arrange: mirror, request: "DELETE /v2/a/manifests/LAYER", status: 404, omits: unreported},
		"an immutable tag":    {arrange: (*fakeMesh).makeProdImmutable, request: "DELETE /v2/b/manifests/prod", status: 403},
		"another image":       {arrange: (*fakeMesh).makeProdImmutable, request: "DELETE /v2/b/manifests/OLD", status: 202, shows: []string{"changed by root"}, omits: []string{"Warning:"}},
		"the immutable image": {arrange: (*fakeMesh).makeProdImmutable, request: "DELETE /v2/b/manifests/NEW", status: 403},
	})
}

func TestOnlyTheSecretMakesAnAdministratorInAMeshWithoutAccounts(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newFakeMesh(t, handlerCase{})
		for tag, token := range map[string]string{"true": "1.good", "false": "1.bad"} {
			ask(m.handler, "DELETE", "/v2/a/manifests/"+tag, head{"Authorization": "Bearer " + token}, "")
			if want := "CheckUnlisted[a " + tag + " " + tag + "]"; !strings.Contains(m.transcript.String(), want) {
				t.Errorf("the token %s did not lead to %s", token, want)
			}
		}
	})
}

func TestAnAuditorDoesNotDeleteAsAnAdministrator(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newFakeMesh(t, handlerCase{})
		m.addUser(root)
		m.addUser(alice)
		m.apply(t, `rules: [{who: [alice], repositories: ["**"], allow: [audit, delete]}]`)

		m.send(alice, "DELETE /v2/a/manifests/prod")
		if got, want := m.transcript.String(), "CheckUnlisted[a prod false]"; !strings.Contains(got, want) {
			t.Errorf("a deletion by an auditor has led to %s, want %s", got, want)
		}
	})
}

func TestADeletionThatStopsPartwayMarksItsSyncsAsBehind(t *testing.T) {
	failWith := func(err error) func(*fakeMesh) {
		return func(m *fakeMesh) {
			m.mirrored = "a"
			m.fail("DeleteAsAdmin", err)
		}
	}
	loss := []string{"OnLoss[[a]]"}
	runHandlerCases(t, map[string]handlerCase{
		"a later batch is refused": {arrange: failWith(oci.ErrConflict.Wrap(oci.ErrDenied)), request: commitDeletion, status: 409, shows: loss},
		"the last step fails":      {arrange: failWith(oci.ErrUnavailable), request: commitDeletion, status: 503, shows: loss},
		"the outcome is unknown":   {arrange: failWith(context.DeadlineExceeded), request: commitDeletion, status: 503, shows: loss},
		"an outdated plan":         {arrange: failWith(oci.ErrOutdated), request: commitDeletion, status: 412, omits: loss},
		"a preview fails":          {arrange: failWith(oci.ErrUnavailable), request: previewDeletion, status: 503, omits: loss},
	})
}

func TestTheAuditLogNamesTheFirstRepositoriesOfADeletionOnce(t *testing.T) {
	targets := `{"repository":"r1"}`
	for i := 1; i <= 101; i++ {
		targets += fmt.Sprintf(`,{"repository":"r%d"}`, i)
	}
	t.Parallel()
	simnet.Run(t, handlerCase{
		request: `POST /flotilla/v1/deletions {"targets":[` + targets + `]}`, status: 200,
		shows: []string{`"repositories":["r1","r2",`, `"r100"]`},
	}.run)
}
