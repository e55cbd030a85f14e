package api_test

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

func (m *fakeMesh) OnDeleted(_ context.Context, repo string, d digest.Digest) error {
	return m.call("OnDeleted", repo, d)
}

func (m *fakeMesh) RollBack(_ context.Context, r admin.Rollback) error { return m.call("RollBack", r) }

func (m *fakeMesh) ExpandRollback(_ context.Context, r admin.Rollback) ([]admin.Rollback, []metadata.Undeletion, error) {
	moves := append([]admin.Rollback{r}, m.companions...)
	for i := range moves {
		moves[i].Plan = "p1"
	}
	expired := slices.DeleteFunc(slices.Clone(m.expired), func(u metadata.Undeletion) bool {
		_, err := m.catalog.ManifestHere(u.Repo, u.Manifests[0])
		return err == nil
	})
	return moves, expired, m.call("Expand")
}

func TestARecallChecksEveryTagThatReturns(t *testing.T) {
	const request = `POST /flotilla/v1/broken/rollback {"repository":"short","tag":"prod","from":"NEW","to":"OLD"}`
	const commit = "RollBack[{a prod NEW OLD p1 }]"
	noCommit := []string{"RollBack["}
	withCompanion := func(change func(*fakeMesh)) func(*fakeMesh) {
		return func(m *fakeMesh) {
			m.push("b", "PEER", "earlier")
			m.companions = []admin.Rollback{{Repository: "b", Tag: "prod", To: m.digests["PEER"]}}
			change(m)
		}
	}
	expireOld := func(m *fakeMesh) {
		m.prepare("DELETE /v2/a/manifests/OLD")
		u := metadata.Undeletion{Repo: "a", Manifests: []digest.Digest{m.digests["OLD"]}}
		m.expired = []metadata.Undeletion{u, u} // two tags may need the same image
	}
	runHandlerCases(t, map[string]handlerCase{
		"one tag": {
			request: request, status: 200, omits: []string{`"tags"`},
			shows: []string{commit, "CheckImage[a NEW]\nCheckImage[a OLD]\nExpand", `"repository":"a","reference":"prod","digest":"OLD","replaced":"NEW"`, `"to":"OLD"`},
		},
		"a group": {
			arrange: withCompanion(func(*fakeMesh) {}), request: request, status: 200,
			shows: []string{commit, "CheckTags[[a:prod@OLD b:prod@PEER] []]", `"tags":["a:prod@OLD","b:prod@PEER"]`},
		},
		"a blocked companion": {arrange: withCompanion(func(m *fakeMesh) { m.blocked = m.digests["PEER"] }), request: request, status: 403, omits: noCommit},
		"a deleted companion": {arrange: withCompanion(func(m *fakeMesh) { m.prepare("DELETE /v2/b/manifests/PEER") }), request: request, status: 409, omits: noCommit},
		"a deleted layer":     {arrange: func(m *fakeMesh) { m.prepare("DELETE /v2/a/blobs/LAYER") }, request: request, status: 409, omits: noCommit},
		"no live copy":        {arrange: func(m *fakeMesh) { m.unreachable = m.digests["LAYER"] }, request: request, status: 409, omits: noCommit},
		"a blocked target":    {arrange: (*fakeMesh).blockOld, request: request, status: 403, omits: []string{"Expand["}},
		"a mirrored tag of a blocked image": {
			arrange: func(m *fakeMesh) {
				m.cacheOldLayer()
				m.acceptsPushes = false
				m.blocked = m.digests["NEW"]
			},
			request: request, status: 200, shows: []string{commit},
		},
		"an expired image": {arrange: expireOld, request: request, status: 200, shows: []string{commit}, omits: []string{"CheckManifests["}},
		"a failed plan": {
			arrange: func(m *fakeMesh) {
				expireOld(m)
				m.fail("Expand", oci.ErrUnavailable)
			},
			request: request, status: 503, omits: []string{"Confirm["},
		},
		"a malformed source": {request: strings.Replace(request, "NEW", "x", 1), status: 400, omits: noCommit},
		"a malformed target": {request: strings.Replace(request, "OLD", "x", 1), status: 400, omits: noCommit},
		"a malformed tag":    {request: strings.Replace(request, "prod", "-", 1), status: 400, omits: noCommit},
	})
}
