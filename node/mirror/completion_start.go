package mirror

import (
	"context"
	"time"

	"github.com/opencontainers/go-digest"
)

// An image that a client is pulling will soon be complete, so a cached tag must not leave it for an uncached image.
// The stored blobs do not reveal such a pull, because a client gets its last byte before the blob is stored. The node
// that serves the client therefore announces the pull to the coordinator.

// announcementTimeout is the longest that a client waits for the coordinator to hear of its pull.
const announcementTimeout = 500 * time.Millisecond

// announcePull tells the coordinator, in the background, that a client has requested a blob that this node lacks. The
// caller calls wait before it sends a blob from the upstream, so that no pull ends before it is known.
func (m *Mirror) announcePull(ctx context.Context, u *upstreamConfig, req fetchRequest) (wait func()) {
	image := m.guessPulledImage(req.Repo, req.Digest)
	event := m.classifyPull(ctx, req, image)
	key := pullMessage{imagePull: imagePull{req.Repo, image, event}, isAnnouncement: true}
	if _, isRecent := m.reportedPulls.Get(key); isRecent || event == "" {
		return func() {}
	}
	m.reportedPulls.Put(key, struct{}{}, pullReportPauses*m.Pause)
	waiting, endWait := context.WithTimeout(ctx, announcementTimeout)
	isStarted := m.announcements.TryStart(ctx, m.background, key.imagePull, func(ctx context.Context) {
		defer endWait()
		// A failure is not retried before the key expires, because each attempt delays a client.
		_, _ = m.askCoordinator(ctx, u, lookupRequest{Repo: req.Repo, Name: req.Name, Reference: image.String(), Started: event})
	})
	if !isStarted {
		endWait()
	}
	return func() { <-waiting.Done() }
}

// recordStartedPull notes a pull at the coordinator. The note outlasts a pull that fails, which only delays a tag's move.
func (m *Mirror) recordStartedPull(repo string, image digest.Digest, event pullEvent) {
	m.startedPulls.Put(imagePull{repo, image, event}, struct{}{}, pullTTL)
}

// isBeingPulled reports whether a pull that has started will complete an image. That of a layer does, because the
// coordinator fetches the other blobs.
func (m *Mirror) isBeingPulled(repo string, image cachedImage) bool {
	_, hasLayerPull := m.startedPulls.Get(imagePull{repo, image.Digest, pulledLayer})
	_, hasConfigPull := m.startedPulls.Get(imagePull{repo, image.Digest, pulledConfig})
	return hasLayerPull || (hasConfigPull && len(image.missing) == 1 && image.missing[0].Digest == image.Blobs[0].Digest)
}
