package running

import (
	"maps"
	"slices"
	"sync"
	"time"
)

const (
	// silenceTimeout is how long a report proves that containers are ready. It allows for a timer that reports once a minute.
	silenceTimeout = 90 * time.Second
	// memoryTTL is how long a silent machine is taken to run what it last reported.
	memoryTTL = 24 * time.Hour
)

// machineMemory has the last report of each machine that this node has gathered. Without it, a machine would vanish with its
// agent or with the member that heard it, and the rest would pass for the whole cluster.
type machineMemory struct {
	mu      sync.Mutex
	reports map[machineID]*report
	silent  []string // the members that did not answer the last time
	// memberLost is when a member last fell silent. It may have had newer reports than the others.
	memberLost time.Time
}

// knownMachines is a node's snapshot of the reports of all machines.
type knownMachines struct {
	fresh, stale []*report
	isPartial    bool // a machine that should report has no fresh report
}

// clusterCount compares the machines of a cluster with those that it should have.
type clusterCount struct {
	fresh  int
	newest *report // among those that know the cluster's size; nil if none does
}

func (c clusterCount) isComplete() bool { return c.newest != nil && c.fresh >= c.newest.Expected }

func (id machineID) withoutName() machineID {
	return machineID{Account: id.Account, Cluster: id.Cluster}
}

// update merges a view into the memory, and forgets the machines that have left their cluster.
func (m *machineMemory) update(view meshView, now time.Time) (known knownMachines) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.merge(view, now)

	isFresh := func(r *report) bool { return now.Sub(r.received) < silenceTimeout && !r.received.Before(m.memberLost) }
	clusters := map[machineID]clusterCount{}
	for id, r := range m.reports {
		count := clusters[id.withoutName()]
		if isFresh(r) {
			count.fresh++
		}
		if r.Expected > 0 && (count.newest == nil || r.received.After(count.newest.received)) {
			count.newest = r
		}
		clusters[id.withoutName()] = count
	}

	for id, r := range m.reports {
		cluster := clusters[id.withoutName()]
		switch {
		case isFresh(r):
			known.fresh = append(known.fresh, r)
		case cluster.isComplete():
			delete(m.reports, id)
		default:
			known.stale = append(known.stale, r)
			// In a cluster of unknown size, only time can tell a retired machine from a silent one.
			known.isPartial = known.isPartial || now.Sub(r.received) < reportTTL
		}
		if cluster.newest != nil && !cluster.isComplete() {
			known.isPartial = true
		}
	}
	known.isPartial = known.isPartial || len(known.fresh) == 0
	return known
}

func (m *machineMemory) merge(view meshView, now time.Time) {
	if slices.ContainsFunc(view.silent, func(name string) bool { return !slices.Contains(m.silent, name) }) {
		m.memberLost = now
	}
	m.silent = view.silent

	// Only the view's own limits apply to its reports, so the memory has one for those that it adds.
	merged := maps.Clone(view.reports)
	for id, r := range m.reports {
		current := merged[id]
		switch {
		case now.Sub(r.received) >= memoryTTL:
		case current == nil && len(merged) >= len(view.reports)+maxMachinesPerAccount:
		case current == nil || r.received.Sub(current.received) > gatherTimeout:
			merged[id] = r
		}
	}
	m.reports = merged
}
