//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

const (
	// claimTimeout is how long a check waits for a claim. One that never appears is no violation.
	claimTimeout = 3 * time.Second
	// reactionTimeout is how long a claim may outlast damage that a node has seen.
	reactionTimeout = 10 * time.Second
)

// claim is a statement of flotilla that a client can check, mostly by a pull.
type claim string

const (
	claimSurvivesNode claim = "status survives node"
	claimSurvivesZone claim = "status survives zone"
	claimHealthy      claim = "status ok"
	claimNotBroken    claim = "not broken"
	claimPin          claim = "pin complete"
	claimWhereZone    claim = "where --zone"
	claimSync         claim = "sync current"
	claimStaged       claim = "site staged"
	claimRecall       claim = "rollback at sites"
	claimBlocked      claim = "image blocked"
	claimUnblocked    claim = "block lifted"
	claimNameBlocked  claim = "name blocked"
	claimGrace        claim = "grace period"
	claimSnapshot     claim = "no downgrade"
	claimEdgeStatus   claim = "edge status"
	claimEdgeList     claim = "edge list"
	claimWhereSite    claim = "where --site"
	claimTrust        claim = "edge trust"
	claimImport       claim = "bundle import"
	claimInventory    claim = "inventory"
	claimRanges       claim = "ranged read"
	claimBlobUndo     claim = "blob undeleted"
	claimEdit         claim = "set keeps the rest"
	claimReplay       claim = "webhook replayed"
	claimSigned       claim = "signature required"
	claimConfirmed    claim = "tag confirmed"
	claimCopies       claim = "two copies"
	claimDrained      claim = "node drained"
	claimHealed       claim = "mesh healed"
	claimHeld         claim = "running image held"
	claimMonitor      claim = "metric or probe"
	claimMigrated     claim = "migration finished"
	claimWithdrawn    claim = "credential withdrawn"
	claimOutcomes     claim = "status follows clients"
	claimExitCode     claim = "exit code"
	claimNoFinding    claim = "no finding"
	claimCost         claim = "cost of an update"
	claimForecast     claim = "forecast"
	claimLogbook      claim = "logbook"

	claimRunning       claim = "where --running"
	claimNoBlockedRuns claim = "no blocked image runs"
	claimRange         claim = "version range"

	claimFailover claim = "failed over"
	claimReturned claim = "zone returned"
)

// allClaims must each be checked by the directed scripts.
var allClaims = slices.Concat(drawnClaims, []claim{
	claimConfirmed, claimCopies, claimDrained, claimHealed, claimHeld, claimMonitor, claimExitCode,
	claimMigrated, claimWithdrawn, claimStays, claimRestore, claimKeptRelease, claimWithoutImage, claimOutcomes, claimNoFinding,
	claimLogbook, claimCost, claimForecast, claimSaved, claimNotLost, claimEvicted, claimUnreadable, claimMoved, claimSameImages,
	claimRunning, claimNoBlockedRuns, claimRange, claimFailover, claimReturned,
	claimWaits,
})

// statements are the claims that flotilla makes or denies. The directed scripts must also ask for each while it is
// false. The other claims hold at all times.
var statements = []claim{
	claimConfirmed, claimSurvivesNode, claimSurvivesZone, claimDrained, claimHealed,
	claimHealthy, claimNotBroken, claimPin, claimWhereZone, claimSync, claimHeld, claimMonitor, claimExitCode,
	claimKeptRelease, claimStaged, claimEdgeStatus, claimEdgeList, claimWhereSite, claimImport, claimInventory,
	claimRestore, claimMigrated, claimRecall, claimBlocked, claimNameBlocked, claimTrust, claimSigned, claimWithdrawn,
	claimSaved, claimEvicted, claimWaits,
	claimRunning, claimNoBlockedRuns,
	claimFailover, claimReturned,
}

// drawnClaims must each be checked in a long run of random scripts.
var drawnClaims = []claim{
	claimBlocked, claimUnblocked, claimNameBlocked,
	claimSurvivesNode, claimSurvivesZone, claimHealthy, claimNotBroken, claimPin, claimWhereZone, claimSync, claimTrust,
	claimStaged, claimRecall, claimGrace, claimSnapshot,
	claimEdgeStatus, claimEdgeList, claimWhereSite, claimImport, claimInventory, claimRanges, claimBlobUndo, claimEdit, claimReplay, claimSigned,
}

// violation is a claim that a pull has refuted.
type violation struct {
	claim claim
	cause error
}

func (v *violation) Error() string { return fmt.Sprintf("BROKEN PROMISE (%s): %v", v.claim, v.cause) }

var errNoClaim = errors.New("nothing is claimed")

// denial is errNoClaim for a claim that flotilla has been asked for.
type denial struct {
	claim claim
	why   string
}

func (d *denial) Error() string { return fmt.Sprintf("denied (%s): %s", d.claim, d.why) }
func (d *denial) Unwrap() error { return errNoClaim }

// check describes how to test a claim.
type check struct {
	claim claim
	at    *machine // where the pulls go
	// read asks flotilla, and returns what it claims of the centre's inventory.
	read func(inventory) ([]target, error)
	// cut takes away what the claim says is not needed, beyond the links of the upstream and the shop. It is optional.
	cut func() (undo func() error)
}

// verify waits for a claim, cuts the links, and pulls all that was claimed.
func (w *world) verify(ctx context.Context, c check) error {
	before, targets, err := w.awaitClaim(ctx, c)
	if errors.Is(err, errNoClaim) {
		return &denial{c.claim, err.Error()}
	}
	if err != nil {
		return err
	}
	defer w.setCut("upstream", true)()
	defer w.setCut("shop", true)()
	undo := func() error { return nil }
	if c.cut != nil {
		undo = c.cut()
	}
	defer w.endHold(true)()
	verdict := w.pullTargets(ctx, c.claim, c.at, targets)
	if err := undo(); err != nil || verdict == nil {
		return err
	}
	return w.confirmViolation(ctx, before, verdict)
}

// confirmViolation returns verdict, unless a background job has changed what the claim was about.
func (w *world) confirmViolation(ctx context.Context, before inventory, verdict error) error {
	var after inventory
	if err := require(ctx, func() (err error) { after, err = w.readInventory(ctx); return err }); err != nil {
		return err
	}
	if !before.equal(after) {
		return fmt.Errorf("the centre's tags changed during the check: %v", errors.Unwrap(verdict))
	}
	return verdict
}

func (v *violation) Unwrap() error { return v.cause }

// awaitClaim returns the first claim that appears, with the inventory from just before it.
func (w *world) awaitClaim(ctx context.Context, c check) (v inventory, targets []target, err error) {
	timeout := claimTimeout
	if w.expectsDenial {
		timeout = denialPeriod
	}
	for {
		var isEarly bool
		err = poll(ctx, timeout, func() (err error) {
			if _, err = c.read(v); err != nil { // spares the requests for the inventory
				return err
			}
			if v, err = w.readInventory(ctx); err == nil {
				isEarly = w.hasFreshDamage(c.at)
				targets, err = c.read(v)
			}
			return err
		})
		if err == nil && len(targets) == 0 {
			err = errNoClaim
		}
		if err != nil || !isEarly {
			return v, targets, err
		}
		w.awaitReaction(ctx, c.at)
	}
}

// hasFreshDamage reports whether the mesh of m has lost a file lately, and has not replaced it.
func (w *world) hasFreshDamage(m *machine) bool {
	return slices.ContainsFunc(w.damages, func(d damage) bool {
		return d.machine.SecretFile == m.SecretFile && time.Since(d.seen) < reactionTimeout && d.machine.findFile(d.blob) == ""
	})
}

func (w *world) awaitReaction(ctx context.Context, m *machine) {
	_ = poll(ctx, reactionTimeout, func() error {
		if w.hasFreshDamage(m) {
			return errNoClaim
		}
		return nil
	})
}

// pullTargets returns a violation if a target cannot be pulled at m.
func (w *world) pullTargets(ctx context.Context, c claim, m *machine, targets []target) error {
	if len(targets) == 0 {
		return errNoClaim
	}
	slices.SortStableFunc(targets, func(a, b target) int { return cmp.Compare(a.String(), b.String()) })
	for _, t := range targets {
		t.sparse = slices.Concat(t.sparse, w.listUnprovenLayers())
		if err := w.retry(ctx, func() error { return m.registry.pull(ctx, t) }); err != nil {
			return &violation{c, fmt.Errorf("%s at %s: %w", t, m.Name, err)}
		}
	}
	w.tally.add(string(c), len(targets), 1)
	return nil
}

// expect returns a violation of the claim if try keeps failing.
func (w *world) expect(ctx context.Context, c claim, try func() error) error {
	if err := w.retry(ctx, try); err != nil {
		return &violation{c, err}
	}
	w.tally.add(string(c), 1, 1)
	return nil
}

// retry repeats a failed read, since an election or a busy machine may delay it. That excuses nothing: what is
// missing behind a cut link stays missing.
func (w *world) retry(ctx context.Context, try func() error) error {
	for left := w.patience; ; {
		began := time.Now()
		err := try()
		if err == nil || left <= 0 || errors.Is(err, errWrongBytes) || ctx.Err() != nil {
			return err
		}
		if isMachineBusy() && !isRefusal(err) { // its measurement is the pause between attempts
			left -= time.Since(began) / 6
		} else {
			left -= time.Since(began)
		}
	}
}
