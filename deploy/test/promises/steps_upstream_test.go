//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// startUpstream puts a new fake behind the upstream's link, with all that is published. A fake cannot delete content.
func (w *world) startUpstream() error {
	server, err := registrytest.StartAt(registrytest.Plain, w.host)
	if err != nil {
		return err
	}
	if w.upstream != nil {
		defer w.upstream.Close()
	}
	w.upstream = server
	for _, i := range w.published.manifests {
		w.publishImage("", i)
	}
	for n, d := range w.published.tags {
		server.Tag(upstreamRepo, n.tag, d)
	}
	server.Break(registrytest.Fault{Down: w.isCut["upstream"]})
	w.upstreamLink.setTarget(strings.TrimPrefix(server.URL, "http://"))
	return nil
}

func (d drawer) drawUnpublish() step {
	s := d.last("publish")
	d.need(s != step{})
	s.how = "tag"
	return s
}

// unpublishImage makes the upstream lose a "tag", an "image" with its tags and its own blobs, or only a "layer".
func (w *world) unpublishImage(_ context.Context, s step) error {
	i := buildImage(s.image)
	switch s.how {
	case "tag":
		delete(w.published.tags, s.tagName())
		w.upstream.Tag(upstreamRepo, s.tag, "")
		return nil
	case "layer":
		w.lostAtUpstream = i.topLayer().Digest
	case "image":
		maps.DeleteFunc(w.published.tags, func(_ name, d digest.Digest) bool { return d == i.Digest })
		maps.DeleteFunc(w.published.manifests, func(m manifestName, _ image) bool { return i.contains(m.digest) })
	}
	w.hadOutage = true
	return w.startUpstream()
}

// loseUpstream sets the upstream offline. If the centre then serves the step's mirrored image, its last copy must stay.
func (w *world) loseUpstream(ctx context.Context, s step) error {
	if err := w.setUpstream(ctx, step{how: "offline"}); err != nil {
		return err
	}
	if err := w.evictCaches(ctx, step{at: "centre"}); err != nil { // an eviction may have been under way
		return err
	}
	return w.recordTag(ctx, s.action, s.tagName(), buildImage(s.image), w.pullImage(ctx, s))
}

// runSync starts a run of every sync.
func (w *world) runSync(ctx context.Context, _ step) error {
	list, err := w.operator().Syncs(ctx)
	for _, one := range list.Syncs {
		err = cmp.Or(err, w.operator().RunSync(ctx, one.Repo))
	}
	return err
}

// awaitSyncedTag waits until the latest run of a sync is done with a tag.
func (w *world) awaitSyncedTag(ctx context.Context, _ step) error {
	return require(ctx, func() error {
		status, err := w.operator().SyncStatus(ctx)
		if err == nil && !slices.ContainsFunc(status.Syncs, func(one admin.SyncStatus) bool { return one.TagsDone > 0 }) {
			return errors.New("no sync is done with a tag")
		}
		return err
	})
}

// takeOver ends a migration, or undoes that with how=undo. Unless it is forced or the upstream was offline, the centre
// must then have every image of the upstream.
func (w *world) takeOver(ctx context.Context, s step) error {
	if s.how == "undo" {
		return errorOf(w.operator().UndoTakeOver(ctx, upstreamHost))
	}
	before, err := w.operator().Upstreams(ctx)
	if err != nil {
		return err
	}
	_, err = w.operator().TakeOver(ctx, upstreamHost, s.how == "force")
	if statusOf(err) == http.StatusConflict {
		return &denial{claimMigrated, err.Error()}
	}
	defer w.setCut("upstream", true)()
	if err != nil || s.how == "force" || slices.ContainsFunc(before.Upstreams, func(u admin.UpstreamStatus) bool { return u.Offline }) {
		return err
	}
	return w.pullTargets(ctx, claimMigrated, w.nodeAt(s.at), w.published.selectTargets(selection{}))
}
