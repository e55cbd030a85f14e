//go:build linux && amd64

package promises

import (
	"context"
	"errors"
	"slices"
	"syscall"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// losePlace checks promise 1. It reads the status, kills a node or a zone (how=cut: cuts it off), and pulls the
// confirmed tags that were said to survive. The place stays lost if pushes go on without it.
func (w *world) losePlace(ctx context.Context, s step) error {
	if err := w.healCentre(ctx); err != nil {
		return err
	}
	survivor := w.upOutside(s.at)[0]
	w.awaitReaction(ctx, survivor)
	status, err := survivor.admin.Status(ctx)
	if err != nil {
		return err
	}
	f := readForecast(status, s.at)
	var targets []target
	for _, c := range w.confirmed {
		// A lost file was a first loss. After it, only the counts of the status promise anything.
		if f.hasCopiesElsewhere || (f.pushesSurvive && !w.hasLostCopy(c.image) && (f.claim == claimSurvivesNode || c.isInTwoZones)) {
			targets = append(targets, c.target)
		}
	}
	if err := w.pullWithout(ctx, s, f.claim, targets); err != nil && !errors.Is(err, errNoClaim) {
		return err
	}
	if !f.pushesSurvive || status.VotesMoving {
		return w.healCentre(ctx)
	}
	return w.settle(ctx)
}

// pullWithout kills the step's place (how=cut: cuts it off), and pulls the targets at another node. Held bytes are lost.
func (w *world) pullWithout(ctx context.Context, s step, c claim, targets []target) error {
	for _, m := range w.machinesAt(s.at) {
		m.setFrozen(true)
	}
	for _, m := range w.machinesAt(s.at) {
		if s.how != "cut" {
			m.stop(syscall.SIGKILL)
		}
	}
	defer w.setCut("upstream", true)()
	defer w.endHold(true)()
	return w.pullTargets(ctx, c, w.upOutside(s.at)[0], targets)
}

// forecast is the prediction of the status for the loss of a place.
type forecast struct {
	claim              claim
	pushesSurvive      bool
	hasCopiesElsewhere bool // no blob is lost, or exists only there
}

func readForecast(status admin.Status, place string) forecast {
	isSafe := func(onlyThere *int64) bool { return claimsService(status) && onlyThere != nil && *onlyThere == 0 }
	for _, z := range status.ZoneStatus {
		if z.Name == place {
			return forecast{claimSurvivesZone, z.PushesSurvive || z.MayLosePushes, isSafe(z.OnlyHere)}
		}
	}
	for _, m := range status.Members {
		if m.Name == place {
			return forecast{claimSurvivesNode, slices.Contains(status.Votes.Survives.Nodes, place), isSafe(m.SoleCopies)}
		}
	}
	return forecast{}
}
