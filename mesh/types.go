package mesh

import (
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/download"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/reconcile"
)

// These types are declared, and described in full, by the layer that owns them.
type (
	// Membership is the part of gossip.Members that blob transfers use.
	Membership = peers.Membership
	// Patience holds the timeouts after which a node gives up on a peer and tries another.
	Patience = peers.Patience
	// Stats counts what a node has done with blobs since it started.
	Stats = peers.Stats
	// Cause is the reason for a transfer between zones.
	Cause = link.Cause
	// Traffic is the number of blob bytes sent from one zone to another for one cause.
	Traffic = link.Traffic
	// Relatives finds layers that are probably earlier versions of another layer.
	Relatives = deltas.Relatives
	// Scratch is a private temporary file, which disappears when the process ends.
	Scratch = deltas.Scratch
	// NewScratch writes the content of r to a new Scratch.
	NewScratch = deltas.NewScratch
	// DeltaFile is the result of EncodeDeltaInFormats.
	DeltaFile = deltas.DeltaFile
	// DeltaResult counts the layers sent from one zone to another with the same outcome: as a delta, or whole for one reason.
	DeltaResult = deltas.DeltaResult
	// Interest records who has asked an upstream's job for a blob.
	Interest = download.Interest
	// FetchState is what the upstreams know about this node's download of a blob.
	FetchState = download.FetchState
	// Sender supplies the bytes of a download.
	Sender = download.Sender
	// Names is the metadata as a reconcile pass uses it.
	Names = reconcile.Names
	// Wanted is a blob that some node must hold.
	Wanted = reconcile.Wanted
	// Candidate is a copy that the next pass would delete as garbage.
	Candidate = reconcile.Candidate
	// EvictionRank says how much the eviction of a mirrored blob would cost.
	EvictionRank = reconcile.EvictionRank
	// EvictionRanker is the part of Outside that knows which mirrored blobs matter in an outage.
	EvictionRanker = reconcile.EvictionRanker
	// Failure describes a node's last failed attempt to download a blob that it should hold.
	Failure = reconcile.Failure
	// Health holds the findings of one node's last reconcile pass, and the work done since.
	Health = reconcile.Health
	// Transfer is a running download of a blob from one node to another.
	Transfer = reconcile.Transfer
)

// The causes of transfers, from highest to lowest priority. Pulls and pushes have the same priority.
const (
	CausePull      = link.CausePull
	CausePush      = link.CausePush
	CauseRepair    = link.CauseRepair
	CauseRebalance = link.CauseRebalance
)

// The eviction ranks, from the lowest cost.
const (
	RankUntagged      = reconcile.RankUntagged
	RankTagged        = reconcile.RankTagged
	RankIrreplaceable = reconcile.RankIrreplaceable
)

// MaxCandidates limits a list of garbage. A list may have one more entry, to show that it is incomplete.
const MaxCandidates = reconcile.MaxCandidates

// OneLine makes text from another node safe for one line of a terminal: it replaces unprintable
// characters and truncates the text.
func OneLine(text string) string { return reconcile.OneLine(text) }
