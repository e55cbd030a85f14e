package admin

import "time"

// The values of Failover.State.
const (
	FailoverPossible = "possible" // nothing has begun
	FailoverRunning  = "running"
	FailoverDone     = "done" // every kept node accepts pushes
)

// FailoverRequest is the body of POST /flotilla/v1/failover. Epoch and Keep are those of the preview. The request is
// refused if they no longer hold.
type FailoverRequest struct {
	Zone    string   `json:"zone"`              // the zone that takes over
	Without []string `json:"without,omitempty"` // names of lost nodes in zones that survive, or in several lost zones
	Epoch   string   `json:"epoch"`
	Keep    []string `json:"keep"` // the IDs of Failover.Kept
}

// Failover is the response of /flotilla/v1/failover: the preview of a failover, its progress or its result.
type Failover struct {
	State   string         `json:"state"`
	Zone    string         `json:"zone"`
	Epoch   string         `json:"epoch"` // the mesh's current one; a failover begins the next
	Kept    []FailoverNode `json:"kept"`
	Removed []FailoverNode `json:"removed"`

	// NewestLog is the name of the node with whose metadata the mesh continues.
	NewestLog string `json:"newestLog,omitempty"`
	// LastContact is the time up to which the survivors are known to have heard from the leader.
	LastContact time.Time `json:"lastContact,omitzero"`
	// MayLosePushes says that pushes which were acknowledged before LastContact may be lost. Even without it, the
	// survivors may not have finished copying some images; see BrokenList.
	MayLosePushes bool `json:"mayLosePushes,omitempty"`

	// Backup is the file on the node NewestLog that has the metadata from before the failover.
	Backup string `json:"backup,omitempty"`
	// Abandoned is the reason for which the last request has ended without a failover.
	Abandoned string `json:"abandoned,omitempty"`
}

// FailoverNode is a member that a failover keeps or removes.
type FailoverNode struct {
	ID       string `json:"id"`
	Name     string `json:"name"`
	Zone     string `json:"zone"`
	Writable bool   `json:"writable,omitempty"` // the node accepts pushes again
}

// ToRequest returns the request that carries out the previewed failover. without is that of the preview.
func (f Failover) ToRequest(without []string) FailoverRequest {
	request := FailoverRequest{Zone: f.Zone, Without: without, Epoch: f.Epoch}
	for _, n := range f.Kept {
		request.Keep = append(request.Keep, n.ID)
	}
	return request
}
