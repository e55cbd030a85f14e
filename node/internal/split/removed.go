package split

import (
	"cmp"
	"context"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/failover"
)

// maxRemovedNodes keeps the record within the size of one setting. The nodes of the oldest recoveries go first.
const maxRemovedNodes = 400

// removals lists the nodes that recoveries have removed, until each has rejoined or is declared gone. Its field names are a
// stored format.
type removals struct {
	// Epoch is the last one whose origin was entered, so that a node which is declared gone is not entered again.
	Epoch metadata.Epoch `json:"epoch"`
	Nodes []removedNode  `json:"nodes,omitempty"` // in the order of the recoveries
}

type removedNode struct {
	admin.RemovedNode
	From failover.LogPosition `json:"from"` // the end of the log with which the mesh has continued without the node
}

// removalsTable has one row, whose ID is "". The exclamation mark ties it to this mesh, whatever a restore brings.
func removalsTable() settings.Table[removals] {
	return settings.Table[removals]{Prefix: "!removed-nodes", Noun: "lists of removed nodes", Max: 1}
}

// readRemovals returns what the record should be, given this node's origin and the members. So a failover is never
// silent, even before its nodes are entered. isStored says that the record is so already.
func (s *Service) readRemovals(from settings.Reader) (r removals, isStored bool, _ error) {
	rows, err := removalsTable().AllRows(from)
	if err != nil {
		return r, false, err
	}
	if len(rows) > 0 {
		r = rows[0].Value
	}

	origin := s.Dir.LoadOrigin()
	isOriginNew := origin != nil && len(origin.Removed) > 0 && origin.Epoch != r.Epoch
	if isOriginNew {
		r.enter(*origin)
	}

	count := len(r.Nodes)
	r.Nodes = slices.DeleteFunc(r.Nodes, func(n removedNode) bool { return s.Catalog.HasRejoined(n.ID, n.Name) })
	return r, !isOriginNew && len(r.Nodes) == count, nil
}

func (r *removals) enter(origin failover.Origin) {
	r.Epoch = origin.Epoch
	for _, n := range origin.Removed {
		node := admin.RemovedNode{ID: n.ID, Name: n.Name, Zone: n.Zone, Address: n.Address}
		r.Nodes = append(r.Nodes, removedNode{RemovedNode: node, From: origin.From})
	}
	r.Nodes = r.Nodes[max(0, len(r.Nodes)-maxRemovedNodes):]
}

// updateRemovals brings the record up to date, and lets change edit it.
func (s *Service) updateRemovals(ctx context.Context, change func(*removals) error) error {
	_, err := settings.Update(ctx, s.Settings, "", func(p *settings.Plan) error {
		r, _, err := s.readRemovals(p)
		if err != nil {
			return err
		}
		if err := change(&r); err != nil {
			return err
		}
		return removalsTable().Put(p, "", r)
	})
	return err
}

// RecordRemovedNodes enters the nodes that the last recovery has removed, and drops those that have rejoined. Every node
// calls it periodically, because the leader may lack the origin.
func (s *Service) RecordRemovedNodes(ctx context.Context) {
	_, isStored, err := s.readRemovals(s.Settings)
	if err == nil && !isStored {
		err = s.updateRemovals(ctx, func(*removals) error { return nil })
	}
	if err != nil {
		s.Log.Debug("the list of removed nodes is not stored yet", "error", err)
	}
}

// ListRemovedNodes returns the nodes that recoveries have removed and that may still run, sorted by name.
func (s *Service) ListRemovedNodes() (nodes []admin.RemovedNode, _ error) {
	r, _, err := s.readRemovals(s.Settings)
	for _, n := range r.Nodes {
		nodes = append(nodes, n.RemovedNode)
	}
	slices.SortFunc(nodes, func(a, b admin.RemovedNode) int { return cmp.Compare(a.Name, b.Name) })
	return nodes, err
}

// DeclareGone ends the warning about the removed node with that name or ID. It returns oci.ErrNotFound if there is none.
func (s *Service) DeclareGone(ctx context.Context, name string) error {
	isNamed := func(n removedNode) bool { return n.Name == name || n.ID == name }
	return s.updateRemovals(ctx, func(r *removals) error {
		if !slices.ContainsFunc(r.Nodes, isNamed) {
			return oci.ErrNotFound.Because("the mesh has no member called %.80q", name)
		}
		r.Nodes = slices.DeleteFunc(r.Nodes, isNamed)
		return nil
	})
}

// recordOtherSecret notes that a node with another secret has answered at the address of the removed node id. The note
// stays if that node falls silent again, because its changes are still unknown.
func (s *Service) recordOtherSecret(ctx context.Context, id string) error {
	return s.updateRemovals(ctx, func(r *removals) error {
		if i := slices.IndexFunc(r.Nodes, func(n removedNode) bool { return n.ID == id }); i >= 0 {
			r.Nodes[i].HasOtherSecret = true
		}
		return nil
	})
}
