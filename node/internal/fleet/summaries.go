package fleet

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	maxSummariesPerEntry = 900
	maxSummarySize       = 7 << 10
	// minFullEntry is the fewest summaries in an entry that has no room for another within its 4 MiB.
	minFullEntry = (4<<20)/maxSummarySize - 1

	minSummaryAge        = 5 * time.Minute // before a site's summary is replaced for a change of state
	maxSummaryAge        = 6 * time.Hour   // before it is replaced to renew the last contact
	offlineCheckInterval = 5 * time.Minute
)

// runSummaries stores summaries periodically. On the leader it also looks for silent sites.
func (c *Centre) runSummaries(ctx context.Context) {
	nextOfflineCheck := c.cfg.Now().Add(offlineTimeout) // after a start, sites need time to reconnect
	for backoff.Sleep(ctx, c.cfg.SummaryInterval) {
		status := c.cfg.Catalog.Status()
		c.hasLeader.Store(status.Leader != "")
		if status.Leader == "" {
			continue
		}
		if age := c.burst.Load().ageAt(time.Now()); age == 0 || age > minSummaryAge { // enrolments come first, because sites wait for them
			c.storeSummaries(ctx, minSummaryAge)
		}
		if now := c.cfg.Now(); status.Leader == c.cfg.ID && !now.Before(nextOfflineCheck) && c.markOfflineSites(ctx) < minFullEntry {
			nextOfflineCheck = now.Add(offlineCheckInterval)
		}
	}
}

// storeSummaries writes, in one log entry, the summaries of the sites about which this node has newer
// information, and returns their number. A change of state is written only once the stored summary is minAge
// old. minAge is 0 when the node stops.
func (c *Centre) storeSummaries(ctx context.Context, minAge time.Duration) int {
	now := c.cfg.Now().UTC()
	var changes []metadata.SiteChange
	err := c.directory.read(func(r *records) {
		c.contactsMu.Lock()
		defer c.contactsMu.Unlock()
		maps.DeleteFunc(c.contacts, func(name string, heard *observation) bool {
			return r.sites[name] == nil || r.sites[name].generation() != heard.Generation
		})
		for name, heard := range c.contacts {
			s := r.sites[name]
			stored := r.summaryOf(s)
			next := stored.merge(*heard)
			hasNewContact := heard.LastContact.After(stored.LastContact)
			if hasNewContact && s.isRecent(heard.LastContact, now) {
				next.IsOffline = false
			}
			age := now.Sub(stored.Stored)
			isChanged := !next.hasSameState(stored) || next.IsOffline != stored.IsOffline || (next.IsOffline && hasNewContact) ||
				s.isClaimedSince(stored.LastContact) != s.isClaimedSince(next.LastContact)
			isFirstReport := stored.Reported.IsZero() && !next.Reported.IsZero()
			// A site that polls at intervals does not turn to another node when this one stops.
			isLastChance := minAge == 0 && s.Settings.Every > 0
			hasNewBlocks := !hasSameBlocks(next.Report, stored.Report) // the other nodes warn until they know
			isUrgent := isFirstReport || hasNewBlocks || next.changesWarningsOf(&stored)
			if isUrgent || (isChanged && age >= minAge) || (hasNewContact && (age >= maxSummaryAge || isLastChance)) {
				changes = append(changes, newSummaryChange(s, next, now))
				if isEntryFull(changes) {
					return
				}
			}
		}
	})
	return c.commitSummaries(ctx, changes, err)
}

// isEntryFull reports whether a log entry with these summaries may have no room for another.
func isEntryFull(changes []metadata.SiteChange) bool {
	if len(changes) < minFullEntry {
		return false
	}
	size := 0
	for _, change := range changes {
		size += len(change.Key) + len(change.Requires) + len(change.Value)
	}
	return len(changes) == maxSummariesPerEntry || size >= minFullEntry*maxSummarySize
}

// newSummaryChange returns a change that writes the site's summary regardless of its stored revision. If that
// overwrites a newer summary, the node that wrote the newer one still has the information, and writes it
// again.
func newSummaryChange(s *site, summary observation, now time.Time) metadata.SiteChange {
	if s.isEnrolled() { // nodes keep those in memory, but not what an inventory says
		summary = summary.withoutImages()
	}
	summary.Generation = s.generation()
	summary.Stored = now
	change := putRecord(summaryPrefix+s.name, summary, 0)
	change.If = nil
	change.Requires = sitePrefix + s.name
	return change
}

func (c *Centre) commitSummaries(ctx context.Context, changes []metadata.SiteChange, err error) int {
	if err == nil && len(changes) > 0 {
		_, err = c.cfg.Catalog.ChangeSites(metadata.WithAutomatic(ctx), "", changes...)
	}
	if err != nil {
		c.cfg.Log.Debug("could not store the summaries of sites", "error", err)
		return 0
	}
	return len(changes)
}

// markOfflineSites marks as offline the sites that have not contacted any node recently, and returns their
// number. It asks the other members, because a load balancer may send each poll to a different node.
func (c *Centre) markOfflineSites(ctx context.Context) int {
	if c.CountSites() == 0 {
		return 0
	}
	everySite := admin.SiteSelector{Site: "*"}
	answers, silent := c.surveyMembers(ctx, surveyRequest{Sites: everySite, WantsNamesOnly: true})
	// A silent member may hear sites that no other node does. One that is down may stay so, and must not hide offline sites.
	if slices.ContainsFunc(silent, func(s peer.Silent[metadata.Member]) bool { return !errors.Is(s.Err, peer.ErrDown) }) {
		return 0
	}
	online := map[string]bool{}
	for _, answer := range answers {
		for _, name := range answer.Online {
			online[name] = true
		}
	}
	now := c.cfg.Now().UTC()
	var changes []metadata.SiteChange
	err := c.directory.read(func(r *records) {
		for _, s := range r.sites {
			summary := r.summaryOf(s).merge(c.localObservation(s))
			if !s.isEnrolled() || online[s.name] || summary.IsOffline || s.isRecent(summary.LastContact, now) {
				continue
			}
			summary.IsOffline = true
			changes = append(changes, newSummaryChange(s, summary, now))
			if isEntryFull(changes) {
				return
			}
		}
	})
	return c.commitSummaries(ctx, changes, err)
}
