package stray

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
)

// judgeTimeout limits all requests about one stray.
const judgeTimeout = 15 * time.Second

// Catalog is this node's replica of the metadata.
type Catalog interface {
	Cluster() metadata.Cluster
	Status() metadata.Status
	Members() []metadata.Member
	WasRemoved(id string) (bool, error)
	Sync(ctx context.Context) error
	Proven() bool
}

// Gossip discovers the other nodes.
type Gossip interface {
	Peers() []gossip.Peer
	Addr(id string) (string, bool)
	Rivals() []gossip.Rival
}

// Judge weighs what other nodes say against this node's metadata. Set its exported fields before its first use.
type Judge struct {
	ID      string // this node's UUID
	Catalog Catalog
	Gossip  Gossip
	Client  *http.Client // reaches any node of this epoch that has the mesh secret
	Ignored []string     // names of the nodes that the operator has declared to be strays

	attempts backoff.Schedule         // by UUID; limits the requests to a stray that stays
	strays   atomic.Pointer[[]string] // the UUIDs that the last FindWitness has confirmed
}

// FindWitness returns the name of a node which shows that this leader runs on an old copy, or "". It sends nothing unless
// gossip shows an unknown node. Call it periodically, from one goroutine.
func (j *Judge) FindWitness(ctx context.Context) (name string) {
	var unknown, strays []string
	for _, p := range j.listUnknownPeers() {
		unknown = append(unknown, p.ID)
		isStray := j.isConfirmedStray(p.ID)
		if j.attempts.Allow(p.ID, time.Now()) {
			limited, cancel := context.WithTimeout(ctx, judgeTimeout)
			isStray = j.isAdmittedElsewhere(limited, p.ID)
			isWitness := isStray && !slices.Contains(j.Ignored, p.Name) && j.hasLaterHistory(limited, p.ID)
			cancel()
			if isWitness {
				return p.Name
			}
		}
		if isStray {
			strays = append(strays, p.ID)
		}
	}
	j.attempts.Retain(unknown)
	j.strays.Store(&strays)
	return ""
}

// DescribeStrays returns a warning for each stray that is running, if this node leads.
func (j *Judge) DescribeStrays() (lines []string) {
	if j.Catalog.Status().Leader != j.ID {
		return nil
	}
	for _, p := range j.Gossip.Peers() {
		if j.isConfirmedStray(p.ID) {
			lines = append(lines, fmt.Sprintf("%s at %s is refused, because it joined another copy of this mesh; if the members were reset to snapshots, "+
				"it may have changes that they lack: see \"A stray node\" in docs/guides/operate/failover.md", p.Name, p.Addr))
		}
	}
	return lines
}

// IsRemovalCredible reports whether this node must believe witness, which says that it was removed. Another copy of the
// mesh may have removed a clone of it.
func (j *Judge) IsRemovalCredible(ctx context.Context, witness string) bool {
	if j.isUnknown(witness) {
		theirs, err := j.fetchStanding(ctx, witness)
		if theirs.LacksMember || (err != nil && !isRouteMissing(err)) {
			return false
		}
	}
	isMemberOfLiveMesh := func(s standing) bool { return s.Leader != "" && s.CallerAddr != "" }
	objections := j.countVoters(ctx, j.Catalog.Status().Voters, isMemberOfLiveMesh)
	return objections == 0 && ctx.Err() == nil // the end of ctx may have cut off an objection
}

// isAdmittedElsewhere reports whether id belongs to this mesh and epoch, although the current metadata does not know it.
func (j *Judge) isAdmittedElsewhere(ctx context.Context, id string) bool {
	var theirs hello
	if peer.Call(ctx, j.Client, newHelloRequest(id), &theirs) != nil {
		return false
	}
	own := j.Catalog.Cluster()
	return theirs.Cluster == own.ID && theirs.Epoch == own.Epoch && j.Catalog.Sync(ctx) == nil && j.isUnknown(id)
}

// hasLaterHistory reports whether this leader must yield to the stray id. A sole voter has only its own disk to speak for
// it, so one sign is enough. A quorum of several yields only to another quorum whose history can continue its own.
func (j *Judge) hasLaterHistory(ctx context.Context, id string) bool {
	isSoleVoter := len(j.Catalog.Status().Voters) == 1
	theirs, err := j.fetchStanding(ctx, id)
	switch {
	case err != nil:
		return isSoleVoter && isRouteMissing(err)
	case isSoleVoter:
		return !theirs.LacksMember || j.hasOwnQuorum(ctx, theirs)
	}
	return !theirs.LacksMember && j.hasOwnQuorum(ctx, theirs)
}

// hasOwnQuorum reports whether several voters of a stray, and most of them, confirm its leader. A second quorum of this
// node's own voters does not count, because it can consist only of clones.
func (j *Judge) hasOwnQuorum(ctx context.Context, theirs standing) bool {
	if theirs.Leader == "" || isSameSet(theirs.Voters, j.Catalog.Status().Voters) {
		return false
	}
	followers := j.countVoters(ctx, theirs.Voters, func(s standing) bool {
		return s.Leader == theirs.Leader && s.Term == theirs.Term && isSameSet(s.Voters, theirs.Voters)
	})
	return followers > max(1, len(theirs.Voters)/2)
}

// countVoters returns how many of voters, other than this node, answer with a standing that matches.
func (j *Judge) countVoters(ctx context.Context, voters []string, isMatch func(standing) bool) (count int) {
	answers, _ := peer.Gather(ctx, voters, func(id string) bool { return id == j.ID }, probeTimeout, j.fetchStanding)
	for _, a := range answers {
		if isMatch(a.Value) {
			count++
		}
	}
	return count
}

func (j *Judge) listUnknownPeers() []gossip.Peer {
	mesh := j.Catalog.Cluster().ID
	return slices.DeleteFunc(j.Gossip.Peers(), func(p gossip.Peer) bool { return mesh == "" || p.Cluster != mesh || !j.isUnknown(p.ID) })
}

func (j *Judge) isConfirmedStray(id string) bool {
	strays := j.strays.Load()
	return strays != nil && slices.Contains(*strays, id)
}

// isUnknown reports whether id is certainly neither a member nor a removed one, according to the local metadata.
func (j *Judge) isUnknown(id string) bool {
	if _, isMember := findMember(j.Catalog, id); isMember {
		return false
	}
	isRemoved, err := j.Catalog.WasRemoved(id)
	return err == nil && !isRemoved
}

func findMember(catalog Catalog, id string) (metadata.Member, bool) {
	for _, m := range catalog.Members() {
		if m.ID == id {
			return m, true
		}
	}
	return metadata.Member{}, false
}

func isSameSet(a, b []string) bool {
	return slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)))
}
