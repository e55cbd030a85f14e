package oci

import (
	"strings"
	"testing"
)

func TestFallbackPlatformsAreThoseOfContainerd(t *testing.T) {
	for machine, want := range map[string]string{
		"linux/amd64":  "386",
		"linux/arm64":  "arm/v8 arm/v7 arm/v6 arm/v5 arm",
		"linux/arm/v7": "arm/v6 arm/v5 arm",
		"linux/arm/v6": "arm/v5",
		"linux/arm":    "", // every variant fits it already
		"linux/s390x":  "",
	} {
		platform, _ := ParsePlatform(machine)
		var names []string
		for _, fallback := range ListFallbackPlatforms(platform) {
			names = append(names, strings.TrimPrefix(PlatformName(&fallback), "linux/"))
		}

		if got := strings.Join(names, " "); got != want {
			t.Errorf("%s falls back to %q, want %q", machine, got, want)
		}
	}
}
