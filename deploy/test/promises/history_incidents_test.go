//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// incidentHistory is a rollbackHistory whose shop may lag behind.
type incidentHistory struct {
	*rollbackHistory
	served         releaseSet // at the shop
	isWindowClosed bool
	mayOmitKept    bool                        // the shop stores more images than its report can name
	undo           func(context.Context) error // of the last rollback; nil once another step has outdated it
}

func liveThroughIncidents(base *rollbackHistory, ctx context.Context) error {
	h := &incidentHistory{rollbackHistory: base}
	h.omitsVersionTags = true
	type action struct {
		name string
		run  func(context.Context) error
	}
	release := action{"release", h.releaseNew}
	actions := slices.Concat(
		slices.Repeat([]action{release}, 14),
		slices.Repeat([]action{{"roll back one", h.rollBackOne}, {"roll back all", h.rollBackAll}, {"undo", h.undoRollback}}, 6),
		slices.Repeat([]action{{"window", h.toggleWindow}}, 3),
		slices.Repeat([]action{{"retention", h.outlastRetention}, {"restart", h.restartWithoutShop}}, 2),
	)
	h.random.Shuffle(len(actions), func(i, j int) { actions[i], actions[j] = actions[j], actions[i] })
	for _, a := range append([]action{release, release}, actions...) {
		if err := runInTurn(ctx, a.run, h.awaitShop, h.checkReleases); errors.Is(err, errNoChoice) {
			continue
		} else if err != nil {
			return fmt.Errorf("%s: %w", a.name, err)
		}
		h.steps[a.name]++
	}
	return nil
}

func (h *incidentHistory) releaseNew(ctx context.Context) error {
	h.undo = nil
	return h.releaseNext(ctx, true)
}

// awaitShop waits until the shop has done all that its window allows, and pulls what the centre says that it serves.
func (h *incidentHistory) awaitShop(ctx context.Context) error {
	var site admin.SiteDetails
	if err := require(ctx, func() (err error) {
		site, err = h.operator().Site(ctx, "shop")
		isWaiting := h.isWindowClosed && !site.Outdated && site.Report.Reason == sitelist.ReasonWindow && len(site.Report.Incomplete) > 0
		if err == nil && ((!site.Complete && !isWaiting) || site.State == admin.SiteOffline || site.Report.Cost == nil) {
			err = fmt.Errorf("the shop is %s: %s", site.State, site.Why)
		}
		return err
	}); err != nil {
		return err
	}
	if site.Complete {
		h.served = h.getCurrent()
	}
	h.mayOmitKept = site.Report.Cost.MayOmitKept()
	return h.expect(ctx, claimReleases, func() (err error) {
		for i, d := range toDigests(h.served) {
			if shown := site.Versions[rollbackRepos[i]+":stable"]; shown.Served != d {
				return fmt.Errorf("%s is shown as %s, but should be %s", rollbackRepos[i], shown, h.served[i])
			}
			err = cmp.Or(err, h.shop.registry.pull(ctx, target{name: name{rollbackRepos[i], "stable"}, digest: d}))
		}
		return err
	})
}

// checkReleases compares the listing with the model. The shop must count once, and for no release that it does not serve.
func (h *incidentHistory) checkReleases(ctx context.Context) error {
	return h.expect(ctx, claimReleases, func() error {
		list, err := h.operator().Releases(ctx, admin.ReleaseQuery{Repository: "pos/**", Tag: "stable", Limit: 100})
		if err != nil || len(list.Groups) != 1 || len(list.Groups[0].Releases) != len(h.listed) {
			return cmp.Or(err, fmt.Errorf("the listing is %+v, want %v", list, h.listed))
		}
		sites := list.Groups[0].Unknown.Count
		for i, r := range list.Groups[0].Releases {
			n := len(h.listed) - 1 - i
			sites += r.Serving.Count
			if r.TakenBack == h.isStanding(n) || (r.Serving.Count > 0 && h.listed[n] != h.served) {
				return fmt.Errorf("%+v is listed for %v, while the shop serves %v", r, h.listed[n], h.served)
			}
		}
		if sites != 1 {
			return fmt.Errorf("the listing counts %d sites", sites)
		}
		return nil
	})
}

func (h *incidentHistory) rollBackAll(ctx context.Context) error {
	previous := h.listPrevious()
	if len(previous) == 0 {
		return errNoChoice
	}
	return h.rollBackTo(ctx, admin.RollbackRequest{Repository: "pos/**", Tag: "stable"}, previous[0])
}

func (h *incidentHistory) rollBackOne(ctx context.Context) error {
	tag := h.random.IntN(len(rollbackRepos))
	want := h.getCurrent()
	for n, r := range slices.Backward(h.listed) {
		if r[tag] != want[tag] && !h.isTakenBack[n][tag] {
			want[tag] = r[tag]
			return h.rollBackTo(ctx, admin.RollbackRequest{Repository: rollbackRepos[tag], Tag: "stable"}, want)
		}
	}
	return errNoChoice
}

func (h *incidentHistory) undoRollback(ctx context.Context) error {
	if h.undo == nil {
		return errNoChoice
	}
	return h.undo(ctx)
}

// rollBackTo makes a rollback that must lead to want, and checks that the shop follows when the preview says.
func (h *incidentHistory) rollBackTo(ctx context.Context, request admin.RollbackRequest, want releaseSet) error {
	h.logf("roll %s back to %v, by the ID %q", request.Repository, want, request.To)
	var plan admin.RollbackPlan
	if err := h.expect(ctx, claimReleases, func() (err error) {
		plan, err = h.operator().PreviewRollback(ctx, request)
		return err
	}); err != nil {
		return err
	}
	before := h.getCurrent()
	previewed := toDigests(before)
	for _, c := range plan.Changes {
		previewed[slices.Index(rollbackRepos[:], c.Repository)] = c.To
	}
	if previewed != toDigests(want) || len(plan.Following) != 1 || plan.Following[0].Sites.Count != 1 {
		return &violation{claimReleases, fmt.Errorf("the preview %+v does not lead one site to %v", plan, want)}
	}
	request.Plan = plan.Plan
	if _, err := h.operator().RollBackRelease(ctx, request); err != nil {
		return &violation{claimReleases, err}
	}
	h.record(want)
	request.To = plan.From
	h.undo = func(ctx context.Context) error { return h.rollBackTo(ctx, request, before) }
	return h.checkFollowing(ctx, plan.Following[0].When)
}

func (h *incidentHistory) checkFollowing(ctx context.Context, when admin.FollowTime) error {
	wasThere := h.served == h.getCurrent()
	if err := h.awaitShop(ctx); err != nil {
		return err
	}
	hasFollowed := h.served == h.getCurrent()
	h.steps[fmt.Sprintf("follows (%s, window closed: %v)", when, h.isWindowClosed)]++
	isRight := map[admin.FollowTime]bool{
		admin.FollowsAlready:       wasThere,
		admin.FollowsAtOnce:        hasFollowed && !wasThere,
		admin.FollowsAfterDownload: hasFollowed && !h.isWindowClosed,
		admin.FollowsAtWindow:      !hasFollowed,
		admin.FollowsUnknown:       h.mayOmitKept,
	}
	if !isRight[when] {
		return &violation{claimReleases, fmt.Errorf("the shop was to follow %s, and serves %v", when.Describe(), h.served)}
	}
	return nil
}

// toggleWindow closes or removes the shop's window. The history leaps by whole days, so a closed one stays closed.
func (h *incidentHistory) toggleWindow(ctx context.Context) error {
	h.isWindowClosed = !h.isWindowClosed
	window := ""
	if opens := h.now().UTC().Add(day / 2); h.isWindowClosed {
		window = opens.Format("15:04-") + opens.Add(time.Hour).Format("15:04")
	}
	h.logf("set the window to %q", window)
	return require(ctx, func() error {
		return errorOf(h.operator().EditSites(ctx, admin.SiteSelector{Site: "shop"}, admin.SiteEdit{Window: &window}))
	})
}

// outlastRetention leaps until retention has deleted an image that is newer than all releases, and pulls the standing ones.
func (h *incidentHistory) outlastRetention(ctx context.Context) error {
	const maxLeaps = 30
	h.logf("outlast retention")
	h.undo = nil
	h.pushes++
	witness := buildImage(fmt.Sprintf("plain-%03d", h.pushes))
	const repo = "witness/app" // a restarted centre keeps all images of the repositories of a shop that is behind
	keepRepository := func() error { return h.user().push(ctx, repo, "v1", buildImage("plain-kept")) }
	if err := require(ctx, keepRepository, func() error { return h.user().push(ctx, repo, "", witness) }); err != nil {
		return err
	}
	checkGone := func() error {
		if err := h.auditor.pull(ctx, target{name: name{repo: repo}, digest: witness.Digest}); !isRefusal(err) {
			return cmp.Or(err, errors.New("an untagged image has outlasted its period"))
		}
		return nil
	}
	h.shop.stop(syscall.SIGTERM)
	for leaps := 0; poll(ctx, time.Duration(leaps)*100*time.Millisecond, checkGone) != nil; leaps++ {
		if leaps == maxLeaps {
			return &violation{claimGoes, checkGone()}
		}
		if status, err := h.operator().RetentionStatus(ctx); err == nil && status.State == admin.RetentionHeld {
			h.logf("confirm: %v", errorOf(h.operator().ConfirmRetention(ctx, status.NumberToConfirm())))
		}
		if err := h.leap(ctx, week); err != nil {
			return err
		}
	}
	return runInTurn(ctx, h.pullStandingReleases, h.restartShop)
}

func (h *incidentHistory) pullStandingReleases(ctx context.Context) error {
	return h.expect(ctx, claimStays, func() (err error) {
		for _, r := range h.listPrevious() {
			for i, d := range toDigests(r) {
				err = cmp.Or(err, h.auditor.pull(ctx, target{name: name{repo: rollbackRepos[i]}, digest: d}))
			}
		}
		return err
	})
}

// restartShop starts the stopped shop, and waits for a report of the new process.
func (h *incidentHistory) restartShop(ctx context.Context) error {
	var before admin.SiteDetails
	if err := require(ctx, func() (err error) {
		before, err = h.operator().Site(ctx, "shop")
		return err
	}); err != nil {
		return err
	}
	if err := h.bringUp(ctx, h.shop); err != nil {
		return err
	}
	return require(ctx, func() error {
		site, err := h.operator().Site(ctx, "shop")
		if err == nil && site.Report.Instance == before.Report.Instance {
			err = errors.New("the shop has not reported since its start")
		}
		return err
	})
}

// restartWithoutShop makes a release that the shop misses, and restarts the centre, which then knows the shop's list no more.
func (h *incidentHistory) restartWithoutShop(ctx context.Context) error {
	h.logf("stop the shop, and restart the centre after the next release")
	h.shop.stop(syscall.SIGTERM)
	if err := h.releaseNew(ctx); err != nil {
		return err
	}
	h.centre[0].stop(syscall.SIGTERM)
	return runInTurn(ctx, h.foundCentre, h.checkReleases, h.restartShop)
}
