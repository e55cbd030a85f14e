package node

import (
	"time"

	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/reach"
	"github.com/flotilla-registry/flotilla/node/internal/webhook"
)

// timing holds everything that Config.Quick changes. Where a component has a default of its own, the
// zero value selects it.
type timing struct {
	gossip   gossip.Timing
	catalog  metadata.Timing
	links    reach.Timing
	blobs    mesh.Patience
	webhooks webhook.Timing

	minTriggerGap        time.Duration // from the end of a job's run to the next run that a trigger starts
	housekeepingInterval time.Duration // of the jobs that look for work in this node's own state
	rejoinInterval       time.Duration
	addressCheckInterval time.Duration // of the check that the machine still has the advertised address
	memberProbeInterval  time.Duration
	failoverInterval     time.Duration
	retentionInterval    time.Duration
	spaceSampleInterval  time.Duration
	applyPollInterval    time.Duration
	outcomeWindow        time.Duration // see api.NewOutcomes

	rejoinSilenceTimeout    time.Duration // longer than an election
	isolationTimeout        time.Duration // without a leader, until a node that sees no other member warns
	failoverSettleDelay     time.Duration // longer than an election
	failoverIncompleteDelay time.Duration // longer than the start of a pod

	// uploadIdleTimeout is how long a drained node waits for the next request of an open upload.
	// Uploads do not survive their node, so leaving earlier would make the client start over.
	uploadIdleTimeout time.Duration
	// failedProbesDelay is how long an orchestrator needs to see that a node which it is not stopping has
	// become unready.
	failedProbesDelay time.Duration

	blobSettleDelay        time.Duration
	mirrorRetryDelay       time.Duration
	prefetchRetryDelay     time.Duration
	pinFollowInterval      time.Duration
	siteSecond             time.Duration // see edge.SiteConfig.Second
	siteEvaluationInterval time.Duration
	siteSummaryInterval    time.Duration
	logbookInterval        time.Duration

	createsShardsAtStart bool // otherwise pushes create the blob folders that they need
}

// timing returns the intervals and timeouts for a node with this configuration.
func (c Config) timing() timing {
	t := defaultTiming()
	switch {
	case c.Quick:
		t = quickTiming()
	case c.Zone != defaultZone: // a named zone implies that there are other zones
		t.gossip = gossip.WAN()
	}
	if c.adjustTiming != nil {
		c.adjustTiming(&t)
	}
	t.catalog.LinkAge = c.Unused
	t.catalog.Alone = c.aloneTimeout
	return t
}

func defaultTiming() timing {
	return timing{
		gossip: gossip.LAN(),
		links:  reach.DefaultTiming(),

		minTriggerGap:        5 * time.Second,
		housekeepingInterval: 10 * time.Second,
		rejoinInterval:       5 * time.Second,
		addressCheckInterval: 2 * time.Second,
		memberProbeInterval:  time.Second,
		failoverInterval:     time.Second,
		retentionInterval:    time.Minute,
		spaceSampleInterval:  5 * time.Minute,
		applyPollInterval:    2 * time.Second,

		rejoinSilenceTimeout:    5 * time.Second,
		isolationTimeout:        leaderSilenceTimeout,
		failoverSettleDelay:     10 * time.Second,
		failoverIncompleteDelay: 2 * time.Minute,
		uploadIdleTimeout:       5 * time.Second,
		failedProbesDelay:       15 * time.Second, // three probes, five seconds apart

		createsShardsAtStart: true,
	}
}

// quickTiming suits short-lived nodes that share a machine and store few blobs.
func quickTiming() timing {
	const ms = time.Millisecond
	return timing{
		gossip:   gossip.Fast(),
		catalog:  metadata.Timing{Election: 500 * ms, Stable: 200 * ms, Tick: 100 * ms},
		links:    reach.FastTiming(),
		blobs:    mesh.Patience{Delta: time.Minute}, // on a shared CPU, a slow delta does not mean that deltas are not worthwhile
		webhooks: webhook.Timing{PollInterval: 100 * ms, CommitInterval: time.Second, LeaseTTL: 500 * ms, FirstRetryDelay: 50 * ms},

		minTriggerGap:        200 * ms,
		housekeepingInterval: 200 * ms,
		rejoinInterval:       200 * ms,
		addressCheckInterval: 200 * ms,
		memberProbeInterval:  200 * ms,
		failoverInterval:     200 * ms,
		retentionInterval:    2400 * ms,
		spaceSampleInterval:  time.Second,
		applyPollInterval:    50 * ms,
		outcomeWindow:        5 * time.Second,

		rejoinSilenceTimeout:    time.Second,
		isolationTimeout:        time.Second,
		failoverSettleDelay:     time.Second,
		failoverIncompleteDelay: 2 * time.Second,
		uploadIdleTimeout:       2 * time.Second,

		blobSettleDelay:        200 * ms,
		mirrorRetryDelay:       100 * ms,
		prefetchRetryDelay:     100 * ms,
		pinFollowInterval:      time.Second,
		siteSecond:             100 * ms,
		siteEvaluationInterval: 50 * ms,
		siteSummaryInterval:    time.Second,
	}
}
