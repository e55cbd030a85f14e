package cli

import (
	"fmt"

	"github.com/opencontainers/go-digest"
)

// DescribeExternalLayers words the warning that an image lacks non-distributable layers. layers must not be empty.
func DescribeExternalLayers(image string, layers []digest.Digest) string {
	names := ShortDigest(layers[0])
	if len(layers) > 1 {
		names += fmt.Sprintf(" and %d more", len(layers)-1)
	}
	return fmt.Sprintf("%s lacks the non-distributable layer %s, which clients must fetch from an external URL", image, names)
}

// ExternalLayersRemedy is the advice that goes with DescribeExternalLayers. crane skips a manifest that its target has.
const ExternalLayersRemedy = "if they cannot reach it, copy the image from its origin to a new repository with crane copy --allow-nondistributable-artifacts"
