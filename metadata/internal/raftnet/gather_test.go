package raftnet

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// growingLog leads term 1. Its log ends at entry 10, and gets a further entry at each of its arrivals.
type growingLog struct {
	fakeServer
	began    time.Time
	arrivals []time.Duration
	size     int // of each entry as it is sent
}

func (l growingLog) readLastIndex() uint64 {
	last := uint64(10)
	for _, arrival := range l.arrivals {
		if time.Since(l.began) >= arrival {
			last++
		}
	}
	return last
}

func (l growingLog) CommitIndex() uint64 { return l.readLastIndex() - 1 }

func (l growingLog) ReadEntry(index uint64) (*raft.Log, bool) {
	return &raft.Log{Index: index, Data: make([]byte, max(l.size-entryOverhead, 0))}, index <= l.readLastIndex()
}

func TestWhatARequestGathers(t *testing.T) {
	const ms = time.Millisecond
	for name, row := range map[string]struct {
		roundTrip time.Duration
		arrivals  []time.Duration
		size      int
		isEmpty   bool
		isRemoved bool
		term      uint64 // of the request; 1 if omitted

		wantEntries int
		wantCommit  uint64
		wantWait    time.Duration
	}{
		"an unknown link": {arrivals: []time.Duration{0}, wantEntries: 1, wantCommit: 8},
		"within a zone":   {roundTrip: 19 * ms, arrivals: []time.Duration{0}, wantEntries: 1, wantCommit: 8},
		"a single write":  {roundTrip: 200 * ms, wantEntries: 1, wantCommit: 9, wantWait: 4 * ms},
		"a slow request":  {roundTrip: time.Minute, wantEntries: 1, wantCommit: 9, wantWait: maxGatherStep},
		"a write behind a barrier": {
			roundTrip: 200 * ms, arrivals: []time.Duration{ms},
			wantEntries: 2, wantCommit: 10, wantWait: 8 * ms,
		},
		"a write behind an empty request": {
			roundTrip: 200 * ms, arrivals: []time.Duration{ms}, isEmpty: true,
			wantEntries: 1, wantCommit: 10, wantWait: 8 * ms,
		},
		"a late write behind an empty request": {
			roundTrip: 200 * ms, arrivals: []time.Duration{9 * ms}, isEmpty: true,
			wantEntries: 1, wantCommit: 10, wantWait: 16 * ms,
		},
		"an empty request": {roundTrip: 200 * ms, isEmpty: true, wantCommit: 9, wantWait: 16 * ms},
		"a write that is too late": {
			roundTrip: 200 * ms, arrivals: []time.Duration{5 * ms},
			wantEntries: 1, wantCommit: 9, wantWait: 4 * ms,
		},
		"endless writes": {
			roundTrip: 200 * ms, arrivals: []time.Duration{ms, 5 * ms, 9 * ms, 13 * ms, 17 * ms},
			wantEntries: 5, wantCommit: 13, wantWait: 16 * ms,
		},
		"a full batch": {
			roundTrip: 200 * ms, arrivals: make([]time.Duration, 100),
			wantEntries: RaftBatchEntries, wantCommit: 109, wantWait: 4 * ms,
		},
		"entries that just fit": {
			roundTrip: 200 * ms, arrivals: []time.Duration{ms, 5 * ms, 5 * ms}, size: maxGatheredBytes / 2, isEmpty: true,
			wantEntries: 2, wantCommit: 12, wantWait: 12 * ms,
		},
		"a large entry": {
			roundTrip: 200 * ms, arrivals: []time.Duration{ms}, size: maxGatheredBytes,
			wantEntries: 1, wantCommit: 10, wantWait: 4 * ms,
		},
		"a removed member": {
			roundTrip: 200 * ms, arrivals: []time.Duration{ms}, isRemoved: true,
			wantEntries: 1, wantCommit: 8, wantWait: 8 * ms,
		},
		"another term": {
			roundTrip: 200 * ms, arrivals: []time.Duration{ms}, term: 2,
			wantEntries: 1, wantCommit: 8, wantWait: 8 * ms,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				server := growingLog{fakeServer: fakeServer{term: 1}, began: time.Now(), arrivals: row.arrivals, size: row.size}
				tr := &Transport{cfg: Config{Server: server}, removed: map[raft.ServerID]bool{"there": row.isRemoved}}
				tr.links.recordSuccess("there", testEntrySize, row.roundTrip)
				args := &raft.AppendEntriesRequest{Term: max(row.term, 1), PrevLogEntry: 10, LeaderCommitIndex: 8}
				if !row.isEmpty {
					args.PrevLogEntry = 9
					args.Entries = []*raft.Log{{Index: 10}}
				}

				tr.gatherEntries("there", args)

				if waited := time.Since(server.began); waited != row.wantWait {
					t.Errorf("the request has waited %v, want %v", waited, row.wantWait)
				}
				if len(args.Entries) != row.wantEntries || args.LeaderCommitIndex != row.wantCommit {
					t.Errorf("the request has %d entries and the commit index %d, want %d and %d",
						len(args.Entries), args.LeaderCommitIndex, row.wantEntries, row.wantCommit)
				}
				for i, entry := range args.Entries {
					if want := args.PrevLogEntry + 1 + uint64(i); entry.Index != want {
						t.Errorf("entry %d of the request has index %d, want %d", i, entry.Index, want)
					}
				}
			})
		})
	}
}
