package cost

import (
	"cmp"
	"encoding/json"
	"slices"

	"github.com/opencontainers/go-digest"
)

// minWholeLayerSize keeps configurations and signatures out of the lists of whole layers. No remedy would make them cheaper.
const minWholeLayerSize = 16 << 10

// FindWholeReason returns why a blob with this delta result is worth naming as a whole layer, or "". A delta that takes more
// than three quarters of its layer has the same cause and remedy as one that was not worth sending.
func FindWholeReason(size, bytes int64, result string) string {
	switch {
	case size < minWholeLayerSize:
		return ""
	case !isDelta(result):
		return cmp.Or(result, unknownResult)
	case bytes > size/4*3:
		return "not_worth_it"
	}
	return ""
}

func isDelta(result string) bool { return result == "made" || result == "reused" }

// Each zstd:chunked layer has one of these annotations.
const (
	podmanAnnotation = "io.github.containers.zstd-chunked.manifest-checksum" // also from buildah and skopeo
	stargzAnnotation = "io.containers.zstd-chunked.manifest-checksum"
)

// IsChunked reports whether a manifest marks layer as zstd:chunked.
func IsChunked(manifest []byte, layer digest.Digest) bool {
	type descriptor struct {
		Digest      digest.Digest     `json:"digest"`
		Annotations map[string]string `json:"annotations"`
	}
	var parsed struct {
		Layers []descriptor `json:"layers"`
	}
	_ = json.Unmarshal(manifest, &parsed) // a malformed annotation marks nothing
	return slices.ContainsFunc(parsed.Layers, func(l descriptor) bool {
		return l.Digest == layer && (l.Annotations[podmanAnnotation] != "" || l.Annotations[stargzAnnotation] != "")
	})
}
