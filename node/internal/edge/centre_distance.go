package edge

import (
	"context"
	"io"
	"net/http"
	"sync"
	"time"
)

// A site's own downloads take whole layers only within a local network, because the speed of any other link does not tell its
// price. The distance is the time of a request that the centre itself answers: a proxy nearby can end a TCP connection, but
// cannot shorten that. Load and long polls only lengthen a request, so the shortest one counts.

const (
	// maxLocalLatency is the time within which a centre on the local network can answer. Mobile and satellite links take longer.
	maxLocalLatency = 5 * time.Millisecond
	// minRemoteLatency is the time from which load is no likely excuse, so that the link is spared the requests of checkDistance.
	minRemoteLatency = 4 * maxLocalLatency
	// maxDistanceRequests and distanceTimeout limit checkDistance, which delays a release.
	maxDistanceRequests = 6
	distanceTimeout     = time.Second

	versionCheckPath = "/v2/"
)

// centreDistance is the shortest time in which the centre has answered since the last check. The zero value means that this is
// unknown, which counts as remote.
type centreDistance struct {
	mu       sync.Mutex
	isKnown  bool
	shortest time.Duration
}

// recordAnswer notes a successful response to a request for path.
func (d *centreDistance) recordAnswer(path string, resp *http.Response, took time.Duration) {
	// Some proxies answer the version check themselves.
	if path == versionCheckPath && resp.Header.Get("Flotilla-Node") == "" {
		return
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.isKnown || took < d.shortest {
		d.shortest = took
	}
	d.isKnown = true
}

func (d *centreDistance) forget() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.isKnown = false
}

func (d *centreDistance) isWithin(limit time.Duration) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.isKnown && d.shortest <= limit
}

func (d *centreDistance) isLocal() bool    { return d.isWithin(maxLocalLatency) }
func (d *centreDistance) mayBeLocal() bool { return d.isWithin(minRemoteLatency) }

// checkDistance replaces the distance, which a failover may have outdated, by that of new requests. It stops at the first that is
// quick enough. Further polls would not do, because the centre takes each as a sign of what the site has.
func (c *centreClient) checkDistance(ctx context.Context, as credentials) {
	ctx, cancel := context.WithTimeout(ctx, distanceTimeout)
	defer cancel()
	discard := func(body io.Reader) error {
		_, err := io.Copy(io.Discard, io.LimitReader(body, maxResponseBytes))
		return err
	}

	c.distance.forget()
	for range maxDistanceRequests {
		err := c.call(ctx, http.MethodGet, versionCheckPath, as, nil, 0, discard)
		if err != nil || c.distance.isLocal() {
			return
		}
	}
}

// IsCentreLocal reports whether this node polls the centre, and reaches it within a local network.
func (s *Site) IsCentreLocal() bool {
	s.mu.Lock()
	f := s.follower
	s.mu.Unlock()
	return f != nil && f.centre.distance.isLocal()
}
