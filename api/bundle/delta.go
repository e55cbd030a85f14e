package bundle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	// deltasFeature is in Header.Requires if and only if the header has Deltas.
	deltasFeature = "deltas"
	// tokensFeature follows it if and only if one of them has tokens.
	tokensFeature = "deltas-of-tokens"
	// maxDeltas limits the deltas of a bundle, each of which is an open file during the export.
	maxDeltas     = 1000
	maxDeltaBases = 16
)

// Delta says that one of Header.Blobs is a delta, from which the site rebuilds a blob of an image.
type Delta struct {
	File   File            `json:"file"`   // the entry of Header.Blobs
	Target File            `json:"target"` // the blob that it yields
	Bases  []digest.Digest `json:"bases"`  // the blobs that the site must have for that
	// BaseBytes is the temporary disk space that the decompressed bases take.
	BaseBytes int64 `json:"baseBytes"`
	// HasTokens marks a delta of DEFLATE tokens, for a gzip layer whose encoder cannot be reproduced.
	HasTokens bool `json:"hasTokens,omitempty"`
}

// SuppliedBlobs returns the blobs that an import gets from the bundle: Blobs, with each delta replaced by its target.
func (h Header) SuppliedBlobs() []File {
	targets := make(map[File]File, len(h.Deltas))
	for _, delta := range h.Deltas {
		targets[delta.File] = delta.Target
	}
	supplied := slices.Clone(h.Blobs)
	for i, blob := range supplied {
		if target, isDelta := targets[blob]; isDelta {
			supplied[i] = target
		}
	}
	return supplied
}

// listRequiredFeatures returns the value of Requires for the deltas of h.
func (h Header) listRequiredFeatures() []string {
	switch {
	case slices.ContainsFunc(h.Deltas, func(delta Delta) bool { return delta.HasTokens }):
		return []string{deltasFeature, tokensFeature}
	case len(h.Deltas) > 0:
		return []string{deltasFeature}
	}
	return nil
}

func (h Header) checkDeltas() error {
	if !slices.Equal(h.Requires, h.listRequiredFeatures()) {
		return errors.New("the header's deltas do not match the features that it requires")
	}
	isUnclaimed := map[File]bool{}
	for _, blob := range h.Blobs {
		isUnclaimed[blob] = true
	}
	for _, delta := range h.Deltas {
		if !isUnclaimed[delta.File] || len(delta.Bases) == 0 || len(delta.Bases) > maxDeltaBases || delta.BaseBytes < 0 || delta.BaseBytes > maxBlobBytes {
			return fmt.Errorf("the delta for %.160q has no file of its own, or invalid bases", delta.Target.Digest)
		}
		delete(isUnclaimed, delta.File)
		for _, base := range delta.Bases {
			if _, err := oci.ParseDigest(base.String()); err != nil {
				return err
			}
		}
	}
	return checkFiles("blob", h.SuppliedBlobs(), maxBlobBytes)
}

// replaceBlobsByDeltas puts a delta in the place of each blob for which Draft.EncodeDelta returns one.
func (b *builder) replaceBlobsByDeltas(ctx context.Context) error {
	h := &b.bundle.Header
	largestFirst := make([]int, len(h.Blobs)) // so that small blobs do not use up maxDeltas
	for i := range largestFirst {
		largestFirst[i] = i
	}
	slices.SortStableFunc(largestFirst, func(i, j int) int { return cmp.Compare(h.Blobs[j].Size, h.Blobs[i].Size) })
	for _, i := range largestFirst {
		if len(h.Deltas) == maxDeltas {
			break
		}
		blob := h.Blobs[i]
		delta, err := b.draft.EncodeDelta(ctx, b.repoOf[blob.Digest], blob)
		if err != nil {
			return fmt.Errorf("delta for %s: %w", blob.Digest, err)
		}
		if delta != nil && b.repoOf[delta.File.Digest] == "" { // an image may hold this very delta as a layer
			h.Blobs[i] = delta.File
			h.Deltas = append(h.Deltas, *delta)
			h.Requires = h.listRequiredFeatures()
		}
	}
	return nil
}
