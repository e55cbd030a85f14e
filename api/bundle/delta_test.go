package bundle

import (
	"testing"

	"github.com/opencontainers/go-digest"
)

func TestInvalidDeltasAreRefused(t *testing.T) {
	t.Parallel()
	file, other := File{Digest: digest.FromString("delta"), Size: 5}, File{Digest: digest.FromString("config"), Size: 6}
	for name, change := range map[string]func(*Header){
		"valid":               func(*Header) {},
		"not required":        func(h *Header) { h.Requires = nil },
		"tokens not required": func(h *Header) { h.Deltas[0].HasTokens = true },
		"without a file":      func(h *Header) { h.Deltas[0].File.Size++ },
		"listed twice":        func(h *Header) { h.Deltas = append(h.Deltas, h.Deltas[0]) },
		"without bases":       func(h *Header) { h.Deltas[0].Bases = nil },
		"invalid base":        func(h *Header) { h.Deltas[0].Bases[0] = "sha256:short" },
		"negative space":      func(h *Header) { h.Deltas[0].BaseBytes = -1 },
		"invalid target":      func(h *Header) { h.Deltas[0].Target.Digest = "layer" },
		"target is included":  func(h *Header) { h.Deltas[0].Target = other },
	} {
		h := Header{Requires: []string{deltasFeature}, Blobs: []File{file, other}, Deltas: []Delta{
			{File: file, Target: File{Digest: digest.FromString("new"), Size: 100}, Bases: []digest.Digest{digest.FromString("old")}},
		}}
		change(&h)
		if err := h.checkDeltas(); (err == nil) != (name == "valid") {
			t.Errorf("%s: %v", name, err)
		}
	}
}
