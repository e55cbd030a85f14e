package recode

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// ErrUnknown means that no supported encoder reproduces a layer, or that a recipe names an
// unsupported encoder, as one from a newer version may.
var ErrUnknown = errors.New("no known encoder makes this layer")

// Family identifies a group of encoders that find the same LZ77 matches in all their versions.
type Family string

const (
	Plain Family = "plain"  // no compression
	Go126 Family = "go1.26" // compress/flate up to Go 1.26, of which BuildKit keeps a copy
	// Klauspost is github.com/klauspost/compress, which podman, buildah and skopeo use
	// through pgzip, and compress/flate of Go from 1.27 on.
	Klauspost Family = "klauspost"
	Zlib      Family = "zlib" // Java, Python, bsdtar, pigz
	GNUGzip   Family = "gzip" // the gzip program, which differs from zlib only at the end of the input
	// KlauspostZstd is the zstd encoder of github.com/klauspost/compress, which nearly all builders
	// use. Its levels are those of zstd.EncoderLevel. The name has the first version that finds
	// today's sequences: a version that finds others needs a new name.
	KlauspostZstd Family = "klauspost-zstd1.15"
	// Tokens stands for every gzip encoder. The data of its recipe is not the uncompressed stream but the
	// result of TokenStream, and it has no layout.
	Tokens Family = "gzip-tokens"
)

// Expansion selects the DEFLATE streams within a layer that are inflated. Its value follows a "+" in
// the string form of a recipe.
type Expansion string

const (
	ExpandNone Expansion = ""
	// ExpandAll selects zip entries, gzip files and zlib streams. Each is compressed again to verify it, so
	// reading a layer of jars takes over ten times as long as with ExpandNone.
	ExpandAll Expansion = "expand"
	// ExpandFast selects only streams whose header names the fastest level, such as the debug sections of
	// Go programs.
	ExpandFast Expansion = "expand-fast"
)

// Recipe identifies the encoder and the settings that produced a layer. It is comparable.
type Recipe struct {
	Family Family
	Level  int
	// Cut is the size of the chunks that pgzip and pigz compress separately, or 0 for a single stream.
	// For zstd it is the size of the window.
	Cut int
	// Expand says which DEFLATE streams within the layer are inflated too. See ExpandedText.
	Expand Expansion
}

// String returns the recipe in the form that ParseRecipe reads, such as "go1.26/6".
func (r Recipe) String() string {
	switch {
	case r.Expand != ExpandNone:
		return r.withoutExpand().String() + "+" + string(r.Expand)
	case r.Family == Plain, r.Family == Tokens:
		return string(r.Family)
	case r.Cut == 0:
		return fmt.Sprintf("%s/%d", r.Family, r.Level)
	}
	return fmt.Sprintf("%s/%d/%d", r.Family, r.Level, r.Cut)
}

// withoutExpand returns the recipe for the layer's own compression alone.
func (r Recipe) withoutExpand() Recipe {
	r.Expand = ExpandNone
	return r
}

// ParseRecipe parses the result of Recipe.String, which may come from another node. It returns
// ErrUnknown if this version does not support the recipe.
func ParseRecipe(s string) (Recipe, error) {
	encoder, expansion, _ := strings.Cut(s, "+")
	family, rest, _ := strings.Cut(encoder, "/")
	level, cut, _ := strings.Cut(rest, "/")
	r := Recipe{Family: Family(family), Expand: Expansion(expansion)}
	r.Level, _ = strconv.Atoi(level)
	r.Cut, _ = strconv.Atoi(cut)
	if r.String() != s || !r.isSupported() {
		return Recipe{}, fmt.Errorf("recipe %.40q: %w", s, ErrUnknown)
	}
	return r, nil
}

func (r Recipe) isSupported() bool {
	if r.Expand != ExpandNone && r.Expand != ExpandAll && r.Expand != ExpandFast {
		return false
	}
	switch r.Family {
	case Plain:
		return r.Level == 0 && r.Cut == 0
	case Tokens:
		return r == Recipe{Family: Tokens}
	case KlauspostZstd: // the best level is left out: its tables take 34 MiB, and most versions differ
		return 1 <= r.Level && r.Level <= 3 && maxZstdBlockSize <= r.Cut && r.Cut <= maxRebuiltZstdWindow && r.Cut&(r.Cut-1) == 0
	case Go126, GNUGzip:
		return 1 <= r.Level && r.Level <= 9 && r.Cut == 0
	case Klauspost, Zlib:
		return 1 <= r.Level && r.Level <= 9 && (r.Cut == 0 || (windowSize <= r.Cut && r.Cut <= 64<<20))
	}
	return false
}
