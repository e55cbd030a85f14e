package archive

import (
	"maps"
	"slices"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// signedRepository has an index with both kinds of signatures, another tagged image and an untagged one. The
// digest of each part is that of its name.
func signedRepository() state.BackupRepository {
	d := digest.FromString
	r := state.BackupRepository{
		Tags:      map[string]digest.Digest{"v1": d("index"), "v2": d("other"), oci.ReferrersTag(d("index")) + ".sig": d("cosign")},
		Manifests: map[digest.Digest]state.BackupManifest{d("index"): {Body: []byte("{}"), References: []digest.Digest{d("amd64"), d("absent platform")}}},
		Blobs:     map[digest.Digest]int64{},
	}
	for name, subject := range map[string]digest.Digest{"amd64": "", "other": "", "untagged": "", "cosign": "", "sbom": d("amd64")} {
		r.Manifests[d(name)] = state.BackupManifest{Body: []byte("{}"), Subject: subject, References: []digest.Digest{d(name + " layer")}}
		r.Blobs[d(name+" layer")] = 1
	}
	return r
}

func TestTagBringsItsPartsAndSignatures(t *testing.T) {
	t.Parallel()
	got, want := must(NewSelection([]string{"app"}, []string{"v1"})).narrowToTags(signedRepository()), signedRepository()
	delete(want.Tags, "v2")
	for _, name := range []string{"other", "untagged"} {
		delete(want.Manifests, digest.FromString(name))
		delete(want.Blobs, digest.FromString(name+" layer"))
	}
	if !maps.Equal(got.Tags, want.Tags) || !maps.Equal(got.Blobs, want.Blobs) || !slices.Equal(slices.Sorted(maps.Keys(got.Manifests)), slices.Sorted(maps.Keys(want.Manifests))) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestGapsNameImages(t *testing.T) {
	t.Parallel()
	var gaps Gaps
	gaps.addRepository("app", signedRepository(), func(d digest.Digest, _ bool) bool {
		return d == digest.FromString("amd64 layer") || d == digest.FromString("untagged layer")
	})
	if want := []string{"app:v1", "app@" + digest.FromString("untagged").String()}; !slices.Equal(gaps.Images, want) {
		t.Errorf("got %v, want %v", gaps.Images, want)
	}
}
