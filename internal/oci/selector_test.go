package oci_test

import (
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestSelectorOfTags(t *testing.T) {
	t.Parallel()
	image, elsewhere, other, long := digest.FromString("image"), digest.FromString("elsewhere"), digest.FromString("other"), digest.SHA512.FromString("image")
	signature, stray := oci.ReferrersTag(image)+".sig", oci.ReferrersTag(elsewhere)+".sig"
	for _, tc := range []struct {
		patterns, tag            string
		target                   digest.Digest
		selects, copies, matches bool
	}{
		{"", "v1", image, true, true, true},
		{"latest v*", "v1", image, true, true, true},
		{"v2", "v1", image, false, false, false},
		{"", "", image, true, true, true},
		{"*", "", image, false, false, false},
		{"", signature, other, false, false, true},
		{"sha* *.sig", signature, other, false, false, true},
		{"* sha256-*.att", signature, other, false, false, true},
		{"sha256-*", signature, other, true, true, true},
		{"sha512-*", oci.ReferrersTag(long) + ".sig", other, true, true, true},
		{"*", stray, other, false, true, true},
		{"v*", stray, other, false, false, false},
		{"*", oci.ReferrersTag(image), image, true, true, true},
		{"*", oci.ReferrersTag(long), long, true, true, true},
		{"*", oci.ReferrersTag(image), other, false, false, true},
		{"*", oci.ReferrersTag(image), "", false, false, true},
	} {
		s, err := oci.NewSelector(nil, strings.Fields(tc.patterns))
		if err != nil {
			t.Fatal(err)
		}
		copies, err := s.CopiesTag(tc.tag, tc.target, func(d digest.Digest) (bool, error) { return d == image, nil })
		if selects, matches := s.SelectsTag(tc.tag, tc.target), s.MatchesTag(tc.tag); err != nil || selects != tc.selects || copies != tc.copies || matches != tc.matches {
			t.Errorf("%+v: selects %t, copies %t, matches %t, %v", tc, selects, copies, matches, err)
		}
		if tc.matches && !strings.HasPrefix(tc.tag, s.TagPrefix()) {
			t.Errorf("%+v: a scan of the prefix %q misses the tag", tc, s.TagPrefix())
		}
	}
}

func TestInvalidSelectorSelectsNoRepository(t *testing.T) {
	t.Parallel()
	for _, patterns := range [][2][]string{{{"**", "App"}, nil}, {{"**"}, {"**"}}} {
		if s, err := oci.NewSelector(patterns[0], patterns[1]); err == nil || s.SelectsRepository([]string{"app"}) {
			t.Errorf("%q: %+v, %v", patterns, s, err)
		}
	}
}
