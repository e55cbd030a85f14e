package backup

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestArchiveWithoutBlobsIsRefusedUnlessTheMeshHasThem(t *testing.T) {
	t.Parallel()
	var many []string
	for i := range 100 { // their metadata is longer than headSize
		many = append(many, fmt.Sprint("blob", i))
	}

	for name, row := range map[string]struct {
		linked, held []string
		isBestEffort bool
		want         error
	}{
		"no blob is held":         {linked: []string{"a", "b"}, want: errLacksBlobs},
		"one blob is lacking":     {linked: many, held: many[1:], want: errLacksBlobs},
		"all blobs are held":      {linked: many, held: many},
		"the backup needs none":   {},
		"the operator accepts it": {linked: []string{"a"}, isBestEffort: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				var archive strings.Builder
				from := newTestMesh(t, row.linked...)
				from.must(from.archiver.Backup(t.Context(), &archive, false))
				to := newTestMesh(t)
				for _, blob := range row.held {
					to.blobs[digest.FromString(blob)] = blob
				}

				_, err := to.archiver.restore(t.Context(), strings.NewReader(archive.String()), row.isBestEffort)

				if !errors.Is(err, row.want) || (err != nil && err.Error() != row.want.Error()) {
					t.Errorf("the restore ends with %v, want %v", err, row.want)
				}
				if err := to.CheckRestorable(); row.want != nil && err != nil {
					t.Errorf("after the refusal, another backup gets %v, want the mesh unchanged", err)
				}
			})
		})
	}
}
