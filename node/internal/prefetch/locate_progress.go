package prefetch

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/mesh"
)

// reasonZoneDown explains why a zone receives nothing.
const reasonZoneDown = "no member of the zone is up"

// reasonCopyFailed explains why a zone lacks blobs that one of its members tried to copy.
func reasonCopyFailed(member, why string) string {
	return fmt.Sprintf("%s could not copy blobs: %s", member, why)
}

// receivedBytes has the bytes that each zone has received of the blobs it is downloading. The
// location of an image and the status of a pin both subtract it from what a zone lacks, so that
// their figures agree.
type receivedBytes map[zoneBlob]int64

type zoneBlob struct {
	zone   string
	digest digest.Digest
}

// liveMembersIn returns the UUIDs of the members that are up, in the zones that map to true.
func (l *Locator) liveMembersIn(zones map[string]bool) (ids []string) {
	for _, m := range l.cfg.Members.Ring().Nodes() {
		if zones[m.Zone] && !m.Down {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// queryReceivedBytes asks members for their downloads in progress.
func (l *Locator) queryReceivedBytes(ctx context.Context, ids []string) receivedBytes {
	return l.sumReceivedBytes(l.cfg.Blobs.TransfersTo(ctx, ids))
}

func (l *Locator) sumReceivedBytes(transfers []mesh.Transfer) receivedBytes {
	received := receivedBytes{}
	names := l.cfg.memberNames()
	for _, t := range transfers {
		key := zoneBlob{names[t.To].Zone, t.Digest}
		received[key] = max(received[key], t.Received)
	}
	return received
}

// addTo adds to each zone in location the bytes that the zone has received so far of the blobs that it lacks.
func (received receivedBytes) addTo(location *admin.Whereabouts) {
	for i, z := range location.Zones {
		for _, d := range location.MissingAt(z.Zone) {
			location.Zones[i].Received += received[zoneBlob{z.Zone, d}]
		}
	}
}

// AddProgress implements api.Sites.
func (l *Locator) AddProgress(ctx context.Context, location *admin.Whereabouts, onlyZone string) {
	isIncomplete := map[string]bool{}
	for _, z := range location.Zones {
		isIncomplete[z.Zone] = z.Blobs < z.Of && (onlyZone == "" || z.Zone == onlyZone)
	}
	live := l.liveMembersIn(isIncomplete)
	names := l.cfg.memberNames()
	// Members that did not answer for the location would only cause a second timeout.
	responsive := slices.DeleteFunc(slices.Clone(live), func(id string) bool { return slices.Contains(location.Silent, names[id]) })
	var failuresByMember map[string][]mesh.Failure
	var query sync.WaitGroup
	query.Go(func() { failuresByMember = l.cfg.CopyFailures(ctx, responsive) })
	transfers := l.cfg.Blobs.TransfersTo(ctx, responsive)
	query.Wait()
	l.sumReceivedBytes(transfers).addTo(location)

	for i := range location.Zones {
		z := &location.Zones[i]
		if !isIncomplete[z.Zone] {
			continue
		}
		missing := map[digest.Digest]bool{}
		for _, d := range location.MissingAt(z.Zone) {
			missing[d] = true
		}
		var reasons []string
		for _, id := range responsive {
			failures := failuresByMember[id]
			if at := slices.IndexFunc(failures, func(f mesh.Failure) bool { return missing[f.Digest] }); at >= 0 && names[id].Zone == z.Zone {
				reasons = append(reasons, reasonCopyFailed(names[id].Name, failures[at].Why))
			}
		}
		switch {
		case len(reasons) > 0:
			z.Why = slices.Min(reasons) // the first member by name, as in the status of a pin
		case !slices.ContainsFunc(live, func(id string) bool { return names[id].Zone == z.Zone }):
			z.Why = reasonZoneDown
		}
		for _, t := range transfers { // each member lists its longest first
			if missing[t.Digest] && names[t.To].Zone == z.Zone {
				z.Delta = cmp.Or(z.Delta, sitelist.DeltaProgress{Stage: sitelist.DeltaStage(t.DeltaStage), Percent: t.DeltaPercent})
			}
		}
	}
}
