package prefetch

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// maxLinkFailures limits the images whose failure a node remembers.
const maxLinkFailures = 16

// linkFailures holds why this node could not fetch the blobs of pinned images from their upstreams.
type linkFailures struct {
	mu      sync.Mutex
	byImage map[task]mesh.Failure
}

// record stores the failure of an image, and attributes it to the image's last unlinked blob, which other
// images are least likely to share.
func (l *linkFailures) record(image task, unlinked []oci.Descriptor, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byImage == nil {
		l.byImage = map[task]mesh.Failure{}
	}
	if len(unlinked) > 0 && len(l.byImage) < maxLinkFailures {
		l.byImage[image] = mesh.Failure{Digest: unlinked[len(unlinked)-1].Digest, Why: mirror.SummarizeError(err), At: time.Now()}
	}
}

func (l *linkFailures) forget(image task) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.byImage, image)
}

// AddLinkFailures adds this node's failures to fetch pinned blobs from upstreams to a list of other
// failures. The result has each blob once, the latest first.
func (s *Service) AddLinkFailures(failures []mesh.Failure) []mesh.Failure {
	s.linkFailures.mu.Lock()
	defer s.linkFailures.mu.Unlock()
	for _, f := range s.linkFailures.byImage {
		if !slices.ContainsFunc(failures, func(other mesh.Failure) bool { return other.Digest == f.Digest }) {
			failures = append(failures, f)
		}
	}
	slices.SortStableFunc(failures, func(a, b mesh.Failure) int { return b.At.Compare(a.At) })
	return failures
}

// keeperReport is the progress report of a keeper that lacks pinned blobs.
type keeperReport struct {
	health   mesh.Health
	failures []mesh.Failure // the latest first
}

// queryKeepers fetches a report from each node that still lacks pinned blobs, and omits nodes that
// do not respond. It asks all at once, because each may be behind its own slow link.
func (c *pinCheck) queryKeepers(ctx context.Context) map[string]keeperReport {
	answers, _ := peer.Gather(ctx, slices.Collect(maps.Keys(c.backlogs)), nil, 0, c.queryKeeper)
	reports := map[string]keeperReport{}
	for _, a := range answers {
		reports[a.Member] = a.Value
	}
	return reports
}

// queryKeeper makes up to three requests, each with its own timeout.
func (c *pinCheck) queryKeeper(ctx context.Context, id string) (keeperReport, error) {
	health, err := c.cfg.Blobs.HealthOf(ctx, id)
	if err != nil {
		return keeperReport{}, err
	}
	report := keeperReport{health, c.cfg.CopyFailures(ctx, []string{id})[id]}
	if health.Unkept == 0 && health.BytesToMove == 0 && health.Inflow == 0 {
		ctx, cancel := context.WithTimeout(ctx, nudgeTimeout)
		defer cancel()
		c.cfg.Blobs.Nudge(ctx, id) // the keeper has not noticed the gap, as after a file was deleted
	}
	return report, nil
}

const nudgeTimeout = 2 * time.Second

// estimateTimeLeft sets the TimeToGo and the failures of each incomplete pin. The pins of a zone share its
// link, so each gets the time that all of them need together. The estimate uses the rate at which blobs
// arrive in the zone, or the pace of its slowest keeper if none arrive yet.
func (c *pinCheck) estimateTimeLeft(ctx context.Context) error {
	reports := c.queryKeepers(ctx)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	type zoneLink struct {
		bytes         int64 // missing
		inflow, limit int64 // bytes per second
		slowest       time.Duration
	}
	links := map[string]zoneLink{}
	for id, report := range reports {
		backlog := c.backlogs[id]
		link := links[c.zoneOf[id]]
		health := report.health
		if err := c.attributeFailures(id, report.failures, backlog.pins); err != nil {
			return err
		}
		link.bytes, link.inflow, link.limit = link.bytes+backlog.bytes, link.inflow+health.Inflow, max(link.limit, health.ZoneRate)
		link.slowest = max(link.slowest, transferTime(backlog.bytes, health.Pace))
		links[c.zoneOf[id]] = link
	}
	for id := range reports {
		link := links[c.zoneOf[id]]
		for i := range c.backlogs[id].pins {
			c.status[i].TimeToGo = max(cmp.Or(transferTime(link.bytes, link.inflow), link.slowest), transferTime(link.bytes, link.limit))
		}
	}
	return nil
}

// attributeFailures records, for each of the incomplete pins, the keeper's latest failure to copy
// a blob of that pin.
func (c *pinCheck) attributeFailures(keeperID string, failures []mesh.Failure, incomplete map[int]bool) error {
	keeper, isMember := c.cfg.memberNames()[keeperID]
	if !isMember || len(failures) == 0 {
		return nil
	}
	blobs := make([]digest.Digest, len(failures))
	for i, f := range failures {
		blobs[i] = f.Digest
	}
	latest := map[int]int{} // index into failures, by pin
	err := c.service.forEachCoveringPin(c.pins, blobs, len(c.pins), func(failure, pinIndex int) {
		if known, ok := latest[pinIndex]; !ok || failure < known {
			latest[pinIndex] = failure
		}
	})
	for pinIndex, failure := range latest {
		if f := failures[failure]; incomplete[pinIndex] {
			c.failures[pinIndex] = append(c.failures[pinIndex], admin.PinFailure{Pin: c.pins[pinIndex].Pin, Node: keeper.Name, Why: f.Why, At: f.At})
		}
	}
	return err
}

// transferTime returns how long bytes take at a rate, or 0 if the rate is unknown.
func transferTime(bytes, perSecond int64) time.Duration {
	if perSecond <= 0 {
		return 0
	}
	const maxSeconds = 1e9 // fits in a Duration
	return time.Duration(min(float64(bytes)/float64(perSecond), maxSeconds) * float64(time.Second))
}
