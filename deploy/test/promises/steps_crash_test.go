//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
)

// tagSetterByName has every request that sets a tag.
var tagSetterByName = map[string]func(*world, context.Context, step) error{
	"push": (*world).pushImage, "tag": (*world).setTag, "tag-batch": (*world).setTagBatch, "promote": (*world).promoteImage,
	"mount": (*world).pushWithMounts, "move-back": (*world).moveTagBack, "undelete-tag": (*world).undeleteTag,
	"restore-tag": (*world).restoreTag, "tag-among": (*world).setTagAmongOthers, "tag-form": (*world).submitTagForm,
	"undo-release": (*world).undoRelease,
}

// pushWithMounts pushes an image to the second repository, and takes its blobs from the first.
func (w *world) pushWithMounts(ctx context.Context, s step) error {
	for _, b := range buildImage(s.image).listBlobs() {
		path := fmt.Sprintf("/v2/%s/blobs/uploads/?mount=%s&from=%s", s.to, b.Digest, s.repo)
		if _, err := w.nodeAt(s.at).registry.send(ctx, http.MethodPost, path, blob{}); err != nil {
			return err
		}
	}
	s.repo = s.to
	return w.pushImage(ctx, s)
}

// moveTagBack rolls a tag back to the step's image.
func (w *world) moveTagBack(ctx context.Context, s step) error {
	v, err := w.readInventory(ctx)
	if err != nil {
		return err
	}
	i := buildImage(s.image)
	err = w.nodeAt(s.at).admin.RollBack(ctx, admin.Rollback{Repository: s.repo, Tag: s.tag, From: v.tags[s.tagName()], To: i.Digest})
	return w.recordTag(ctx, s.action, s.tagName(), i, err)
}

func (w *world) undeleteTag(ctx context.Context, s step) error {
	_, err := w.nodeAt(s.at).admin.Undelete(ctx, admin.UndeleteQuery{Repository: s.repo, Reference: s.tag})
	return w.recordTag(ctx, "push", s.tagName(), buildImage(s.image), err) // all platforms must return
}

// restoreTag sends the last request of "flotilla restore --repo".
func (w *world) restoreTag(ctx context.Context, s step) error {
	i := buildImage(s.image)
	restored := client.RestoredManifest{Digest: i.Digest, MediaType: i.MediaType, Body: i.body, Tag: s.tag}
	return w.recordTag(ctx, s.action, s.tagName(), i, w.nodeAt(s.at).admin.RestoreManifest(ctx, s.repo, restored))
}

// crashAfterAnswer sets a tag at a node or a zone by the action how, loses that place right after the answer, and pulls
// the tag elsewhere. While a hold stops the copies, no answer must come, and the client gives up.
func (w *world) crashAfterAnswer(ctx context.Context, s step) error {
	if err := w.healCentre(ctx); err != nil {
		return err
	}
	request, giveUp := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	if h := w.hold; h != nil {
		watcher.Go(func() {
			if require(request, h.checkCaught) == nil {
				time.Sleep(denialPeriod)
				giveUp()
			}
		})
	}
	defer watcher.Wait()
	defer giveUp()
	s.action = s.how
	if err := tagSetterByName[s.how](w, request, s); err != nil {
		if request.Err() != nil {
			return &denial{claimConfirmed, "the request waits for its copies"}
		}
		return err
	}
	confirmed, isKnown := w.confirmed[name{cmp.Or(s.to, s.repo), s.tag}]
	if !isKnown {
		return errNoClaim
	}
	return cmp.Or(w.pullWithout(ctx, step{at: s.at}, claimConfirmed, []target{confirmed.target}), w.healCentre(ctx))
}

// checkDispensable loses a node or a zone, and pulls all confirmed tags, if the status counts no blob that is only there.
func (w *world) checkDispensable(ctx context.Context, s step) error {
	var f forecast
	if err := poll(ctx, denialPeriod, func() error {
		status, err := w.upOutside(s.at)[0].admin.Status(ctx)
		f = readForecast(status, s.at)
		if err == nil && !f.hasCopiesElsewhere {
			return &denial{f.claim, "blobs may be only there; the health is " + status.Health}
		}
		if err == nil && w.hasFreshDamage(w.centre[0]) {
			return errors.New("the status may not know of the lost file yet")
		}
		return err
	}); err != nil {
		return err
	}
	return cmp.Or(w.pullWithout(ctx, s, f.claim, w.listConfirmed()), w.healCentre(ctx))
}

// checkCopies looks on the disks for two copies of each blob of the confirmed tags.
func (w *world) checkCopies(context.Context, step) error {
	for _, c := range w.confirmed {
		for _, b := range c.image.listBlobs() {
			// One pass over the disks can miss a copy that moves.
			if copies := max(len(w.listHolders(b)), len(w.listHolders(b))); copies < 2 {
				return &violation{claimCopies, fmt.Errorf("the blob %.19s of %s has %d copies", b.Digest, c.target, copies)}
			}
		}
	}
	w.tally.add(string(claimCopies), len(w.confirmed), 1)
	return nil
}

// listHolders returns the nodes of the centre that are up, and have b on their disks.
func (w *world) listHolders(b blob) []*machine {
	return slices.DeleteFunc(w.upOutside(""), func(m *machine) bool { return m.findFile(b) == "" })
}

// drainNode drains a node. Once it has left, the others must have all copies, and an empty node takes its place.
func (w *world) drainNode(ctx context.Context, s step) error {
	m := w.nodeAt(s.at)
	m.mayExit = true
	answer := w.upOutside(s.at)[0].admin.Drain(ctx, m.Name)
	select {
	case <-m.exited:
	case <-time.After(2 * claimTimeout):
		return cmp.Or[error](answer, &denial{claimDrained, "the node has not left"})
	}
	m.stop(syscall.SIGKILL)
	m.mayExit = false
	if err := w.checkCopies(ctx, s); err != nil {
		return &violation{claimDrained, errors.Unwrap(err)}
	}
	return cmp.Or(w.pullWithout(ctx, s, claimDrained, w.listConfirmed()), w.joinEmpty(ctx, m))
}

// replaceNode loses a node with its disk, removes it from the mesh, and lets an empty one take its place.
func (w *world) replaceNode(ctx context.Context, s step) error {
	m := w.nodeAt(s.at)
	if err := w.killAndRemove(ctx, m); err != nil {
		return err
	}
	return w.joinEmpty(ctx, m)
}

func (w *world) killAndRemove(ctx context.Context, m *machine) error {
	m.stop(syscall.SIGKILL)
	return require(ctx, func() error {
		if err := w.operator().RemoveMember(ctx, m.Name); statusOf(err) != http.StatusNotFound {
			return err
		}
		return nil // an earlier attempt has succeeded without its answer
	})
}

func (w *world) joinEmpty(ctx context.Context, m *machine) error {
	if err := os.RemoveAll(m.Data); err != nil {
		return fmt.Errorf("%w: %v", errStuck, err)
	}
	m.Join = []string{w.nodeAt("centre").gossipAddr()}
	return w.healCentre(ctx)
}
