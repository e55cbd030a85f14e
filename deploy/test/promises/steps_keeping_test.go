//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
)

// documents are the settings that the action "configure" applies. REPO, TAG and DIGEST stand for the step's arguments.
var documents = map[string]string{
	"immutable":    `{anonymous: {pull: ["**"]}, immutable: [{repositories: ["REPO"], tags: ["TAG"]}]}`,
	"two-weeks":    `{retention: [{repositories: ["**"], tags: ["TAG"], for: 14d}], settings: {keepUntagged: 14d}}`,
	"keep-deleted": `{settings: {keepDeleted: 10d}}`,
	"scanning":     `{scanning: {robot: ci}}`,
	"expire-all":   `{retention: [{repositories: ["**"], for: 14d, ignore: [lastImage]}]}`,
	"keep-two":     `{settings: {keepReleases: 2}}`,
	"keep-one":     `{settings: {keepReleases: 1}}`,
	"own-pin":      `{pins: [{zone: default, repo: "REPO", tag: "TAG"}]}`,
	"two-copies":   `{pins: [{zone: a, repo: "REPO", tag: "TAG", copies: 2}]}`,
	"zone-list":    `{pins: [{zone: a, list: pods, names: "REPO:TAG-1\nREPO@DIGEST\nREPO:TAG-2"}]}`,
	"site-list":    `{sitePins: [{site: "*", list: pods, names: "REPO:TAG-1\nREPO@DIGEST\nREPO:TAG-2"}]}`,
	"site-release": `{sitePins: [{site: "*", list: pods, together: true, names: "pos/till:TAG\nREPO:TAG"}]}`,
	"site-newest":  `{sitePins: [{site: "*", repo: "REPO", tag: "TAG", newest: 1, together: true}]}`,
	"no-syncs":     `{syncs: []}`,
	"no-upstream":  `{upstreams: []}`,
	"unusual": `{teams: [{name: tills, folder: tills, admins: [ci]}], settings: {copies: 4, survive: zone, mainZone: b,
  keepUntagged: 40d, keepDeleted: 9d, keepReleases: 7, ignorePullsBy: [scanner], machineAccounts: [staging]}}`,
}

func (w *world) applyDocument(ctx context.Context, s step) error {
	document, isKnown := documents[s.how]
	if !isKnown {
		return fmt.Errorf("%w: there is no document %q", errStuck, s.how)
	}
	document = strings.NewReplacer("REPO", s.repo, "TAG", s.tag, "DIGEST", s.target().digest.String()).Replace(document)
	return errorOf(w.nodeAt(s.at).admin.ApplyDocument(ctx, []byte(document), client.ApplyOptions{}))
}

// endGrace makes the shop remove tags as soon as they leave its list.
func (w *world) endGrace(ctx context.Context, _ step) error {
	return errorOf(w.operator().EditSites(ctx, admin.SiteSelector{Site: "shop"}, admin.SiteEdit{Grace: new(time.Duration)}))
}

func (s step) target() target {
	return target{name: s.tagName(), digest: buildImage(s.image).Digest, platform: s.platform}
}

// expectImage pulls an image that must be at a place, with the links cut. how=signed adds all signatures that it got.
func (w *world) expectImage(ctx context.Context, s step) error {
	defer w.setCut("upstream", true)()
	defer w.setCut("shop", true)()
	targets := []target{s.target()}
	if s.how == "signed" {
		byTag, tag := buildSignature(buildImage(s.image), false)
		referrer, _ := buildSignature(buildImage(s.image), true)
		targets = append(targets,
			target{name: name{s.repo, tag}, digest: byTag.Digest},
			target{name: name{repo: s.repo}, digest: referrer.Digest, subject: referrer.subject})
	}
	m := w.nodeAt(s.at)
	if err := w.pullTargets(ctx, claimStays, m, targets); err != nil || s.tag == "" {
		return err
	}
	// A mirror goes on answering for a deleted tag from its memory for a moment.
	return w.expect(ctx, claimStays, func() error { return errorOf(m.admin.Outline(ctx, s.repo, s.tag)) })
}

// checkGone returns an error while a place has a tag, or an image if the step names none. A script uses it on something
// that has no reason to stay, to know that the deleter has run. With how=later, each attempt confirms what the guard
// holds, and lets an hour pass.
func (w *world) checkGone(ctx context.Context, s step) error {
	m := w.nodeAt(s.at)
	timeout := time.Second
	if len(w.centre) > 1 {
		timeout = claimTimeout // a leap causes an election, and the new leader needs time for a pass
		if s.tag == "" && s.how == "later" {
			// The timer of the expiry ends during the leap, when there is seldom a leader.
			_ = m.admin.CollectGarbage(ctx) // the next attempt repeats it
		}
	}
	err := poll(ctx, timeout, func() error {
		_, err := m.admin.Outline(ctx, s.repo, cmp.Or(s.tag, s.target().digest.String()))
		if statusOf(err) == http.StatusNotFound {
			return w.checkRemovalRecorded(ctx, s)
		}
		return cmp.Or[error](err, &denial{claimGoes, fmt.Sprint(m.Name, " still has ", s.target())})
	})
	if err != nil && s.how == "later" {
		if status, err := m.admin.RetentionStatus(ctx); err == nil && status.State == admin.RetentionHeld {
			_, _ = m.admin.ConfirmRetention(ctx, status.NumberToConfirm()) // the next attempt repeats it
		}
		return cmp.Or(w.advanceClocks(ctx, nudge), err)
	}
	return err
}

// checkRemovalRecorded returns an error while the shop reports the step's tag as leaving. The shop records
// a removal after the tag is gone, and a leap in between would postpone the deletion of the image.
func (w *world) checkRemovalRecorded(ctx context.Context, s step) error {
	if s.at != "shop" || s.tag == "" {
		return nil
	}
	status, err := w.shop.admin.EdgeStatus(ctx)
	if err != nil {
		return err
	}
	for _, leaving := range status.Report.Leaving {
		if leaving.Repo == s.repo && leaving.Tag == s.tag {
			return fmt.Errorf("the shop still reports %s as leaving", s.target())
		}
	}
	return nil
}

// evictCaches restarts the nodes of a place with a cache of one byte, and waits until they have evicted the step's image.
func (w *world) evictCaches(ctx context.Context, s step) error {
	for _, m := range w.machinesAt(s.at) {
		if m.CacheSize == "" {
			m.CacheSize = "1"
			m.stop(syscall.SIGKILL)
		}
	}
	if err := w.bringBack(ctx, s.at); err != nil {
		return err
	}
	for _, m := range w.machinesAt(s.at) {
		if err := m.admin.CollectGarbage(ctx); err != nil {
			return err
		}
	}
	time.Sleep(denialPeriod) // for the evictions that must not happen
	for _, m := range w.machinesAt(s.at) {
		if s.image != "" && m.findFile(buildImage(s.image).topLayer()) != "" {
			return fmt.Errorf("%s has not evicted %s", m.Name, s.image)
		}
	}
	return nil
}

// runImage reports that a machine runs an image, and pulls that if "flotilla machines" calls it held.
func (w *world) runImage(ctx context.Context, s step) error {
	m := w.nodeAt(s.at)
	s.platform = "arm64"
	running := admin.RunningImage{Name: s.repo + ":" + s.tag, Digest: s.target().digest, Platform: s.apiPlatform()}
	if s.repo != mirroredRepo {
		running.Name = m.publicAddr() + "/" + running.Name
	}
	report := admin.MachineReport{Machine: s.image, Verdict: admin.MachineUsesMesh, Images: []admin.RunningImage{running}}
	if err := m.admin.ReportMachine(ctx, report); err != nil {
		return err
	}
	return w.verify(ctx, check{claim: claimHeld, at: m, read: func(inventory) ([]target, error) {
		list, err := m.admin.Machines(ctx)
		if !slices.ContainsFunc(list.Images, func(i admin.RunningImageStatus) bool { return i.Held && i.Digest == running.Digest }) {
			return nil, cmp.Or(err, fmt.Errorf("%w: %+v", errNoClaim, list.Images))
		}
		return []target{{name: name{repo: s.repo}, digest: running.Digest, platform: s.platform}}, nil
	}})
}
