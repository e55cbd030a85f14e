package mirror

import (
	"errors"
	"net/http"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestOnlyAManifestOrTheUpstreamGivesARepositoryABlob(t *testing.T) {
	t.Parallel()
	blob := digest.FromString("b")
	name := func(m *loneMirror) { m.cache(mirroredRepo, "b") }
	loseLeader := func(m *loneMirror) { m.Catalog = hookedCatalog{m.Catalog, func() error { return oci.ErrUnavailable }} }
	nameAtLeader := func(m *loneMirror) {
		m.Catalog = hookedCatalog{m.Catalog, func() error {
			name(m)
			return nil
		}}
	}
	confirmEarlier := func(m *loneMirror) {
		_, err := m.Blob(m.t.Context(), mirroredRepo, blob)
		m.check(err)
	}
	deny := func(m *loneMirror) { m.setUpstream(admin.Upstream{Deny: []string{"app"}}) }
	publish := func(m *loneMirror) { m.store("public", "b") }
	offline := (*loneMirror).goOffline
	type steps = []func(*loneMirror)

	for title, row := range map[string]struct {
		steps          steps
		isAtUpstream   bool
		want           error
		isKnownLocally bool
	}{
		"the upstream has it":            {isAtUpstream: true},
		"the upstream lacks it":          {want: oci.ErrBlobUnknown},
		"the upstream had it":            {steps: steps{confirmEarlier}},
		"it had, and the leader is lost": {steps: steps{confirmEarlier, loseLeader}},
		"a manifest names it":            {steps: steps{name, loseLeader}, isKnownLocally: true},
		"the leader has the manifest":    {steps: steps{nameAtLeader}, isKnownLocally: true},
		"the repository is denied":       {steps: steps{name, deny}, isAtUpstream: true, want: oci.ErrDenied},
		"offline":                        {steps: steps{offline}, isAtUpstream: true, want: oci.ErrBlobUnknown},
		"offline, but public elsewhere":  {steps: steps{publish, offline}, want: oci.ErrBlobUnknown},
		"offline, after a mere HEAD":     {steps: steps{confirmEarlier, offline}, want: oci.ErrBlobUnknown},
		"offline, with a manifest":       {steps: steps{name, offline}, isKnownLocally: true},
		"offline, without a leader":      {steps: steps{offline, loseLeader}, want: oci.ErrUnavailable},
	} {
		runWithMirror(t, title, func(m *loneMirror) {
			for _, step := range row.steps {
				step(m)
			}
			if !row.isAtUpstream {
				m.statuses[blob.String()] = http.StatusNotFound
			}

			if size, err := m.Blob(m.t.Context(), mirroredRepo, blob); !errors.Is(err, row.want) || (err == nil && size != 1) {
				m.t.Errorf("the blob has %d bytes, %v; want 1, or the error %v", size, err, row.want)
			}
			if has := m.HasHere(m.t.Context(), mirroredRepo, blob); has != row.isKnownLocally {
				m.t.Errorf("the repository has the blob without a request: %t; want %t", has, row.isKnownLocally)
			}
		})
	}
}

func TestAnEmptyBlobOfAManifestNeedsNeitherLeaderNorUpstream(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "empty", func(m *loneMirror) {
		empty := describeBlob("")
		m.putManifest(mirroredRepo, m.encodeManifest(oci.TypeImage, map[string]any{"config": describeBlob("a"), "layers": []oci.Descriptor{empty}}))
		m.blobSizes.Put(reference{mirroredRepo, empty.Digest.String()}, 1, blobSizeTTL) // an earlier, wrong answer
		m.statuses[empty.Digest.String()] = http.StatusNotFound
		m.Catalog = hookedCatalog{m.Catalog, func() error { return oci.ErrUnavailable }}

		size, err := m.Blob(m.t.Context(), mirroredRepo, empty.Digest)

		if has := m.HasHere(m.t.Context(), mirroredRepo, empty.Digest); size != 0 || err != nil || !has {
			m.t.Errorf("the blob has %d bytes, %v, and is known without a request: %t; want it known and empty", size, err, has)
		}
	})
}

func TestABlobIsReplaceableOnlyIfNoImageOfTheMeshItselfNamesIt(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "blobs", func(m *loneMirror) {
		m.setUpstream(admin.Upstream{Deny: []string{"denied"}})
		m.putSetting("upstream/v.example", admin.Upstream{Host: "v.example", URL: m.url, Offline: true})
		m.cache(mirroredRepo, "aseb")
		m.cache("up.example/denied", "d")
		m.cache("v.example/app", "vb")
		m.cache("early", "oe")
		m.cache("work", "s")

		for name, row := range map[string]struct {
			blob                        string
			isOnlyMirrored, isFetchable bool
		}{
			"mirrored":                     {blob: "a", isOnlyMirrored: true, isFetchable: true},
			"of a denied repository":       {blob: "d", isOnlyMirrored: true},
			"of an offline upstream":       {blob: "v", isOnlyMirrored: true},
			"of an online upstream too":    {blob: "b", isOnlyMirrored: true, isFetchable: true},
			"pushed":                       {blob: "o"},
			"pushed under an earlier name": {blob: "e"},
			"pushed under a later name":    {blob: "s"},
			"named by no manifest":         {blob: "z"},
		} {
			only, again, err := m.Mirrored([]digest.Digest{digest.FromString(row.blob)})
			if err != nil || only[0] != row.isOnlyMirrored || (only[0] && again[0] != row.isFetchable) {
				m.t.Errorf("%s: only mirrored: %v, fetchable: %v, %v; want %+v", name, only, again, err, row)
			}
		}
	})
}

func TestACachedAnswerEndsWhenTheMeshChangesItsTag(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "answers", func(m *loneMirror) {
		a := m.cache(mirroredRepo, "a", "set")
		b := m.digestOf("b")
		c := m.digestOf("c")

		for name, row := range map[string]struct {
			tag           string
			answer, local digest.Digest
			isFresh       bool
		}{
			"unchanged":                {"set", a, a, true},
			"its move is pending":      {"set", b, a, true},
			"moved to the answer":      {"set", a, b, true},
			"set to the answer":        {"set", a, "", true},
			"not set yet":              {"absent", b, "", true},
			"moved to another image":   {"set", b, b, false},
			"moved past the answer":    {"set", b, c, false},
			"set to another image":     {"set", b, "", false},
			"removed since the answer": {"absent", b, b, false},
		} {
			last := cachedTag{lookupResult: lookupResult{Digest: row.answer}, expires: time.Now().Add(time.Hour), local: row.local}
			if got := m.isFresh(reference{mirroredRepo, row.tag}, last); got != row.isFresh {
				m.t.Errorf("%s: the cached answer is fresh: %t, want %t", name, got, row.isFresh)
			}
		}
	})
}
