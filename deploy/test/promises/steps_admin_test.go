//go:build linux && amd64

package promises

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
)

func isSite(place string) bool { return place == "shop" || place == "ship" }

func (s step) sitePin() admin.SitePin {
	return admin.SitePin{Site: s.at, Repo: s.repo, Tag: s.tag, Platforms: strings.Fields(s.apiPlatform()), Together: s.how == "together"}
}

// zonePin returns the pin of a pattern, or that of the step's image by its digest if how says "digest".
func (s step) zonePin() admin.Pin {
	if s.how == "digest" {
		s.tag = s.target().digest.String()
	}
	return admin.Pin{Zone: s.at, Repo: s.repo, Tag: s.tag, Platform: s.apiPlatform()}
}

func (w *world) addPin(ctx context.Context, s step) error {
	if isSite(s.at) {
		// The step describes the whole pin, so it clears what an earlier one has set.
		pin := s.sitePin()
		edit := admin.SitePinEdit{Platforms: append([]string{}, pin.Platforms...), Together: &pin.Together}
		return errorOf(w.operator().AddOrEditSitePin(ctx, pin, edit))
	}
	return errorOf(w.operator().AddOrEditPin(ctx, s.zonePin(), admin.PinEdit{Platform: new(s.apiPlatform())}))
}

func (w *world) removePin(ctx context.Context, s step) error {
	if isSite(s.at) {
		return errorOf(w.operator().RemoveSitePin(ctx, s.sitePin()))
	}
	return errorOf(w.operator().RemovePin(ctx, s.zonePin()))
}

// applyPin applies a document that replaces all pins for zones, or all for sites, by one.
func (w *world) applyPin(ctx context.Context, s step) error {
	format := "pins: [{zone: %q, repo: %q, tag: %q, platform: %q}]"
	if isSite(s.at) {
		format = "sitePins: [{site: %q, repo: %q, tag: %q, platforms: [%s]}]"
	}
	return errorOf(w.operator().ApplyDocument(ctx, fmt.Appendf(nil, format, s.at, s.repo, s.tag, s.apiPlatform()), client.ApplyOptions{}))
}

// applyRetention lets expiringTag and untagged images expire after a day.
func (w *world) applyRetention(ctx context.Context, _ step) error {
	w.hasRetention = true
	w.forgetTags(func(c confirmedTag) bool { return c.tag == expiringTag })
	w.forgetLooseSignatures()
	const document = `{retention: [{repositories: ["**"], tags: [` + expiringTag + `], for: 24h}], settings: {keepUntagged: 24h}}`
	return errorOf(w.operator().ApplyDocument(ctx, []byte(document), client.ApplyOptions{}))
}

// setQuota limits repositories to about two small images. how=off lifts the limit.
func (w *world) setQuota(ctx context.Context, s step) error {
	if s.how == "off" {
		return errorOf(w.operator().RemoveQuota(ctx, []string{s.repo}))
	}
	return errorOf(w.operator().SetQuota(ctx, admin.Quota{Repositories: []string{s.repo}, Bytes: 6 << 10}))
}

// collectGarbage is "flotilla gc". how=deleted also frees what was deleted lately.
func (w *world) collectGarbage(ctx context.Context, s step) error {
	if s.how != "deleted" {
		return w.nodeAt(s.at).admin.CollectGarbage(ctx)
	}
	if err := require(ctx, func() error { return w.checkRestoredAuditTrail(ctx) }); err != nil {
		return err
	}
	w.deletedBlob = step{}
	ctx, cancel := context.WithTimeout(ctx, w.stretchTimeout(claimTimeout)) // it would wait for frozen members
	defer cancel()
	return errorOf(w.nodeAt(s.at).admin.PurgeDeleted(ctx))
}

func (s step) keepsDefaultGoal() bool { return s.action == "survive" && s.how == "default" }

// setGoal sets "survive node" or "survive zone". With how=default, the centre must have the latter by itself.
func (w *world) setGoal(ctx context.Context, s step) error {
	if err := w.healCentre(ctx); err != nil {
		return err
	}
	if s.keepsDefaultGoal() {
		return require(ctx, func() error {
			if err := w.settle(ctx); err != nil || w.isGoalZone {
				return err
			}
			return errors.New("the default goal is not zone")
		})
	}

	for n, c := range w.confirmed {
		c.isInTwoZones = c.isInTwoZones && s.how == admin.SurviveZone
		w.confirmed[n] = c
	}
	err := w.operator().SetSurvivalGoal(ctx, s.how)
	return cmp.Or(w.settle(ctx), err)
}

// addSync syncs the mirrored repository, or the step's pattern. how is "prune", or "exclude" to leave out the tag.
func (w *world) addSync(ctx context.Context, s step) error {
	added := admin.SyncEdit{
		Tags:        []string{},
		ExcludeTags: []string{},
		Platforms:   strings.Fields(s.apiPlatform()),
		Prune:       new(s.how == "prune"),
	}
	if s.how == "exclude" {
		added.ExcludeTags = []string{s.tag}
	} else {
		added.Tags = strings.Fields(s.tag)
	}
	return errorOf(w.operator().AddOrEditSync(ctx, cmp.Or(s.repo, mirroredRepo), added))
}

// setUpstream sets the upstream "offline" or "online".
func (w *world) setUpstream(ctx context.Context, s step) error {
	w.hadOutage = true
	_, err := w.operator().SetUpstreamOffline(ctx, upstreamHost, s.how == "offline")
	if s.how == "online" && !isRefusal(err) { // the upstream decides the tags again
		w.forgetTags(func(c confirmedTag) bool { return c.repo == mirroredRepo })
	}
	return err
}

func readArchive(stream io.ReadCloser, err error) ([]byte, error) {
	if err != nil {
		return nil, err
	}
	defer stream.Close()
	return io.ReadAll(stream)
}

// backUp takes a backup with blobs. With how=incremental, that goes on after a blob that it cannot read, and must say so.
// how=directory leaves that to the command.
func (w *world) backUp(ctx context.Context, s step) error {
	trail, err := w.operator().Audit(ctx, client.AuditQuery{Limit: 1})
	if err != nil && !w.expectsDenial { // such a backup may have no leader
		return err
	}
	var archive []byte
	switch s.how {
	case "directory":
		err = w.runCommand(ctx, w.nodeAt("centre"), commands["backup"])
	case "incremental":
		archive, err = w.takeIncrement(ctx)
		err = cmp.Or(err, checkCalledComplete(archive))
	default:
		archive, err = readArchive(w.operator().Backup(ctx, true))
	}
	if err == nil {
		w.backedUpWithdrawn = slices.Clone(w.withdrawn)
		w.backedUpAudit = trail.Entries
		w.backup, w.backedUp = archive, maps.Clone(w.confirmed)
		w.backedUpBlocks = copyWithoutSites(w.blocked)
		w.backedUpNames = slices.Clone(w.blockedNames)
	}
	return err
}

// checkRestoredAuditTrail looks for the entry that was the newest before the backup.
func (w *world) checkRestoredAuditTrail(ctx context.Context) error {
	for _, want := range w.backedUpAudit {
		got, err := w.operator().Audit(ctx, client.AuditQuery{Before: want.Number + 1, Limit: 1})
		if err != nil {
			return err
		}
		if len(got.Entries) != 1 || got.Entries[0].Request != want.Request {
			return fmt.Errorf("the restored audit trail has %+v in place of %+v", got.Entries, want)
		}
	}
	return nil
}

// restoreBackup replaces the centre by a new mesh, in which zone c owns blobs too, and restores the last backup.
func (w *world) restoreBackup(ctx context.Context, s step) error {
	if w.backup == nil && s.how != "directory" {
		return errors.New("there is no backup")
	}
	defer w.setCut("shop", true)()
	for _, m := range w.centre {
		m.stop(syscall.SIGKILL)
		m.Weight = 1
		if err := os.RemoveAll(m.Data); err != nil {
			return fmt.Errorf("%w: %v", errStuck, err)
		}
	}
	if err := w.foundCentre(ctx); err != nil {
		return err
	}
	if err := require(ctx, func() error {
		if s.how == "directory" {
			return w.runCommand(ctx, w.nodeAt("centre"), "restore --yes backups")
		}
		return errorOf(w.operator().Restore(ctx, bytes.NewReader(w.backup)))
	}); err != nil {
		return err
	}
	w.deletedBlob = step{}
	w.blocked = copyWithoutSites(w.backedUpBlocks)
	w.blockedNames = slices.Clone(w.backedUpNames)
	w.withdrawn = slices.Clone(w.backedUpWithdrawn)
	clear(w.confirmed)
	for n, c := range w.backedUp {
		c.isInTwoZones = false
		w.confirmed[n] = c
	}
	return w.settle(ctx)
}
