//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const claimReleases claim = "releases and rollbacks"

// rollbackRepos are the repositories whose tags stable the shop switches together in a history of rollbacks.
var rollbackRepos = releaseSet{"pos/menu", "pos/pay", "pos/till"}

// rollbackHistory is a short history in which releases are listed and rolled back. Its model follows the manual.
type rollbackHistory struct {
	*history
	listed []releaseSet // what the listing must show, oldest first
	ids    []string     // of those that it has shown
	// isTakenBack says for each of listed which tags have since returned from their image to an earlier one.
	isTakenBack      [][3]bool
	omitsVersionTags bool // only the pin then keeps earlier releases from retention
}

func toDigests(r releaseSet) (digests [3]digest.Digest) {
	for i, label := range r {
		digests[i] = buildImage(label).Digest
	}
	return digests
}

func (h *rollbackHistory) getCurrent() releaseSet { return h.listed[len(h.listed)-1] }

// record notes that the tags name r now. A tag that returns to a standing image takes its later ones back.
func (h *rollbackHistory) record(r releaseSet) {
	for tag, image := range r {
		hasReturned := false
		for n, earlier := range h.listed {
			if earlier[tag] == image && !h.isTakenBack[n][tag] {
				hasReturned = true
			} else if hasReturned {
				h.isTakenBack[n][tag] = true
			}
		}
	}
	h.listed = append(h.listed, r)
	h.isTakenBack = append(h.isTakenBack, [3]bool{})
}

// isStanding reports whether a return to the release n would bring back nothing that was taken back.
func (h *rollbackHistory) isStanding(n int) bool {
	for tag, image := range h.listed[n] {
		if h.isTakenBack[n][tag] && image != h.getCurrent()[tag] {
			return false
		}
	}
	return true
}

// listPrevious returns the standing releases that differ from the current one, newest first.
func (h *rollbackHistory) listPrevious() (previous []releaseSet) {
	for n, r := range slices.Backward(h.listed) {
		if r != h.getCurrent() && h.isStanding(n) {
			previous = append(previous, r)
		}
	}
	return previous
}

// releaseNext releases new images for some repositories, with one batch or by pushing their tags in any order.
func (h *rollbackHistory) releaseNext(ctx context.Context, isBatch bool) error {
	var next releaseSet
	changed := h.random.Perm(len(next))
	if len(h.listed) > 0 {
		next = h.getCurrent()
		changed = changed[h.random.IntN(len(changed)):]
	}
	for _, i := range changed {
		h.pushes++
		next[i] = fmt.Sprintf("plain-%03d", h.pushes)
		tag := "stable"
		if h.omitsVersionTags {
			tag = ""
		} else if isBatch {
			tag = fmt.Sprint("v", h.pushes)
		}
		if err := require(ctx, func() error { return h.user().push(ctx, rollbackRepos[i], tag, buildImage(next[i])) }); err != nil {
			return err
		}
	}
	h.logf("release %v, in the order %v; batch: %v", next, changed, isBatch)
	h.record(next)
	if !isBatch {
		return nil
	}
	var batch admin.TagBatch
	for i, d := range toDigests(next) {
		batch.Tags = append(batch.Tags, admin.BatchTag{Repository: rollbackRepos[i], Image: d.String(), Tag: "stable"})
	}
	return require(ctx, func() error { return errorOf(h.operator().SetTags(ctx, batch)) })
}

// checkListing fails until the listing has the releases of the model under their earlier IDs, and the shop at the current one.
func (h *rollbackHistory) checkListing(ctx context.Context) error {
	list, err := h.operator().Releases(ctx, admin.ReleaseQuery{Repository: "pos/**", Tag: "stable", Limit: 100})
	if err != nil || len(list.Groups) != 1 || len(list.Groups[0].Releases) != len(h.listed) {
		return cmp.Or(err, fmt.Errorf("the listing is %+v, want %v", list, h.listed))
	}
	var ids []string
	for _, r := range slices.Backward(list.Groups[0].Releases) {
		want := toDigests(h.listed[len(ids)])
		isSame := slices.EqualFunc(r.Images, want[:], func(image admin.ReleaseImage, d digest.Digest) bool { return image.Digest == d })
		if !isSame || r.Guessed || r.Blocked || r.Incomplete || (r.Serving.Count == 1) != r.Current {
			return fmt.Errorf("%+v is listed in place of %v", r, h.listed[len(ids)])
		}
		ids = append(ids, r.ID)
	}
	if !slices.Equal(ids[:len(h.ids)], h.ids) {
		return fmt.Errorf("the IDs %v have become %v", h.ids, ids)
	}
	h.ids = ids
	return nil
}

// rollBack returns to the previous release, or to any that is listed. The shop must then serve exactly what the preview said.
func (h *rollbackHistory) rollBack(ctx context.Context) error {
	request := admin.RollbackRequest{Repository: "pos/**", Tag: "stable"}
	named := h.random.IntN(len(h.listed))
	want := h.listed[named]
	if previous := h.listPrevious(); len(previous) > 0 && h.random.IntN(3) > 0 {
		want = previous[0]
	} else {
		request.To = h.ids[named]
	}
	h.logf("roll back to %v, by the ID %q", want, request.To)
	var plan admin.RollbackPlan
	if err := require(ctx, func() (err error) {
		plan, err = h.operator().PreviewRollback(ctx, request)
		return err
	}); err != nil {
		return err
	}
	hasSkipped := strings.Contains(fmt.Sprint(plan.Warnings), "skipped the release")
	previewed := toDigests(h.getCurrent())
	for _, c := range plan.Changes {
		previewed[slices.Index(rollbackRepos[:], c.Repository)] = c.To
		if c.Sites.Count != 1 || (request.To == "" && c.ReleasesBack != 1 && !hasSkipped) {
			return &violation{claimReleases, fmt.Errorf("the preview has the row %+v", c)}
		}
	}
	if previewed != toDigests(want) || plan.Guessed {
		return &violation{claimReleases, fmt.Errorf("the preview %+v does not lead to %v", plan, want)}
	}
	request.Plan = plan.Plan
	if _, err := h.operator().RollBackRelease(ctx, request); err != nil {
		return &violation{claimReleases, err}
	}
	if want != h.getCurrent() {
		h.record(want)
	}
	return h.expect(ctx, claimReleases, func() (err error) {
		for i, d := range previewed {
			err = cmp.Or(err, h.shop.registry.pull(ctx, target{name: name{rollbackRepos[i], "stable"}, digest: d}))
		}
		return err
	})
}

// checkRecallPlans previews the recall of each image that the last release has added. A plan that does not lead to the release
// before must say that it is a guess, and without mayGuess, none may.
func (h *rollbackHistory) checkRecallPlans(ctx context.Context, mayGuess bool) error {
	current := toDigests(h.getCurrent())
	want := toDigests(h.listed[len(h.listed)-2])
	for i, d := range current {
		if d == want[i] {
			continue
		}
		var change admin.BlockChange
		if err := require(ctx, func() (err error) {
			change, err = h.operator().AddBlock(ctx, admin.NewBlock{Repository: rollbackRepos[i], Digest: d, Reason: "it is bad", DryRun: true})
			return err
		}); err != nil {
			return err
		}
		planned := current
		for _, c := range change.Changes {
			planned[slices.Index(rollbackRepos[:], c.Repository)] = c.To
		}
		h.steps[fmt.Sprintf("plan (right: %v, guessed: %v)", planned == want, change.Guessed)]++
		if (planned != want && !change.Guessed) || (change.Guessed && !mayGuess) {
			return &violation{claimReleases, fmt.Errorf("the recall of %s from %v has the plan %+v", rollbackRepos[i], h.getCurrent(), change)}
		}
	}
	return nil
}

// releaseAndRollBack makes releases with batches and rolls them back, and then releases by pushes.
func (h *rollbackHistory) releaseAndRollBack(ctx context.Context) error {
	const steps, releasesByPushes = 12, 5
	for step := range steps {
		var err error
		if step > 2 && choose(h.history, true, false) {
			h.steps["rollback"]++
			err = h.rollBack(ctx)
		} else if err = h.releaseNext(ctx, true); err == nil && step > 0 {
			err = h.checkRecallPlans(ctx, false)
		}
		if err != nil {
			return err
		}
		if err := h.expect(ctx, claimReleases, func() error { return h.checkListing(ctx) }); err != nil {
			return err
		}
	}
	for range releasesByPushes {
		if err := h.releaseNext(ctx, false); err != nil {
			return err
		}
		if err := h.checkRecallPlans(ctx, true); err != nil {
			return err
		}
	}
	return nil
}

func runRollbackHistory(t *testing.T, seed int, live func(*rollbackHistory, context.Context) error) {
	h := runInNewWorld(t, seed, func(h *history, ctx context.Context, seed uint64) error {
		h.random = rand.New(rand.NewPCG(seed, 0))
		h.keepReleases = defaultKeepReleases
		addPin := func(ctx context.Context) error {
			pin := admin.SitePin{Site: "shop", Repo: "pos/**", Tag: "stable", Together: true}
			return require(ctx, func() error { return errorOf(h.operator().AddSitePin(ctx, pin)) })
		}
		if err := runInTurn(ctx, h.foundCentre, h.addAccounts, h.applyFirstSettings, h.releaseSome, addPin, h.startShop); err != nil {
			return err
		}
		return h.withShopConnected(func() error { return live(&rollbackHistory{history: h}, ctx) })
	})
	t.Logf("steps: %v", h.steps)
}
