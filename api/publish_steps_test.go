package api_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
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
			shows: []string{"CheckManifests[a [OLD] false]", "Reserve[a [OLD]]", `"digest":"OLD","replaced":"NEW","tags":["v1"]`, "changed by root"},
			omits: []string{"PutBlob["},
		},
		"a signature":                  {request: pushOldAs(signatureTag), status: 201, shows: []string{"CheckManifests[a [OLD] true]"}, omits: []string{"replaced", "Oci-Tag"}},
		"a referrer":                   {request: "PUT /v2/a/manifests/sbom " + referrer, status: 201, shows: []string{"] true]"}},
		"a tag with its own digest":    {request: "PUT /v2/a/manifests/" + signatureTag + " " + manifestOf("NEW", ""), status: 201, shows: []string{"CheckManifests[a [NEW] false]"}},
		"the same image again":         {request: "PUT /v2/a/manifests/prod " + manifestOf("NEW", ""), status: 201, omits: []string{"replaced"}},
		"a restore beyond the quota":   {arrange: exhaust, request: restoreOldAs("v1"), status: 201},
		"a restore":                    {request: restoreOldAs("v1"), status: 201, omits: []string{"Reserve["}},
		"a full quota":                 {arrange: exhaust, request: pushOldAs("prod"), status: 403, omits: []string{"Confirm["}},
		"a quota that fills meanwhile": {arrange: func(m *fakeMesh) { m.during("Confirm", func() { exhaust(m) }) }, request: pushOldAs("prod"), status: 403},
		"a promotion": {
			arrange: func(m *fakeMesh) { m.signOld() }, sender: operator, request: promoteOldTo("b"), status: 200, tags: "NEW OLD",
			shows: []string{
				"CheckManifests[b [OLD] false]", "CheckManifests[b [OLD SIGNATURE] true]", "Reserve[b [OLD SIGNATURE]]", "CheckTags[[b:prod@OLD b:sha256-", "@SIGNATURE] [OLD SIGNATURE]]",
				`"repository":"b","reference":"prod","from":"a","digest":"OLD"`,
			},
		},
	})
}

func TestAPublicationIsCheckedUpToItsCommit(t *testing.T) {
	const retag = "PUT /flotilla/v1/tags?repo=a&ref=NEW&tag=prod"
	pushIndex := "PUT /v2/a/manifests/all " + indexOf("NEW", "absent", "THIRD", "OLD")
	isDiskFull := false
	sparse := func(_ *api.Config, cluster *metadata.Cluster) { cluster.AllowSparse = true }
	runHandlerCases(t, map[string]handlerCase{
		"a late block":       {arrange: func(m *fakeMesh) { m.during("Reserve", m.blockOld) }, request: pushOldAs("prod"), status: 403, shows: []string{"CheckImage[a OLD]"}},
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
		"a tag is put back":       {arrange: (*fakeMesh).deleteProd, request: retag, status: 200, tags: "NEW NEW", shows: []string{"a:prod@NEW(put back)", `"digest":"NEW","tags":["prod"]`}},
		"a new tag comes with it": {arrange: (*fakeMesh).deleteProd, request: retag + "&tag=v1", status: 200, tags: "NEW NEW", omits: []string{"put back"}},
		"its image is deleted":    {arrange: (*fakeMesh).deleteNew, request: retag, status: 404, shows: []string{"flotilla undelete a@NEW"}},
		"a promotion by a pusher": {rights: "pull, push", request: promoteOldTo("a"), status: 200, tags: "OLD NEW"},
		"a full disk": {
			configure: func(cfg *api.Config, _ *metadata.Cluster) {
				cfg.Room = func() error { return failIf(isDiskFull, oci.ErrDiskFull) }
			},
			arrange: func(*fakeMesh) { isDiskFull = true }, request: retag, status: 507,
		},
		"a promotion loses a layer": {
			arrange: func(m *fakeMesh) { m.during("Confirm", func() { m.send(root, "DELETE /v2/a/blobs/LAYER") }) },
			request: promoteOldTo("c"), status: 400,
		},
		"a promotion to a malformed tag": {request: "POST " + promotePath + " " + promotion("a", "OLD", "b", "-"), status: 400, omits: []string{"Confirm["}},
		"a promotion without a login":    {sender: anonymous, request: promoteOldTo("b"), status: 401, shows: []string{"repository:b:pull,push", `repository:a:pull"`}},
	})
}

func TestNotEvenAnOperatorPublishesInAMirror(t *testing.T) {
	mirror := func(m *fakeMesh) { m.mirrored = "a" }
	runHandlerCases(t, map[string]handlerCase{
		"a tag":         {arrange: mirror, sender: operator, request: "PUT /flotilla/v1/tags?repo=a&ref=OLD&tag=prod", status: 403, omits: []string{"Confirm["}},
		"a batch":       {arrange: mirror, sender: operator, request: tagOldAs("a:prod"), status: 403},
		"a promotion":   {arrange: mirror, sender: operator, request: "POST " + promotePath + " " + promotion("b", "OLD", "a", "prod"), status: 403},
		"an undeletion": {arrange: inOrder((*fakeMesh).deleteProd, mirror), sender: operator, request: undeleteAll, status: 403},
		"a restore":     {arrange: mirror, sender: operator, request: restoreOldAs("v1"), status: 403},
		"an upstream that returns meanwhile": {
			arrange: func(m *fakeMesh) { m.during("Confirm", func() { mirror(m) }) },
			sender:  operator, request: tagOldAs("a:prod"), status: 403,
		},
	})
}

func TestATagBringsBackTheManifestThatWasDeletedMeanwhile(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newFakeMesh(t, handlerCase{})
		m.during("Confirm", func() { m.prepare("DELETE /v2/a/manifests/OLD") })
		m.prepare("PUT /flotilla/v1/tags?repo=a&ref=OLD&tag=prod")

		if got, err := m.catalog.ManifestHere("a", m.digests["OLD"]); string(got.Body) != manifestOf("OLD", "") {
			t.Errorf("the stored manifest is %q (%v), want that of OLD", got.Body, err)
		}
	})
}

func TestAPublicationConfirmsEveryPartOfItsImages(t *testing.T) {
	var tooMany []string
	for i := range oci.MaxWalkManifests + 1 {
		tooMany = append(tooMany, fmt.Sprint(i))
	}
	pushLarge := func(m *fakeMesh) {
		body := manifestOf("NEW", `,"padding":"`+strings.Repeat("x", m.catalog.InlineLimit())+`"`)
		m.digests["LARGE"] = digest.FromString(body)
		m.prepare("PUT /v2/a/manifests/large " + body)
	}
	runHandlerCases(t, map[string]handlerCase{
		"too many platforms": {request: "PUT /v2/a/manifests/prod " + indexOf(tooMany...), status: 400, shows: []string{"Confirm[", "names more than"}},
		"a large manifest":   {arrange: pushLarge, request: "PUT /flotilla/v1/tags?repo=a&ref=large&tag=prod", status: 200, tags: "LARGE NEW"},
		"no config":          {request: strings.Replace(pushOldAs("prod"), digest.FromString("config of OLD").String(), digest.FromString("other").String(), 1), status: 400, omits: []string{"Confirm["}},
		"a build cache has no live copy": {
			arrange: func(m *fakeMesh) { m.unreachable = m.digests["LAYER"] },
			request: `PUT /v2/a/manifests/cache {"schemaVersion":2,"mediaType":"` + oci.TypeIndex + `","manifests":[` + descriptor("application/vnd.oci.image.layer.v1.tar+gzip", "layer of OLD") + "]}",
			status:  503,
		},
		"a manifest of a batch cannot be read": {
			arrange: inOrder(pushLarge, func(m *fakeMesh) { m.fail("ReadBlob", oci.ErrUnavailable) }),
			request: `POST /flotilla/v1/tags/batch {"tags":[{"repository":"a","image":"large","tag":"prod"}]}`, status: 503, omits: []string{"Confirm["},
		},
		"a large manifest cannot be read": {
			arrange: inOrder(pushLarge, func(m *fakeMesh) { m.fail("ReadBlob", oci.ErrUnavailable) }),
			request: "PUT /flotilla/v1/tags?repo=a&ref=large&tag=prod", status: 503, omits: []string{"Confirm["},
		},
		"an undeleted tag has no live copy": {
			arrange: func(m *fakeMesh) {
				m.push("a", "OLD", "v1")
				m.deleteTag("v1", "OLD")
				m.unreachable = m.digests["LAYER"]
			},
			request: undeleteAll, status: 503,
		},
		"a large manifest is undeleted": {
			arrange: inOrder(pushLarge, func(m *fakeMesh) {
				m.prepare("DELETE /v2/a/manifests/LARGE")
				m.undeletion.Manifests = []digest.Digest{m.digests["LARGE"]}
			}),
			request: undeleteAll, status: 200, shows: []string{"ReadBlob[LARGE]"},
		},
		"a link reaches the replica after the first check": {
			arrange: inOrder(pushLarge, func(m *fakeMesh) {
				m.prepare("DELETE /v2/b/blobs/LAYER")
				m.during("ReadBlob", func() { m.link("b", "layer of OLD") })
			}),
			request: `POST /flotilla/v1/tags/batch {"tags":[{"repository":"b","image":"OLD","tag":"prod"},{"repository":"a","image":"large","tag":"prod"}]}`,
			status:  200, tags: "LARGE OLD",
		},
		"only a silent bucket has a layer": {
			arrange: func(m *fakeMesh) {
				m.unreachable = m.digests["LAYER"]
				save := metadata.BucketSave{ID: "s1", BeginsIn: metadata.BucketSettingPrefix + "b1", Blobs: []digest.Digest{m.unreachable}}
				_, err := api.Settings(m.catalog).Change(m.t.Context(), "test", settings.Change{Key: save.BeginsIn, Value: []byte("{}")})
				if err := errors.Join(err, m.catalog.RecordBucketSave(m.t.Context(), save)); err != nil {
					m.t.Fatal(err)
				}
			},
			request: pushOldAs("prod"), status: 503, shows: []string{"the blob LAYER depends on"},
		},
	})
}

func TestAPublicationLinksTheLayersThatWereOnlyCached(t *testing.T) {
	cache := (*fakeMesh).cacheOldLayer
	runHandlerCases(t, map[string]handlerCase{
		"a push":                  {arrange: cache, request: pushOldAs("prod"), status: 201, tags: "OLD NEW"},
		"a tag":                   {arrange: cache, request: "PUT /flotilla/v1/tags?repo=a&ref=OLD&tag=prod", status: 200, tags: "OLD NEW", shows: []string{`{"digest":"OLD"}`}},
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

func TestAPublicationReportsItsLongWaits(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		m := newFakeMesh(t, handlerCase{})
		m.cacheOldLayer()
		steps := map[string]string{"Open": "copying LAYER from the upstream", "Confirm": "waiting for replication"}
		for call := range steps {
			m.during(call, func() { time.Sleep(5 * time.Second) })
		}
		got := ask(m.handler, "POST", promotePath, head{progress.RequestHeader: "1"}, promotion("a", m.digests["OLD"].String(), "c", "prod"))
		for _, step := range steps {
			if strings.Count(m.nameDigests(got.body), step) < 2 {
				t.Errorf("want repeated reports of %q, got %s", step, got.body)
			}
		}
	})
}

func restoreOldAs(tag string) string {
	return "PUT /flotilla/v1/restore/manifest?repo=a&ref=OLD&tag=" + tag + " " + manifestOf("OLD", "")
}

func TestARestoreCallsOnlyAnExistingTagAConflict(t *testing.T) {
	runHandlerCases(t, map[string]handlerCase{
		"an existing tag": {request: restoreOldAs("prod"), status: 409},
		"a blocked image": {arrange: (*fakeMesh).blockOld, request: restoreOldAs("v1"), status: 403},
		"an upstream that returns meanwhile": {
			arrange: func(m *fakeMesh) { m.during("Confirm", func() { m.mirrored = "a" }) },
			sender:  operator, request: restoreOldAs("v1"), status: 403,
		},
	})
}

func TestARestoredTagKeepsAPlausibleTime(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		m := newFakeMesh(t, handlerCase{})
		m.addUser(root)

		for set, status := range map[string]int{
			"yesterday":            400,
			"1970-01-01T00:00:00Z": 400,
			"2200-12-31T00:00:00Z": 201,
			"2201-01-01T00:00:00Z": 400,
		} {
			m.send(root, restoreOldAs("other&set="+set)).want(t, status, nil)
		}

		m.send(root, restoreOldAs("v1&set=1970-01-01T00:00:01Z")).want(t, 201, nil)
		if tag, err := m.catalog.TagHere("a", "v1"); err != nil || !tag.Set.Equal(time.Unix(1, 0)) {
			t.Errorf("the restored tag was set at %v, %v; want the time of the request", tag.Set, err)
		}
	})
}
