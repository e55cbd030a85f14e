//go:build linux && amd64

package promises

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const (
	defaultKeepReleases = 100 // of pins for sites
	// briefPause is a time between two releases that could also be one between two pushes of the same release.
	briefPause = 20 * time.Minute
)

// chooseKeepReleases returns the setting keepReleases of a history: the default for even seeds, and 1, 2 and 3 in turn for odd ones.
func chooseKeepReleases(seed uint64) int {
	if seed%2 == 0 {
		return defaultKeepReleases
	}
	return 1 + int(seed/2%3)
}

// releaseLog is the part of the ledger that says what a recall must bring back.
type releaseLog struct {
	style        releaseStyle
	keepReleases int
	releases     []releaseSet                // from the first to the current one; a recall drops those after its result
	interim      map[releaseSet][]releaseSet // the sets between the pushes of each release, oldest first
	atUpstream   string                      // label

	lastReleased releaseSet        // what was last pushed or applied; a recall does not change it
	takenBack    []releaseSet      // the lists that the operator has just left for an earlier one
	versionTags  map[string]string // by label; empty for byMovingTag

	isWithdrawn map[string]bool     // the images that a person has blocked or deleted, by label
	isBrief     map[releaseSet]bool // the next release followed after briefPause
	mayExpire   map[releaseSet]bool // at the last look, keepReleases newer good ones were stored beside the current one
	hasExpired  map[releaseSet]bool // retention has taken an image of it while it was allowed to
}

func newReleaseLog() releaseLog {
	return releaseLog{
		interim:     map[releaseSet][]releaseSet{},
		versionTags: map[string]string{},
		isWithdrawn: map[string]bool{}, isBrief: map[releaseSet]bool{}, mayExpire: map[releaseSet]bool{}, hasExpired: map[releaseSet]bool{},
	}
}

func (l releaseLog) cloneReleases() releaseLog {
	l.isWithdrawn = maps.Clone(l.isWithdrawn)
	l.interim = maps.Clone(l.interim)
	l.versionTags = maps.Clone(l.versionTags)
	l.isBrief = maps.Clone(l.isBrief)
	l.mayExpire = maps.Clone(l.mayExpire)
	l.hasExpired = maps.Clone(l.hasExpired)
	return l
}

func (l releaseLog) getCurrentRelease() releaseSet { return l.releases[len(l.releases)-1] }

func (l releaseLog) isGood(r releaseSet) bool {
	return !slices.ContainsFunc(r[:], func(label string) bool { return l.isWithdrawn[label] })
}

// returnTo makes an earlier release, or an interim set, the current release.
func (l *releaseLog) returnTo(good releaseSet) {
	i := slices.IndexFunc(l.releases, func(r releaseSet) bool { return r == good || slices.Contains(l.interim[r], good) })
	if before := l.interim[l.releases[i]]; l.releases[i] != good {
		l.interim[good] = before[:slices.Index(before, good)]
	}
	l.releases = append(l.releases[:i:i], good)
	l.takenBack = nil
	delete(l.isBrief, good)
	delete(l.mayExpire, good)
	delete(l.hasExpired, good)
}

// listGoodReleases returns the earlier releases of which no person has blocked or deleted an image, newest first.
func (l releaseLog) listGoodReleases() (good []releaseSet) {
	for _, r := range slices.Backward(l.releases[:len(l.releases)-1]) {
		if l.isGood(r) {
			good = append(good, r)
		}
	}
	return good
}

// listRecallResults returns the releases to which a recall may return, and whether it must return to one. That is the newest
// good one. An older one will do only in place of one that has expired, or was too brief to be known as a release.
// An interim set will do only if no release is left.
func (l releaseLog) listRecallResults() (allowed []releaseSet, mustReturn bool) {
	for _, r := range l.listGoodReleases() {
		allowed = append(allowed, r)
		mustReturn = mustReturn || !l.hasExpired[r]
		if !l.hasExpired[r] && !l.isBrief[r] {
			break
		}
	}
	if mustReturn {
		return allowed, true
	}
	for _, r := range l.releases {
		for _, set := range l.interim[r] {
			if l.isGood(set) {
				allowed = append(allowed, set)
				mustReturn = l.keepReleases == defaultKeepReleases
			}
		}
	}
	return allowed, mustReturn
}

// observeReleases fails if a good release has lost an image, unless keepReleases newer ones were stored then.
func (h *history) observeReleases(ctx context.Context) error {
	newer := 0
	for _, r := range h.listGoodReleases() {
		missing, err := h.findMissingImage(ctx, r)
		if err != nil {
			return err
		}
		mayExpire := newer >= h.keepReleases
		if missing != "" && !mayExpire && !h.mayExpire[r] && !h.hasExpired[r] {
			return &violation{claimRecall, fmt.Errorf("%s of the release %v is gone, with %d of %d newer ones", missing, r, newer, h.keepReleases)}
		}
		h.mayExpire[r] = mayExpire
		h.hasExpired[r] = missing != ""
		if missing == "" {
			newer++
		}
	}
	return nil
}

// findMissingImage returns the label of an image of r that the centre does not store, or "". A version also needs its tag.
// It does not pull, which would fetch a mirrored image again.
func (h *history) findMissingImage(ctx context.Context, r releaseSet) (missing string, _ error) {
	err := require(ctx, func() error {
		for i, label := range r {
			if isStored, err := h.isReleasedStored(ctx, h.getReleased(r, i)); err != nil {
				return err
			} else if !isStored {
				missing = label
				return nil
			}
		}
		return nil
	})
	return missing, err
}

func (h *history) isReleasedStored(ctx context.Context, t target) (bool, error) {
	if h.style != byMovingTag {
		return hasTag(ctx, h.operator(), t)
	}
	_, err := h.operator().Outline(ctx, t.repo, t.digest.String())
	if statusOf(err) == http.StatusNotFound {
		return false, nil
	}
	return err == nil, err
}

// recallSome recalls up to three releases in a row, half of the time while the shop is paused and has no budget.
func (h *history) recallSome(ctx context.Context) error {
	if choose(h, true, false) {
		h.logf("restrict the shop")
		h.steps["recall at a restricted shop"]++
		restrict := func(ctx context.Context) error {
			return require(ctx, func() error { return h.restrictShop(ctx, step{}) })
		}
		if err := runInTurn(ctx, h.visitShop, restrict); err != nil {
			return err
		}
	}
	for n := range choose(h, 1, 2, 3) {
		hasReturned, err := h.recallRandom(ctx)
		if err != nil {
			return err
		}
		if !hasReturned {
			h.steps["recall without a good release"]++
			return runInTurn(ctx, h.liftRestrictions, h.releaseSome, h.takeBackup)
		}
		h.steps[fmt.Sprintf("recall %d in a row", n+1)]++
	}
	return runInTurn(ctx, h.liftRestrictions, h.visitShop, h.takeBackup) // an older backup would bring back an image that the shop refuses
}

// recallRandom blocks an image of the current release with --rollback. The shop must serve a good release if there is
// one, without any further command.
func (h *history) recallRandom(ctx context.Context) (hasReturned bool, _ error) {
	bad := h.random.IntN(len(releaseSet{}))
	recall := step{repo: h.getReleaseRepo(bad), image: h.getCurrentRelease()[bad], how: "rollback"}
	if err := h.observeReleases(ctx); err != nil {
		return false, err
	}
	h.isWithdrawn[recall.image] = true
	allowed, mustReturn := h.listRecallResults()
	h.logf("recall %s, back to one of %v; required: %v", recall.image, allowed, mustReturn)
	if err := require(ctx, func() error { return h.blockImage(ctx, recall) }); err != nil {
		return false, err
	}
	if h.style != byMovingTag {
		return h.awaitEarlierVersion(ctx, h.getReleased(h.getCurrentRelease(), bad))
	}
	return h.awaitMovedTags(ctx, allowed, mustReturn)
}

// awaitMovedTags waits until the centre's tags name one of the allowed releases, and then until the shop's do.
func (h *history) awaitMovedTags(ctx context.Context, allowed []releaseSet, mustReturn bool) (hasReturned bool, _ error) {
	result := -1
	err := h.expect(ctx, claimRecall, func() error {
		result = slices.IndexFunc(allowed, func(r releaseSet) bool { return h.pullRelease(ctx, h.auditor, r) == nil })
		switch {
		case result >= 0:
			return nil
		case mustReturn:
			return fmt.Errorf("the centre serves none of the releases %v", allowed)
		case statusOf(h.pullRelease(ctx, h.auditor, h.getCurrentRelease())) != http.StatusForbidden:
			return errors.New("tags have moved, but to no good release")
		}
		return nil
	})
	if err != nil || result < 0 {
		return false, err
	}
	good := allowed[result]
	if h.hasExpired[good] {
		h.steps["recall to an expired release"]++
	}
	if !slices.Contains(h.releases, good) {
		h.steps["recall to an interim set"]++
	}
	h.returnTo(good)
	return true, h.withShopConnected(func() error {
		return awaitRecall(ctx, func() error { return h.pullRelease(ctx, h.shop.registry, good) })
	})
}

// withdrawEarlier blocks or deletes an image that one of the last good releases has, and the current one has not.
func (h *history) withdrawEarlier(ctx context.Context) error {
	good := h.listGoodReleases()
	if len(good) == 0 {
		return errNoChoice
	}
	r := choose(h, good[:min(2, len(good))]...)
	i, err := chooseWhere(h, h.random.Perm(len(r)), func(i int) bool { return r[i] != h.getCurrentRelease()[i] })
	if err != nil {
		return err
	}
	h.isWithdrawn[r[i]] = true
	if !h.mayExpire[r] && !h.hasExpired[r] && h.random.IntN(3) == 0 {
		h.logf("rm %s", r[i])
		return h.remove(ctx, admin.DeletionTarget{Repository: h.getReleaseRepo(i), Digest: buildImage(r[i]).Digest.String()})
	}
	h.logf("block %s", r[i])
	if err := require(ctx, func() error { return h.blockImage(ctx, step{repo: h.getReleaseRepo(i), image: r[i]}) }); err != nil {
		return err
	}
	return h.takeBackup(ctx) // as after a recall
}

// replaceCurrent deletes a pushed image of the current release, and with it its tag, before the next release.
func (h *history) replaceCurrent(ctx context.Context) error {
	i := h.random.IntN(len(releaseSet{}) - 1)
	label := h.getCurrentRelease()[i]
	h.isWithdrawn[label] = true
	h.logf("rm %s", label)
	if err := h.remove(ctx, admin.DeletionTarget{Repository: h.getReleaseRepo(i), Digest: buildImage(label).Digest.String()}); err != nil {
		return err
	}
	return h.releaseSome(ctx)
}

var releaseActions = []historyAction{
	{"release", 12, (*history).releaseSome, 0, historyDays},
	{"withdraw earlier", 2, (*history).withdrawEarlier, 0, historyDays},
	{"replace current", 1, (*history).replaceCurrent, 0, historyDays},
	{"backup", 1, (*history).takeBackup, 0, historyDays},
	{"restore", 1, (*history).restore, 0, historyDays},
}

// listReleaseActions returns the steps of a short history.
func listReleaseActions(style releaseStyle) []historyAction {
	all := slices.Clone(releaseActions)
	if style != byMovingTag {
		all = append(all, historyAction{"connect shop", 1, (*history).visitShop, 0, historyDays})
	}
	if style == byList {
		all = append(all, historyAction{"apply earlier list", 6, (*history).applyEarlierList, 0, historyDays})
	}
	return all
}

// liveThroughRecalls is a short history of releases alone. In each round, retention runs between releases and recalls.
func (h *history) liveThroughRecalls(ctx context.Context, seed uint64) error {
	const rounds, stepsPerRound = 2, 7
	h.random = rand.New(rand.NewPCG(seed, 0))
	h.keepReleases = chooseKeepReleases(seed)
	h.sharesVersions = h.style != byMovingTag && choose(h, true, false)
	pushWitness := func(tag string) error { return errorOf(h.pushNew(ctx, name{teamRepos[0], tag}, "plain", false)) }
	if err := runInTurn(ctx, h.foundCentre, h.addAccounts, h.applyFirstSettings, h.releaseSome, h.startShop, h.visitShop); err != nil {
		return err
	}
	if h.style != byMovingTag {
		if err := h.applyVersionSettings(ctx); err != nil {
			return err
		}
	}
	daysPerRound := int(h.rules.keepFor/day) + 3 // the ledger gives retention two days
	for range rounds {
		for range stepsPerRound {
			if err := h.runRandomStep(ctx, listReleaseActions(h.style)); err != nil {
				return err
			}
		}
		// The expiry of the untagged image shows that retention has run.
		if err := errors.Join(pushWitness("v1"), pushWitness(""), h.visitShop(ctx), h.observe(ctx, claimStays)); err != nil {
			return err
		}
		if err := h.passDaysUntil(ctx, h.today()+daysPerRound); err != nil {
			return err
		}
		if h.random.IntN(2) == 0 {
			if err := h.purge(ctx); err != nil {
				return err
			}
		}
		if err := h.runAction(ctx, historyAction{name: "recall", run: (*history).recallSome}); err != nil {
			return err
		}
	}
	return nil
}

func runRecallHistory(t *testing.T, seed int, style releaseStyle) {
	h := runInNewWorld(t, seed, func(h *history, ctx context.Context, seed uint64) error {
		h.style = style
		return h.liveThroughRecalls(ctx, seed)
	})
	t.Logf("keepReleases: %d; steps: %v", h.keepReleases, h.steps)
}
