package running

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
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

	isRecent := func(r *report) bool { return now.Sub(r.received) < silenceTimeout }
	isFresh := func(r *report) bool { return isRecent(r) && !r.IsSilent && !r.received.Before(m.memberLost) }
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
		case cluster.isComplete() && !(r.IsSilent && isRecent(r)):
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
	slices.SortFunc(known.fresh, (*report).compare)
	slices.SortFunc(known.stale, (*report).compare)
	return known
}

// explainSilence names the first few machines without a fresh report. It is empty unless the snapshot is partial.
func (k knownMachines) explainSilence() string {
	if !k.isPartial {
		return ""
	}
	if len(k.stale) == 0 && len(k.fresh) == 0 {
		return "no Kubernetes node has reported yet"
	}
	if len(k.stale) == 0 {
		return "a Kubernetes node has not reported yet; compare flotilla machines --json at the site with kubectl get nodes"
	}

	var causes []string
	for _, r := range k.stale[:min(len(k.stale), maxNamedMachines)] {
		if r.IsSilent {
			causes = append(causes, "Kubernetes node "+r.Name+": "+r.Cause)
		} else {
			causes = append(causes, "Kubernetes node "+r.Name+" does not report")
		}
	}
	if more := len(k.stale) - len(causes); more > 0 {
		causes = append(causes, admin.Pluralize(more, "more is", "more are")+" silent")
	}
	return strings.Join(causes, "; ")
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
		default:
			merged[id] = current.withImagesOf(r)
		}
	}
	m.reports = merged
}
