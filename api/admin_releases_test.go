package api_test

import (
	"context"
	"testing"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func (m *fakeMesh) PlanRollback(_ context.Context, viewer api.ReleaseViewer, r admin.RollbackRequest) (admin.RollbackPlan, error) {
	return m.rollback, m.call("PlanRollback", r, "lists b:", viewer.MayList("b"), "counts sites:", viewer.CountsSites)
}

// planReturnToOld arranges the plan p1, which moves both tags from NEW to OLD, and then makes the changes.
func planReturnToOld(changes ...func(*fakeMesh)) func(*fakeMesh) {
	return func(m *fakeMesh) {
		m.rollback.Plan = "p1"
		for _, repo := range []string{"a", "b"} {
			m.rollback.Changes = append(m.rollback.Changes, admin.ReleaseChange{Repository: repo, Tag: "prod", From: m.digests["NEW"], To: m.digests["OLD"]})
		}
		inOrder(changes...)(m)
	}
}

func (m *fakeMesh) blockOld() { m.blocked = m.digests["OLD"] }

func TestThePreviewOfARollbackPredictsItsRefusals(t *testing.T) {
	const preview = "GET /flotilla/v1/releases/rollback"
	planned := planReturnToOld()
	runHandlerCases(t, map[string]handlerCase{
		"a release": {
			arrange: planned, sender: operator, request: preview + "?repo=short&tag=prod&to=r1", status: 200,
			shows: []string{"PlanRollback[{a prod r1 0 } lists b: true counts sites: true]", "CheckTags[[a:prod@OLD b:prod@OLD] []]", `"plan":"p1"`},
			omits: []string{"may not push"},
		},
		"a change":           {request: preview + "?change=12", status: 200, shows: []string{"PlanRollback[{   12 }"}},
		"a change and a tag": {request: preview + "?change=1&tag=prod", status: 400},
		"a malformed change": {request: preview + "?change=x", status: 400},
		"no right in one repository": {
			arrange: planned, rights: "pull, push, list", request: preview, status: 200,
			shows: []string{"lists b: false", `["your account may not push to b"]`, "CheckTags[[a:prod@OLD] []]"},
		},
		"an anonymous reader": {
			arrange: func(m *fakeMesh) { m.apply(m.t, `anonymous: {pull: [a]}`) },
			sender:  anonymous, request: preview, status: 200, shows: []string{"counts sites: false"},
		},
		"a deleted image": {
			arrange: planReturnToOld(func(m *fakeMesh) { m.rollback.Changes[0].ToState = admin.ImageDeleted }),
			request: preview, status: 200, shows: []string{"CheckTags[[b:prod@OLD] []]"},
		},
		"an immutable tag": {arrange: planReturnToOld((*fakeMesh).makeProdImmutable), request: preview, status: 403},
		"a blocked image":  {arrange: planReturnToOld((*fakeMesh).blockOld), request: preview, status: 403},
		"a mirrored tag": {
			arrange: planReturnToOld(func(m *fakeMesh) { m.mirrored = "b" }),
			request: preview, status: 403, shows: []string{"b is mirrored", admin.ReleaseGroup{Mirrored: true}.DescribeWayBack()},
		},
	})
}

func TestARollbackMovesAllTagsOfItsPreviewOrNone(t *testing.T) {
	const post = "POST /flotilla/v1/releases/rollback "
	const commit = post + `{"plan":"p1"}`
	const form = "POST /releases/rollback?repo=a&tag=prod&plan="
	outdated := []string{"changed since the preview"}
	planned := planReturnToOld()
	failPlan := func(err error) func(*fakeMesh) { return func(m *fakeMesh) { m.fail("PlanRollback", err) } }
	runHandlerCases(t, map[string]handlerCase{
		"the previewed plan": {
			arrange: planned, sender: operator, request: commit, status: 200, tags: "OLD OLD",
			shows: []string{"counts sites: false", `"tags":["a:prod@OLD","b:prod@OLD"]`, `"plan":"p1"`},
		},
		"no plan":                     {arrange: planned, request: post + "{}", status: 400},
		"another plan":                {arrange: planned, request: post + `{"plan":"p0"}`, status: 409, shows: outdated},
		"no earlier release any more": {arrange: failPlan(oci.ErrConflict), request: commit, status: 409, shows: outdated},
		"a failure without a plan":    {arrange: failPlan(oci.ErrUnavailable), request: commit, status: 503},
		"a failure with a plan":       {arrange: planReturnToOld(failPlan(oci.ErrUnavailable)), request: commit, status: 503},
		"nothing to move":             {arrange: func(m *fakeMesh) { m.rollback.Plan = "p1" }, request: commit, status: 200},
		"no right in one repository":  {arrange: planned, rights: "pull, push, list", request: commit, status: 403},
		"an immutable tag":            {arrange: planReturnToOld((*fakeMesh).makeProdImmutable), request: commit, status: 403},
		"a blocked image":             {arrange: planReturnToOld((*fakeMesh).blockOld), request: commit, status: 403},
		"a push after the planning": {
			arrange: planReturnToOld(func(m *fakeMesh) { m.push("b", "FIX", "prod") }), request: commit, status: 409, shows: outdated,
		},
		"a form":                 {arrange: planned, request: form + "p1", status: 303, tags: "OLD OLD", shows: []string{"PlanRollback[{a prod ", "Location:[/releases?repo=a&tag=prod]", `"action":"push"`}},
		"an outdated form":       {arrange: planned, request: form + "p0", status: 409},
		"a form without a login": {arrange: planned, sender: anonymous, request: form + "p1", status: 303, shows: []string{"%2Freleases%2Frollback"}},
	})
}
