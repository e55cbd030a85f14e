package mesh

import (
	"context"
	"math/rand/v2"
	"net/http"
	"net/url"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/peer"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const (
	// silenceProbeDelay is how long a client waits for another zone before this node checks that the
	// zone still answers. It is also the minimum time between such checks.
	silenceProbeDelay = time.Second
	// silenceTimeout is how long a probe may take. A new connection by satellite needs 1.8 s.
	silenceTimeout = 3 * time.Second
	// silentZoneTTL is how long a zone that did not answer is tried last. Gossip marks its nodes as
	// down within that time.
	silentZoneTTL = time.Minute
	// warmUpInterval is the minimum time between rounds of warmUpLinks. It is shorter than the time
	// after which an idle connection is closed.
	warmUpInterval = 30 * time.Second
	// idleConnectionTTL must equal the IdleConnTimeout of the client for peers, see trust.Dialer.Client.
	idleConnectionTTL = 90 * time.Second
	// zoneCheckPings is how many nodes CheckZoneOf pings inside the suspected zone, and how many
	// outside it.
	zoneCheckPings = 3
)

// silentZones remembers the zones whose packets seem to be dropped, so that only the first request
// waits for one. A silent zone is tried last but never left out, so a wrong entry costs no
// availability. The zero value is ready to use.
type silentZones struct {
	mu        sync.Mutex
	markedAt  map[string]time.Time
	probedAt  map[string]time.Time
	warmedAt  time.Time
	checkedAt time.Time // start of the last CheckZoneOf
}

func (s *silentZones) has(zone string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	at, ok := s.markedAt[zone]
	return ok && time.Since(at) < silentZoneTTL
}

func (s *silentZones) add(zone string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.markedAt == nil {
		s.markedAt = map[string]time.Time{}
	}
	s.markedAt[zone] = time.Now()
}

// remove records that a node of the zone has answered.
func (s *silentZones) remove(zone string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.markedAt, zone)
}

// tryStartProbe reports whether a probe of the zone is due, and if so records its start.
func (s *silentZones) tryStartProbe(zone string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.probedAt[zone]) < silenceProbeDelay {
		return false
	}
	if s.probedAt == nil {
		s.probedAt = map[string]time.Time{}
	}
	s.probedAt[zone] = time.Now()
	return true
}

// tryStartWarmUp reports whether a round of warmUpLinks is due, and if so records its start.
func (s *silentZones) tryStartWarmUp() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.warmedAt) < warmUpInterval {
		return false
	}
	s.warmedAt = time.Now()
	return true
}

// tryStartCheck reports whether silenceTimeout has passed since the last check by CheckZoneOf, and if so
// records the start of a new check.
func (s *silentZones) tryStartCheck() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.checkedAt) < silenceTimeout {
		return false
	}
	s.checkedAt = time.Now()
	return true
}

// ping sends the cheapest request that nodes of every version answer.
func (b *Blobs) ping(ctx context.Context, node string) error {
	_, err := b.requestHoldings(ctx, node, []digest.Digest{}, "")
	return err
}

// probeZoneAsync pings n in the background, and records whether its zone is silent. A refused
// connection fails at once, so it does not make the zone silent.
func (b *Blobs) probeZoneAsync(ctx context.Context, n ring.Node) {
	if !b.silentZones.tryStartProbe(n.Zone) {
		return
	}
	b.tasks.start(ctx, func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, min(silenceTimeout, b.timeouts.Answer*3/4))
		defer cancel()
		if b.ping(ctx, n.ID) == nil {
			b.silentZones.remove(n.Zone)
		} else if ctx.Err() != nil {
			b.silentZones.add(n.Zone)
		}
	})
}

// isZoneSilent reports whether none of suspects, which are nodes of the given remote zone, answers a ping in
// time. A slow link would look silent too, so the timeout is relative to askReference, which must get an
// answer from outside that zone. The timeout is three times as long as askReference took, and at least
// silenceProbeDelay. If askReference fails, the result is false. A late answer to a ping still clears the
// zone's silent mark.
func (b *Blobs) isZoneSilent(ctx context.Context, zone string, suspects []string, askReference func() bool) bool {
	began := time.Now()
	answered := make(chan struct{})
	b.tasks.start(ctx, func(ctx context.Context) {
		if b.pingAny(ctx, suspects) {
			b.silentZones.remove(zone)
			close(answered)
		}
	})
	if !askReference() {
		return false
	}
	select {
	case <-ctx.Done():
		return false
	case <-answered:
	case <-time.After(time.Until(began.Add(max(silenceProbeDelay, 3*time.Since(began))))):
	}
	select {
	case <-answered: // the answer wins if both were ready
		return false
	default:
		return true
	}
}

// CheckZoneOf checks in the background whether the zone of node has vanished, and if so has this zone
// ask it last for blobs. It is for a client that already waits for node, so that the client does not
// wait for the same zone again when it pulls the layers. The check needs a third zone that answers.
func (b *Blobs) CheckZoneOf(node string) {
	zone, isRemote := b.remoteZoneOf(node)
	if !isRemote || b.silentZones.has(zone) || !b.silentZones.tryStartCheck() {
		return
	}
	var inside, outside []string
	for _, n := range b.members.Ring().Nodes() {
		switch {
		case n.Down || n.Zone == b.zone:
		case n.Zone == zone:
			inside = append(inside, n.ID)
		default:
			outside = append(outside, n.ID)
		}
	}
	if len(inside) == 0 || len(outside) == 0 {
		return
	}
	b.tasks.start(context.Background(), func(ctx context.Context) {
		if b.isZoneSilent(ctx, zone, inside, func() bool { return b.pingAny(ctx, outside) }) {
			b.announceSilentZone(ctx, zone)
		}
	})
}

// pingAny pings up to zoneCheckPings random nodes of ids, and reports whether one answers. It returns
// at the first answer, and shuffles ids.
func (b *Blobs) pingAny(ctx context.Context, ids []string) bool {
	rand.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	results := make(chan error, zoneCheckPings)
	started := 0
	for _, id := range ids[:min(len(ids), zoneCheckPings)] {
		if b.tasks.start(ctx, func(ctx context.Context) { results <- b.ping(ctx, id) }) {
			started++
		}
	}
	for range started {
		if <-results == nil {
			return true
		}
	}
	return false
}

// warmUpLinks opens connections to a few owners in other zones in the background, if the write quorum spans
// several zones. The handshakes then overlap with the client's upload.
func (b *Blobs) warmUpLinks(ctx context.Context, r *ring.Ring) {
	if r.WriteQuorum().Zones < 2 || !b.silentZones.tryStartWarmUp() {
		return
	}
	left := maxConcurrentRequests
	for _, n := range r.Nodes() {
		if left > 0 && n.Zone != b.zone && n.Weight > 0 && !n.Down {
			left--
			b.tasks.start(ctx, func(ctx context.Context) { _ = b.ping(ctx, n.ID) }) // the copy reports any failure
		}
	}
}

// connectAhead opens a connection to node in the background, so that the handshake overlaps with the caller's
// other work. It spares a node that may have an idle connection, because the ping would take that one from the
// caller's request.
func (b *Blobs) connectAhead(ctx context.Context, node string) {
	if at, ok := b.lastAsked.Load(node); ok && time.Since(at.(time.Time)) < idleConnectionTTL {
		return
	}
	b.tasks.start(ctx, func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, b.timeouts.Answer/2) // before the node would count as unresponsive
		defer cancel()
		_ = b.ping(ctx, node) // the caller's request reports any failure
	})
}

// announceSilentZone records that a zone is silent, and tells the other nodes of this zone in the background.
// Each layer of an image may have a different zone head, and without the notice each head would wait for the
// silent zone again. An older node answers the notice with 404.
func (b *Blobs) announceSilentZone(ctx context.Context, zone string) {
	wasKnown := b.silentZones.has(zone)
	b.silentZones.add(zone)
	if wasKnown {
		return
	}
	b.log.Info("a zone does not answer, so it is asked last for blobs", "zone", zone)
	b.tasks.start(ctx, func(ctx context.Context) {
		b.forEachLiveNode(b.members.Ring().Nodes(), func(_ int, node string) {
			if _, isRemote := b.remoteZoneOf(node); !isRemote && node != b.id {
				// A node that misses the notice finds out by itself.
				_, _ = b.callPeer(ctx, b.timeouts.Answer, peer.Request{Node: node, Path: "/blobs/silence?zone=" + url.QueryEscape(zone)})
			}
		})
	})
}

// serveSilentZoneNotice handles a notice from a node of this zone that another zone has stopped answering,
// and marks that zone as silent.
func (b *Blobs) serveSilentZoneNotice(w http.ResponseWriter, r *http.Request) error {
	zone := r.URL.Query().Get("zone")
	if caller, known := b.members.Ring().Node(peer.Caller(r.Context())); !known || caller.Zone != b.zone || zone == b.zone || !b.isKnownZone(zone) {
		return oci.ErrUnsupported.Because("only a node of this zone can report another zone as silent, not %.40q", zone)
	}
	b.silentZones.add(zone)
	w.WriteHeader(http.StatusNoContent)
	return nil
}
