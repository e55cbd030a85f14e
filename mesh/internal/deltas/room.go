package deltas

import (
	"context"
	"errors"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
)

// roomFinding records that a delta has run out of disk space.
type roomFinding struct {
	Bytes int64 // its base and its records need at least so many
}

// encodeIfItFits is encode, unless the disk is known to be too small. The size of the base follows from the plan. That of
// the delta shows only in the attempt, so a failed one is remembered until there is more room.
func (p *producer) encodeIfItFits(ctx context.Context, turn *cores.Turn, out *deltaSink, plan deltaPlan) error {
	key := newStoredKey("room", string(p.m.selection.Load()[:]))
	failed, _ := loadFinding[roomFinding](p.Service, key)
	if needed := max(plan.base.minSize(), failed.Bytes); !p.derived.FitsScratch(ctx, needed) {
		return oci.ErrDiskFull.Because("the delta needs at least %d bytes of temporary files", needed)
	}

	err := p.encode(ctx, turn, out, plan)
	if errors.Is(err, oci.ErrDiskFull) && p.neededBytes > 0 {
		saveFinding(ctx, p.Service, key, roomFinding{p.neededBytes})
	}
	return err
}

// minSize returns the least that the base takes on disk. Opened archives add to it.
func (j joinedBase) minSize() int64 {
	size := j.zeros
	for _, part := range j.parts {
		for _, r := range part.ranges {
			size += r.End - r.Start
		}
	}
	return size
}
