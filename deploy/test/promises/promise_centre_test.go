//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
)

// checkStatus pulls all confirmed tags if the status is "ok". At the ship, these are the tags of the last import.
func (w *world) checkStatus(ctx context.Context, s step) error {
	m := w.nodeAt(s.at)
	return w.verify(ctx, check{claim: claimHealthy, at: m, read: func(inventory) (targets []target, _ error) {
		status, err := m.admin.Status(ctx)
		if err != nil || !claimsService(status) {
			return nil, err
		}
		if m == w.ship {
			return w.imported, nil
		}
		return w.listConfirmed(), nil
	}})
}

// checkBroken pulls the tags that "flotilla broken" does not list. Of a mirrored repository it takes only the
// confirmed ones, because a cache may lack any layer. A step with a tag asks only for that one.
func (w *world) checkBroken(ctx context.Context, s step) error {
	m := w.nodeAt(s.at)
	return w.verify(ctx, check{claim: claimNotBroken, at: m, read: func(v inventory) (targets []target, _ error) {
		list, err := m.admin.BrokenImages(ctx, "")
		if err != nil || list.Degraded {
			return nil, cmp.Or(err, errNoClaim)
		}
		for n, d := range v.tags {
			if s.tag != "" && n != s.tagName() {
				continue
			}
			isListed := slices.ContainsFunc(list.Images, func(b admin.BrokenImage) bool { return n == name{b.Repository, b.Tag} })
			if _, isConfirmed := w.confirmed[n]; !isListed && (n.repo != mirroredRepo || isConfirmed) {
				targets = append(targets, v.expandImage(n, d, selection{})[0])
			}
		}
		return targets, nil
	}})
}

// verifyInZone is verify with the other zones cut off from that of c.at.
func (w *world) verifyInZone(ctx context.Context, c check) error {
	c.cut = func() func() error {
		for _, m := range w.upOutside(c.at.Zone) {
			m.setFrozen(true)
		}
		return func() error { return w.healCentre(ctx) }
	}
	return w.verify(ctx, c)
}

// checkPins pulls all that the complete pins of a zone cover.
func (w *world) checkPins(ctx context.Context, s step) error {
	m := w.nodeAt(s.at)
	return w.verifyInZone(ctx, check{claim: claimPin, at: m, read: func(v inventory) (targets []target, _ error) {
		status, err := m.admin.PinStatus(ctx)
		if err != nil || status.Degraded {
			return nil, cmp.Or(err, errNoClaim)
		}
		hasComplete := false
		for _, pin := range status.Pins {
			switch {
			case pin.Zone != m.Zone:
			case pin.Holds:
				hasComplete, targets = true, append(targets, v.selectPinned(pin.Pin)...)
			default:
				err = fmt.Errorf("%w: %s", errNoClaim, pin.Why)
			}
		}
		if hasComplete {
			return targets, nil
		}
		return nil, err
	}})
}

// selectPinned returns what a pin for a zone covers. Without a tag pattern, that includes untagged images.
func (v inventory) selectPinned(pin admin.Pin) []target {
	// "**" is the way to hold mirrored images just as clients have pulled them.
	targets := v.selectTargets(selection{repo: pin.Repo, tag: pin.Tag, platform: pin.Platform, needsAll: pin.Repo != "**"})
	for m := range v.manifests {
		if pin.Tag == "" && pin.Platform == "" && matchPattern(pin.Repo, m.repo) {
			targets = append(targets, v.expandImage(name{repo: m.repo}, m.digest, selection{})[0])
		}
	}
	return targets
}

// checkWhere pulls an image that "flotilla where --zone" calls complete. how=fetch adds --fetch.
func (w *world) checkWhere(ctx context.Context, s step) error {
	m, n := w.nodeAt(s.at), s.tagName()
	query := client.ImageQuery{Repo: n.repo, Ref: cmp.Or(n.tag, buildImage(s.image).Digest.String()), Platform: s.apiPlatform(), Zone: m.Zone}
	if s.how == "fetch" {
		if err := m.admin.Prefetch(ctx, query); err != nil {
			return err
		}
	}
	return w.verifyInZone(ctx, check{claim: claimWhereZone, at: m, read: func(v inventory) ([]target, error) {
		found, err := m.admin.Where(ctx, query)
		switch {
		case err == nil && isCompleteIn(found, m.Zone):
			return v.expandImage(n, found.Digest, selection{platform: query.Platform, needsAll: true}), nil
		case s.how == "fetch":
			return nil, cmp.Or(err, errNoClaim)
		}
		return nil, nil // waiting would not help
	}})
}

// isCompleteIn reads the answer as the command does for its exit code.
func isCompleteIn(found admin.Whereabouts, zone string) bool {
	return !found.Degraded && !found.More && found.Unconfirmed == "" &&
		!slices.ContainsFunc(found.Parts, func(p admin.ImagePart) bool { return p.State == admin.PartAbsent || p.State == admin.PartUnknown }) &&
		slices.ContainsFunc(found.Zones, func(z admin.ZoneParts) bool { return z.Zone == zone && z.Blobs == z.Of })
}

// checkSync pulls all that a "current" sync selects at the upstream. That is a claim about its last run, so it
// starts another if the tags may have changed since. With how=ended, a run in progress is no answer.
func (w *world) checkSync(ctx context.Context, s step) error {
	m := w.nodeAt(s.at)
	return w.verify(ctx, check{claim: claimSync, at: m, read: func(inventory) (targets []target, _ error) {
		status, err := m.admin.SyncStatus(ctx)
		for _, one := range status.Syncs {
			if one.State != admin.SyncRunning && one.Began.Before(w.mirrorChanged) {
				return nil, cmp.Or(m.admin.RunSync(ctx, one.Repo), errors.New("the run has not begun"))
			}
			if s.how == "ended" && one.State != admin.SyncCurrent && one.State != admin.SyncBehind {
				return nil, errors.New("the run has not ended")
			}
			if one.State != admin.SyncCurrent {
				return nil, fmt.Errorf("%w: %s: %s", errNoClaim, one.State, one.Why)
			}
			selected := selection{platform: cmp.Or(one.Platforms...)}
			for n, d := range w.published.tags {
				i := w.published.manifests[manifestName{n.repo, d}]
				hasPlatform := len(i.children) > 0 || (i.Platform != nil && selected.platform != "linux/arm64")
				if hasPlatform && matchPattern(cmp.Or(one.TagPatterns...), n.tag) {
					targets = append(targets, w.published.expandImage(n, d, selected)...)
				}
			}
		}
		return targets, err
	}})
}
