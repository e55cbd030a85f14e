package edge

import (
	"context"
	"slices"
	"time"
)

// maxConfirmDelay limits how long a member that has caught up goes unnoticed.
const maxConfirmDelay = time.Minute

// areBlocksConfirmed reports whether every member, and every site of this mesh, enforces the blocks that this node has.
func (a *Applier) areBlocksConfirmed(ctx context.Context) bool {
	return a.cfg.Blocks == nil || a.cfg.Blocks.AreBlocksConfirmed(ctx)
}

// blockConfirmer keeps a block out of the reports until all members and sites have it, since one that is cut off still serves
// the image. It belongs to runReports.
type blockConfirmer struct {
	site      *Site
	received  []string // the marks of the stored list
	confirmed []string // the last marks that all had
	probes    probeSchedule
}

// confirmMarks returns the marks to report in place of received. It asks the members only while the two differ.
func (c *blockConfirmer) confirmMarks(ctx context.Context, received []string) []string {
	if !slices.Equal(received, c.received) {
		c.received = received
		c.probes = probeSchedule{}
	}
	if slices.Equal(received, c.confirmed) || time.Now().Before(c.probes.due) {
		return c.confirmed
	}
	if c.site.cfg.Applier.areBlocksConfirmed(ctx) {
		c.confirmed = received
	}
	c.probes.due = time.Now().Add(c.site.scale(c.probes.retries.next(maxConfirmDelay)))
	return c.confirmed
}
