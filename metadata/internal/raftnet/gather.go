package raftnet

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// An entry that just misses a request waits for its response, and so takes two round trips. That would be the rule for
// a burst of writes, whose first goes alone, and for a write that follows another, whose commit is being announced. So a
// request to a distant member first waits for a small part of the round trip, and again while further entries arrive.
const (
	gatherStepsPerRoundTrip = 50
	maxGatherSteps          = 4
	// minGatherStep keeps requests within a zone from waiting, where a timer costs as much as it saves.
	minGatherStep = 400 * time.Microsecond
	// maxGatherStep holds if the last request was slow for another reason than distance.
	maxGatherStep = 10 * time.Millisecond
	// maxGatheredBytes limits how much later entries delay the first. They take half a second at 1 Mbit/s.
	maxGatheredBytes = 64 << 10
)

// gatherEntries waits briefly, and adds to a request for member id what Raft has appended and committed meanwhile.
func (t *Transport) gatherEntries(id raft.ServerID, args *raft.AppendEntriesRequest) {
	step := min(t.links.get(id).roundTrip/gatherStepsPerRoundTrip, maxGatherStep)
	if step < minGatherStep {
		return
	}

	entries := slices.Clone(args.Entries)
	commitIndex := args.LeaderCommitIndex
	for steps := 0; steps < maxGatherSteps && len(entries) < RaftBatchEntries; steps++ {
		time.Sleep(step)

		// A barrier that joins the request must announce the commit for which it was appended. The index is read
		// first, so that it names no entry behind them.
		commitIndex = t.cfg.Server.CommitIndex()

		known := len(entries)
		entries = t.fillBatch(args.PrevLogEntry, entries, RaftBatchEntries, maxGatheredBytes)
		if len(entries) == known && known > 0 { // an empty request waits on, because it delays no write
			break
		}
	}

	// Another leader may have replaced entries while they were read. A removed member gets none behind its removal.
	if t.cfg.Server.IsLeaderInTerm(args.Term) && !t.isRemoved(id) {
		args.Entries = entries
		args.LeaderCommitIndex = commitIndex
	}
}
