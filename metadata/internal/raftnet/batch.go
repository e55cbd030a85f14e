package raftnet

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// Raft has one AppendEntries request in flight per member, so the size of a request limits the
// entries per round trip. Raft's own batches are small, and the transport extends them for members
// whose link has proved fast enough. A larger MaxAppendEntries would make Raft read that many entries
// for every request, whatever their size, and would burden thin links too.
const (
	// RaftBatchEntries is Raft's MaxAppendEntries.
	RaftBatchEntries = 64
	// maxBatchEntries limits an extended batch, which the member stores and queues before it responds.
	maxBatchEntries = 4096
	// maxBatchBytes limits an AppendEntries request with more than one entry, because an unstable link
	// must carry the whole request between two interruptions.
	maxBatchBytes = 1 << 20
	// entryOverhead is about the encoded size of an entry without its data, in bytes.
	entryOverhead = 80
	// targetBatchDuration is how long a request with an extended batch should take at most.
	targetBatchDuration = 2 * time.Second
)

// limitBatchSize returns the leading entries that fit into maxBatchBytes; at least one.
func limitBatchSize(entries []*raft.Log) []*raft.Log {
	size := 0
	for i, l := range entries {
		size += len(l.Data)
		if size > maxBatchBytes && i > 0 {
			return entries[:i]
		}
	}
	return entries
}

func encodedSize(entries ...*raft.Log) (size int) {
	for _, l := range entries {
		size += len(l.Data) + entryOverhead
	}
	return size
}

// linkEstimate holds the capacity and the round trip of the link to one member, as AppendEntries requests have measured
// them. The zero value stands for an unknown link.
type linkEstimate struct {
	budget    int           // bytes that the link carries within targetBatchDuration
	roundTrip time.Duration // of the last request
}

// linkEstimates has the estimate of each member. The zero value is ready for use.
type linkEstimates struct {
	mu       sync.Mutex
	byMember map[raft.ServerID]linkEstimate
}

func (e *linkEstimates) get(id raft.ServerID) linkEstimate {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.byMember[id]
}

// recordSuccess updates the estimate of member id from a successful request of size bytes. Because
// took includes the round trip, it understates the link's speed, especially for small requests. So only a
// request slower than targetBatchDuration can lower the budget.
func (e *linkEstimates) recordSuccess(id raft.ServerID, size int, took time.Duration) {
	budget := int(min(maxBatchBytes, int64(size)*int64(targetBatchDuration)/int64(max(took, 1))))

	e.mu.Lock()
	defer e.mu.Unlock()
	if took <= targetBatchDuration {
		budget = max(budget, e.byMember[id].budget)
	}
	if e.byMember == nil {
		e.byMember = make(map[raft.ServerID]linkEstimate)
	}
	e.byMember[id] = linkEstimate{budget: budget, roundTrip: took}
}

// reset returns member id to Raft's own batches.
func (e *linkEstimates) reset(id raft.ServerID) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.byMember, id)
}

// extendBatch returns Raft's batch for member id, followed by as many later entries as the member's
// budget allows. term is the term of the request.
func (t *Transport) extendBatch(id raft.ServerID, term uint64, batch []*raft.Log) []*raft.Log {
	if len(batch) < RaftBatchEntries || t.isRemoved(id) {
		return batch
	}
	extended := t.fillBatch(batch[0].Index-1, batch, maxBatchEntries, t.links.get(id).budget)
	if !t.cfg.Server.IsLeaderInTerm(term) { // another leader may have replaced entries while they were read
		return batch
	}
	return extended
}

// fillBatch returns batch, which follows the entry at previous, with the later entries that fit into both limits.
func (t *Transport) fillBatch(previous uint64, batch []*raft.Log, maxEntries, maxBytes int) []*raft.Log {
	for room := maxBytes - encodedSize(batch...); room > 0 && len(batch) < maxEntries; {
		next, ok := t.cfg.Server.ReadEntry(previous + uint64(len(batch)) + 1)
		if !ok || encodedSize(next) > room {
			break
		}

		room -= encodedSize(next)
		batch = append(batch, next)
	}
	return batch
}
