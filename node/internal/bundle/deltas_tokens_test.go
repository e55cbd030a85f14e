package bundle

import (
	"bytes"
	"compress/gzip"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	format "github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/internal/test/flushedgzip"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// spellWords returns a word of eight bytes for each byte of numbers. Gzip finds about one match for each word.
func spellWords(numbers string) (text []byte) {
	vocabulary := randomLayer(9)
	for _, n := range []byte(numbers) {
		text = append(text, vocabulary[int(n)*8:][:8]...)
	}
	return text
}

// compressWords compresses the words for each part, with a flush after it. No recipe reproduces a flush.
func compressWords(parts ...string) string {
	var texts [][]byte
	for _, part := range parts {
		texts = append(texts, spellWords(part))
	}
	return string(flushedgzip.Compress(gzip.BestSpeed, texts...))
}

func TestInventoryDecidesOnDeltasOfTokens(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	end := randomLayer(2)[:150_000]
	for name, start := range map[string]string{
		"unknown encoder":         "a short file",
		"recipe that breaks late": randomLayer(3) + randomLayer(4)[:100_000], // the sample for the recipe ends before the first flush
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				centre, site, _ := newDeltaPair(t, 0)
				centre.release("config 2", compressWords(start, end, "version 2"))
				site.importArchive(centre.export(site.inventory()), admin.ImportOptions{})
				third := centre.release("config 3", compressWords(start, end, "version 3"))
				inventory, err := site.Inventory(t.Context(), nil)
				site.must(err)
				if _, b := centre.exportDeltas(inventory.Blobs); len(b.Requires) > 0 {
					t.Errorf("a bundle for an older site requires %q", b.Requires)
				}

				archive := centre.exportRequest(admin.BundleRequest{Site: "ship-3", Have: inventory.Blobs, Deltas: true, DeltaFormats: inventory.DeltaFormats})
				stream, err := format.OpenStream(bytes.NewReader(archive))
				centre.must(err)
				b, err := format.Read(stream, nil)
				centre.must(err)
				if !slices.Equal(b.Requires, []string{"deltas", "deltas-of-tokens"}) || len(archive) > deltaLayerSize/10 {
					t.Errorf("a bundle of %d bytes requires %q", len(archive), b.Requires)
				}
				site.importArchive(archive, admin.ImportOptions{})
				site.expectTag("app:stable", third)
			})
		})
	}
}
