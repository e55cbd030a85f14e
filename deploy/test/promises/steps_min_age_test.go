//go:build linux && amd64

package promises

import (
	"context"
	"fmt"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
)

// claimWaits says that a tag which the centre lists as waiting has its old image everywhere.
const claimWaits claim = "image waits"

// setMinAge gives the upstream the minimum age how.
func (w *world) setMinAge(ctx context.Context, s step) error {
	age, err := settings.ParseDuration(s.how)
	if err != nil {
		return fmt.Errorf("%w: %v", errStuck, err)
	}
	return errorOf(w.operator().EditUpstream(ctx, upstreamHost, admin.UpstreamEdit{MinAge: &age}))
}

// checkWaits has the centre check the step's tag. If that then waits for the upstream's image, a pull at the step's place
// must get the step's image, with the upstream's link and without it.
func (w *world) checkWaits(ctx context.Context, s step) error {
	if err := w.pullImage(ctx, step{repo: s.repo, tag: s.tag}); err != nil {
		return err
	}
	list, err := w.operator().Upstreams(ctx)
	if err != nil {
		return err
	}

	isStepsTag := func(t admin.WaitingTag) bool {
		return t.Repository == s.repo && t.Tag == s.tag && t.Digest == w.published.tags[s.tagName()]
	}
	if !slices.ContainsFunc(list.Upstreams, func(u admin.UpstreamStatus) bool { return slices.ContainsFunc(u.Waiting, isStepsTag) }) {
		return &denial{claimWaits, "the tag does not wait"}
	}

	// No retry, which would hide a single answer with the new image.
	if err := w.nodeAt(s.at).registry.pull(ctx, s.target()); err != nil {
		return &violation{claimWaits, err}
	}
	defer w.setCut("upstream", true)()
	return w.pullTargets(ctx, claimWaits, w.nodeAt(s.at), []target{s.target()})
}

// admitImage ends the wait of the step's image.
func (w *world) admitImage(ctx context.Context, s step) error {
	done, err := w.operator().AdmitImage(ctx, s.repo, buildImage(s.image).Digest)
	if err == nil && len(done.Tags) == 0 {
		return fmt.Errorf("no tag has got the image: %v", done.Warnings)
	}
	return err
}
