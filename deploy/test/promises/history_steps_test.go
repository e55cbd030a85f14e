//go:build linux && amd64

package promises

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
)

// errNoChoice is returned by a step that has nothing to work on.
var errNoChoice = errors.New("nothing to choose from")

var (
	teamRepos = []string{"team/a", "team/b"}
	teamTags  = []string{"pr-1", "pr-2", "pr-3", "pr-4", "pr-5", "main", "stable", "nightly"}
)

func choose[T any](h *history, among ...T) T { return among[h.random.IntN(len(among))] }

// chooseWhere returns one of the values that fit.
func chooseWhere[T any](h *history, among []T, fits func(T) bool) (chosen T, _ error) {
	among = slices.DeleteFunc(among, func(v T) bool { return !fits(v) })
	if len(among) == 0 {
		return chosen, errNoChoice
	}
	return choose(h, among...), nil
}

func (h *history) chooseName() name { return name{choose(h, teamRepos...), choose(h, teamTags...)} }

func (h *history) chooseKeptImage() (imageEntry, error) {
	return chooseWhere(h, h.listKeptImages(), func(e imageEntry) bool { return isTeamRepo(e.repo) })
}

// pushNew pushes a new image of a kind of buildImage. Without a tag, it pushes by digest.
func (h *history) pushNew(ctx context.Context, n name, kind string, isSigned bool) (imageEntry, error) {
	h.pushes++
	e := imageEntry{label: fmt.Sprintf("%s-%03d", kind, h.pushes), repo: n.repo, untagged: h.now()}
	e.image = buildImage(e.label)
	if isSigned {
		byTag, tag := buildSignature(e.image, false)
		referrer, _ := buildSignature(e.lastPlatform(), true)
		e.signatures = []signature{{byTag, tag}, {referrer, ""}}
	}
	h.images[e.label] = e
	err := h.push(ctx, n, e)
	for _, s := range e.signatures {
		err = cmp.Or(err, require(ctx, func() error { return h.user().push(ctx, n.repo, s.tag, s.image) }))
	}
	for _, b := range e.listOwnBlobs() { // otherwise the absence of a file would prove nothing
		if !slices.ContainsFunc(h.centre, func(m *machine) bool { return m.findFile(b) != "" }) {
			err = cmp.Or(err, fmt.Errorf("no disk has a layer of %s", e.label))
		}
	}
	return e, err
}

func (h *history) push(ctx context.Context, n name, e imageEntry) error {
	h.logf("push %s as %s:%s, with %d signatures", e.label, n.repo, n.tag, len(e.signatures))
	if n.tag != "" {
		h.noteTag(n, e.label, h.now())
	}
	return require(ctx, func() error { return h.user().push(ctx, n.repo, n.tag, e.image) })
}

func (h *history) pushRandom(ctx context.Context) error {
	n := h.chooseName()
	if h.immutable[n] || h.random.IntN(8) == 0 {
		n.tag = ""
	}
	return errorOf(h.pushNew(ctx, n, choose(h, "plain", "index"), choose(h, true, false)))
}

func (h *history) moveTag(ctx context.Context) error {
	e, err := h.chooseKeptImage()
	n := name{e.repo, choose(h, teamTags...)}
	if err != nil || h.immutable[n] {
		return errNoChoice
	}
	return h.push(ctx, n, e)
}

// pull pulls as a user does, so that it counts. Without a tag, it pulls by digest.
func (h *history) pull(ctx context.Context, tag string, e imageEntry) error {
	h.logf("pull %s as %s:%s", e.label, e.repo, tag)
	now, t := h.now(), target{name: name{e.repo, tag}, digest: e.Digest, platform: "amd64"}
	if err := poll(ctx, h.patience, func() error { return h.user().pull(ctx, t) }); err != nil {
		return &violation{claimStays, fmt.Errorf("%s cannot be pulled despite its reason: %s: %w", e.label, h.findImageReason(h.images[e.label], now, surely), err)}
	}
	h.updateImage(e.label, func(e *imageEntry) { e.pulled = now })
	return nil
}

// startPod has a machine run an image that it never pulls, and then moves the tag. Only the reports keep either image.
func (h *history) startPod(ctx context.Context) error {
	e, err := h.pushNew(ctx, runningName, "index", true)
	if err != nil {
		return err
	}
	h.updateImage(e.label, func(e *imageEntry) { e.isRunning = true })
	_, host, _ := strings.Cut(h.user().url, "://")
	report := admin.MachineReport{Machine: "m1", Verdict: admin.MachineUsesMesh, Images: []admin.RunningImage{
		{Name: host + "/" + runningName.repo + ":" + runningName.tag, Digest: e.Digest, Platform: "linux/amd64"},
	}}
	h.running = append(h.running, func(ctx context.Context) error {
		h.logf("report %s as running", e.label)
		return require(ctx, func() error { return h.operator().ReportMachine(ctx, report) }, func() error {
			list, err := h.operator().Machines(ctx)
			if err == nil && list.Summary.Held != 1 {
				err = fmt.Errorf("the running image is not held: %+v", list)
			}
			return err
		})
	})
	return errorOf(h.pushNew(ctx, runningName, "index", true))
}

func (h *history) pullByTag(ctx context.Context) error {
	n, err := chooseWhere(h, h.listKeptTags(), func(n name) bool { return isTeamRepo(n.repo) })
	if err != nil {
		return err
	}
	return h.pull(ctx, n.tag, h.images[h.tags[n].image])
}

func (h *history) pullByDigest(ctx context.Context) error {
	e, err := h.chooseKeptImage()
	if err != nil {
		return err
	}
	return h.pull(ctx, "", e)
}

// toggle removes one of the teams' entries from set, or adds n. It then applies the section that has the set.
func (h *history) toggle(ctx context.Context, set map[name]bool, n name, format func() string) error {
	if old, err := chooseWhere(h, sortNames(set), func(n name) bool { return isTeamRepo(n.repo) }); err == nil && h.random.IntN(3) > 0 {
		delete(set, old)
	} else {
		set[n] = true
	}
	return h.apply(ctx, format())
}

func (h *history) toggleZonePin(ctx context.Context) error {
	n := h.chooseName()
	if h.random.IntN(4) == 0 {
		n.tag = ""
	}
	return h.toggle(ctx, h.zonePins, n, h.formatZonePins)
}

func (h *history) toggleSitePin(ctx context.Context) error {
	return h.toggle(ctx, h.sitePins, h.chooseName(), h.formatSitePins)
}

func (h *history) toggleImmutable(ctx context.Context) error {
	return h.toggle(ctx, h.immutable, h.chooseName(), h.formatAccess)
}

func (h *history) changeRules(ctx context.Context) error {
	h.rules.newest, h.rules.newestFor = h.random.IntN(3), choose(h, 0, 14*day)
	h.rules.keepFor, h.rules.untagged = choose(h, 14*day, 30*day), choose(h, 0, 0, 3*day, 25*day)
	h.rules.ignoresPulls = h.random.IntN(5) == 0
	return h.apply(ctx, h.formatRetention())
}

func (h *history) changeKeepUntagged(ctx context.Context) error {
	h.rules.keepUntagged = choose(h, 14*day, 17*day, 20*day)
	return h.apply(ctx, h.formatSettings())
}

func formatEntries(set map[name]bool, format string, entries ...string) string {
	for _, n := range sortNames(set) {
		entries = append(entries, fmt.Sprintf(format, n.repo, n.tag))
	}
	return "[" + strings.Join(entries, ", ") + "]"
}

func (l *ledger) formatZonePins() string {
	return "pins: " + formatEntries(l.zonePins, "{zone: a, repo: %q, tag: %q}")
}

func (l *ledger) formatSitePins() string {
	return "sitePins: " + formatEntries(l.sitePins, "{site: shop, repo: %q, tag: %q}", l.formatReleasePin())
}

func (l *ledger) formatAccess() string {
	return fmt.Sprintf(`anonymous: {pull: ["**"]}, immutable: %s`, formatEntries(l.immutable, "{repositories: [%q], tags: [%q]}"))
}

func (l *ledger) formatSettings() string {
	text := fmt.Sprintf("settings: {keepUntagged: %dd, keepDeleted: %dd, ignorePullsBy: [%s]", l.rules.keepUntagged/day, keepDeleted/day, auditorName)
	if l.keepReleases != defaultKeepReleases {
		text += fmt.Sprint(", keepReleases: ", l.keepReleases)
	}
	return text + "}"
}

func (l *ledger) formatRetention() string {
	optional := func(field string, d time.Duration) string {
		if d == 0 {
			return ""
		}
		return fmt.Sprintf(", %s: %dd", field, d/day)
	}
	r, text := l.rules, `retention: [{repositories: ["**"], tags: ["v*"]}`
	if r.newest > 0 {
		text += fmt.Sprintf(`, {repositories: ["team/*"], tags: ["pr-*"], newest: %d%s}`, r.newest, optional("for", r.newestFor))
	}
	text += `, {repositories: ["team/*"]` + optional("for", r.keepFor) + optional("untagged", r.untagged)
	if r.ignoresPulls {
		text += ", ignore: [pulls]"
	}
	return text + `}, {repositories: ["**"]` + optional("for", r.keepFor) + "}]"
}

// apply applies sections of the configuration document, and confirms their deletions if it is asked to.
func (h *history) apply(ctx context.Context, sections ...string) error {
	document := "{" + strings.Join(sections, ", ") + "}"
	h.logf("apply %s", document)
	h.release(h.now())
	var options client.ApplyOptions
	return require(ctx, func() error {
		_, err := h.operator().ApplyDocument(ctx, []byte(document), options)
		if _, number, isAsked := strings.Cut(fmt.Sprint(err), "--confirm-deletions "); isAsked {
			_, _ = fmt.Sscan(number, &options.ConfirmedDeletions) // a wrong number is refused again
		}
		return err
	})
}

// visitShop connects the shop until it has reported its list as complete. Between visits it is frozen and cut off.
func (h *history) visitShop(ctx context.Context) error {
	return h.withShopConnected(func() error { return h.awaitCompleteShop(ctx) })
}

func (h *history) withShopConnected(visit func() error) error {
	h.logf("connect the shop")
	if err := setClocks(h.ahead, h.shop); err != nil {
		return err
	}
	h.setCut("shop", false)
	h.shop.setFrozen(false)
	defer func() { h.setCut("shop", true) }()
	defer h.shop.setFrozen(true)
	return visit()
}

func (h *history) awaitCompleteShop(ctx context.Context) error {
	began := h.now()
	var site admin.SiteDetails
	err := require(ctx, func() (err error) {
		if site, err = h.readShop(ctx); err != nil || !site.Complete || site.LastContact.Before(began.Add(-time.Minute)) {
			return cmp.Or(err, fmt.Errorf("the shop is %s: %s", site.State, site.Why))
		}
		for _, n := range h.listKeptTags() {
			if e := h.images[h.tags[n].image]; h.sitePins[n] {
				err = cmp.Or(err, errorOf(h.shop.registry.fetch(ctx, "/v2/"+n.repo+"/manifests/", n.tag, e.Digest)))
				if !isListed(site, e) {
					err = fmt.Errorf("the list of the shop lacks %s", e.label)
				}
			}
		}
		if h.style != byMovingTag { // a pull would make the shop cache a version that it lacks
			return cmp.Or(err, h.checkShopHasTags(ctx, site, h.getCurrentRelease()))
		}
		return cmp.Or(err, h.pullRelease(ctx, h.shop.registry, h.getCurrentRelease()))
	})
	h.lastVisit = began
	for label, e := range h.images {
		e.isServed = isListed(site, e)
		if e.isServed {
			e.lastServed = began
		}
		if began.Sub(e.lastServed) < 9*day { // the shop's downloads may count as pulls, and it reports its own of the last week
			e.maybeUsed = h.now()
		}
		h.images[label] = e
	}
	return err
}

func isListed(site admin.SiteDetails, e imageEntry) bool {
	for _, listed := range site.Listed {
		if listed.Digest == e.Digest {
			return true
		}
	}
	return false
}

// remove is "flotilla rm".
func (h *history) remove(ctx context.Context, what admin.DeletionTarget) error {
	return require(ctx, func() error {
		request := admin.DeletionRequest{Targets: []admin.DeletionTarget{what}}
		preview, err := h.operator().Delete(ctx, request)
		request.Plan = preview.Plan
		if err != nil {
			return err
		}
		return errorOf(h.operator().Delete(ctx, request))
	})
}

// isRemovable spares the tag v1, so that the teams' repositories are never down to their last image.
func (h *history) isRemovable(n name) bool {
	return isTeamRepo(n.repo) && n.tag != "v1" && !h.immutable[n]
}

func (h *history) removeRandomTag(ctx context.Context) error {
	n, err := chooseWhere(h, h.listKeptTags(), h.isRemovable)
	if err != nil {
		return err
	}
	h.logf("rm %s:%s", n.repo, n.tag)
	h.removeTag(n, h.now(), false)
	return h.remove(ctx, admin.DeletionTarget{Repository: n.repo, Tag: n.tag})
}

func (h *history) listTagsOf(e imageEntry) []name {
	return slices.DeleteFunc(sortNames(h.tags), func(n name) bool { return h.tags[n].image != e.label })
}

func (h *history) removeRandomImage(ctx context.Context) error {
	e, err := chooseWhere(h, h.listKeptImages(), func(e imageEntry) bool {
		return isTeamRepo(e.repo) && !slices.ContainsFunc(h.listTagsOf(e), func(n name) bool { return !h.isRemovable(n) })
	})
	if err != nil {
		return err
	}
	h.logf("rm %s", e.label)
	now := h.now()
	for _, n := range h.listTagsOf(e) {
		h.removeTag(n, now, true)
	}
	h.updateImage(e.label, func(e *imageEntry) { e.isReleased, e.undoUntil = true, now.Add(keepDeleted) })
	if err := h.remove(ctx, admin.DeletionTarget{Repository: e.repo, Digest: e.Digest.String()}); err != nil {
		return err
	}
	if err := h.checkNotFound(ctx, e); err != nil {
		return &violation{claimGoes, err}
	}
	return nil
}

func (h *history) undelete(ctx context.Context, repo, reference string) (done admin.Undeletion, _ error) {
	if err := poll(ctx, h.patience, func() (err error) {
		done, err = h.operator().Undelete(ctx, admin.UndeleteQuery{Repository: repo, Reference: reference})
		return err
	}); err != nil {
		return done, &violation{claimUndo, err}
	}
	return done, nil
}

func (h *history) undeleteTag(ctx context.Context) error {
	n, err := chooseWhere(h, sortNames(h.removed), func(n name) bool {
		t := h.removed[n]
		return !h.images[t.image].isReleased && surely.isWithin(h.now(), t.removed, keepDeleted)
	})
	if err != nil {
		return err
	}
	h.logf("undelete %s:%s", n.repo, n.tag)
	h.putBack(n)
	return cmp.Or(errorOf(h.undelete(ctx, n.repo, n.tag)), h.checkAll(ctx, claimUndo))
}

func (h *history) putBack(n name) {
	h.tags[n] = h.removed[n]
	delete(h.removed, n)
	h.updateImage(h.tags[n].image, func(e *imageEntry) { e.maybeUsed = h.now() })
}

// undeleteImage brings back an image that an operator or housekeeping has deleted.
func (h *history) undeleteImage(ctx context.Context) error {
	now := h.now()
	e, err := chooseWhere(h, h.listImages(), func(e imageEntry) bool {
		return isTeamRepo(e.repo) && !e.isStored && surely.isWithin(now, e.undoUntil, 0)
	})
	if err != nil {
		return err
	}
	h.logf("undelete %s", e.label)
	done, err := h.undelete(ctx, e.repo, e.Digest.String())
	if err != nil {
		return err
	}
	h.updateImage(e.label, func(e *imageEntry) { e.isReleased, e.untagged, e.maybeUsed = false, now, h.now() })
	for n, t := range h.removed {
		if t.image == e.label && t.isWithImage {
			h.putBack(n)
		}
	}
	for _, i := range done.Images { // a tag that went just before the image may return too
		for _, tag := range i.Tags {
			if n := (name{e.repo, tag}); h.removed[n].image == e.label {
				h.putBack(n)
			} else if _, isKnown := h.tags[n]; !isKnown {
				h.tags[n] = tagEntry{image: e.label, set: now, isReleased: true}
			}
		}
	}
	return h.checkAll(ctx, claimUndo)
}

// purge is "flotilla gc --deleted".
func (h *history) purge(ctx context.Context) error {
	h.logf("gc --deleted")
	gone := h.listGoneImages()
	for label := range h.images {
		h.updateImage(label, func(e *imageEntry) { e.undoUntil = time.Time{} })
	}
	if err := require(ctx, func() error { return errorOf(h.operator().PurgeDeleted(ctx)) }); err != nil {
		return err
	}
	if err := h.findLeftover(ctx, gone); err != nil {
		return &violation{claimGoes, fmt.Errorf("after gc --deleted, %w", err)}
	}
	h.forget(gone)
	return h.checkAll(ctx, claimStays)
}

// forget drops images whose bytes have been freed from the ledger.
func (h *history) forget(freed []imageEntry) {
	for _, e := range freed {
		delete(h.images, e.label)
		for n, t := range h.removed {
			if t.image == e.label {
				delete(h.removed, n)
			}
		}
	}
}

// savedCentre is a backup, and what it must restore.
type savedCentre struct {
	archive  []byte
	ledger   ledger
	settings string
}

func (h *history) takeBackup(ctx context.Context) (err error) {
	h.logf("backup")
	h.saved.ledger = h.clone()
	if h.saved.settings, err = h.readSettings(ctx); err != nil {
		return err
	}
	return require(ctx, func() (err error) {
		h.saved.archive, err = readArchive(h.operator().Backup(ctx, true))
		return err
	})
}

// restore replaces the centre by a new mesh with the last backup. All that had a reason at the backup must be there,
// however old it is by now.
func (h *history) restore(ctx context.Context) error {
	if h.saved.archive == nil {
		return errNoChoice
	}
	h.logf("restore")
	if h.style == byMovingTag {
		h.publishImage(releaseTag, buildImage(h.saved.ledger.atUpstream)) // or the mirrored tag would move by itself
	}
	for _, m := range h.centre {
		m.stop(syscall.SIGKILL)
		if err := os.RemoveAll(m.Data); err != nil {
			return err
		}
	}
	if err := runInTurn(ctx, h.foundCentre, h.settle); err != nil {
		return err
	}
	var restored admin.Restored
	if err := require(ctx, func() (err error) {
		restored, err = h.operator().Restore(ctx, bytes.NewReader(h.saved.archive))
		return err
	}); err != nil {
		return err
	}
	h.ledger = h.saved.ledger.clone()
	if restored.Warning != "" {
		h.logf("warning: %s", restored.Warning)
	}
	clear(h.removed) // a backup need not have what was deleted
	for label := range h.images {
		h.updateImage(label, func(e *imageEntry) { e.undoUntil, e.maybeUsed = time.Time{}, h.now() })
	}
	if settings, err := h.readSettings(ctx); err != nil {
		return err
	} else if settings != h.saved.settings {
		return &violation{claimRestore, fmt.Errorf("the settings are\n%s\ninstead of\n%s", settings, h.saved.settings)}
	}
	if err := h.checkAll(ctx, claimRestore); err != nil {
		return err
	}
	if err := runInTurn(ctx, h.running...); err != nil { // within the wait after a restore
		return err
	}
	h.release(h.now())
	return h.visitShop(ctx)
}
