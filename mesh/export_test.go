package mesh

import (
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/download"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/node/disk"
)

// RecordFastLink stands in for a sample of the link to zone, whose result would depend on the load of the machine.
func (b *Blobs) RecordFastLink(zone string) {
	b.links.Speed(zone).RecordCapacity(link.LANRate, time.Now())
}

// AbandonDownload ends the download of d as if its readers had come a moment too late.
func (b *Blobs) AbandonDownload(d digest.Digest) bool { return b.downloads.Abandon(d) }

var _ disk.WriteObserver = observedBody{}

// These aliases let optional_test.go name the private interfaces.
type (
	Store            = store
	EvictingStore    = evictingStore
	UpstreamSource   = upstreamSource
	GrowingCopy      = download.GrowingCopy
	VerifiableReader = verifiableReader
)
