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
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const (
	// passInterval is a little more than the time after which a node checks its blobs without a reason.
	passInterval = 11 * time.Minute
	// healingTimeout is how long a mesh may take before the test lets passInterval pass, at most maxHealingLeaps times.
	healingTimeout  = 20 * time.Second
	maxHealingLeaps = 4
)

// checkHealed checks promise 6 at the centre, or at the site that the step names. It starts the nodes that are down,
// and then only waits: the status must return to full health, and the disks must bear that out. With want=no it starts
// nothing, and the status must have the warning how.
func (w *world) checkHealed(ctx context.Context, s step) error {
	if w.expectsDenial {
		return w.checkCauseNamed(ctx, s)
	}
	if err := w.bringBack(ctx, s.at); err != nil {
		return err
	}
	m := w.nodeAt(s.at)
	w.awaitReaction(ctx, m)
	for leaps := 0; ; leaps++ {
		if !w.isPatient && slices.ContainsFunc(w.damages, func(d damage) bool { return len(w.listWholeCopies(d.blob)) == 0 }) {
			return fmt.Errorf("%w: a blob has no whole copy", errNoClaim)
		}
		err := poll(ctx, healingTimeout, func() error { return w.checkFullHealth(ctx, m) })
		if err == nil {
			break
		}
		if leaps == maxHealingLeaps {
			return &violation{claimHealed, err}
		}
		if err := w.advanceClocks(ctx, passInterval); err != nil {
			return err
		}
	}
	if isSite(s.at) {
		w.tally.add(string(claimHealed), 0, 1)
		return nil
	}
	defer w.setCut("upstream", true)()
	return w.pullTargets(ctx, claimHealed, m, w.listConfirmed())
}

// checkCauseNamed returns a denial if the status has the warning how, with a remedy.
func (w *world) checkCauseNamed(ctx context.Context, s step) error {
	status, err := w.nodeAt(s.at).admin.Status(ctx)
	if err != nil {
		return err
	}
	for _, warning := range status.Warnings {
		if warning.Code == s.how && warning.Remedy != "" {
			return &denial{claimHealed, warning.Message}
		}
	}
	return fmt.Errorf("the status has no warning %q, but %q", s.how, status.Notes)
}

// checkFullHealth returns what the status of m, or a look at the centre's disks, finds wrong.
func (w *world) checkFullHealth(ctx context.Context, m *machine) error {
	status, err := m.admin.Status(ctx)
	if err != nil {
		return err
	}
	if err := checkOneVerdict(status); err != nil {
		return err
	}
	// No repair brings back the parts of an image that a user has deleted.
	hasDeletedParts := slices.ContainsFunc(status.Warnings, func(w admin.Warning) bool { return w.Code == "images-broken" })
	c := status.Copies
	if (!claimsService(status) && !hasDeletedParts) || c.Unknown != "" || c.Short+c.OneDomain+c.Lost+c.Unavailable > 0 {
		return fmt.Errorf("%s is %q, with the copies %+v and the notes %q", m.Name, status.Health, c, status.Notes)
	}
	if isSite(m.Name) {
		return nil
	}
	for _, tag := range w.confirmed {
		for _, b := range tag.image.listBlobs() {
			isOptional := len(tag.sparse) > 0 || b.MediaType == foreignLayerType
			if holders := w.listWholeCopies(b); !isOptional {
				err = errors.Join(err, w.checkSpread(b, holders, status.Cluster.Replicas))
			}
		}
	}
	return err
}

// listWholeCopies returns the nodes of the centre that are up, and have the right bytes of b on their disks.
func (w *world) listWholeCopies(b blob) []*machine {
	return slices.DeleteFunc(w.listHolders(b), func(m *machine) bool {
		content, _ := os.ReadFile(m.findFile(b))
		return !bytes.Equal(content, b.body)
	})
}

// checkSpread returns an error if b has fewer copies, or is in fewer failure domains, than the centre allows.
func (w *world) checkSpread(b blob, holders []*machine, copies int) error {
	owners := slices.DeleteFunc(slices.Clone(w.centre), func(m *machine) bool { return m.Weight == 0 })
	if len(holders) < min(copies, len(owners)) || countDomains(holders) < min(2, copies, countDomains(owners)) {
		return fmt.Errorf("the blob %.19s has %d whole copies in %d failure domains", b.Digest, len(holders), countDomains(holders))
	}
	return nil
}

func countDomains(machines []*machine) int {
	domains := map[string]bool{}
	for _, m := range machines {
		domains[cmp.Or(m.FailureDomain, m.Name)] = true
	}
	return len(domains)
}
