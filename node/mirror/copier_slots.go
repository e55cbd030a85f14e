package mirror

import (
	"context"
	"sync"

	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Many tags are copied at once, because a small image spends its time waiting for round trips. The limits in this file
// leave only a few at once of those that need much memory, much of the link, or the registry's counted pulls. Such tags
// then finish one after another, and an interrupted run leaves few of them half done.
//
// A copy takes a slot for its tag, then perhaps a costly one, and then perhaps a bulk one, and never in another order.
const (
	maxTagCopies = 128 // for each upstream

	// maxCostlyCopies limits, for each upstream, the tags whose manifests exceed maxCheapManifestBytes or count as pulls.
	maxCostlyCopies       = 6
	maxCheapManifestBytes = 128 << 10
	// minManifestCharge makes an image with many manifests costly, since each has goroutines and requests of its own.
	minManifestCharge = 8 << 10

	// maxBulkImages limits, for each run, the images that lack more than maxLightBlobs or maxLightBytes.
	maxBulkImages = 8
	maxLightBlobs = 16
	maxLightBytes = 8 << 20

	maxBlobsPerImage = 32
)

// tagSlots has the semaphores that all copies of tags from one upstream share. The zero value is ready to use.
type tagSlots struct {
	once         sync.Once
	tags, costly chan struct{}
	// pinnedPulls is not copyLimits.pulls, which a sync holds for as long as the pull limit is used up.
	pinnedPulls chan struct{}
}

func (s *tagSlots) init() {
	s.tags = make(chan struct{}, maxTagCopies)
	s.costly = make(chan struct{}, maxCostlyCopies)
	s.pinnedPulls = make(chan struct{}, 1)
}

// acquirePinnedPull waits until no other lookup of a pin may download a manifest.
func (s *tagSlots) acquirePinnedPull(ctx context.Context) (release func(), err error) {
	s.once.Do(s.init)
	return acquireSlot(ctx, s.pinnedPulls)
}

// newQueue returns the access to the slots for one run of a sync, or for one moved tag.
func (s *tagSlots) newQueue() *tagQueue {
	s.once.Do(s.init)
	return &tagQueue{tags: newTurnstile(s.tags), costly: newTurnstile(s.costly), bulk: make(chan struct{}, maxBulkImages)}
}

// tagQueue admits the copies of one run of a sync, or of one moved tag.
type tagQueue struct {
	tags, costly turnstile
	bulk         chan struct{} // a semaphore
}

// admitBlobs waits until the missing blobs of one image may be copied.
func (q *tagQueue) admitBlobs(ctx context.Context, blobs []oci.Descriptor) (release func(), err error) {
	var bytes int64
	for _, b := range blobs {
		bytes += min(b.Size, maxLightBytes+1)
	}
	if len(blobs) <= maxLightBlobs && bytes <= maxLightBytes {
		return func() {}, nil
	}
	return acquireSlot(ctx, q.bulk)
}

// turnstile lets one goroutine at a time wait for a shared semaphore. So runs take turns, and a moved tag
// does not wait behind all the tags of a run.
type turnstile struct{ turn, shared chan struct{} }

func newTurnstile(shared chan struct{}) turnstile {
	return turnstile{turn: make(chan struct{}, 1), shared: shared}
}

func (t turnstile) acquire(ctx context.Context) (release func(), err error) {
	endTurn, err := acquireSlot(ctx, t.turn)
	if err != nil {
		return nil, err
	}
	defer endTurn()
	return acquireSlot(ctx, t.shared)
}

// costlySlot is the slot that the copy of one tag takes once it turns out to be costly. It is safe for concurrent use.
type costlySlot struct {
	slots turnstile

	mu      lock.Mutex // guards the fields below; held while waiting for the slot
	charged digestSet
	bytes   int64  // of the manifests in charged
	free    func() // nil until the slot is taken
}

// charge counts manifests before they are loaded, and takes the slot if there are too many bytes.
func (s *costlySlot) charge(ctx context.Context, manifests ...oci.Descriptor) error {
	s.mu.Lock()
	for _, m := range manifests {
		if s.bytes <= maxCheapManifestBytes && !s.charged[m.Digest] && oci.IsManifestType(m.MediaType) {
			s.charged[m.Digest] = true
			s.bytes += min(max(m.Size, minManifestCharge), oci.MaxManifest)
		}
	}
	isCheap := s.bytes <= maxCheapManifestBytes
	s.mu.Unlock()

	if isCheap {
		return nil
	}
	return s.take(ctx)
}

// take waits for the slot, unless the copy has it.
func (s *costlySlot) take(ctx context.Context) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.free == nil {
		s.free, err = s.slots.acquire(ctx)
	}
	return err
}

// release frees the slot if it was taken. The copy must have ended.
func (s *costlySlot) release() {
	if s.free != nil {
		s.free()
	}
}
