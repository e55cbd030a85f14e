package oci_test

import (
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// The expressions are those of distribution-spec, "Pulling manifests".
func TestChecksAgreeWithTheSpecification(t *testing.T) {
	name := regexp.MustCompile(`^[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*(/[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*)*$`)
	tag := regexp.MustCompile(`^[a-zA-Z0-9_][a-zA-Z0-9._-]{0,127}$`)
	parts := []string{"a", "z", "0", "9", "f", "g", "A", "Z", ".", "_", "_", "-", "-", "/", ":", "\n", "é", "\xff", hex64[:62]}
	random := rand.New(rand.NewPCG(1, 2))
	for range 30_000 {
		var text strings.Builder
		for range random.IntN(7) {
			text.WriteString(parts[random.IntN(len(parts))])
		}
		s := text.String()
		if got, want := oci.CheckName(s) == nil, name.MatchString(s) && len(s) <= 255; got != want {
			t.Fatalf("name %q: accepted is %v, want %v", s, got, want)
		}
		if got, want := oci.CheckTag(s) == nil, tag.MatchString(s); got != want {
			t.Fatalf("tag %q: accepted is %v, want %v", s, got, want)
		}
		_, err := oci.ParseDigest("sha256:" + s)
		if got, want := err == nil, digest.Digest("sha256:"+s).Validate() == nil; got != want {
			t.Fatalf("digest %q: accepted is %v, want %v", s, got, want)
		}
	}
}
