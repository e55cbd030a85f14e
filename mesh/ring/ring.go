package ring

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/opencontainers/go-digest"
)

// Node is a member of the mesh, with the attributes that matter for placement.
type Node struct {
	ID     string // UUID; together with Weight, it determines the node's score for a blob
	Zone   string // site or datacenter
	Weight uint32 // relative share of the blobs that it owns; 0 owns none
	Down   bool   // gossip reports it down; it still owns its blobs, but is asked last
	Leaves bool   // it is draining, so its copies are temporary
	Out    bool   // it has been down for a long time, and other nodes have taken over its blobs

	Domain    string // machine or rack within the zone; "" is a failure domain of its own
	IsWitness bool   // it is in service without weight and may vote, so it can stand in for a zone
}

// SharesDomain reports whether one failure within a zone takes down both nodes.
func (n Node) SharesDomain(other Node) bool {
	return n.ID == other.ID || (n.Domain != "" && n.Domain == other.Domain && n.Zone == other.Zone)
}

// Source is a node to ask for a blob.
type Source struct {
	Node
	Gateway bool // it is the zone head, the only node that may be asked to fetch a blob that it lacks
}

// Ring is an immutable set of nodes that maps digests to owners. It is safe for concurrent use.
type Ring struct {
	nodes    []seededNode
	replicas int

	survivesZone bool // see WithZoneSurvival
}

type seededNode struct {
	Node
	seed uint64
}

type scoredNode struct {
	Node
	score float64
}

// New returns a ring that places replicas copies of each blob. The order of nodes does not affect
// placement.
func New(nodes []Node, replicas int) *Ring {
	r := &Ring{nodes: make([]seededNode, len(nodes)), replicas: max(replicas, 1)}
	for i, n := range nodes {
		sum := sha256.Sum256([]byte(n.ID))
		r.nodes[i] = seededNode{Node: n, seed: binary.BigEndian.Uint64(sum[:8])}
	}
	return r
}

// WithZoneSurvival returns a ring of the same nodes for a mesh that must survive the loss of a zone.
// Its owners are spread evenly over zones and failure domains, and its WriteQuorum spans two zones.
func (r *Ring) WithZoneSurvival() *Ring {
	return &Ring{nodes: r.nodes, replicas: r.replicas, survivesZone: true}
}

// Replicas returns how many copies of each blob the ring keeps.
func (r *Ring) Replicas() int { return r.replicas }

// Fingerprint returns a hash of everything that determines ownership. Rings with equal fingerprints
// agree on the owners of every blob, even if they disagree on which nodes are down.
func (r *Ring) Fingerprint() string {
	lines := []string{strconv.Itoa(r.replicas)}
	if r.survivesZone {
		lines[0] += " survive zone"
	}
	for _, n := range r.nodes {
		if n.Weight == 0 {
			continue
		}
		line := fmt.Sprintf("%q %q %d", n.ID, n.Zone, n.Weight)
		if r.survivesZone { // only then do failure domains affect ownership
			line += " " + strconv.Quote(n.Domain)
		}
		lines = append(lines, line)
	}
	slices.Sort(lines[1:])
	sum := sha256.Sum256([]byte(strings.Join(lines, "\n")))
	return hex.EncodeToString(sum[:16])
}

// Nodes returns all nodes, in the order given to New.
func (r *Ring) Nodes() []Node {
	nodes := make([]Node, len(r.nodes))
	for i, n := range r.nodes {
		nodes[i] = n.Node
	}
	return nodes
}

// Node returns the node with this id.
func (r *Ring) Node(id string) (Node, bool) {
	for _, n := range r.nodes {
		if n.ID == id {
			return n.Node, true
		}
	}
	return Node{}, false
}

// Rank returns all nodes that can own d, best first. The first Replicas are the owners, and span at
// least two zones if the mesh has two. The following nodes are the likely past and future owners
// when membership changes.
func (r *Ring) Rank(d digest.Digest) []Node {
	return r.rankBy(d, func(n Node) uint32 { return n.Weight })
}

// rankBy is Rank with the given weights.
func (r *Ring) rankBy(d digest.Digest, weight func(Node) uint32) []Node {
	ranked := r.sortByScore(d, weight)
	if r.survivesZone {
		r.spreadEvenly(ranked)
	} else {
		r.spreadAcrossZones(ranked)
	}
	return ranked
}

// Owners returns the nodes that should hold d while they have room, best first. Place says where its copies belong.
func (r *Ring) Owners(d digest.Digest) []Node {
	ranked := r.Rank(d)
	return ranked[:min(r.replicas, len(ranked))]
}

// Gateway returns the nodes of zone in order of preference for fetching d on the zone's behalf. It
// ignores weights, so a node that owns nothing still serves its zone.
func (r *Ring) Gateway(d digest.Digest, zone string) []Node {
	return r.sortByScore(d, func(n Node) uint32 {
		if n.Zone != zone {
			return 0
		}
		return 1
	})
}

// Head returns the nodes of zone in order of preference as the zone head for d: first the owners,
// then the other nodes in Gateway order.
func (r *Ring) Head(d digest.Digest, zone string) []Node {
	nodes := slices.DeleteFunc(r.Owners(d), func(n Node) bool { return n.Zone != zone })
	owners := nodes[:len(nodes):len(nodes)]
	for _, n := range r.Gateway(d, zone) {
		if !slices.Contains(owners, n) {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// Keeper returns the node that stores d for zone if d is pinned there: the first node of Head that
// is neither draining nor out. If that node owns d, the zone needs no extra copy.
func (r *Ring) Keeper(d digest.Digest, zone string) (Node, bool) {
	if keepers := r.Keepers(d, zone, 1); len(keepers) > 0 {
		return keepers[0], true
	}
	return Node{}, false
}

// Keepers returns the nodes that store d for zone if it is pinned there with that many copies, Keeper
// first. They are in different failure domains as far as possible, and fewer if the zone is too small.
func (r *Ring) Keepers(d digest.Digest, zone string, copies int) (keepers []Node) {
	candidates := slices.DeleteFunc(r.Head(d, zone), func(n Node) bool { return n.Leaves || n.Out })
	for len(keepers) < copies && len(candidates) > 0 {
		next := max(0, slices.IndexFunc(candidates, func(n Node) bool { return !slices.ContainsFunc(keepers, n.SharesDomain) }))
		keepers = append(keepers, candidates[next])
		candidates = slices.Delete(candidates, next, next+1)
	}
	return keepers
}

// Sources returns all other nodes in the order in which self, a node in zone, asks them for d: the
// zone head, the owners in the zone, the other owners, the lower ranks, and the nodes that own
// nothing. Nodes that are down come last, in the same order.
func (r *Ring) Sources(d digest.Digest, self, zone string) []Source {
	sources := make([]Source, 0, len(r.nodes))
	seen := map[string]bool{self: true}
	add := func(gateway bool, nodes []Node) {
		for _, n := range nodes {
			if !seen[n.ID] {
				seen[n.ID] = true
				sources = append(sources, Source{Node: n, Gateway: gateway})
			}
		}
	}
	live := slices.DeleteFunc(r.Head(d, zone), func(n Node) bool { return n.Down && n.ID != self })
	add(true, live[:min(1, len(live))])
	ranked := r.Rank(d)
	owners := slices.Clone(ranked[:min(r.replicas, len(ranked))])
	add(false, slices.DeleteFunc(owners, func(n Node) bool { return n.Zone != zone }))
	add(false, ranked)
	add(false, r.sortByScore(d, func(Node) uint32 { return 1 }))
	down := slices.DeleteFunc(slices.Clone(sources), func(s Source) bool { return !s.Down })
	return append(slices.DeleteFunc(sources, func(s Source) bool { return s.Down }), down...)
}

// spreadAcrossZones ensures that the owners span two zones. If they are all in one, it moves the
// best node of another zone to the last owner's position. The other nodes keep their order.
func (r *Ring) spreadAcrossZones(ranked []Node) {
	last := r.replicas - 1
	if last < 1 || len(ranked) <= last {
		return
	}
	for _, n := range ranked[1 : last+1] {
		if n.Zone != ranked[0].Zone {
			return
		}
	}
	other := slices.IndexFunc(ranked, func(n Node) bool { return n.Zone != ranked[0].Zone })
	if other < 0 {
		return
	}
	best := ranked[other]
	copy(ranked[last+1:other+1], ranked[last:other])
	ranked[last] = best
}

// spreadEvenly picks each owner from the zone that has the fewest so far, and within it from the
// failure domain that has the fewest. The other nodes keep their order.
func (r *Ring) spreadEvenly(ranked []Node) {
	for next := 1; next < min(r.replicas, len(ranked)); next++ {
		best := next
		fewest := [2]int{math.MaxInt}
		for i := next; i < len(ranked); i++ {
			var shared [2]int // owners so far in the node's zone, and in its domain
			for _, owner := range ranked[:next] {
				if owner.Zone == ranked[i].Zone {
					shared[0]++
				}
				if owner.SharesDomain(ranked[i]) {
					shared[1]++
				}
			}
			if slices.Compare(shared[:], fewest[:]) < 0 {
				best, fewest = i, shared
			}
		}
		owner := ranked[best]
		copy(ranked[next+1:best+1], ranked[next:best])
		ranked[next] = owner
	}
}

// sortByScore returns the nodes with a positive weight, sorted by their score for d. Ties have a
// probability of 2^-53, and are broken by ID.
func (r *Ring) sortByScore(d digest.Digest, weight func(Node) uint32) []Node {
	k := digestKey(d)
	scores := make([]scoredNode, 0, len(r.nodes))
	for _, n := range r.nodes {
		if w := weight(n.Node); w > 0 {
			scores = append(scores, scoredNode{Node: n.Node, score: weightedScore(splitMix64(k^n.seed), w)})
		}
	}
	slices.SortFunc(scores, func(a, b scoredNode) int {
		return cmp.Or(cmp.Compare(a.score, b.score), cmp.Compare(a.ID, b.ID))
	})
	nodes := make([]Node, len(scores))
	for i, s := range scores {
		nodes[i] = s.Node
	}
	return nodes
}

// digestKey returns the first 8 bytes of the digest, which are already uniformly distributed. A
// malformed digest is hashed instead.
func digestKey(d digest.Digest) uint64 {
	var b [8]byte
	if _, sum, _ := strings.Cut(string(d), ":"); len(sum) >= 16 {
		if _, err := hex.Decode(b[:], []byte(sum[:16])); err == nil {
			return binary.BigEndian.Uint64(b[:])
		}
	}
	sum := sha256.Sum256([]byte(d))
	return binary.BigEndian.Uint64(sum[:8])
}

// splitMix64 is the finalizer of SplitMix64 (Steele, Lea and Flood 2014).
func splitMix64(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// weightedScore turns the hash h into an exponential variate with rate weight, so a node has the
// lowest score with a probability proportional to its weight. The logarithm's last bit may differ
// between processors, but scores that close are as rare as ties.
func weightedScore(h uint64, weight uint32) float64 {
	u := (float64(h>>11) + 0.5) / (1 << 53) // strictly between 0 and 1
	return -math.Log(u) / float64(weight)
}
