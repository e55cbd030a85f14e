package prefetch

import (
	"context"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
)

// These limits keep the traffic of an open web page within what a slow link can spare. A digest
// has 33 bytes on the wire, so one digest per second is a quarter of a kbit/s.
const (
	locationTTL        = time.Minute
	maxBlobsPerQuery   = 100
	queryDelayPerBlob  = time.Second
	cachedQueryTimeout = 3 * time.Second // the page waits for the query
	maxCachedLocations = 1000
)

// locationCache holds the last known locations of images, and limits the rate of queries for them.
type locationCache struct {
	mu        sync.Mutex
	entries   map[api.ImageID]cachedLocation
	nextQuery time.Time // earliest time of the next query
}

type cachedLocation struct {
	location  admin.Whereabouts
	queriedAt time.Time
}

// Holdings is Where for several images, from a cache that may be some minutes old. It refreshes
// them in one query to the members, and omits images that no query has had room for yet.
func (l *Locator) Holdings(ctx context.Context, images []api.ImageID) map[api.ImageID]admin.Whereabouts {
	ctx, cancel := context.WithTimeout(ctx, cachedQueryTimeout)
	defer cancel()
	if lists := l.recent.reserveQuery(images, func(image api.ImageID) *partList { return l.listLocalParts(ctx, image) }); len(lists) > 0 {
		l.recent.store(l.locateAll(ctx, lists))
	}
	return l.recent.lookupEvenIfStale(images)
}

// listLocalParts lists the parts of an image from this replica. It returns nil if the replica
// lacks the manifest or its body.
func (l *Locator) listLocalParts(ctx context.Context, image api.ImageID) *partList {
	root, err := l.cfg.Catalog.ManifestHere(image.Repository, image.Digest)
	if err != nil || root.Body == nil {
		return nil
	}
	list := &partList{cfg: &l.cfg, repo: image.Repository}
	if list.addImage(ctx, root, nil) != nil {
		return nil
	}
	return list
}

// locateAll locates the parts of all images with one request to each member.
func (l *Locator) locateAll(ctx context.Context, lists map[api.ImageID]*partList) map[api.ImageID]admin.Whereabouts {
	var blobs []digest.Digest
	for _, list := range lists {
		blobs = append(blobs, list.placedDigests()...)
	}
	held, err := l.cfg.Blobs.Where(ctx, blobs)
	if err != nil {
		return nil
	}
	locations := map[api.ImageID]admin.Whereabouts{}
	isIncomplete := map[string]bool{}
	for image, list := range lists {
		location := admin.Whereabouts{Repository: image.Repository, Digest: image.Digest, Parts: list.parts, More: list.isTruncated}
		l.fillHolders(ctx, &location, held)
		locations[image] = location
		for _, z := range location.Zones {
			isIncomplete[z.Zone] = isIncomplete[z.Zone] || (z.Blobs < z.Of && !z.Unsure)
		}
	}
	received := l.queryReceivedBytes(ctx, l.liveMembersIn(isIncomplete))
	for image, location := range locations {
		received.addTo(&location)
		locations[image] = location
	}
	return locations
}

// reserveQuery selects the images to query now, uncached ones first, and delays the next query in proportion
// to the number of their blobs. It returns nil until the previous query's delay has passed.
func (c *locationCache) reserveQuery(images []api.ImageID, listParts func(api.ImageID) *partList) map[api.ImageID]*partList {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	if now.Before(c.nextQuery) {
		return nil
	}
	lists := map[api.ImageID]*partList{}
	blobs := 0
	for _, wantCached := range []bool{false, true} {
		for _, image := range images {
			entry, isCached := c.entries[image]
			if isCached != wantCached || now.Sub(entry.queriedAt) < locationTTL {
				continue
			}
			list := listParts(image)
			if list == nil || blobs+len(list.placedDigests()) > maxBlobsPerQuery {
				continue
			}
			lists[image] = list
			blobs += len(list.placedDigests())
		}
	}
	c.nextQuery = now.Add(time.Duration(blobs) * queryDelayPerBlob)
	return lists
}

func (c *locationCache) store(locations map[api.ImageID]admin.Whereabouts) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.entries == nil || len(c.entries) > maxCachedLocations {
		c.entries = map[api.ImageID]cachedLocation{}
	}
	for image, location := range locations {
		c.entries[image] = cachedLocation{location, time.Now()}
	}
}

// lookupEvenIfStale returns the cached locations of the images, however old they are.
func (c *locationCache) lookupEvenIfStale(images []api.ImageID) map[api.ImageID]admin.Whereabouts {
	c.mu.Lock()
	defer c.mu.Unlock()
	locations := map[api.ImageID]admin.Whereabouts{}
	for _, image := range images {
		if entry, isCached := c.entries[image]; isCached {
			locations[image] = entry.location
		}
	}
	return locations
}
