package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// outer is a registry that the mesh mirrors. It loses nothing: an answer that one of its
// images does not exist is wrong.
type outer struct {
	*registrytest.Server

	mu     sync.Mutex
	images []*image // for clients
	synced []*image // which a sync copies
	held   []*image // of these, those that the mesh has said it holds
}

const (
	firstSynced = 4 // images that are copied before the faults
	mirroredEnd = 40
	// movedLimit is how long nodes may take to serve a tag's new image, of which they ask after a second.
	movedLimit = 30 * time.Second
	moving     = "moving" // the tag of the newest image that is synced
)

// mirror starts a registry outside the mesh, and has the mesh mirror it and copy a part of it.
func (w *world) mirror(ctx context.Context) error {
	s, err := registrytest.StartAt(registrytest.Plain, w.rig.Router())
	if err != nil {
		return err
	}
	w.outer = &outer{Server: s}
	for range firstSynced {
		w.outer.publish(w.seed)
	}
	if err := w.admin(ctx, w.mesh[0], "upstream", "add", s.Host, "--url", s.URL, "--check-after", "1s"); err != nil {
		return err
	}
	if err := w.admin(ctx, w.mesh[0], "sync", "add", w.outer.syncedRepo()); err != nil {
		return err
	}
	return w.inSync(ctx)
}

func (o *outer) close() error {
	if o == nil {
		return nil
	}
	return o.Close()
}

// has reports whether a repository of the mesh is one of the registry's.
func (o *outer) has(repo string) bool { return o != nil && strings.HasPrefix(repo, o.Host+"/") }

func (o *outer) syncedRepo() string { return o.Host + "/synced" }

// offer puts an image into the registry, under a tag that never moves.
func (o *outer) offer(name string, parts []part, tags ...string) *image {
	for _, p := range parts {
		o.Blob(name, "application/octet-stream", p.bytes())
	}
	i := newImage(o.Host+"/"+name, parts)
	o.Manifest(name, v1.MediaTypeImageManifest, i.manifest, append(tags, i.tag())...)
	return i
}

// tag is one that names this image alone.
func (i *image) tag() string { return i.digest.Encoded()[:16] }

// publish adds an image that the sync is to copy.
func (o *outer) publish(seed uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	r := rand.New(rand.NewPCG(seed, 1<<34+uint64(len(o.synced))))
	o.synced = append(o.synced, o.offer("synced", []part{newPart(2000, r), newPart(100_000, r)}, moving))
}

// some returns the image that a client's step is about: a new one, or one that others have asked for.
func (o *outer) some(s step) *image {
	o.mu.Lock()
	defer o.mu.Unlock()
	if n := uint64(len(o.images)); n > 0 && s.draw%2 == 0 {
		return o.images[s.draw/2%n]
	}
	r := rand.New(rand.NewPCG(s.seed[0], s.seed[1]))
	var parts []part
	for _, size := range s.sizes {
		parts = append(parts, newPart(size, r))
	}
	i := o.offer("app", parts)
	o.images = append(o.images, i)
	return i
}

// mirrored pulls an image of the registry by its tag. It may fail, but the mesh must not say
// that there is none.
func (w *world) mirrored(ctx context.Context, n *rig.Node, i *image) error {
	err := w.fetch(ctx, n, i, i.tag())
	w.saw("mirror", err)
	w.report.add(func(r *report) { r.mirrored++ })
	switch {
	case errors.Is(err, errMissing):
		w.fail("mirrored", "%s: %s:%s, which the upstream has: %v", n.Name, i.repo, i.tag(), err)
	case errors.Is(err, errWrong):
		w.fail("wrong bytes", "%s: %v", n.Name, err)
	}
	return err
}

// inSync runs the sync until the mesh says that it holds all that is there to copy.
func (w *world) inSync(ctx context.Context) error {
	o := w.outer
	var last error
	err := await(ctx, 2*time.Minute, "the sync has copied everything", func() bool {
		a, err := w.operate(ctx, w.mesh[0], http.MethodGet, "/flotilla/v1/syncs/status", http.StatusOK)
		var all admin.SyncsStatus
		if err == nil {
			err = json.Unmarshal(a.body, &all)
		}
		last = err
		if err != nil || len(all.Syncs) != 1 {
			return false
		}
		s := all.Syncs[0]
		last = fmt.Errorf("%+v", s)
		if s.State == admin.SyncCurrent && s.Tags == len(o.synced)+1 {
			return true
		}
		if s.State == admin.SyncCurrent || s.State == admin.SyncBehind {
			w.sync(ctx, w.mesh[0])
		}
		return false
	})
	if err != nil {
		return errors.Join(err, last)
	}
	o.held = slices.Clone(o.synced)
	return nil
}

// sync has a node begin the sync. Where it cannot, the sync is run later.
func (w *world) sync(ctx context.Context, n *rig.Node) {
	path := "/flotilla/v1/syncs/run?" + url.Values{"repo": {w.outer.syncedRepo()}}.Encode()
	if _, err := w.operate(ctx, n, http.MethodPost, path, http.StatusAccepted); err != nil && ctx.Err() == nil {
		w.say("  the sync does not begin: %v", err)
	}
}

// upstreamDown: the registry ends connections, or gives no answer.
func upstreamDown(ctx context.Context, w *world, e event) error {
	f := registrytest.Fault{Down: true}
	if e.draw%2 == 0 {
		hold := make(chan struct{})
		defer close(hold)
		f = registrytest.Fault{Hold: hold}
	}
	return w.outage(ctx, e, f)
}

// upstreamCuts: the registry cuts each connection after some bytes of a blob.
func upstreamCuts(ctx context.Context, w *world, e event) error {
	return w.outage(ctx, e, registrytest.Fault{On: []string{"blobs"}, Cut: 1000 + int(e.draw%3000), NoRange: e.draw%4 == 0})
}

// upstreamLies: the registry sends wrong bytes, or too few, as if they were the blob.
func upstreamLies(ctx context.Context, w *world, e event) error {
	f := registrytest.Fault{On: []string{"blobs"}, Corrupt: true}
	if e.draw%2 == 0 {
		f = registrytest.Fault{On: []string{"blobs"}, Truncate: 100}
	}
	return w.outage(ctx, e, f)
}

// outage breaks the registry while a sync begins. What the mesh holds of it is served all the while.
func (w *world) outage(ctx context.Context, e event, f registrytest.Fault) error {
	begun := time.Now()
	w.outer.Break(f)
	defer w.outer.Break(registrytest.Fault{})
	w.outer.publish(w.seed)
	w.sync(ctx, e.one(w.well()))
	w.served(ctx, w.well(), w.outer.held[e.draw%uint64(len(w.outer.held))], "with the upstream broken")
	return wait(ctx, e.hold-time.Since(begun))
}

// judgeMirror: with all well, each node has what the registry has. When that is gone after it,
// each still serves what was pulled and synced.
func (w *world) judgeMirror(ctx context.Context) {
	o := w.outer
	if o == nil {
		return
	}
	begun := time.Now()
	o.Break(registrytest.Fault{})
	if err := w.inSync(ctx); err != nil && ctx.Err() == nil {
		w.fail("mirrored", "%v", err)
	}
	newest := o.synced[len(o.synced)-1]
	for _, n := range w.mesh {
		err := await(ctx, movedLimit, "a tag that moved outside moves here", func() bool {
			d, _, err := w.client.manifest(ctx, n, newest.repo, moving)
			return err == nil && d == newest.digest
		})
		if err != nil && ctx.Err() == nil {
			w.fail("mirrored", "%s: %v", n.Name, err)
		}
	}
	for _, i := range o.held {
		for _, p := range i.parts {
			if n := w.copiesOf(p.digest); n < 2 {
				w.fail("mirrored", "%d copies of %s, which was synced", n, p.digest)
			}
		}
	}
	all := slices.Concat(o.held, o.images[max(0, len(o.images)-mirroredEnd):])
	for _, state := range []string{"with all well", "with the upstream gone"} {
		each(w.mesh, all, func(n *rig.Node, i *image) {
			err := w.mirrored(ctx, n, i)
			if err != nil && ctx.Err() == nil && !errors.Is(err, errMissing) && !errors.Is(err, errWrong) {
				w.fail("mirrored", "%s, %s: %s:%s: %v", n.Name, state, i.repo, i.tag(), err)
			}
		})
		o.Break(registrytest.Fault{Down: true})
	}
	w.say("%d mirrored images pulled from each of %d nodes, with the upstream and without, in %.1f s", len(all), len(w.mesh), time.Since(begun).Seconds())
}
