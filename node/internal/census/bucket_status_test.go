package census

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// fullBucket has every blob.
type fullBucket struct {
	zones  []string
	isDown bool
}

func (fullBucket) Has(digest.Digest) bool                           { return true }
func (b fullBucket) RelievedZones(digest.Digest) []string           { return b.zones }
func (b fullBucket) IsReadable(context.Context, digest.Digest) bool { return !b.isDown }

func TestStatusOfEachBucketLayout(t *testing.T) {
	t.Parallel()
	inA := []string{"a"}
	inBoth := []string{"a", "b"}
	for name, row := range map[string]struct {
		bucket                 fullBucket
		holders, onlyIn        string
		onlyInBucket, soleAtB1 int64
	}{
		"in one zone":            {fullBucket{inA, false}, "b1", "a:0 b:0", 0, 0},
		"in one zone, down":      {fullBucket{inA, true}, "b1", "a:0 b:1", 0, 1},
		"taken over":             {fullBucket{inA, false}, "", "a:1 b:0", 1, 0},
		"taken over, down":       {fullBucket{inA, true}, "", "a:1 b:0", 0, 0},
		"regional":               {fullBucket{inBoth, false}, "", "a:0 b:0", 0, 0},
		"regional, down, cached": {fullBucket{inBoth, true}, "b1", "a:0 b:1", 0, 1},
		"being left":             {fullBucket{}, "", "a:0 b:0", 1, 0},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m := newTestMesh(t, "a1 a2 b1", 3, maxEntries)
				m.bucket = row.bucket
				m.startAll().push("layer", time.Now(), strings.Fields(row.holders)...)
				s, _ := m.status("a1")
				wantZones(t, name, s, row.onlyIn)
				if sole := *s.Members[2].SoleCopies; s.Copies.OnlyInBucket != row.onlyInBucket || sole != row.soleAtB1 {
					t.Errorf("%+v, and %d only at b1", s.Copies, sole)
				}
			})
		})
	}
}
