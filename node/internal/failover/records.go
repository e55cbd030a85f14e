package failover

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// maxRecords limits the recovery IDs that a node remembers.
const maxRecords = 32

// Plan is a recovery that this node must carry out before it starts Raft again.
type Plan struct {
	ID    string         `json:"id"`
	Epoch metadata.Epoch `json:"epoch"` // the epoch that lost its quorum
	Keep  []string       `json:"keep"`  // UUIDs of the other members that stay

	// At is when the nodes agreed, by the wall clock, which also counts a suspend. Old files lack it.
	At time.Time `json:"at,omitzero"`
	// Zone is the zone that flotilla failover has named. It is "" for --recover.
	Zone string `json:"zone,omitempty"`
	// Backup is the file to which the node has saved its metadata for flotilla failover.
	Backup string `json:"backup,omitempty"`
}

// planTTL is how long the restart for a plan may take.
const planTTL = 30 * time.Second

// HasExpired reports whether the node has been suspended, or has hung, since it made p. The mesh may have a quorum again.
func (p Plan) HasExpired() bool { return !p.At.IsZero() && time.Since(p.At.Round(0)) > planTTL }

// record says who may act on a recovery ID.
type record struct {
	ID         string         `json:"id"`
	PromisedTo string         `json:"promisedTo,omitempty"` // UUID of that node; "" if the ID is used up
	Epoch      metadata.Epoch `json:"epoch,omitempty"`      // the epoch that the node wanted to recover from
}

// recordsFile is the stored form of Records.
type recordsFile struct {
	IDs  []record `json:"ids"` // oldest first
	Plan *Plan    `json:"plan,omitempty"`
}

// Records is a node's durable memory of recovery IDs. It is safe for concurrent use.
type Records struct {
	path string

	mu   sync.Mutex // guards file
	file recordsFile
}

// OpenRecords reads the file at path, which need not exist.
func OpenRecords(path string) (*Records, error) {
	r := &Records{path: path}
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return r, nil
	}
	if err != nil {
		return nil, fmt.Errorf("data folder: %w", err)
	}
	if err := json.Unmarshal(b, &r.file); err != nil {
		return nil, fmt.Errorf("%s is damaged: unset --recover, and delete the file: %w", path, err)
	}
	return r, nil
}

// Plan returns the recovery that is due, or nil.
func (r *Records) Plan() *Plan {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.file.Plan
}

// Finish uses up id, and drops the plan.
func (r *Records) Finish(id string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.save(record{ID: id}, nil)
}

// markIDUsed marks the recovery ID as used, so that the node self can no longer act on it. A promise to
// another node is kept, because it also constrains later IDs.
func (r *Records) markIDUsed(id, self string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.isOpenToLocked(id, self) {
		return nil
	}
	return r.save(record{ID: id}, nil)
}

// DropPlan gives up a plan that has not begun. Its ID stays open to this node, which must collect the
// promises again.
func (r *Records) DropPlan() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.file.Plan == nil {
		return nil
	}
	return r.save(r.lastRecord(), nil)
}

// isOpenTo reports whether node may still act on id.
func (r *Records) isOpenTo(id, node string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.isOpenToLocked(id, node)
}

// recordPromise durably lets only node act on req.ID. It returns false if the ID is used up or promised to
// another node, and an error if node may ask again later.
func (r *Records) recordPromise(req promiseRequest, node string) (bool, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.isOpenToLocked(req.ID, node) {
		return false, nil
	}
	if r.file.Plan != nil {
		return false, oci.ErrUnavailable.Because("it is about to recover the mesh itself")
	}
	for _, o := range r.file.IDs {
		if o.Epoch == req.Epoch && slices.Contains(req.Absent, o.PromisedTo) {
			return false, oci.ErrUnavailable.Because("member %s was chosen for recovery %s, and may have carried it out: start that node, with an empty data folder if its own is lost", o.PromisedTo, o.ID)
		}
	}
	return true, r.save(record{ID: req.ID, PromisedTo: node, Epoch: req.Epoch}, nil)
}

// listPromises returns the UUIDs of the nodes that may recover the mesh from epoch with this node's consent.
func (r *Records) listPromises(epoch metadata.Epoch) (nodes []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, o := range r.file.IDs {
		if o.Epoch == epoch && o.PromisedTo != "" {
			nodes = append(nodes, o.PromisedTo)
		}
	}
	return nodes
}

// storePlan stores the recovery plan of the node self. It fails if self has given another promise since it
// promised the recovery to itself.
func (r *Records) storePlan(plan Plan, self string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	own := record{ID: plan.ID, PromisedTo: self, Epoch: plan.Epoch}
	if r.lastRecord() != own {
		return errors.New("this node has meanwhile agreed that another one recovers the mesh")
	}
	return r.save(own, &plan)
}

// lastRecord returns the record that was saved last, if any. The caller holds r.mu.
func (r *Records) lastRecord() record {
	if len(r.file.IDs) == 0 {
		return record{}
	}
	return r.file.IDs[len(r.file.IDs)-1]
}

// isOpenToLocked is isOpenTo for a caller that holds r.mu.
func (r *Records) isOpenToLocked(id, node string) bool {
	return !slices.ContainsFunc(r.file.IDs, func(o record) bool { return o.ID == id && o.PromisedTo != node })
}

// save writes rec and plan to disk before they take effect. The caller holds r.mu.
func (r *Records) save(rec record, plan *Plan) error {
	ids := append(slices.DeleteFunc(slices.Clone(r.file.IDs), func(o record) bool { return o.ID == rec.ID }), rec)
	next := recordsFile{IDs: ids[max(0, len(ids)-maxRecords):], Plan: plan}
	b, err := json.Marshal(next)
	if err == nil {
		err = durable.WriteWithCopy(r.path, b)
	}
	if err != nil {
		return fmt.Errorf("record recovery %s: %w", rec.ID, err)
	}
	r.file = next
	return nil
}
