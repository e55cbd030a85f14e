package edge

import "context"

// Earlier images, and then the parts of the list itself, are the last to give way on a full disk. Package disk has the order,
// and frees all else by itself.

// makeRoomFor deletes old images to make room for the smallest group of p that did not fit on disk, and
// reports whether to try again at once. If not, the group waits until there is room, because each retry
// would waste bytes on the link.
func (c *copyLoop) makeRoomFor(ctx context.Context, p *pass) bool {
	bytes, isFound := p.smallestUnfitGroup(c.measurePartials())
	if !isFound {
		return false
	}
	disk := c.cfg.Disk()
	if disk.HasWithdrawnDownload {
		c.awaitsWithdrawn = true
		return false
	}

	needed := bytes - c.cfg.MeasureCache(ctx)
	if needed > disk.Room {
		c.neededRoom = max(1, needed)
	} else if c.roomRetryHash != p.list.Hash { // temporary files have had the room; if it fails again, another node's disk is full
		c.roomRetryHash = p.list.Hash
		return true
	}

	isFreed, err := c.cfg.Applier.MakeRoom(ctx, max(1, needed-disk.Room))
	if err != nil {
		c.cfg.Log.Warn("could not delete old images to make room", "error", err)
	}
	return isFreed || (needed > disk.Room && c.cfg.DropStarvedPartial())
}

// hasRoomGrown reports whether a group that did not fit is worth another attempt.
func (c *copyLoop) hasRoomGrown() bool {
	if c.awaitsWithdrawn {
		return !c.cfg.Disk().HasWithdrawnDownload
	}
	return c.neededRoom > 0 && c.cfg.Disk().Room >= c.neededRoom
}

// pruneIfDiskFull deletes images that the lists have dropped, if other writes lack disk space.
func (c *copyLoop) pruneIfDiskFull(ctx context.Context) {
	disk := c.cfg.Disk()
	if disk.Lacking <= 0 || disk.HasWithdrawnDownload || c.cancel != nil {
		return
	}
	view := c.cfg.Applier.cfg.Ledger.loadOrLast()
	if view == nil || len(view.Dropped)+len(view.leaving) == 0 {
		return
	}
	lacking := disk.Lacking - c.cfg.MeasureCache(ctx)
	if lacking <= 0 {
		return
	}

	if _, err := c.cfg.Applier.makeRoom(ctx, lacking, roomOptions{}); err != nil && ctx.Err() == nil {
		c.cfg.Log.Warn("could not delete old images to make room", "error", err)
	}
}
