package state

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// attached is a referrer of subject with one layer, given as for built.
func attached(t *testing.T, subject *wire.Manifest, artifactType, layer string) *wire.Manifest {
	t.Helper()
	m := built(t, subject.Repo, "", layer)
	var doc v1.Manifest
	must(t, json.Unmarshal(m.Body, &doc))
	doc.Subject = &v1.Descriptor{Digest: digest.Digest(subject.Digest)}
	var err error
	m.Body, err = json.Marshal(doc)
	must(t, err)
	m.Subject = subject.Digest
	m.ArtifactType = artifactType
	return m
}

func TestDeltaBasesOfReferrers(t *testing.T) {
	one, two := built(t, "a", "v1", "image:300000"), built(t, "a", "v2", "image 2:300000")
	untagged := built(t, "a", "", "image 2:300000")
	amd1, arm1 := built(t, "a", "", "amd 1:9"), built(t, "a", "", "arm 1:9")
	amd2, arm2 := built(t, "a", "", "amd 2:9"), built(t, "a", "", "arm 2:9")
	const old, other, renewed = "old:300000", "other:300000", "new:300000"
	for name, row := range map[string]struct {
		ops  []any
		want string // the first earlier layer; the nearby ones
	}{
		"the same artifact type": {
			[]any{one, attached(t, one, "scan", other), attached(t, one, "sbom", old), two, attached(t, two, "sbom", renewed)}, "[old]; []",
		},
		"a subject that has no tag yet":  {[]any{one, attached(t, one, "sbom", old), untagged, attached(t, untagged, "sbom", renewed)}, "[old]; []"},
		"a second one of the same image": {[]any{one, attached(t, one, "scan", old), attached(t, one, "scan", renewed)}, "[old]; []"},
		"the same platform": {[]any{
			amd1, arm1, indexed(t, "a", "v1", amd1, arm1), attached(t, amd1, "sbom", other), attached(t, arm1, "sbom", old),
			amd2, arm2, indexed(t, "a", "v2", amd2, arm2), attached(t, arm2, "sbom", renewed),
		}, "[old]; []"},
		"a push without its manifest": {[]any{one, attached(t, one, "sbom", old), attached(t, one, "signature", "other:900")}, "[image]; [old]"},
	} {
		t.Run(name, func(t *testing.T) {
			r := mesh(t, 6)
			for i, op := range row.ops {
				r.must(command(i, op))
			}
			found, err := r.DeltaBases(digest.FromString("new"), "a", 256)
			must(t, err)
			got := fmt.Sprintf("%s; %s", found.Earlier[:min(1, len(found.Earlier))], found.Nearby)
			for _, name := range []string{"old", "image"} {
				got = strings.ReplaceAll(got, digest.FromString(name).String(), name)
			}
			if got != row.want || strings.Contains(fmt.Sprint(found), digest.FromString("other").String()) {
				t.Errorf("found %q, want %q: %v", got, row.want, found)
			}
		})
	}
}
