package deltas

import (
	"bytes"
	"context"
	"io"

	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// detectRecipe returns the recipe that reproduces the blob's compression, among the recipes that f supports.
// deltaFormat2 also supports zstd and uncompressed blobs, and expands the archives within a layer.
func (f deltaFormat) detectRecipe(blob io.ReaderAt, size int64, acceptsTokens bool) (recode.Recipe, error) {
	switch {
	case f == deltaFormat1:
		return recode.Recognise(blob, size)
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
	case deltaFormat2:
		return recode.ExpandAll
	case deltaFormat2Fast:
		return recode.ExpandFast
	}
	return recode.ExpandNone
}

// detectRecipeSerially detects the recipe of a blob, for only one blob at a time. Trying a zstd encoder takes
// tens of MiB, and every queued delta begins with such a trial.
func (c *deltaCache) detectRecipeSerially(ctx context.Context, key deltaKey, blob io.ReaderAt, size int64) (recode.Recipe, error) {
	select {
	case c.recipeSlot <- struct{}{}:
		defer func() { <-c.recipeSlot }()
		return key.format.detectRecipe(cancellableReaderAt{ctx, blob}, size, key.acceptsTokens)
	case <-ctx.Done():
		return recode.Recipe{}, context.Cause(ctx)
	}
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
	switch f {
	case deltaFormat1:
		return recode.Text(layer)
	case deltaFormatTokens:
		return recode.TokenStream(layer), nil
	}
	return recode.ExpandedText(layer, f.streamsToExpand(), func(data []byte) (recode.SpillFile, error) {
		return scratch(ctx, bytes.NewReader(data), int64(len(data)))
	}), nil
}

// hasTokenFallback reports whether a blob that recipe fails to reproduce can cross in deltaFormatTokens.
func hasTokenFallback(recipe recode.Recipe) bool {
	return recipe.Family != recode.Plain && recipe.Family != recode.KlauspostZstd && recipe.Family != recode.Tokens
}

// codecFor returns the codec for the frames of a delta with the given recipe. recipe.Expand is ExpandAll
// if and only if the delta has deltaFormat2.
func codecFor(recipe recode.Recipe) delta.Codec {
	if recipe.Expand == recode.ExpandAll {
		return delta.Patches
	}
	return delta.Runs
}
