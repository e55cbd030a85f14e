package mesh_test

import (
	"compress/gzip"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/flushedgzip"
	"github.com/flotilla-registry/flotilla/mesh"
)

// gzipByFile compresses as eStargz does: each file is a member, whose encoder is flushed before it is closed.
func gzipByFile(level int, files [][]byte) (layer []byte) {
	for _, file := range files {
		half := len(file) / 2
		layer = append(layer, flushedgzip.Compress(level, file[:half], file[half:])...)
	}
	return layer
}

// TestAnyGzipEncoder: a layer whose compression no recipe reproduces crosses as a delta of tokens, unless a node
// is too old for that. It never costs more than the layer.
func TestAnyGzipEncoder(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	byFile := upgrade{gzipByFile(2, editedFiles(1, 1)), gzipByFile(2, editedFiles(1, 2))}
	// The first member has so many matches that the sample for the recipe ends within it.
	var words []byte
	vocabulary := bytesOf(3, 256*8)
	for _, n := range bytesOf(4, 400_000) {
		words = append(words, vocabulary[int(n)*8:][:8]...)
	}
	known := gzipOf(t, words)
	lateBreak := upgrade{slices.Concat(known, byFile.v1), slices.Concat(known, byFile.v2)}
	otherEncoder := upgrade{gzipByFile(gzip.HuffmanOnly, editedFiles(1, 1)), byFile.v2}
	unlike := upgrade{gzipByFile(2, editedFiles(2, 1)), byFile.v2}
	for name, row := range map[string]struct {
		u             upgrade
		isSenderOlder bool
		want          string
		maxPercent    int64
		wantsRetry    bool // the receiver asks again, for tokens alone
	}{
		"a member for each file":         {byFile, false, "made 1", 3, false},
		"an older sender":                {byFile, true, "unknown_encoder 1", 100, false},
		"a recipe that breaks late":      {lateBreak, false, "made 1", 3, true},
		"an older sender gets the retry": {lateBreak, true, "broken 1", 101, true},
		"a change of encoder":            {otherEncoder, false, "made 1", 100, false},
		"a base with other tokens":       {unlike, false, "unknown_encoder 1", 100, false},
	} {
		simulateCase(t, name, func(t *testing.T) {
			hub, ship := hubAndShip(t, row.u, option{config: func(cfg *mesh.BlobsConfig) { cfg.AlwaysDeltas = true }})
			var hasRetried atomic.Bool
			hub.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if r.Header.Get("Flotilla-A-IM") == "flotilla-delta-tokens" {
					hasRetried.Store(true)
				}
				if row.isSenderOlder {
					r.Header["Flotilla-A-Im"] = slices.DeleteFunc(r.Header["Flotilla-A-Im"], func(name string) bool { return name == "flotilla-delta-tokens" })
				}
				next.ServeHTTP(w, r)
			})
			ship.mustRead(t, row.u.v2)
			until(t, "the layer is stored", func() bool { return ship.holds(row.u.d2()) })
			const shortRecords = 100 // a recipe, and the reason why no delta follows
			crossed, _ := ship.receivedAndSaved()
			if got := ship.deltaResults(); got != row.want || crossed > int64(len(row.u.v2))*row.maxPercent/100+shortRecords {
				t.Errorf("%d of %d bytes crossed: %s, want %s", crossed, len(row.u.v2), got, row.want)
			}
			if hasRetried.Load() != row.wantsRetry {
				t.Errorf("the receiver asked for tokens alone: %t", hasRetried.Load())
			}
		})
	}
}
