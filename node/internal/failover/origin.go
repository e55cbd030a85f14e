package failover

import (
	"cmp"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
)

// LogPosition identifies an entry of the Raft log in one epoch.
type LogPosition struct {
	Epoch metadata.Epoch `json:"epoch"`
	Term  uint64         `json:"term"`
	Index uint64         `json:"index"`
	// Written is when the last command up to the entry was written, in Unix seconds; 0 if that is unknown.
	Written int64 `json:"written,omitempty"`
}

// Time returns Written, or the zero time.
func (p LogPosition) Time() time.Time {
	if p.Written <= 0 {
		return time.Time{}
	}
	return time.Unix(p.Written, 0)
}

// Fork returns p as the last entry that two logs share.
func (p LogPosition) Fork() metadata.Fork {
	return metadata.Fork{Position: metadata.Position{Term: p.Term, Index: p.Index}, Time: p.Time()}
}

// IsAfter reports whether p is newer than q, which must be of the same epoch.
func (p LogPosition) IsAfter(q LogPosition) bool {
	return cmp.Or(cmp.Compare(p.Term, q.Term), cmp.Compare(p.Index, q.Index)) > 0
}

// Origin describes the recovery with which an epoch began. The recovered node stores it, and so does each node that
// rejoins by itself. Its field names are a stored format.
type Origin struct {
	Epoch metadata.Epoch `json:"epoch"` // the new one; 0 until the recovery has finished
	From  LogPosition    `json:"from"`  // the end of the log with which the mesh continued
	At    time.Time      `json:"at"`
	// Zone is the zone that flotilla failover has named. It is "" after any other recovery.
	Zone string `json:"zone,omitempty"`
	// Kept has the members that stayed, beginning with the recovered node.
	Kept    []Node `json:"kept"`
	Removed []Node `json:"removed,omitempty"`
	Backup  string `json:"backup,omitempty"` // as Plan.Backup
}

// IsFailoverOf reports whether o is a failover from epoch, at which the node id was a member. A node that an operator had
// removed before must not return by itself. o may be nil.
func (o *Origin) IsFailoverOf(epoch metadata.Epoch, id string) bool {
	if o == nil || o.Zone == "" || o.From.Epoch != epoch {
		return false
	}
	return slices.ContainsFunc(slices.Concat(o.Kept, o.Removed), func(n Node) bool { return n.ID == id })
}

// Node is a member at the time of a recovery.
type Node struct {
	ID      string `json:"id"`
	Name    string `json:"name"`
	Zone    string `json:"zone"`
	Address string `json:"address"` // of its peer port
}

// NewNode returns the Node of m.
func NewNode(m metadata.Member) Node {
	return Node{ID: m.ID, Name: m.Name, Zone: m.Zone, Address: m.Address}
}
