package api_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

func pushOldAs(tag string) string { return "PUT /v2/a/manifests/" + tag + " " + manifestOf("OLD", "") }

func promoteOldTo(repo string) string {
	return "POST " + promotePath + " " + promotion("a", "OLD", repo, "prod")
}

// indexOf returns an index of the images that manifestOf gives for names.
func indexOf(names ...string) string {
	var children []string
	for _, name := range names {
		children = append(children, descriptor(oci.TypeImage, manifestOf(name, "")))
	}
	return fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"manifests":[%s]}`, oci.TypeIndex, strings.Join(children, ","))
}

func TestAPublicationIsChargedForWhatItAdds(t *testing.T) {
	signatureTag := oci.AttachmentTags(digest.FromString(manifestOf("NEW", "")))[0]
	referrer := manifestOf("OLD", `,"subject":`+descriptor(oci.TypeImage, manifestOf("NEW", "")))
	exhaust := func(m *fakeMesh) { m.fail("CheckManifests", oci.ErrDenied) }
	runHandlerCases(t, map[string]handlerCase{
		"an image": {
			request: pushOldAs("prod?tag=v1"), status: 201, tags: "OLD NEW",
			shows: []string{"CheckManifests[a [OLD] false]", "Reserve[a [OLD]]", `"digest":"OLD","replaced":"NEW","tags":["v1"]`},
		},
		"a signature":                  {request: pushOldAs(signatureTag), status: 201, shows: []string{"CheckManifests[a [OLD] true]"}, omits: []string{"replaced", "Oci-Tag"}},
		"a referrer":                   {request: "PUT /v2/a/manifests/sbom " + referrer, status: 201, shows: []string{"] true]"}},
		"a tag with its own digest":    {request: "PUT /v2/a/manifests/" + signatureTag + " " + manifestOf("NEW", ""), status: 201, shows: []string{"CheckManifests[a [NEW] false]"}},
		"the same image again":         {request: "PUT /v2/a/manifests/prod " + manifestOf("NEW", ""), status: 201, omits: []string{"replaced"}},
		"a restore":                    {request: "PUT /flotilla/v1/restore/manifest?repo=a&ref=OLD&tag=v1 " + manifestOf("OLD", ""), status: 201, omits: []string{"Reserve["}},
		"a full quota":                 {arrange: exhaust, request: pushOldAs("prod"), status: 403, omits: []string{"Confirm["}},
		"a quota that fills meanwhile": {arrange: func(m *fakeMesh) { m.during("Confirm", func() { exhaust(m) }) }, request: pushOldAs("prod"), status: 403},
		"a promotion": {
			arrange: func(m *fakeMesh) { m.signOld() }, sender: operator, request: promoteOldTo("b"), status: 200, tags: "NEW OLD",
			shows: []string{
				"CheckManifests[b [OLD] false]", "CheckManifests[b [OLD SIGNATURE] true]", "Reserve[b [OLD SIGNATURE]]", "@SIGNATURE] [OLD SIGNATURE]]",
				`"repository":"b","reference":"prod","from":"a","digest":"OLD"`,
			},
		},
	})
}

func TestAPublicationIsCheckedUpToItsCommit(t *testing.T) {
	const retag = "PUT /flotilla/v1/tags?repo=a&ref=NEW&tag=prod"
	pushIndex := "PUT /v2/a/manifests/all " + indexOf("NEW", "absent", "THIRD", "OLD")
	sparse := func(_ *api.Config, cluster *metadata.Cluster) { cluster.AllowSparse = true }
	runHandlerCases(t, map[string]handlerCase{
		"a late block":       {arrange: func(m *fakeMesh) { m.during("Reserve", m.blockOld) }, request: pushOldAs("prod"), status: 403},
		"a blocked platform": {arrange: (*fakeMesh).blockOld, request: pushIndex, status: 403},
		"a blocked platform of a promotion": {
			arrange: inOrder(func(m *fakeMesh) { m.prepare(pushIndex) }, (*fakeMesh).blockOld),
			request: "POST " + promotePath + " " + promotion("a", "all", "c", "prod"), status: 403,
		},
		"one of many blobs has no live copy": {
			arrange: func(m *fakeMesh) {
				m.push("a", "THIRD", "third")
				m.unreachable = m.digests["LAYER"]
			},
			request: pushIndex, status: 503, shows: []string{"no node that holds the blob LAYER"},
		},
		"a foreign layer": {request: strings.Replace(pushOldAs("v1"), "layer.v1.tar", "layer.nondistributable.v1.tar", 1), status: 201, shows: []string{" LAYER]]"}},
		"a blob of a sparse image arrives": {
			configure: sparse, arrange: func(m *fakeMesh) { m.during("Confirm", func() { m.link("c", "layer of OLD") }) },
			request: "PUT /v2/c/manifests/v1 " + manifestOf("OLD", ""), status: 201, shows: []string{"Confirm[[LAYER]]"},
		},
		"the commit of a sparse image fails": {
			configure: sparse, arrange: func(m *fakeMesh) { m.fail("Reserve", oci.ErrDenied) },
			request: "PUT /v2/c/manifests/v1 " + manifestOf("OLD", ""), status: 403,
		},
		"a restore keeps a tag":       {request: "PUT /flotilla/v1/restore/manifest?repo=a&ref=OLD&tag=prod " + manifestOf("OLD", ""), status: 409},
		"a tag is put back":           {arrange: (*fakeMesh).deleteProd, request: retag, status: 200, tags: "NEW NEW", shows: []string{"a:prod@NEW(put back)", `"digest":"NEW","tags":["prod"]`}},
		"a new tag comes with it":     {arrange: (*fakeMesh).deleteProd, request: retag + "&tag=v1", status: 200, tags: "NEW NEW", omits: []string{"put back"}},
		"its image is deleted":        {arrange: (*fakeMesh).deleteNew, request: retag, status: 404, shows: []string{"flotilla undelete a@NEW"}},
		"a promotion without a login": {sender: anonymous, request: promoteOldTo("b"), status: 401, shows: []string{"repository:b:pull,push", `repository:a:pull"`}},
	})
}

func TestAPublicationLinksTheLayersThatWereOnlyCached(t *testing.T) {
	cache := (*fakeMesh).cacheOldLayer
	runHandlerCases(t, map[string]handlerCase{
		"a push":                  {arrange: cache, request: pushOldAs("prod"), status: 201, tags: "OLD NEW"},
		"a tag":                   {arrange: cache, request: "PUT /flotilla/v1/tags?repo=a&ref=OLD&tag=prod", status: 200, tags: "OLD NEW"},
		"a batch":                 {arrange: cache, request: tagOldAs("a:prod"), status: 200, tags: "OLD NEW"},
		"a promotion":             {arrange: cache, request: promoteOldTo("c"), status: 200, shows: []string{"Open[a LAYER]"}},
		"the target has the blob": {arrange: cache, request: promoteOldTo("b"), status: 200, tags: "NEW OLD", omits: []string{"Open["}},
		"the upstream lacks it":   {arrange: inOrder(cache, func(m *fakeMesh) { m.cached = nil }), request: promoteOldTo("c"), status: 400},
	})
}

func TestConfirmImageChecksOnlyTheSelectedPlatforms(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newFakeMesh(t, handlerCase{})
		index := strings.NewReplacer(
			"},", `,"platform":{"os":"linux","architecture":"amd64"}},`, "}]", `,"platform":{"os":"linux","architecture":"arm64"}}]`,
		).Replace(indexOf("OLD", "NEW"))
		m.prepare("PUT /v2/a/manifests/all " + index)
		m.unreachable = m.digests["LAYER"]
		for architecture, want := range map[string]error{"amd64": oci.ErrUnavailable, "arm64": nil} {
			filter := oci.WalkFilter{Platforms: []v1.Platform{{OS: "linux", Architecture: architecture}}}
			if err := api.ConfirmImage(t.Context(), m.catalog, m.cfg.Blobs, "a", digest.FromString(index), filter); !errors.Is(err, want) {
				t.Errorf("%s: got %v, want %v", architecture, err, want)
			}
		}
	})
}
