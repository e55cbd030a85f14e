package oci

import (
	"regexp"
	"strings"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"
)

// platformPartGrammar restricts the OS, architecture and variant of a platform, so that they cannot
// contain terminal control sequences.
var platformPartGrammar = regexp.MustCompile(`^[A-Za-z0-9._-]{1,32}$`)

// PlatformName formats p as os/architecture[/variant]; see image-spec, "Image Index". It returns ""
// if the OS or the architecture is missing or malformed.
func PlatformName(p *v1.Platform) string {
	if p == nil || !platformPartGrammar.MatchString(p.OS) || !platformPartGrammar.MatchString(p.Architecture) {
		return ""
	}
	name := p.OS + "/" + p.Architecture
	if platformPartGrammar.MatchString(p.Variant) {
		name += "/" + p.Variant
	}
	return name
}

// ParsePlatform parses os/architecture or os/architecture/variant.
func ParsePlatform(text string) (p v1.Platform, ok bool) {
	parts := strings.Split(text, "/")
	if len(parts) < 2 || len(parts) > 3 {
		return p, false
	}
	p.OS, p.Architecture = parts[0], parts[1]
	if len(parts) == 3 {
		p.Variant = parts[2]
	}
	return p, PlatformName(&p) == text
}

// ListFallbackPlatforms returns what containerd takes, in this order, from an index that has no image for a machine's platform.
func ListFallbackPlatforms(machine v1.Platform) (fallbacks []v1.Platform) {
	switch machine.Architecture {
	case "amd64":
		fallbacks = append(fallbacks, v1.Platform{OS: machine.OS, Architecture: "386"})
	case "arm64", "arm":
		for _, variant := range []string{"v8", "v7", "v6", "v5"} {
			if machine.Architecture == "arm64" || variant < machine.Variant {
				fallbacks = append(fallbacks, v1.Platform{OS: machine.OS, Architecture: "arm", Variant: variant})
			}
		}

		// An arm image without a variant needs v7.
		if machine.Architecture == "arm64" || machine.Variant >= "v7" {
			fallbacks = append(fallbacks, v1.Platform{OS: machine.OS, Architecture: "arm"})
		}
	}
	return fallbacks
}

// PlatformFits reports whether an image for the platform has satisfies want. If want has no variant,
// every variant fits. An arm64 image without a variant counts as v8.
func PlatformFits(want v1.Platform, has *v1.Platform) bool {
	if want.OS != has.OS || want.Architecture != has.Architecture {
		return false
	}
	variant := has.Variant
	if variant == "" && has.Architecture == "arm64" {
		variant = "v8"
	}
	return want.Variant == "" || want.Variant == variant
}
