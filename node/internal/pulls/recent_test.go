package pulls

import (
	"encoding/json"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// storedManifests is a ManifestReader for any repository.
type storedManifests map[digest.Digest]metadata.Manifest

func (s storedManifests) ManifestHere(_ string, d digest.Digest) (metadata.Manifest, error) {
	m, isStored := s[d]
	if !isStored {
		return m, oci.ErrManifestUnknown
	}
	return m, nil
}

// add stores an image whose blobs are the given texts, the config first.
func (s storedManifests) add(t *testing.T, blobs ...string) digest.Digest {
	var descriptors []v1.Descriptor
	for _, blob := range blobs {
		descriptors = append(descriptors, v1.Descriptor{MediaType: v1.MediaTypeImageLayer, Digest: digest.FromString(blob), Size: int64(len(blob))})
	}
	body, err := json.Marshal(v1.Manifest{Versioned: specs.Versioned{SchemaVersion: 2}, Config: descriptors[0], Layers: descriptors[1:]})
	if err != nil {
		t.Fatal(err)
	}
	var m metadata.Manifest
	m.MediaType = v1.MediaTypeImageManifest
	m.Digest = digest.FromBytes(body)
	m.Body = body
	s[m.Digest] = m
	return m.Digest
}

func TestRecentFindsTheImageThatWasServedLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stored := storedManifests{}
		one, two := stored.add(t, "config 1", "base", "top 1"), stored.add(t, "config 2", "base", "top 2")
		r := NewRecent(stored)
		expect := func(repo, blob string, want digest.Digest) {
			t.Helper()
			if got, isKnown := r.FindImage(repo, digest.FromString(blob)); got.Digest != want || isKnown != (want != "") {
				t.Errorf("%s in %s belongs to %q, want %q", blob, repo, got.Digest, want)
			}
		}
		expect("app", "base", "")
		r.Note("app", one)
		r.Note("app", two)
		r.Note("app", digest.FromString("deleted"))
		expect("app", "base", two)
		expect("app", "top 1", one)
		expect("app", "config 1", "")
		expect("other", "base", "")
		r.Note("app", one)
		expect("app", "base", one)
		for i := range maxRecentImages - 1 {
			r.Note("other", digest.FromString(fmt.Sprint(i)))
		}
		expect("app", "top 2", "")
		expect("app", "top 1", one)
		time.Sleep(recentImageTTL + time.Second)
		expect("app", "top 1", "")
	})
}
