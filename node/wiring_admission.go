package node

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/port"
)

// overloadWarningTTL is how long the status warns after a refusal by the admission limit.
const overloadWarningTTL = 5 * time.Minute

// overloadRecord counts the requests that the admission limit has refused.
type overloadRecord struct {
	refusals    atomic.Int64
	lastRefusal atomic.Pointer[time.Time]
}

func (o *overloadRecord) observeRequest(s api.Served) {
	if s.IsOverloaded {
		now := time.Now()
		o.refusals.Add(1)
		o.lastRefusal.Store(&now)
	}
}

func (n *Node) admissionFeature() feature {
	return feature{
		name: "admission",
		metrics: func(out scrape) {
			out.count("admission_refusals_total", "Requests that got 429 because their client had its share of the memory or open files.", float64(n.overload.refusals.Load()))
			out.gauge("admission_budget_bytes", "Memory that all requests in progress may take.", float64(n.clients.RequestMemory()))
		},
		warnings: []health.Source{health.FromLine(health.Overloaded, n.overloadProblem)},
	}
}

func (n *Node) overloadProblem() string {
	if last := n.overload.lastRefusal.Load(); last == nil || time.Since(*last) > overloadWarningTTL {
		return ""
	}
	return fmt.Sprintf("requests got 429 recently, because clients reached their limit of %s or of %d requests at once: find them in the log, or add memory, open files or nodes",
		admin.FormatSize(n.clients.RequestMemory()), n.clients.RequestFiles()/port.FilesPerClient)
}
