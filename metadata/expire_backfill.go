package metadata

import (
	"context"
	"fmt"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// Below level 5, commands did not list a manifest's optional blobs, so nothing protected them from
// expiry. For manifests stored back then, the leader reads each body once and adds the missing
// references. No link expires until that is done, because only such a manifest may reference its
// blob. Restoring a backup from below level 5 brings back such manifests, and the backfill runs
// again.

const (
	amendScanLimit = 1000    // manifests read per scan, so that the database is not held for long
	maxAmendBytes  = 1 << 20 // approximate limit on the digests in one entry
)

// backfillReferences records the optional blobs of all stored manifests. The leader calls it before
// expiry.
func (c *Catalog) backfillReferences(ctx context.Context) error {
	if done, err := c.state.IsComplete(); done || err != nil {
		return err
	}
	if err := c.catchUpAcrossElection(ctx); err != nil { // a new leader may still have entries to apply
		return err
	}
	for from := []byte(nil); ; {
		p, err := c.state.Incomplete(from, amendScanLimit)
		if err != nil {
			return err
		}
		for _, m := range p.Placed {
			body, err := c.cfg.Body(ctx, m.Digest)
			if err != nil {
				return fmt.Errorf("read manifest %s of %s, to learn which blobs it names: %w", m.Digest, m.Repo, err)
			}
			p.Look(m, body)
		}
		for len(p.Found) > 0 {
			n := amendBatchLen(p.Found)
			if err := c.proposeAmend(ctx, &wire.Amend{Manifests: p.Found[:n]}); err != nil {
				return err
			}
			p.Found = p.Found[n:]
		}
		from = p.Next
		if from == nil {
			return c.proposeAmend(ctx, &wire.Amend{Complete: true})
		}
	}
}

func (c *Catalog) proposeAmend(ctx context.Context, op *wire.Amend) error {
	_, err := c.write(ctx, &wire.Command{Op: &wire.Command_Amend{Amend: op}})
	return err
}

// amendBatchLen returns how many leading amendments fit into one log entry; at least one.
func amendBatchLen(all []*wire.Amendment) int {
	size := 0
	for i, a := range all {
		size += len(a.Repo) + 80*(1+len(a.Blobs))
		if size > maxAmendBytes {
			return max(i, 1)
		}
	}
	return len(all)
}
