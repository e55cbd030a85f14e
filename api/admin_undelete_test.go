package api_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

func (m *fakeMesh) PlanUndelete(_ context.Context, q admin.UndeleteQuery) (admin.Undeletion, metadata.Undeletion, error) {
	image := admin.UndeletedImage{Digest: m.digests["NEW"], Blob: len(m.undeletion.Blobs) > 0}
	for _, tag := range m.undeletion.Tags {
		image.Tags = append(image.Tags, tag.Name)
	}
	m.undeletion.Repo = q.Repository
	result := admin.Undeletion{Repository: q.Repository, Images: []admin.UndeletedImage{image}, More: m.hasMoreToDo}
	return result, m.undeletion, m.call("PlanUndelete", q.Repository, q.Reference, q.Since.Year())
}

func (m *fakeMesh) deleteTag(tag, image string) {
	m.prepare("DELETE /v2/a/manifests/" + tag)
	m.undeletion.Tags = append(m.undeletion.Tags, metadata.TagDetails{Name: tag, Digest: m.digests[image], Set: time.Unix(1, 0)})
}

func (m *fakeMesh) deleteProd() { m.deleteTag("prod", "NEW") }

func (m *fakeMesh) deleteNew() {
	m.deleteProd()
	m.prepare("DELETE /v2/a/manifests/NEW")
	m.undeletion.Manifests = []digest.Digest{m.digests["NEW"]}
}

func (m *fakeMesh) deleteNewLayer() {
	layer := digest.FromString("layer of NEW")
	m.prepare("DELETE /v2/a/blobs/" + layer.String())
	m.undeletion.Blobs = []digest.Digest{layer}
}

const undeleteAll = "POST /flotilla/v1/undelete?repo=a"

func TestUndeletingContentNeedsMoreThanUndeletingATag(t *testing.T) {
	tag, image, blob := (*fakeMesh).deleteProd, (*fakeMesh).deleteNew, (*fakeMesh).deleteNewLayer
	runHandlerCases(t, map[string]handlerCase{
		"a tag": {
			arrange: tag, rights: "pull, push, list", request: undeleteAll + "&ref=prod&since=1999-01-01T00:00:00Z", status: 200, tags: "NEW NEW",
			shows: []string{"PlanUndelete[a prod 1999]", `"undeleted":["a@NEW"],"imageCount":1`, `"tags":["prod"]`}, omits: []string{"CheckUpload[", "Reserve["},
		},
		"an image": {
			arrange: image, sender: operator, request: undeleteAll, status: 200, tags: "NEW NEW",
			shows: []string{"CheckTags[[a:prod@NEW(put back)] [NEW]]", "CheckManifests[a [NEW] false]"},
		},
		"a tag with its blob":         {arrange: inOrder(tag, blob), rights: "pull, push, list, delete", request: undeleteAll, status: 200, tags: "NEW NEW"},
		"no right to list":            {arrange: tag, rights: "pull, push", request: undeleteAll, status: 403, omits: []string{"PlanUndelete["}},
		"no right to delete an image": {arrange: image, rights: "pull, push, list", request: undeleteAll, status: 403, omits: []string{"Confirm["}},
		"no right to delete a blob":   {arrange: blob, rights: "pull, push, list", request: undeleteAll, status: 403},
		"a blob beyond the quota": {
			arrange: inOrder(blob, func(m *fakeMesh) { m.fail("CheckUpload", oci.ErrDenied) }), request: undeleteAll, status: 403, shows: []string{"CheckUpload[a]"},
		},
		"nothing":            {request: undeleteAll, status: 200},
		"a malformed time":   {arrange: tag, request: undeleteAll + "&since=today", status: 400},
		"a form for a tag":   {arrange: tag, request: "POST /undelete?repo=a&ref=prod", status: 303, tags: "NEW NEW", shows: []string{"Location:[/images/a@NEW]"}},
		"a form for a blob":  {arrange: blob, request: "POST /undelete?repo=a&ref=NEW", status: 303, shows: []string{"Location:[/images/a]"}},
		"a form without ref": {arrange: tag, request: "POST /undelete?repo=a", status: 400},
	})
}

func TestARefusedTagStaysDeletedWhileTheOthersReturn(t *testing.T) {
	prod := (*fakeMesh).deleteProd
	unsigned := func(m *fakeMesh) {
		m.push("a", "OLD", "v1")
		m.deleteTag("v1", "OLD")
		m.unsigned = m.digests["OLD"]
	}
	signature := func(m *fakeMesh) { m.deleteTag(m.signOld(), "SIGNATURE") }
	// A tag that is named after its own image is no attachment, so its refusal does not spread to the image's other tags.
	selfNamed := func(m *fakeMesh) {
		tag := oci.ReferrersTag(m.digests["NEW"])
		m.push("a", "NEW", tag)
		m.deleteTag(tag, "NEW")
		m.refusedTag = tag
	}
	blockedIndex := func(m *fakeMesh) {
		m.digests["INDEX"] = digest.FromString(indexOf("OLD"))
		m.prepare("PUT /v2/a/manifests/all " + indexOf("OLD"))
		m.deleteTag("all", "INDEX")
		m.prepare("DELETE /v2/a/manifests/INDEX")
		m.undeletion.Manifests = append(m.undeletion.Manifests, m.digests["INDEX"])
		m.blockOld()
	}
	more := func(m *fakeMesh) { m.hasMoreToDo = true }
	outage := func(m *fakeMesh) { m.fail("CheckTags", oci.ErrUnavailable) }
	refused := []string{`"tags":["prod"]`, `"refused":[{"name":"a:v1","reason":"no signature"}]`}
	runHandlerCases(t, map[string]handlerCase{
		"a preview":             {arrange: inOrder(prod, unsigned), request: "GET /flotilla/v1/undelete?repo=a", status: 200, shows: refused},
		"the last request":      {arrange: inOrder(prod, unsigned), request: undeleteAll, status: 403, tags: "NEW NEW", shows: []string{"such as a:v1"}},
		"an earlier request":    {arrange: inOrder(prod, unsigned, more), request: undeleteAll, status: 200, tags: "NEW NEW", shows: refused},
		"no progress":           {arrange: inOrder(unsigned, more), request: undeleteAll, status: 403},
		"its signature returns": {arrange: inOrder(unsigned, signature), request: undeleteAll, status: 200, omits: []string{"refused"}},
		"a self-named tag":      {arrange: inOrder(prod, selfNamed), request: undeleteAll, status: 403, tags: "NEW NEW", shows: []string{"restored: 1,"}},
		"a blocked platform":    {arrange: inOrder((*fakeMesh).deleteNew, blockedIndex), request: undeleteAll, status: 403, tags: "NEW NEW", shows: []string{"such as a:all"}},
		"an outage":             {arrange: inOrder(prod, outage), request: "GET /flotilla/v1/undelete?repo=a", status: 200, omits: []string{"refused"}},
	})
}

func TestAnUndeletionNeedsItsRightsUntilItsCommit(t *testing.T) {
	cases := map[string]handlerCase{}
	for lost, left := range map[string]string{"push": "pull, list, delete", "list": "pull, push, delete", "delete": "pull, push, list"} {
		revoke := func(m *fakeMesh) { m.during("Confirm", func() { m.grant(left) }) }
		cases[lost] = handlerCase{arrange: inOrder((*fakeMesh).deleteNew, revoke), rights: "pull, push, list, delete", request: undeleteAll, status: 403}
	}
	runHandlerCases(t, cases)
}

func TestAnUndeletionAsksForTheScopeThatItsTokenLacks(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newFakeMesh(t, handlerCase{})
		m.deleteNew()
		m.addUser(root)

		got := m.do(t, "POST", "/flotilla/v1/undelete?repo=a", m.token(t, root, "repository:a:pull,push"), nil).want(t, 401, nil)
		if challenge, want := got.header.Get("WWW-Authenticate"), `scope="repository:a:delete"`; !strings.Contains(challenge, want) {
			t.Errorf("undeleting an image with a token for pushes: got the challenge %s, want %s in it", challenge, want)
		}
	})
}

func TestARefusedUndeletionLeavesItsBlobDeleted(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newFakeMesh(t, handlerCase{})
		m.deleteNewLayer()
		m.addUser(root)
		m.addUser(alice)
		m.grant("pull, push, list, delete")
		m.during("Confirm", func() { m.grant("pull") })

		m.send(alice, undeleteAll).want(t, 403, nil)
		m.send(alice, "HEAD /v2/a/blobs/"+m.undeletion.Blobs[0].String()).want(t, 404, nil)
	})
}

func TestAnUndeletedImageNeedsALiveCopyOfEachLayer(t *testing.T) {
	loseLayerOf := func(name string) func(*fakeMesh) {
		return func(m *fakeMesh) { m.unreachable = digest.FromString("layer of " + name) }
	}
	deleteIndex := func(m *fakeMesh) {
		m.digests["INDEX"] = digest.FromString(indexOf("OLD"))
		m.prepare("PUT /v2/a/manifests/INDEX " + indexOf("OLD"))
		m.prepare("DELETE /v2/a/manifests/INDEX")
		m.undeletion.Manifests = []digest.Digest{m.digests["INDEX"]}
	}
	runHandlerCases(t, map[string]handlerCase{
		"an image": {arrange: inOrder((*fakeMesh).deleteNew, loseLayerOf("NEW")), request: undeleteAll, status: 503},
		"an index": {arrange: inOrder(deleteIndex, loseLayerOf("OLD")), request: undeleteAll, status: 503},
	})
}
