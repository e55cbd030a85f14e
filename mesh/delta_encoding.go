package mesh

import (
	"bytes"
	"context"
	"io"

	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// recognise finds the recipe of a blob among those that the format has. deltaFormat2 adds zstd and
// blobs without compression, and opens the archives within a layer.
func (f deltaFormat) recognise(blob io.ReaderAt, size int64) (recode.Recipe, error) {
	if f == deltaFormat1 {
		return recode.Recognise(blob, size)
	}
	return recode.RecogniseExpanded(blob, size)
}

// recogniseInTurn calls format.recognise for one blob at a time. The trial of a zstd encoder takes
// tens of MiB, and every delta in the queue begins with one.
func (c *deltaCache) recogniseInTurn(ctx context.Context, format deltaFormat, blob io.ReaderAt, size int64) (recode.Recipe, error) {
	select {
	case c.recipeSlot <- struct{}{}:
		defer func() { <-c.recipeSlot }()
		return format.recognise(blob, size)
	case <-ctx.Done():
		return recode.Recipe{}, context.Cause(ctx)
	}
}

// uncompress returns the stream of a layer that deltas of this format compare. The older part of a
// large zstd window goes to scratch files, which Close deletes.
func (f deltaFormat) uncompress(ctx context.Context, layer io.Reader, scratch NewScratch) (io.ReadCloser, error) {
	if f == deltaFormat1 {
		return recode.Text(layer)
	}
	return recode.ExpandedText(layer, func(data []byte) (recode.SpillFile, error) {
		return scratch(ctx, bytes.NewReader(data), int64(len(data)))
	}), nil
}

// codecFor returns the codec of a delta's frames. Exactly the recipes of deltaFormat2 have Expand.
func codecFor(recipe recode.Recipe) delta.Codec {
	if recipe.Expand {
		return delta.Patches
	}
	return delta.Runs
}
