package admin

import (
	"fmt"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// Status is the response of GET /flotilla/v1/status: the mesh as one node sees it.
type Status struct {
	Node    NodeStatus     `json:"node"`
	Cluster ClusterStatus  `json:"cluster"`
	Health  string         `json:"health"`           // "ok", or the first problem of the responding node or the mesh
	Notes   []string       `json:"notes,omitempty"`  // warnings for the operator, most serious first
	Leader  string         `json:"leader,omitempty"` // member ID of the Raft leader
	Term    uint64         `json:"term"`
	Commit  uint64         `json:"commit"`
	Applied uint64         `json:"applied"`
	Disk    DiskStatus     `json:"disk"`
	Copies  CopiesStatus   `json:"copies"`
	Votes   VotesStatus    `json:"votes"`
	Zones   []ZoneTraffic  `json:"zones,omitempty"`
	Members []MemberStatus `json:"members"`
	// RemovedNodes lists the nodes that a failover has removed, until each has rejoined or is removed by an operator too.
	RemovedNodes []RemovedNode `json:"removedNodes,omitempty"`
	// Warnings has the Notes in a form for programs, in the same order. It also has the problem of the
	// responding node that Notes omits because Health states it.
	Warnings []Warning `json:"warnings,omitempty"`
	// VotesMoving reports that the voters or the leader are not yet where the mesh wants them.
	VotesMoving bool `json:"votesMoving,omitempty"`
	// IsMeshProblem tells that Health is about the mesh, such as lost blobs, or about failing requests, whose cause may be
	// anywhere. Otherwise it is about the responding node.
	IsMeshProblem bool `json:"meshProblem,omitempty"`
	// IsDegraded tells that Health is "ok", but that members are down or blobs have less redundancy than they should.
	IsDegraded bool `json:"degraded,omitempty"`
	// ZoneStatus describes each zone, sorted by name. It is empty in a mesh with one zone.
	ZoneStatus []ZoneStatus `json:"zoneStatus,omitempty"`
	// BrokenLinks lists the pairs of members that are up but cannot connect, sorted by zones and
	// names. The list is cut at MaxBrokenLinks entries, and BrokenLinksTotal counts all.
	BrokenLinks      []BrokenLink `json:"brokenLinks,omitempty"`
	BrokenLinksTotal int          `json:"brokenLinksTotal,omitempty"`
	// Running is nil if no machine of a Kubernetes cluster reports to the mesh, or if a warning says that it is unknown.
	Running *sitelist.RunningSummary `json:"running,omitempty"`
	// Bucket is nil if the mesh has none. Only auditors and administrators get its address, and the causes of its faults.
	Bucket *BucketStatus `json:"bucket,omitempty"`
	// Transfers lists running blob transfers to the members that responded, ordered by
	// remaining bytes, largest first. The list is cut at mesh.MaxTransfers entries.
	Transfers []TransferStatus `json:"transfers"`
	// TransfersTotal counts all running transfers, including those cut from Transfers.
	TransfersTotal int `json:"transfersTotal"`
}

// NodeStatus identifies the responding node.
type NodeStatus struct {
	ID      string `json:"id"`
	Name    string `json:"name"`
	Zone    string `json:"zone"`
	Version string `json:"version"`
}

// ClusterStatus identifies the mesh and reports its mesh-wide settings.
type ClusterStatus struct {
	ID          string `json:"id"`
	Epoch       string `json:"epoch"` // metadata.Epoch, formatted for display
	Replicas    int    `json:"replicas"`
	AllowSparse bool   `json:"allowSparse"`
	// Open says that the node has no accounts, and lets every client pull, push and delete.
	Open bool `json:"open,omitempty"`
	// UntaggedAfter is how long an untagged manifest is kept. Zero means forever.
	UntaggedAfter time.Duration `json:"untaggedAfter,omitempty"`
	// KeepDeleted is how long the deletion of an image can be undone. It is zero if the node cannot read it.
	KeepDeleted time.Duration `json:"keepDeleted,omitempty"`
	// KeepReleases is how many earlier releases a pin for sites keeps. It is zero if the node cannot read it.
	KeepReleases int `json:"keepReleases,omitempty"`
	// IsKeepReleasesDefault says that keepReleases was never set. A pin of a zone then keeps one release.
	IsKeepReleasesDefault bool `json:"keepReleasesIsDefault,omitempty"`
	// Survive is the survival goal, SurviveNode or SurviveZone.
	Survive string `json:"survive,omitempty"`
	// IsSurviveDefault says that no goal was stated, so that Survive follows the zones of the members.
	IsSurviveDefault bool `json:"surviveIsDefault,omitempty"`
	// MainZone is the zone that should hold the leader. It is empty if the mesh chooses.
	MainZone string `json:"mainZone,omitempty"`
}

// The values of ClusterStatus.Survive: the loss that a confirmed push must survive.
const (
	SurviveNode = "node"
	SurviveZone = "zone"
)

// CopiesStatus summarises blob replication across the mesh. It sums the counts of the
// members that responded.
type CopiesStatus struct {
	At          time.Time     `json:"at"`      // time of the oldest check; zero before the first check
	Blobs       int64         `json:"blobs"`   // blobs that some repository references
	Short       int64         `json:"short"`   // blobs with too few copies
	Recent      bool          `json:"recent"`  // Short is current, rather than as old as At
	OneZone     int64         `json:"oneZone"` // blobs with all copies in one zone, although their owners are in two
	Lost        int64         `json:"lost"`    // blobs that no member holds
	Unkept      int64         `json:"unkept"`  // pinned blobs that are missing in the zone that pins them
	BytesToMove int64         `json:"bytesToMove"`
	TimeToGo    time.Duration `json:"timeToGo"`         // estimated time to copy BytesToMove
	Silent      []string      `json:"silent,omitempty"` // names of members that did not respond
	// UnkeptAt names the members that lack the blobs counted in Unkept.
	UnkeptAt []string `json:"unkeptAt,omitempty"`
	// OneDomain counts the blobs whose live copies all share a failure domain, although the mesh has another.
	OneDomain int64 `json:"oneDomain,omitempty"`
	// Unavailable counts the blobs that no live member holds, but a member that is down, or a bucket that fails, may.
	Unavailable int64 `json:"unavailable,omitempty"`
	// OnlyInBucket counts the saved blobs that have homes on disks, but are on none yet. BucketUsage.OnlyBytes omits them.
	OnlyInBucket int64 `json:"onlyInBucket,omitempty"`
	// Unknown says why Short, OneZone, Lost and Unavailable may be out of date. If it is empty,
	// they cover every push that was confirmed before the request.
	Unknown string `json:"unknown,omitempty"`
}

// ZoneStatus tells what the loss of one zone would cost.
type ZoneStatus struct {
	Name          string `json:"name"`
	Members       int    `json:"members"`
	Up            int    `json:"up"`
	PushesSurvive bool   `json:"pushesSurvive"` // the other zones would have every push, and accept more
	// MayLosePushes says that the other zones would go on accepting pushes, but may lack the latest ones,
	// because the goal is SurviveNode.
	MayLosePushes bool `json:"mayLosePushes,omitempty"`
	// OnlyHere counts the confirmed blobs that have no live copy outside the zone. It is nil if
	// the number is unknown, and may be too high, but not too low.
	OnlyHere *int64 `json:"onlyHere"`
	// OnlyHereSince is since when the oldest of these blobs has had no such copy.
	OnlyHereSince time.Time `json:"onlyHereSince,omitzero"`
	// LogLag is how many committed log entries the zone's most current member has yet to apply.
	// It is nil if no member of the zone reported it, or there is no leader.
	LogLag *uint64 `json:"logLag"`
}

// VotesStatus reports how many more voters may fail before pushes stop. A voter that
// is down counts as failed.
type VotesStatus struct {
	Summary string `json:"summary,omitempty"` // the voters, and what pushes survive, as a sentence; empty if the node knows no voter
	Voters  int    `json:"voters"`
	Down    int    `json:"down"`
	// Spare is how many voters may still fail. A negative value is how many must return
	// before pushes are accepted again.
	Spare int `json:"spare"`
	// NeededZones lists each zone whose loss alone would stop pushes, or may stop them.
	NeededZones []string `json:"neededZones,omitempty"`
	// Survives lists the losses that pushes survive. Like Spare and NeededZones, it also counts
	// the nodes that store blobs, and broken links.
	Survives Survival `json:"survives"`
}

// TransferStatus is a running transfer of a blob to the member that requested it. A
// member that has since left the mesh appears with its ID as its name and no zone.
type TransferStatus struct {
	Digest   digest.Digest `json:"digest,omitempty"` // empty if the client may not see digests
	From     NodeName      `json:"from"`
	To       NodeName      `json:"to"`
	Received int64         `json:"received"` // bytes
	Size     int64         `json:"size"`
	Rate     int64         `json:"rate,omitempty"` // bytes per second, over the last few seconds
	Repair   bool          `json:"repair"`         // it began as a background copy within the mesh
	// Background says that no client waits now. Unlike Repair, it covers what pins, syncs and site lists fetch from upstreams.
	Background bool `json:"background,omitempty"`
	// Delta is set while the blob comes as a delta.
	Delta sitelist.DeltaProgress `json:"delta,omitzero"`
}

// NodeName identifies a node for display.
type NodeName struct {
	Name string `json:"name"`
	Zone string `json:"zone"`
}

// DiskStatus is the space on a node's data disk, in bytes.
type DiskStatus struct {
	Free  uint64 `json:"free"`
	Total uint64 `json:"total"`
	// IdleUploadBytes is the size of the unfinished uploads that broke off or have paused for a minute.
	IdleUploadBytes int64 `json:"idleUploadBytes,omitempty"`
}

// MemberStatus is one member as the responding node sees it.
type MemberStatus struct {
	ID     string `json:"id"`
	Name   string `json:"name"`
	Zone   string `json:"zone"`
	Weight uint32 `json:"weight"` // GiB
	Role   string `json:"role"`   // "leader", "voter", "replica" (a non-voter) or "joining"
	State  string `json:"state"`  // "up" or "down", according to gossip
	// Standing tells whether the member owns blobs: "in" if it does, "out" after it has
	// been down for a long time, "draining" while it hands over its blobs to leave the mesh.
	Standing string `json:"standing"`
	Address  string `json:"address"`
	// ClockAhead is how far the member's clock is ahead of the majority of voters, rounded
	// to a second. It is zero if the member did not respond.
	ClockAhead time.Duration `json:"clockAhead,omitempty"`
	NoVote     bool          `json:"noVote,omitempty"` // the member runs with --voter=false
	// FailureDomain is the member's --failure-domain.
	FailureDomain string `json:"failureDomain,omitempty"`
	// Behind is true if the member is up, but reports that it has not heard from a leader for
	// ten seconds.
	Behind bool `json:"behind,omitempty"`
	// LastUp is when a member that is down was last seen. It is zero if the member went
	// down before the responding node started.
	LastUp time.Time `json:"lastUp,omitzero"`
	// SoleCopies counts the blobs that have no live copy on another member, and that this member
	// holds or, if it is down, may hold. It is nil if the number is unknown.
	SoleCopies *int64 `json:"soleCopies,omitempty"`

	// The member reports the remaining fields itself. They are empty if it did not respond.
	Version            string     `json:"version,omitempty"`
	Level              uint32     `json:"level,omitempty"`     // feature level
	LevelHeld          bool       `json:"levelHeld,omitempty"` // --feature-level keeps Level below that of the member's version
	Disk               DiskStatus `json:"disk,omitzero"`
	CertificateExpires time.Time  `json:"certificateExpires,omitzero"` // expiry of the public port's certificate
	Failing            *Failing   `json:"failing,omitempty"`
	Deltas             DeltaWork  `json:"deltas,omitzero"`
}

// DeltaWork counts the deltas that a member has yet to compute for others.
type DeltaWork struct {
	Queued    int `json:"queued"`
	Computing int `json:"computing"`
	Percent   int `json:"percent,omitempty"` // of those that it is computing, weighted by the sizes of their layers
}

// String returns a text such as "1 computing (40 %), 3 queued", or "" if there is no work.
func (w DeltaWork) String() string {
	if w == (DeltaWork{}) {
		return ""
	}
	if w.Percent == 0 {
		return fmt.Sprintf("%d computing, %d queued", w.Computing, w.Queued)
	}
	return fmt.Sprintf("%d computing (%d %%), %d queued", w.Computing, w.Percent, w.Queued)
}

// Failing summarises the blobs that a member has failed to copy from other members.
type Failing struct {
	Blobs int    `json:"blobs"`
	Why   string `json:"why,omitempty"` // the latest error; empty if the client may not see digests
}

// Warning is a condition that an operator should know. Every account may read it.
type Warning struct {
	Code     string `json:"code"`           // the kind of condition, such as "disk-full"; stable across releases
	Severity string `json:"severity"`       // SeverityCritical, SeverityWarning or SeverityInfo
	Scope    string `json:"scope"`          // ScopeNode or ScopeMesh
	Node     string `json:"node,omitempty"` // name of the member that has the condition; only with ScopeNode
	Message  string `json:"message"`        // for people; "this node" in it is Node
	// Remedy says what to do about warnings with this code.
	Remedy string `json:"remedy,omitempty"`
}

// Values of Warning.Severity.
const (
	SeverityCritical = "critical" // data is lost or unavailable, or a node cannot do its work
	SeverityWarning  = "warning"  // an operator should act
	SeverityInfo     = "info"     // advice, or a condition that usually ends by itself
)

// Values of Warning.Scope.
const (
	ScopeNode = "node"
	ScopeMesh = "mesh"
)

// LevelZones is the feature level, as in MemberStatus.Level, that added the survival goal and sites. Every
// supported mesh is above it.
const LevelZones = 7

// LevelLifecycle is the feature level that follows LevelZones. Every supported mesh is above it.
const LevelLifecycle = 8
