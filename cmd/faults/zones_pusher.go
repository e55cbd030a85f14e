package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
)

const (
	latestTag  = "latest"
	configSize = 1500 // bytes
	// retryDelay is how long a client waits after a push has failed. It sets no timeout of its
	// own, so a request that hangs counts against the mesh.
	retryDelay = 200 * time.Millisecond
	// pullTimeout is how long a pull may take before its image counts as lost.
	pullTimeout = 30 * time.Second
)

// blobSource is how a client gets a blob into its repository.
type blobSource struct {
	mountFrom string // repository to mount the blob from
	asksFirst bool   // the client sends HEAD, and uploads only if the blob is missing
}

// pusher is the only client of one repository. It pushes one image after another as "latest", so
// the order of its images is the order of that tag. One goroutine uses it at a time.
type pusher struct {
	w         *world
	repo      string
	rand      *rand.Rand
	attempted []*image // in order, confirmed or not
	confirmed int      // length of attempted at the last confirmation
}

func (w *world) newPusher(name string, r *rand.Rand) *pusher {
	return &pusher{w: w, repo: w.name + "/" + name, rand: forkRand(r)}
}

// newImage returns an image with a new config, new layers of these sizes, and then the given layers.
func (p *pusher) newImage(sizes []int64, given ...part) *image {
	parts := []part{newPart(configSize, p.rand)}
	for _, size := range sizes {
		parts = append(parts, newPart(size, p.rand))
	}
	return newImage(p.repo, append(parts, given...))
}

// push pushes an image until it is confirmed or ctx ends. last applies to the image's last layer;
// the other blobs are uploaded.
func (p *pusher) push(ctx context.Context, n *rig.Node, i *image, last blobSource) error {
	p.attempted = append(p.attempted, i)
	var failure error
	for {
		err := p.w.pushOnce(ctx, n, i, latestTag, last)
		p.w.saw("push", err)
		if err == nil {
			p.confirmed = len(p.attempted)
			p.w.images.add(i)
			return nil
		}
		if failure == nil || ctx.Err() == nil {
			failure = err
		}
		if wait(ctx, retryDelay) != nil {
			return failure
		}
	}
}

// pushSmall pushes a new image with one small layer.
func (p *pusher) pushSmall(ctx context.Context, n *rig.Node) error {
	return p.push(ctx, n, p.newImage([]int64{8 << 10}), blobSource{})
}

// pushOnce sends the requests of one push, one after another.
func (w *world) pushOnce(ctx context.Context, n *rig.Node, i *image, tag string, last blobSource) error {
	for k, p := range i.parts {
		var source blobSource
		if k == len(i.parts)-1 {
			source = last
		}
		if source.asksFirst {
			isPresent, err := w.client.hasBlob(ctx, n, i.repo, p.digest)
			if err != nil {
				return err
			}
			if isPresent {
				continue
			}
		}
		if err := w.client.pushBlob(ctx, n, i.repo, source.mountFrom, p.bytes()); err != nil {
			return err
		}
	}
	return w.client.putManifest(ctx, n, i.repo, tag, i.manifest)
}

// checkLatest returns an error unless "latest" at n names a whole image that is at least as new
// as the last confirmed one.
func (p *pusher) checkLatest(ctx context.Context, n *rig.Node) error {
	if p.confirmed == 0 {
		return nil
	}
	return poll(ctx, pullTimeout, fmt.Sprintf("%s serves %s:%s", n.Name, p.repo, latestTag), func(ctx context.Context) error {
		d, _, err := p.w.client.manifest(ctx, n, p.repo, latestTag)
		if err != nil {
			return err
		}
		k := slices.IndexFunc(p.attempted, func(i *image) bool { return i.digest == d })
		if k+1 < p.confirmed {
			return finalError{fmt.Errorf("it names push %d, although push %d was confirmed", k+1, p.confirmed)}
		}
		return p.w.fetchWhole(ctx, n, p.attempted[k])
	})
}

// fetchWhole pulls an image by its digest. A 404 and wrong bytes are final errors.
func (w *world) fetchWhole(ctx context.Context, n *rig.Node, i *image) error {
	err := w.fetch(ctx, n, i, i.digest.String())
	if errors.Is(err, errMissing) || errors.Is(err, errWrong) {
		return finalError{err}
	}
	return err
}

// findLostImages pulls each image at one of the nodes, and returns an error for each that does not
// arrive byte for byte. Before it pulls, it looks for the blobs on these nodes' disks, so that a
// lost image costs no timeout.
func (w *world) findLostImages(ctx context.Context, nodes []*rig.Node, images []*image) (lost []error) {
	clients := withoutWitnesses(nodes)
	var mu sync.Mutex
	var pulling sync.WaitGroup
	slots := make(chan struct{}, 8)
	for k, i := range images {
		slots <- struct{}{}
		pulling.Go(func() {
			defer func() { <-slots }()
			n := clients[k%len(clients)]
			err := checkStored(nodes, i)
			if err == nil {
				err = poll(ctx, pullTimeout, n.Name+" serves it", func(ctx context.Context) error { return w.fetchWhole(ctx, n, i) })
			}
			w.saw("pull", err)
			mu.Lock()
			defer mu.Unlock()
			if err != nil && ctx.Err() == nil {
				lost = append(lost, fmt.Errorf("%s@%s: %w", i.repo, i.digest, err))
			}
		})
	}
	pulling.Wait()
	w.report.add(func(r *report) { r.pulls += len(images) })
	return lost
}

// checkStored returns an error if none of the nodes has some blob of the image on its disk.
func checkStored(nodes []*rig.Node, i *image) error {
	for _, p := range i.parts {
		if !slices.ContainsFunc(nodes, func(n *rig.Node) bool { return n.Holds(p.digest.String()) }) {
			return fmt.Errorf("no remaining node stores its blob %s of %d bytes", p.digest, p.size)
		}
	}
	return nil
}

// pushInterval is the pause between the pushes of a resumeWatch, which keeps the load low.
const pushInterval = 300 * time.Millisecond

// resumeWatch measures how long clients that keep pushing are held up by a fault.
type resumeWatch struct {
	cancel  context.CancelFunc
	clients sync.WaitGroup

	mu      sync.Mutex
	faultAt time.Time // zero before the fault
	longest time.Duration
	err     error
}

// watchPushes has each pusher push at its node, until a push that began after the fault is
// confirmed. A push that is under way at the fault has to end first. The clients also stop with ctx.
// faultAt is zero if the fault is still to come; see measureFrom.
func watchPushes(ctx context.Context, clients map[*pusher]*rig.Node, faultAt time.Time) *resumeWatch {
	ctx, cancel := context.WithCancel(ctx)
	watch := &resumeWatch{cancel: cancel, faultAt: faultAt}
	for p, n := range clients {
		watch.clients.Go(func() {
			for {
				watch.mu.Lock()
				faultAt := watch.faultAt
				watch.mu.Unlock()
				err := p.pushSmall(ctx, n)
				if err != nil || !faultAt.IsZero() {
					watch.record(n, err)
					return
				}
				_ = wait(ctx, pushInterval) // the next push reports the end of ctx
			}
		})
	}
	return watch
}

// measureFrom records the time of the fault.
func (watch *resumeWatch) measureFrom(faultAt time.Time) {
	watch.mu.Lock()
	defer watch.mu.Unlock()
	watch.faultAt = faultAt
}

func (watch *resumeWatch) record(n *rig.Node, err error) {
	watch.mu.Lock()
	defer watch.mu.Unlock()
	watch.longest = time.Since(watch.faultAt)
	if err != nil {
		watch.err = errors.Join(watch.err, fmt.Errorf("%s in zone %s: %w", n.Name, n.Zone, err))
	}
}

// wait returns how long after the fault the last client resumed. It stops the clients that have
// not resumed within the limit, and returns their errors.
func (watch *resumeWatch) wait(limit time.Duration) (time.Duration, error) {
	defer watch.cancel()
	timeout := time.AfterFunc(time.Until(watch.faultAt.Add(limit)), watch.cancel)
	defer timeout.Stop()
	watch.clients.Wait()
	return watch.longest, watch.err
}

// stop ends the clients and waits for them.
func (watch *resumeWatch) stop() {
	watch.cancel()
	watch.clients.Wait()
}
