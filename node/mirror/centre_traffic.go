package mirror

import (
	"io"
	"sync"

	"github.com/flotilla-registry/flotilla/internal/outbound"
)

// maxCountedRepositories limits CentreTraffic.NewLayerBytes if nobody takes it.
const maxCountedRepositories = 1024

// CentreTraffic is what this node's connections to its centre have carried since it started, in both directions.
type CentreTraffic struct {
	Pins  int64 // on the connections of a ListCopier
	Pulls int64 // on all others
	// NewLayerBytes has the bodies of blobs among Pins by repository, since the last call of TakeCentreTraffic.
	NewLayerBytes map[string]int64
}

// centreMeters count the traffic with a site's centre. The zero value is ready to use.
type centreMeters struct {
	pins, pulls outbound.Meter

	mu         sync.Mutex // guards layerBytes
	layerBytes map[string]int64
}

// choose returns the meter for the connections of a client, or nil if u is no centre.
func (c *centreMeters) choose(u *upstreamConfig, list ListLimits) *outbound.Meter {
	switch {
	case !u.IsCentre():
		return nil
	case list.Allow != nil:
		return &c.pins
	}
	return &c.pulls
}

// ReceivedFromCentre returns the bytes that this node has exchanged with the centre for manifests and blobs since it
// started, for clients too. It is cheap enough for each read of a blob.
func (m *Mirror) ReceivedFromCentre() int64 { return m.centre.pins.Load() + m.centre.pulls.Load() }

// PulledFromCentre returns CentreTraffic.Pulls.
func (m *Mirror) PulledFromCentre() int64 { return m.centre.pulls.Sample() }

// TakeCentreTraffic returns the counts, with what only the kernel knows.
func (m *Mirror) TakeCentreTraffic() CentreTraffic {
	m.centre.mu.Lock()
	layerBytes := m.centre.layerBytes
	m.centre.layerBytes = nil
	m.centre.mu.Unlock()

	return CentreTraffic{Pins: m.centre.pins.Sample(), Pulls: m.centre.pulls.Sample(), NewLayerBytes: layerBytes}
}

// countPinnedBody makes body count for the repository of j, if o is the client of its site list.
func (o *upstreamClient) countPinnedBody(j *fetchJob, body io.ReadCloser) io.ReadCloser {
	if j.list == nil || o != j.list.session.client {
		return body
	}
	return pinnedBody{body, &o.m.centre, j.Repo}
}

type pinnedBody struct {
	io.ReadCloser
	meters *centreMeters
	repo   string
}

// Read implements io.Reader.
func (b pinnedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)

	b.meters.mu.Lock()
	defer b.meters.mu.Unlock()
	if b.meters.layerBytes == nil {
		b.meters.layerBytes = map[string]int64{}
	}
	if n > 0 && len(b.meters.layerBytes) < maxCountedRepositories {
		b.meters.layerBytes[b.repo] += int64(n)
	}
	return n, err
}
