package cost

import (
	"encoding/json"
	"slices"

	"github.com/opencontainers/go-digest"
)

// minWholeLayerSize keeps configurations and signatures out of the lists of whole layers. No remedy would make them cheaper.
const minWholeLayerSize = 16 << 10

// IsWholeLayer reports whether a blob with this delta result is worth naming as a whole layer.
func IsWholeLayer(size int64, result string) bool {
	return size >= minWholeLayerSize && !isDelta(result)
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
