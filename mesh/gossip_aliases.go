package mesh

import (
	"context"

	"github.com/flotilla-registry/flotilla/mesh/gossip"
)

// Aliases of package gossip's types, so that callers need to import only package mesh.
type (
	Config       = gossip.Config
	Members      = gossip.Members
	Meta         = gossip.Meta
	Peer         = gossip.Peer
	Rival        = gossip.Rival
	RosterMember = gossip.RosterMember
	Timing       = gossip.Timing
)

// Errors from starting or joining; package gossip describes them.
var (
	ErrAdvertise   = gossip.ErrAdvertise
	ErrNoSuchHost  = gossip.ErrNoSuchHost
	ErrUnreachable = gossip.ErrUnreachable
	ErrSecret      = gossip.ErrSecret
	ErrNotGossip   = gossip.ErrNotGossip
	ErrOtherMesh   = gossip.ErrOtherMesh
	ErrOnlySelf    = gossip.ErrOnlySelf
)

var _ Membership = (*Members)(nil)

// Start calls gossip.Start.
func Start(ctx context.Context, cfg Config) (*Members, error) { return gossip.Start(ctx, cfg) }

// LAN returns gossip.LAN.
func LAN() Timing { return gossip.LAN() }

// WAN returns gossip.WAN.
func WAN() Timing { return gossip.WAN() }

// Fast returns gossip.Fast.
func Fast() Timing { return gossip.Fast() }
