package reclaim

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/internal/repair"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// Path is the route on the peer port whose requests go to Replica.Serve.
const Path = "/metadata/reclaim"

type step string

// These are the voter's requests, in order.
const (
	stepSurvey  step = "survey"  // returns a Standing
	stepState   step = "state"   // returns a snapshot stream
	stepEntries step = "entries" // returns a page of log entries, which is empty at the end
	stepLoss    step = "loss"    // calls RecordLoss
)

const (
	pageBytes   = 1 << 20 // of commands, after which a page ends
	pageEntries = 1024
)

type request struct {
	Step  step   `json:"step"`
	After uint64 `json:"after,omitempty"` // index, for stepEntries

	Record *repair.Loss  `json:"record,omitempty"` // for stepLoss
	Age    time.Duration `json:"age,omitempty"`    // of Record, because the members' clocks may differ
}

// Standing describes a member's view of the Raft log.
type Standing struct {
	Term    uint64         `json:"term"`
	End     state.Position `json:"end"`     // of its log
	Applied uint64         `json:"applied"` // index of its state
	Voters  []string       `json:"voters"`  // in its latest configuration
	IsWhole bool           `json:"whole"`   // it has once caught up, and has discarded nothing since
	Leader  string         `json:"leader"`  // "" if it knows none
}

// Replica is this node's metadata, in the part of the voter or of another member. All fields are required.
type Replica struct {
	State     *state.State
	Log       *raftstore.Log
	Snapshots *raftstore.Snapshots
	Client    *http.Client // sends requests to other members

	ReadStanding func() (Standing, error)
	// RecordLoss durably stores the warning that changes may be lost, and keeps their blobs from being collected.
	RecordLoss func(repair.Loss) error
	Now        func() time.Time
}

// Serve answers the request to Path that has body. If it returns an error, it has written nothing.
func (r Replica) Serve(ctx context.Context, w http.ResponseWriter, body []byte) error {
	var req request
	if err := json.Unmarshal(body, &req); err != nil {
		return oci.ErrUnsupported.Because("unreadable request").Wrap(err)
	}
	if req.Step == stepLoss { // any member may notice a loss
		return r.receiveLoss(req)
	}
	standing, err := r.ReadStanding()
	if err != nil {
		return err
	}
	if req.Step != stepSurvey && standing.HasOtherVoter(peer.Caller(ctx)) {
		return oci.ErrDenied.Because("the caller is not the only voter")
	}
	interruptWrites := func() { _ = http.NewResponseController(w).SetWriteDeadline(time.Now()) }
	defer context.AfterFunc(ctx, interruptWrites)() // a stalled caller must not delay the shutdown
	switch req.Step {
	case stepSurvey:
		_ = json.NewEncoder(w).Encode(standing) // if the caller is gone, it will retry
		return nil
	case stepState:
		return r.sendState(w)
	case stepEntries:
		return r.sendEntries(w, req.After)
	}
	return oci.ErrUnsupported.Because("unknown step %q", req.Step)
}

func (r Replica) receiveLoss(req request) error {
	if req.Record == nil {
		return oci.ErrUnsupported.Because("the request has no record of the loss")
	}

	loss := *req.Record
	loss.At = r.Now().Add(-req.Age)
	return r.RecordLoss(loss)
}

func (r Replica) sendState(w io.Writer) error {
	stream, _, err := r.Snapshots.StreamState()
	if err != nil {
		return err
	}
	defer stream.Close()
	_, _ = io.Copy(w, stream) // the receiver verifies the stream
	return nil
}

// sendEntries includes the entries that this member does not know to be committed. The only voter had committed each
// before it sent it.
func (r Replica) sendEntries(w io.Writer, after uint64) error {
	first, firstErr := r.Log.FirstIndex()
	last, lastErr := r.Log.LastIndex()
	snapshots, listErr := r.Snapshots.ListMeta()
	if err := errors.Join(firstErr, lastErr, listErr); err != nil {
		return err
	}
	if len(snapshots) > 0 && snapshots[0].Applied > after {
		return oci.ErrUnavailable.Because("the commands after entry %d are in a snapshot", after)
	}
	var page []state.Entry
	size := 0
	for i := max(first, after+1); i <= last && size < pageBytes && len(page) < pageEntries; i++ {
		var l raft.Log
		if err := r.Log.GetLog(i, &l); err != nil {
			return err
		}
		page = append(page, raftstore.ToStateEntry(&l))
		size += len(l.Data)
	}
	_ = json.NewEncoder(w).Encode(page) // if the caller is gone, it will retry
	return nil
}
