package api_test

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// pushIndex stores an index of one child in team-a/app, under tag or else by digest, and returns its body.
func pushIndex(t *testing.T, n *node, tag, childType, child, note string) string {
	t.Helper()
	body := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"annotations":{"note":%q},"manifests":[%s]}`, oci.TypeIndex, note, descriptor(childType, child))
	if tag == "" {
		tag = digest.FromString(body).String()
	}
	n.do(t, "PUT", "/v2/team-a/app/manifests/"+tag, with(alice, oci.TypeIndex), body).want(t, 201, nil)
	return body
}

func TestImmutableTagProtectsItsContent(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		for tag, status := range map[string]int{"v1": 403, "v1-rc1": 202} {
			n, _ := guarded(t)
			image, layer := n.stock(t, "team-a/app", "latest")
			child := n.do(t, "GET", "/v2/team-a/app/manifests/latest", as(alice), nil).body
			inner := pushIndex(t, n, "", oci.TypeImage, child, "inner")
			pushIndex(t, n, tag, oci.TypeIndex, inner, "outer")
			n.do(t, "DELETE", "/v2/team-a/app/manifests/latest", as(alice), nil).want(t, 202, nil)
			for _, path := range []string{
				"/v2/team-a/app/blobs/" + layer.String(),
				"/v2/team-a/app/manifests/" + image.String(),
				"/flotilla/v1/tags?repo=team-a/app&ref=" + digest.FromString(inner).String(),
			} {
				n.do(t, "DELETE", path, as(alice), nil).want(t, status, nil)
			}
		}
	})
}

// The metadata lists a limited number of parents, which must not hide an immutable one.
func TestImmutableParentAmongMany(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		image, layer := n.stock(t, "team-a/app", "latest")
		child := n.do(t, "GET", "/v2/team-a/app/manifests/latest", as(alice), nil).body
		var last digest.Digest
		for i := range 110 {
			last = max(last, digest.FromString(pushIndex(t, n, "", oci.TypeImage, child, fmt.Sprint(i))))
		}
		n.do(t, "PUT", "/flotilla/v1/tags?repo=team-a/app&tag=v1&ref="+last.String(), as(alice), nil).want(t, 200, nil)
		n.do(t, "DELETE", "/v2/team-a/app/manifests/"+image.String(), as(alice), nil).refused(t, 403, "DENIED")

		// Without a rule, no number of parents keeps a signature or a layer.
		signature := oci.AttachmentTags(image)[0]
		pushIndex(t, n, signature, oci.TypeImage, "other", "signature")
		n.apply(t, "rules: []")
		n.do(t, "DELETE", "/v2/team-a/app/manifests/"+signature, as(root), nil).want(t, 202, nil)
		n.do(t, "DELETE", "/v2/team-a/app/blobs/"+layer.String(), as(root), nil).want(t, 202, nil)
	})
}

func TestImmutableTagProtectsItsSignatures(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		for tag, status := range map[string]int{"v1": 403, "v1-rc1": 202} {
			n, _ := guarded(t)
			platform, _ := n.stock(t, "team-a/app", "latest")
			child := n.do(t, "GET", "/v2/team-a/app/manifests/latest", as(alice), nil).body
			index := pushIndex(t, n, tag, oci.TypeImage, child, "signed")
			attach := func(ref, moreFields string) string {
				body := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"manifests":[],%s}`, oci.TypeIndex, moreFields)
				d := digest.FromString(body).String()
				n.do(t, "PUT", "/v2/team-a/app/manifests/"+cmp.Or(ref, d), with(alice, oci.TypeIndex), body).want(t, 201, nil)
				return d
			}
			ofIndex, ofPlatform := oci.AttachmentTags(digest.FromString(index))[0], oci.AttachmentTags(platform)[0]
			replaced := attach(ofIndex, `"annotations":{"signatures":"1"}`)
			current := attach(ofIndex, `"annotations":{"signatures":"2"}`)
			attach(ofPlatform, `"annotations":{"signatures":"3"}`)
			referrer := attach("", `"subject":`+descriptor(oci.TypeIndex, index))

			n.do(t, "DELETE", "/v2/team-a/app/manifests/"+replaced, as(alice), nil).want(t, 202, nil)
			for _, ref := range []string{current, ofPlatform, referrer} {
				n.do(t, "DELETE", "/v2/team-a/app/manifests/"+ref, as(alice), nil).want(t, status, nil)
			}
			n.do(t, "DELETE", "/v2/team-a/app/manifests/"+oci.AttachmentTags(platform)[1], as(alice), nil).want(t, 404, nil)
		}
	})
}

func TestDeletionOfTagsThatAreNamedAfterAnImage(t *testing.T) {
	ofOld := oci.AttachmentTags(digest.FromString(manifestOf("OLD", "")))[0]
	ofNew := oci.ReferrersTag(digest.FromString(manifestOf("NEW", "")))
	runHandlerCases(t, map[string]handlerCase{
		"a signature that is immutable itself": {
			arrange: func(m *fakeMesh) {
				m.signOld()
				m.apply(m.t, `immutable: [{repositories: [a], tags: ["sha256-*"]}]`)
			},
			request: "DELETE /v2/a/manifests/" + ofOld, status: 403,
		},
		"a tag that is named after its own image": {
			arrange: inOrder(func(m *fakeMesh) { m.push("b", "NEW", ofNew) }, (*fakeMesh).makeProdImmutable),
			request: "DELETE /v2/b/manifests/" + ofNew, status: 202,
		},
		"an index that is attached to its own platform": {
			arrange: inOrder(func(m *fakeMesh) { m.prepare("PUT /v2/b/manifests/" + ofOld + " " + indexOf("OLD")) }, (*fakeMesh).makeProdImmutable),
			request: "DELETE /v2/b/manifests/" + ofOld, status: 202,
		},
	})
}

// reopenWithDamagedTags closes the catalog of n, and returns a node in which the records of who set the tags of repo, and
// when, cannot be decoded. metadata/state/keys.go has the layout of the keys.
func (n *node) reopenWithDamagedTags(t *testing.T, repo string) *node {
	requireSuccess(t, n.catalog.Close())
	dir := filepath.Join(n.blobs, "..", "..", "names")
	paths, err := filepath.Glob(filepath.Join(dir, "state", "db-*"))
	if len(paths) != 1 {
		t.Fatalf("%s has the databases %q, %v; want one", dir, paths, err)
	}

	db, err := pebble.Open(paths[0], &pebble.Options{})
	requireSuccess(t, err)
	keys, err := db.NewIter(&pebble.IterOptions{LowerBound: []byte("\x10" + repo + "\x00g"), UpperBound: []byte("\x10" + repo + "\x00h")})
	requireSuccess(t, err)
	for keys.First(); keys.Valid(); keys.Next() {
		requireSuccess(t, db.Set(keys.Key(), []byte{0xff}, pebble.NoSync))
	}
	requireSuccess(t, errors.Join(keys.Close(), db.Close()))

	catalog, _ := openCatalog(t, dir, n)
	t.Cleanup(func() { requireSuccess(t, catalog.Close()) })
	requireSuccess(t, catalog.Sync(t.Context()))
	return n.serveCatalog(t, catalog)
}

func TestASignatureStaysIfItsTagCannotBeRead(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		n, _ := guarded(t)
		image, _ := n.stock(t, "team-a/app", "v1")
		tag := oci.AttachmentTags(image)[0]
		signature := digest.FromString(pushIndex(t, n, tag, oci.TypeImage, "other", "signature"))

		damaged := n.reopenWithDamagedTags(t, "team-a/app")

		for _, ref := range []string{tag, signature.String()} {
			if got := damaged.do(t, "DELETE", "/v2/team-a/app/manifests/"+ref, as(alice), nil); got.status < 500 {
				t.Errorf("the deletion of %s: got %d %s, want the failure of the read", ref, got.status, got.body)
			}
		}
	})
}
