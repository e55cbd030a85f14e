package raftnet

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// testEntrySize is the size of a small manifest's entry, in bytes.
const testEntrySize = 600

// sendBacklog replicates an endless log from index first on, in one request. It returns how many
// entries the request carried.
func (t *Transport) sendBacklog(first uint64) (int, error) {
	data := make([]byte, testEntrySize)
	args := &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: first}
	for i := range uint64(RaftBatchEntries) {
		args.Entries = append(args.Entries, &raft.Log{Index: first + i, Data: data})
	}
	err := t.AppendEntries("there", "there", args, new(raft.AppendEntriesResponse))
	for i, l := range args.Entries {
		if l.Index != first+uint64(i) {
			return 0, fmt.Errorf("entry %d of the request has index %d, want %d", i, l.Index, first+uint64(i))
		}
	}
	return len(args.Entries), err
}

// Batches follow the link: a long one reaches its rate, and a thin one gets Raft's own batches. The
// clock is simulated, so the rates do not depend on the machine.
func TestBatchesFitTheLink(t *testing.T) {
	for _, tc := range []struct {
		name        string
		roundTrip   time.Duration
		bytesPerSec int
		minRate     float64 // entries per second
		maxEntries  int     // per request
		maxDuration time.Duration
	}{
		{"150 ms, 50 Mbit", 150 * time.Millisecond, 50e6 / 8, 2000, maxBatchBytes / testEntrySize, targetBatchDuration},
		{"600 ms, 10 Mbit", 600 * time.Millisecond, 10e6 / 8, 500, maxBatchBytes / testEntrySize, targetBatchDuration},
		{"600 ms, 1 Mbit", 600 * time.Millisecond, 1e6 / 8, 100, 400, targetBatchDuration + 100*time.Millisecond},
		{"600 ms, 128 kbit", 600 * time.Millisecond, thinRate, 15, RaftBatchEntries, 4 * time.Second},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tr, port := newThinLink(t)
				port.rate, port.roundTrip = tc.bytesPerSec, tc.roundTrip
				began, sent := time.Now(), 0
				for time.Since(began) < 10*time.Second {
					callBegan := time.Now()
					n, err := tr.sendBacklog(uint64(sent + 1))
					must(t, err)
					if took := time.Since(callBegan); n > tc.maxEntries || took > tc.maxDuration {
						t.Errorf("a request of %d entries took %v", n, took)
					}
					sent += n
				}
				rate := float64(sent) / time.Since(began).Seconds()
				t.Logf("%.0f entries/s", rate)
				if rate < tc.minRate {
					t.Errorf("%.0f entries/s, want %.0f", rate, tc.minRate)
				}
			})
		})
	}
}

func TestBatchesShrink(t *testing.T) {
	for name, change := range map[string]func(*Transport, *thinPort){
		"the link became thin": func(tr *Transport, _ *thinPort) {
			tr.links.recordSuccess("there", maxBatchBytes, maxBatchBytes/thinRate*time.Second)
		},
		"a request failed": func(tr *Transport, port *thinPort) {
			port.cuts.Add(1)
			time.AfterFunc(time.Hour, func() { _ = tr.send() }) // the heartbeat that triggers the retry
		},
		"leadership was lost":    func(tr *Transport, _ *thinPort) { tr.cfg.Server = fakeServer{} },
		"the member was removed": func(tr *Transport, _ *thinPort) { tr.OnPeerChange("there", true) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tr, port := newThinLink(t)
				port.rate = 1 << 30
				for range 2 {
					_, err := tr.sendBacklog(1)
					must(t, err)
				}
				if budget := tr.links.get("there").budget; budget != maxBatchBytes {
					t.Fatalf("the budget of a fast link is %d", budget)
				}
				change(tr, port)
				if n, err := tr.sendBacklog(1); err != nil || n != RaftBatchEntries {
					t.Errorf("the request had %d entries: %v", n, err)
				}
			})
		})
	}
}

// What one call carries is bounded, but for a single entry.
func TestBatch(t *testing.T) {
	small, large := &raft.Log{Data: make([]byte, maxBatchBytes/4)}, &raft.Log{Data: make([]byte, 2*maxBatchBytes)}
	for _, tc := range []struct {
		name    string
		entries []*raft.Log
		want    int
	}{
		{"none", nil, 0},
		{"a large one", []*raft.Log{large, small}, 1},
		{"a large one behind others", []*raft.Log{small, small, large}, 2},
		{"as many as fit", []*raft.Log{small, small, small, small, small}, 4},
	} {
		if got := len(limitBatchSize(tc.entries)); got != tc.want {
			t.Errorf("%s: %d entries, want %d", tc.name, got, tc.want)
		}
	}
}

func TestWhereAnExtendedBatchEnds(t *testing.T) {
	const entrySize = testEntrySize + entryOverhead
	for name, row := range map[string]struct {
		entries, budget int // the budget is in entries
		lastIndex       uint64
		isRemoved       bool
		want            int
	}{
		"at the budget":                  {entries: RaftBatchEntries, budget: 100, want: 100},
		"at the end of the log":          {entries: RaftBatchEntries, budget: 100, lastIndex: 70, want: 70},
		"at the most entries":            {entries: RaftBatchEntries, budget: 2 * maxBatchEntries, want: maxBatchEntries},
		"where Raft has ended its batch": {entries: RaftBatchEntries - 1, budget: 100, want: RaftBatchEntries - 1},
		"for a removed member":           {entries: RaftBatchEntries, budget: 100, isRemoved: true, want: RaftBatchEntries},
	} {
		server := fakeServer{term: 1, lastIndex: row.lastIndex}
		tr := &Transport{cfg: Config{Server: server}, removed: map[raft.ServerID]bool{"there": row.isRemoved}}
		tr.links.byMember = map[raft.ServerID]linkEstimate{"there": {budget: row.budget*entrySize + entrySize/2}}
		batch := make([]*raft.Log, row.entries)
		for i := range batch {
			batch[i], _ = server.ReadEntry(uint64(i + 1))
		}

		if got := len(tr.extendBatch("there", 1, batch)); got != row.want {
			t.Errorf("%s: %d entries, want %d", name, got, row.want)
		}
	}
}

func TestEachMemberKeepsItsEstimateUntilItIsRemoved(t *testing.T) {
	tr := &Transport{removed: map[raft.ServerID]bool{}}
	tr.links.recordSuccess("there", 1000, time.Second)
	tr.links.recordSuccess("other", 1, time.Second)
	tr.links.recordSuccess("there", 1, targetBatchDuration)
	want := linkEstimate{budget: 2000, roundTrip: targetBatchDuration}
	if got := tr.links.get("there"); got != want {
		t.Errorf("after a small request that was in time, the estimate is %+v, want %+v", got, want)
	}

	tr.OnPeerChange("there", true)
	if got := tr.links.get("there"); got != (linkEstimate{}) {
		t.Errorf("a removed member has the estimate %+v, want none", got)
	}
}
