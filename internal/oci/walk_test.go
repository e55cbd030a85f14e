package oci_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// walkStore holds manifests for Walk, and a short name for each digest.
type walkStore struct {
	bodies map[digest.Digest]string
	names  map[digest.Digest]string
}

func newWalkStore() *walkStore {
	return &walkStore{map[digest.Digest]string{}, map[digest.Digest]string{}}
}

// named returns a digest that has a name but no content.
func (s *walkStore) named(name string) digest.Digest {
	d := digest.FromString(name)
	s.names[d] = name
	return d
}

func (s *walkStore) put(name, body string) digest.Digest {
	d := digest.FromString(body)
	s.bodies[d], s.names[d] = body, name
	return d
}

func (s *walkStore) image(name string) digest.Digest {
	return s.put(name, fmt.Sprintf(`{"schemaVersion":2,"config":{"digest":%q,"size":1},"layers":[{"digest":%q,"size":1}]}`,
		s.named(name+".config"), s.named(name+".layer")))
}

func (s *walkStore) index(name string, entries ...string) digest.Digest {
	return s.put(name, `{"schemaVersion":2,"manifests":[`+strings.Join(entries, ",")+`]}`)
}

func indexEntry(mediaType string, d digest.Digest, more string) string {
	return fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":1%s}`, mediaType, d, more)
}

func onLinux(architecture string) string {
	return fmt.Sprintf(`,"platform":{"os":"linux","architecture":%q}`, architecture)
}

func (s *walkStore) load(_ context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
	body, ok := s.bodies[d]
	switch {
	case s.names[d] == "broken":
		return oci.Manifest{}, nil, oci.ErrUnavailable
	case !ok:
		return oci.Manifest{}, nil, oci.ErrManifestUnknown
	}
	m, err := oci.ParseManifest("", d, []byte(body))
	return m, []byte(body), err
}

func TestWalk(t *testing.T) {
	s := newWalkStore()
	amd, arm := s.image("amd"), s.image("arm")
	amdEntry, armEntry := indexEntry(oci.TypeImage, amd, onLinux("amd64")), indexEntry(oci.TypeImage, arm, onLinux("arm64"))
	attestation := func(name string, of digest.Digest) string {
		return indexEntry(oci.TypeImage, s.named(name), fmt.Sprintf(`,"platform":{"os":"unknown"},"annotations":{"vnd.docker.reference.digest":%q}`, of))
	}
	multi := s.index("multi", attestation("amd.att", amd), amdEntry, armEntry, attestation("arm.att", arm))
	nested := s.index("nested", indexEntry(oci.TypeIndex, s.index("inner", armEntry), ""), amdEntry, armEntry)
	only := func(architecture string) []v1.Platform {
		return []v1.Platform{{OS: "linux", Architecture: architecture}}
	}
	const amdBlobs, armBlobs = "amd +amd.config +amd.layer", "arm +arm.config +arm.layer"
	// In want, + is a blob, ? a missing manifest, - another platform, and ! an error.
	for _, row := range []struct {
		name   string
		root   digest.Digest
		filter oci.WalkFilter
		want   string
	}{
		{"an image", amd, oci.WalkFilter{Platforms: only("mips")}, amdBlobs},
		{"a missing root", s.named("gone"), oci.WalkFilter{}, "?gone!"},
		{"all platforms", multi, oci.WalkFilter{}, "multi ?amd.att " + amdBlobs + " " + armBlobs + " ?arm.att"},
		{"one platform", multi, oci.WalkFilter{Platforms: only("amd64")}, "multi ?amd.att " + amdBlobs + " -arm"},
		{"no attestations", multi, oci.WalkFilter{Platforms: only("arm64"), SkipAttestations: true}, "multi -amd " + armBlobs},
		{"no platform fits", multi, oci.WalkFilter{Platforms: only("mips")}, "-multi"},
		{"each digest once", nested, oci.WalkFilter{}, "nested inner " + amdBlobs + " " + armBlobs},
		{"a nested index for others", nested, oci.WalkFilter{Platforms: only("amd64")}, "nested -inner " + amdBlobs + " -arm"},
		{"a build cache", s.index("cache", indexEntry(v1.MediaTypeImageLayerGzip, s.named("step"), "")), oci.WalkFilter{Platforms: only("mips")}, "cache +step"},
		{"a child that fails", s.index("some", indexEntry(oci.TypeImage, s.named("broken"), ""), amdEntry), oci.WalkFilter{}, "some ?broken! " + amdBlobs},
		{"a malformed platform", s.index("odd", indexEntry(oci.TypeImage, amd, `,"platform":"x"`), armEntry), oci.WalkFilter{Platforms: only("mips")}, "odd " + amdBlobs + " -arm"},
	} {
		var got []string
		for v, err := range oci.Walk(t.Context(), row.root, s.load, row.filter) {
			word := map[oci.VisitState]string{oci.VisitMissing: "?", oci.VisitOtherPlatform: "-"}[v.State] + s.names[v.Digest]
			if err != nil {
				word += "!"
			}
			got = append(got, word)
			for _, b := range v.Blobs {
				got = append(got, "+"+s.names[b.Digest])
			}
		}
		if strings.Join(got, " ") != row.want {
			t.Errorf("%s: %q, want %q", row.name, strings.Join(got, " "), row.want)
		}
	}
}

// TestWalkLimit: the error comes before the children are loaded, so that a caller can refuse the
// index without 10,000 requests to a registry.
func TestWalkLimit(t *testing.T) {
	s := newWalkStore()
	var entries []string
	for i := range oci.MaxWalkManifests + 5 {
		entries = append(entries, indexEntry(oci.TypeImage, digest.FromString(fmt.Sprint(i)), ""))
	}
	visits, failures := 0, 0
	for _, err := range oci.Walk(t.Context(), s.index("wide", entries...), s.load, oci.WalkFilter{}) {
		if err == nil {
			visits++
		} else if failures++; visits != 1 || !errors.Is(err, oci.ErrUnsupported) {
			t.Errorf("after %d visits: %v", visits, err)
		}
	}
	if visits != oci.MaxWalkManifests || failures != 1 {
		t.Errorf("%d visits, %d errors", visits, failures)
	}
}

func TestWalkEndsWithContext(t *testing.T) {
	s := newWalkStore()
	root := s.index("two", indexEntry(oci.TypeImage, s.image("a"), ""), indexEntry(oci.TypeImage, s.image("b"), ""))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var errs []error
	for _, err := range oci.Walk(ctx, root, s.load, oci.WalkFilter{}) {
		errs = append(errs, err)
		cancel()
	}
	if len(errs) != 2 || errs[0] != nil || !errors.Is(errs[1], context.Canceled) {
		t.Errorf("errors %v", errs)
	}
}
