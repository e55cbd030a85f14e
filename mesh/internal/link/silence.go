package link

import (
	"context"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const (
	// SilenceProbeDelay is how long a client waits for another zone before this node checks that the
	// zone still answers. It is also the minimum time between such checks.
	SilenceProbeDelay = time.Second
	// SilenceTimeout is how long a probe may take. A new connection by satellite needs 1.8 s.
	SilenceTimeout = 3 * time.Second
	// silentZoneTTL is how long a zone that did not answer is tried last. Gossip marks its nodes as
	// down within that time.
	silentZoneTTL = time.Minute

	// zoneCheckPings is how many nodes CheckZoneOf pings inside the suspected zone, and how many
	// outside it.
	zoneCheckPings = 3
)

// SilentZones remembers the zones whose packets seem to be dropped, so that only the first request
// waits for one. A silent zone is tried last but never left out, so a wrong entry costs no
// availability. It is safe for concurrent use.
type SilentZones struct {
	self  *peers.Self
	peers *peers.Client

	mu        sync.Mutex
	markedAt  map[string]time.Time
	probedAt  map[string]time.Time
	checkedAt time.Time // start of the last CheckZoneOf
}

// NewSilentZones returns a list in which no zone is silent.
func NewSilentZones(self *peers.Self, client *peers.Client) *SilentZones {
	return &SilentZones{self: self, peers: client}
}

// HasNode reports whether node is in another zone that has recently not answered.
func (s *SilentZones) HasNode(node string) bool {
	zone, isRemote := s.self.RemoteZoneOf(node)
	return isRemote && s.Has(zone)
}

// Has reports whether zone has recently not answered.
func (s *SilentZones) Has(zone string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	at, ok := s.markedAt[zone]
	return ok && time.Since(at) < silentZoneTTL
}

func (s *SilentZones) add(zone string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.markedAt == nil {
		s.markedAt = map[string]time.Time{}
	}
	s.markedAt[zone] = time.Now()
}

// Remove records that a node of the zone has answered.
func (s *SilentZones) Remove(zone string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.markedAt, zone)
}

// tryStartProbe reports whether a probe of the zone is due, and if so records its start.
func (s *SilentZones) tryStartProbe(zone string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.probedAt[zone]) < SilenceProbeDelay {
		return false
	}
	if s.probedAt == nil {
		s.probedAt = map[string]time.Time{}
	}
	s.probedAt[zone] = time.Now()
	return true
}

// tryStartCheck reports whether SilenceTimeout has passed since the last check by CheckZoneOf, and if so
// records the start of a new check.
func (s *SilentZones) tryStartCheck() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.checkedAt) < SilenceTimeout {
		return false
	}
	s.checkedAt = time.Now()
	return true
}

// ProbeAsync pings n in the background, and records whether its zone is silent. A refused
// connection fails at once, so it does not make the zone silent.
func (s *SilentZones) ProbeAsync(ctx context.Context, n ring.Node) {
	if !s.tryStartProbe(n.Zone) {
		return
	}
	s.self.Tasks.Start(ctx, func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, min(SilenceTimeout, s.self.Timeouts.Answer*3/4))
		defer cancel()
		if s.peers.Ping(ctx, n.ID) == nil {
			s.Remove(n.Zone)
		} else if ctx.Err() != nil {
			s.add(n.Zone)
		}
	})
}

// IsSilent reports whether none of suspects, which are nodes of the given remote zone, answers a ping in
// time. A slow link would look silent too, so the timeout is relative to askReference, which must get an
// answer from outside that zone. The timeout is three times as long as askReference took, and at least
// SilenceProbeDelay. If askReference fails, the result is false. A late answer to a ping still clears the
// zone's silent mark.
func (s *SilentZones) IsSilent(ctx context.Context, zone string, suspects []string, askReference func() bool) bool {
	began := time.Now()
	answered := make(chan struct{})
	s.self.Tasks.Start(ctx, func(ctx context.Context) {
		if s.pingAny(ctx, suspects) {
			s.Remove(zone)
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
	case <-time.After(time.Until(began.Add(max(SilenceProbeDelay, 3*time.Since(began))))):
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
func (s *SilentZones) CheckZoneOf(node string) {
	zone, isRemote := s.self.RemoteZoneOf(node)
	if !isRemote || s.Has(zone) || !s.tryStartCheck() {
		return
	}
	var inside, outside []string
	for _, n := range s.self.Members.Ring().Nodes() {
		switch {
		case n.Down || n.Zone == s.self.Zone:
		case n.Zone == zone:
			inside = append(inside, n.ID)
		default:
			outside = append(outside, n.ID)
		}
	}
	if len(inside) == 0 || len(outside) == 0 {
		return
	}
	s.self.Tasks.Start(context.Background(), func(ctx context.Context) {
		if s.IsSilent(ctx, zone, inside, func() bool { return s.pingAny(ctx, outside) }) {
			s.Announce(ctx, zone)
		}
	})
}

// pingAny pings up to zoneCheckPings random nodes of ids, and reports whether one answers. It returns
// at the first answer, and shuffles ids.
func (s *SilentZones) pingAny(ctx context.Context, ids []string) bool {
	rand.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	results := make(chan error, zoneCheckPings)
	started := 0
	for _, id := range ids[:min(len(ids), zoneCheckPings)] {
		if s.self.Tasks.Start(ctx, func(ctx context.Context) { results <- s.peers.Ping(ctx, id) }) {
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

// Announce records that a zone is silent, and tells the other nodes of this zone in the background.
// Each layer of an image may have a different zone head, and without the notice each head would wait for the
// silent zone again.
func (s *SilentZones) Announce(ctx context.Context, zone string) {
	wasKnown := s.Has(zone)
	s.add(zone)
	if wasKnown {
		return
	}
	s.self.Log.Info("a zone does not answer, so it is asked last for blobs", "zone", zone)
	s.self.Tasks.Start(ctx, func(ctx context.Context) {
		neighbours := slices.DeleteFunc(s.self.Members.Ring().Nodes(), func(n ring.Node) bool {
			_, isRemote := s.self.RemoteZoneOf(n.ID)
			return isRemote || n.ID == s.self.ID
		})
		// A node that misses the notice finds out by itself.
		peer.Broadcast(ctx, neighbours, s.peers.IsDown, 0, func(ctx context.Context, n ring.Node) error {
			_, err := s.peers.Call(ctx, s.self.Timeouts.Answer, peer.Request{Node: n.ID, Path: "/blobs/silence?zone=" + url.QueryEscape(zone)})
			return err
		})
	})
}

// ServeNotice handles a notice from a node of this zone that another zone has stopped answering,
// and marks that zone as silent.
func (s *SilentZones) ServeNotice(w http.ResponseWriter, r *http.Request) error {
	zone := r.URL.Query().Get("zone")
	caller, known := s.self.Members.Ring().Node(peer.Caller(r.Context()))
	if !known || caller.Zone != s.self.Zone || zone == s.self.Zone || !s.self.IsKnownZone(zone) {
		return oci.ErrUnsupported.Because("only a node of this zone can report another zone as silent, not %.40q", zone)
	}
	s.add(zone)
	w.WriteHeader(http.StatusNoContent)
	return nil
}
