package metadata

import (
	"context"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// Use is the mesh's record of the pulls of a manifest, and Uses has that for a whole repository.
type (
	Use  = state.Use
	Uses = state.Uses
)

// Pull is a client's request for a manifest.
type Pull struct {
	Repo   string
	Digest digest.Digest
	At     time.Time
}

// RecordPulls stores the pulls that are later than the stored ones. isIncomplete says that there were others,
// so that every manifest counts as pulled now.
func (c *Catalog) RecordPulls(ctx context.Context, pulls []Pull, isIncomplete bool) error {
	batches := slices.Collect(slices.Chunk(pulls, state.MaxPullsAtOnce))
	if len(batches) == 0 && isIncomplete {
		batches = append(batches, nil)
	}
	for _, batch := range batches {
		op := &wire.Pulls{Incomplete: isIncomplete}
		for _, p := range batch {
			op.Pulls = append(op.Pulls, &wire.Pull{Repo: p.Repo, Digest: p.Digest.String(), At: p.At.UnixNano()})
		}
		if err := c.commit(ctx, "record pulls", &wire.Command{Op: &wire.Command_Pulls{Pulls: op}}); err != nil {
			return err
		}
	}
	return nil
}
