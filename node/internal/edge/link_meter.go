package edge

import (
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/node/internal/logbook"
)

// The counters are read some time after their bytes have crossed, and one second of a port's link can exceed a day's budget.
// So bytes count for the kind of link at the previous reading, and the start and the end of a lease cause a reading.

// linkMeter splits the poller's traffic between the two kinds of link. The follower's lock guards it.
type linkMeter struct {
	isUnmetered bool            // at the last reading
	counted     logbook.Traffic // this node's counters at the last sample
	untaken     logbook.Day     // the bytes that the logbook does not have yet
}

// observeOwnBytes reads this node's counters for the budget. The caller holds f.mu.
func (f *follower) observeOwnBytes() {
	isUnmetered := f.isUnmetered()
	if isUnmetered != f.meter.isUnmetered {
		f.sampleTraffic()
		backoff.Wake(f.wakeElection) // which reads the counters of the other nodes
	}
	f.usage.observe(f.cfg.NodeID, f.receivedHere(), f.meter.isUnmetered)
	f.meter.isUnmetered = isUnmetered
}

// observePeerBytes records the counters of the other nodes. wasUnmetered is the kind of link at their previous reading.
func (f *follower) observePeerBytes(peers map[string]peerState, wasUnmetered bool) {
	for id, state := range peers {
		f.usage.observe(id, state.Received, wasUnmetered)
	}
	pulled := f.peerPulls.observe(peers)

	f.mu.Lock()
	defer f.mu.Unlock()
	f.meter.untaken.Count(logbook.Traffic{Pulls: pulled}, wasUnmetered)
}

// sampleTraffic brings this node's counters up to what the kernel knows, and counts their growth. The caller holds f.mu.
func (f *follower) sampleTraffic() {
	connections := f.centre.connections
	now := f.readMirrorTraffic()
	now.Pins += connections.lentBytes.Sample()
	now.Polls = connections.bytes.Sample()

	m := &f.meter
	added := logbook.Traffic{
		Pins:  now.Pins - m.counted.Pins,
		Pulls: now.Pulls - m.counted.Pulls,
		Polls: now.Polls - m.counted.Polls,
		Repos: now.Repos,
	}
	m.untaken.Count(added, m.isUnmetered)
	m.counted = now
}

// takeTraffic returns the bytes of all nodes since the last call.
func (f *follower) takeTraffic() (metered, unmetered logbook.Traffic) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.sampleTraffic()
	f.observeOwnBytes()

	taken := f.meter.untaken
	f.meter.untaken = logbook.Day{}
	return taken.Metered, taken.Unmetered
}
