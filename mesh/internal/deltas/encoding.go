package deltas

import (
	"bytes"
	"context"
	"io"
	"strconv"

	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// detectRecipe returns the recipe that reproduces the blob's compression, among the recipes that f supports.
func (f deltaFormat) detectRecipe(blob io.ReaderAt, size int64, acceptsTokens bool) (recode.Recipe, error) {
	switch {
	case f == deltaFormatTokens:
		return recode.Recipe{Family: recode.Tokens}, nil
	case acceptsTokens:
		return recode.RecogniseOrTokens(blob, size, f.streamsToExpand())
	}
	return recode.RecogniseExpanded(blob, size, f.streamsToExpand())
}

// streamsToExpand returns which compressed streams within a layer f compares by their content.
func (f deltaFormat) streamsToExpand() recode.Expansion {
	switch f {
	case deltaFormat2, deltaFormat3:
		return recode.ExpandAll
	case deltaFormat2Fast:
		return recode.ExpandFast
	}
	return recode.ExpandNone
}

// recipeFinding is what a node knows of a blob's compression.
type recipeFinding struct {
	Recipe recode.Recipe
	// IsProven says that the recipe has reproduced the whole blob, and not only its start.
	IsProven bool
}

func (k deltaKey) recipeKey() storedKey {
	return newStoredKey("recipe", k.blob.String(), k.format.String(), strconv.FormatBool(k.acceptsTokens))
}

// findRecipe returns the recipe for a delta. The caller has a turn, because trying a zstd encoder takes tens of MiB.
func (s *Service) findRecipe(ctx context.Context, key deltaKey) (recode.Recipe, error) {
	if found, isStored := loadFinding[recipeFinding](s, key.recipeKey()); isStored {
		return found.Recipe, nil
	}
	file, size, err := s.local.Open(ctx, key.blob)
	if err != nil {
		return recode.Recipe{}, err
	}
	defer file.Close()
	blob := struct {
		io.Reader
		io.Seeker
	}{meterProgress(ctx, file), file}
	recipe, err := key.format.detectRecipe(cancellableReaderAt{ctx, seekingReaderAt{blob}}, size, key.acceptsTokens)
	if err != nil {
		return recode.Recipe{}, err
	}
	saveFinding(ctx, s, key.recipeKey(), recipeFinding{Recipe: recipe})
	return recipe, nil
}

// cancellableReaderAt fails once ctx has ended. It lives for one call, which may read tens of MiB.
type cancellableReaderAt struct {
	ctx context.Context
	r   io.ReaderAt
}

func (c cancellableReaderAt) ReadAt(p []byte, off int64) (int, error) {
	if err := context.Cause(c.ctx); err != nil {
		return 0, err
	}
	return c.r.ReadAt(p, off)
}

// uncompress returns the uncompressed stream of a layer, in the form that deltas of format f are computed
// from. The older part of a large zstd window is spilled to scratch files, which Close deletes.
func (f deltaFormat) uncompress(ctx context.Context, layer io.Reader, scratch NewScratch) (io.ReadCloser, error) {
	spill := func(data []byte) (recode.SpillFile, error) {
		return scratch(ctx, bytes.NewReader(data), int64(len(data)))
	}
	switch f {
	case deltaFormat3: // the caller opens the archives
		return recode.TextOfAnyWindow(layer, spill)
	case deltaFormatTokens:
		return recode.TokenStream(layer), nil
	}
	return recode.ExpandedText(layer, f.streamsToExpand(), spill), nil
}

// hasTokenFallback reports whether a blob that recipe fails to reproduce can cross in deltaFormatTokens.
func hasTokenFallback(recipe recode.Recipe) bool {
	return recipe.Family != recode.Plain && recipe.Family != recode.KlauspostZstd && recipe.Family != recode.Tokens
}

// codec returns the codec for the frames of a delta. Its recipe has ExpandAll if and only if it has deltaFormat2 or deltaFormat3.
func (plan deltaPlan) codec() delta.Codec {
	switch {
	case plan.base.opened != nil:
		return plan.base.opened.codec
	case plan.recipe.Expand == recode.ExpandAll:
		return delta.Patches
	}
	return delta.Runs
}
