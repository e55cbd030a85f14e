package node

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

const (
	// An assessment asks all members, so the interval grows with the mesh, and the traffic of a node does not.
	minAssessmentInterval, assessmentIntervalPerMember = 30 * time.Second, 5 * time.Second
	// maxScrapeInterval is how much longer the assessing node exports a result, until a scrape has it renewed.
	// Prometheus takes a series for stale after the same time.
	maxScrapeInterval = 5 * time.Minute
)

// meshAssessment holds the warnings of this node's last status that cannot be found in local state. A scrape
// must neither wait for other nodes nor make each node ask all others, so it exports these.
type meshAssessment struct {
	mu       sync.Mutex
	warnings []health.Warning
	at       time.Time

	isWanted atomic.Bool   // a scrape has found them old
	due      chan struct{} // signalled after isWanted is set
}

// store replaces the assessment by that of a status with the given warnings.
func (a *meshAssessment) store(all []health.Warning) {
	warnings := slices.DeleteFunc(slices.Clone(all), func(w health.Warning) bool { return w.IsFromLocalState })
	a.mu.Lock()
	defer a.mu.Unlock()
	a.warnings = warnings
	a.at = time.Now()
}

func (a *meshAssessment) load() (warnings []health.Warning, age time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.warnings, time.Since(a.at)
}

func (n *Node) warningMetricsFeature() feature {
	return feature{
		name:              "warning metrics",
		runsDuringUpgrade: true,
		metrics:           n.collectWarningMetrics,
		jobs:              []job{{name: "assess the mesh", interval: time.Hour, trigger: func() <-chan struct{} { return n.assessment.due }, run: n.assessMeshIfWanted}},
	}
}

// assessMeshIfWanted builds a status for the next scrape. A mesh that nobody scrapes sends nothing for it.
func (n *Node) assessMeshIfWanted(ctx context.Context) {
	if _, age := n.assessment.load(); n.assessment.isWanted.Swap(false) && age >= n.assessmentInterval() {
		n.buildStatusReport(ctx)
	}
}

// isAssessingMesh reports whether this node builds a status for its metrics. The leader does so for all its members.
func (n *Node) isAssessingMesh() bool {
	leader := n.catalog.Status().Leader
	return leader == n.id() || leader == ""
}

func (n *Node) assessmentInterval() time.Duration {
	return max(minAssessmentInterval, time.Duration(len(n.catalog.Members()))*assessmentIntervalPerMember)
}

// loadAssessment returns the warnings of the last status unless that is outdated, and asks for a new one if it is due.
func (n *Node) loadAssessment() []health.Warning {
	warnings, age := n.assessment.load()
	interval := n.assessmentInterval()
	if age < interval {
		return warnings
	}
	if !n.isAssessingMesh() {
		return nil
	}
	n.assessment.isWanted.Store(true)
	backoff.Wake(n.assessment.due)
	if age >= interval+maxScrapeInterval {
		return nil
	}
	return warnings
}

func (n *Node) collectWarningMetrics(out scrape) {
	type series struct{ code, severity string }
	counts := map[series]int{}
	for _, k := range health.Kinds {
		counts[series{string(k.Code), k.Severity}] = 0
	}
	for _, w := range slices.Concat(health.CollectLocal(n.warningSources()), n.loadAssessment()) {
		counts[series{w.Code, w.Severity}]++
	}
	for s, count := range counts {
		out.gauge("warnings", "Warnings of flotilla status. Each node exports its own, and the leader adds those of the whole mesh, so take the maximum over all nodes.",
			float64(count), label{"code", s.code}, label{"severity", s.severity})
	}
}
