//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const (
	claimStays   claim = "what is needed stays"
	claimGoes    claim = "what nothing keeps goes"
	claimUndo    claim = "undelete"
	claimRestore claim = "restore"

	// nudge is a leap that ends the wait after a change of the rules, and starts every job of housekeeping.
	nudge = 65 * time.Minute
)

// listing is the content of the centre.
type listing struct {
	tags     map[name]admin.TagInfo
	untagged map[digest.Digest]bool
}

func (h *history) readListing(ctx context.Context) (list listing, _ error) {
	err := require(ctx, func() error {
		list = listing{map[name]admin.TagInfo{}, map[digest.Digest]bool{}}
		repos := map[string]bool{}
		for _, e := range h.images {
			repos[e.repo] = true
		}
		for repo := range repos { // tags come first, so that an image that loses its tag meanwhile is not missed
			tags, err := h.operator().Tags(ctx, repo)
			if err != nil {
				return err
			}
			for _, t := range tags.Tags {
				list.tags[name{repo, t.Tag}] = t
			}
			untagged, err := h.operator().UntaggedImages(ctx, repo)
			if err != nil {
				return err
			}
			for _, i := range untagged.Images {
				list.untagged[i.Digest] = true
			}
		}
		return nil
	})
	return list, err
}

// observe fails if a tag or an image with a reason is not listed, and tells the ledger which of the others have gone.
func (h *history) observe(ctx context.Context, c claim) error {
	list, err := h.readListing(ctx)
	if err != nil {
		return err
	}
	now, isTagged := h.now(), map[digest.Digest]bool{}
	for _, n := range sortNames(h.tags) {
		t := h.tags[n]
		switch e := h.images[t.image]; {
		case list.tags[n].Digest == e.Digest:
			isTagged[e.Digest] = true
		case t.isReleased:
			delete(h.tags, n)
			h.tagDeleted[n] = now
		default:
			return &violation{c, fmt.Errorf("the tag %s:%s is gone despite its reason: %s", n.repo, n.tag, h.findTagReason(n, now, surely))}
		}
	}
	for n := range list.tags {
		if _, isKnown := h.tags[n]; !isKnown && signedBy(n.tag) == "" {
			return &violation{claimGoes, fmt.Errorf("the tag %s:%s is back", n.repo, n.tag)}
		}
	}
	for _, e := range h.listImages() {
		e.noteListing(list, isTagged[e.Digest], now)
		h.images[e.label] = e
		if !e.isStored && !e.isReleased {
			return &violation{c, fmt.Errorf("the image %s is gone despite its reason: %s", e.label, h.findImageReason(e, now, surely))}
		}
	}
	return nil
}

func (e *imageEntry) noteListing(list listing, isTagged bool, now time.Time) {
	var loose digest.Digest
	for _, m := range e.listManifests() {
		if list.untagged[m.Digest] {
			loose = cmp.Or(loose, m.Digest)
		}
	}
	for _, s := range e.signatures {
		if list.tags[name{e.repo, s.tag}].Digest != "" {
			loose = cmp.Or(loose, s.Digest)
		}
	}
	if isTagged || (e.isStored && e.loose == "") {
		e.maybeAt = now
	}
	if isTagged {
		loose = ""
	}
	if loose != e.loose {
		e.loose, e.looseSince = loose, now
	}
	e.isStored, e.isGone = isTagged || list.untagged[e.Digest], !isTagged && loose == ""
}

// pullAllKept pulls every tag and image that has a reason, with all platforms and signatures.
func (h *history) pullAllKept(ctx context.Context, c claim) error {
	now := h.now()
	pull := func(what string, r reason, try func() error) error {
		r = cmp.Or(r, reasonRestored) // otherwise, what has no reason has been released
		if err := poll(ctx, h.patience, try); err != nil {
			return &violation{c, fmt.Errorf("%s cannot be pulled despite its reason: %s: %w", what, r, err)}
		}
		h.kept[r]++
		return nil
	}
	for _, n := range h.listKeptTags() {
		if err := pull("the tag "+n.repo+":"+n.tag, h.findTagReason(n, now, surely), func() error {
			return errorOf(h.auditor.fetch(ctx, "/v2/"+n.repo+"/manifests/", n.tag, h.images[h.tags[n].image].Digest))
		}); err != nil {
			return err
		}
	}
	for _, e := range h.listKeptImages() {
		if err := pull("the image "+e.label, h.findImageReason(e, now, surely), func() error { return h.pullWhole(ctx, e) }); err != nil {
			return err
		}
	}
	return nil
}

func (h *history) pullWhole(ctx context.Context, e imageEntry) error {
	if err := h.auditor.pull(ctx, target{name: name{repo: e.repo}, digest: e.Digest}); err != nil {
		return err
	}
	for _, s := range e.signatures {
		if err := h.auditor.pull(ctx, target{name: name{e.repo, s.tag}, digest: s.Digest, subject: s.subject}); err != nil {
			return fmt.Errorf("signature: %w", err)
		}
	}
	return nil
}

// findOverdue names a tag or a manifest that is still listed, although nothing can be keeping it.
func (h *history) findOverdue() error {
	now := h.now()
	for _, n := range sortNames(h.tags) {
		if h.findTagReason(n, now, possibly) == "" {
			return fmt.Errorf("the tag %s:%s stays without a reason", n.repo, n.tag)
		}
	}
	for _, e := range h.listImages() {
		if !e.isGone && h.findImageReason(e, now, possibly) == "" {
			return fmt.Errorf("the manifest %.19s of %s stays without a reason", e.loose, e.label)
		}
	}
	return nil
}

// findLeftover names a manifest that can be pulled, or a file that is on a disk, although its image has gone.
func (h *history) findLeftover(ctx context.Context, images []imageEntry) error {
	for _, e := range images {
		if err := h.checkNotFound(ctx, e); err != nil {
			return err
		}
		for _, m := range h.centre {
			if i := slices.IndexFunc(e.listOwnBlobs(), func(b blob) bool { return m.findFile(b) != "" }); i >= 0 {
				return fmt.Errorf("the bytes of %s stay without a reason: %s has %.19s", e.label, m.Name, e.listOwnBlobs()[i].Digest)
			}
		}
	}
	return nil
}

// listOwnBlobs returns the top layer of each manifest, which no other image has.
func (e imageEntry) listOwnBlobs() (own []blob) {
	for _, m := range e.listManifests() {
		if len(m.blobs) > 0 {
			own = append(own, m.topLayer())
		}
	}
	return own
}

func (h *history) checkNotFound(ctx context.Context, e imageEntry) error {
	for _, m := range e.listManifests() {
		_, err := h.auditor.fetch(ctx, "/v2/"+e.repo+"/manifests/", "", m.Digest)
		if refused, _ := errors.AsType[statusError](err); refused.status != http.StatusNotFound {
			return fmt.Errorf("the manifest %.19s of the deleted image %s is not 404: %w", m.Digest, e.label, cmp.Or(err, errors.New("it can be pulled")))
		}
	}
	return nil
}

// awaitHousekeeping waits until findLeft finds nothing. Meanwhile it confirms what the guard holds, and leaps by step,
// at growing intervals because a leap also ends the timeouts of a running pass. With a step of nudge, the leaps add
// up to less than a day.
func (h *history) awaitHousekeeping(ctx context.Context, step time.Duration, findLeft func() error) error {
	const maxLeaps = 20 // about a minute and a half
	delay := 30 * time.Millisecond
	for leaps := 0; ; leaps, delay = leaps+1, delay*7/5 {
		var broken error
		left := poll(ctx, delay, func() error {
			h.release(h.now())
			broken = h.observe(ctx, claimStays)
			if broken != nil {
				return nil
			}
			return findLeft()
		})
		if left == nil || ctx.Err() != nil {
			return cmp.Or(broken, ctx.Err())
		}
		status, err := h.operator().RetentionStatus(ctx)
		if leaps == maxLeaps {
			return &violation{claimGoes, fmt.Errorf("%w (retention is %s)", left, status.State)}
		}
		if err == nil && status.State == admin.RetentionHeld {
			_, err = h.operator().ConfirmRetention(ctx, status.NumberToConfirm())
			h.logf("confirm %d: %v", status.NumberToConfirm(), err)
		}
		if step > nudge { // these leaps add up to more than the week for which a report keeps its image
			if err := runInTurn(ctx, h.running...); err != nil {
				return err
			}
		}
		if err := h.leap(ctx, step); err != nil {
			return err
		}
	}
}

func (h *history) listKeptTags() []name {
	return slices.DeleteFunc(sortNames(h.tags), func(n name) bool { return h.tags[n].isReleased })
}

func (h *history) listKeptImages() []imageEntry {
	return slices.DeleteFunc(h.listImages(), func(e imageEntry) bool { return e.isReleased })
}

func (h *history) listGoneImages() []imageEntry {
	return slices.DeleteFunc(h.listImages(), func(e imageEntry) bool { return !e.isGone })
}

// readSettings returns the configuration document without its comments and revisions.
func (w *world) readSettings(ctx context.Context) (settings string, _ error) {
	err := require(ctx, func() error {
		document, err := w.operator().Policy(ctx, true)
		settings = strings.Join(slices.DeleteFunc(strings.Split(string(document), "\n"), func(line string) bool {
			return strings.HasPrefix(line, "#") || strings.HasPrefix(line, "revision")
		}), "\n")
		return err
	})
	return settings, err
}
