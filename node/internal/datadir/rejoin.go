package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/lost"
)

// errNoOtherEpoch keeps a member of a healthy mesh from giving up its metadata.
var errNoOtherEpoch = errors.New("this node has not met a mesh that was recovered without it: start it once it can reach that mesh, " +
	"and it says whether it needs this command")

// RejoinPlan has the epoch and the changes that flotilla recover --rejoin gives up.
type RejoinPlan struct {
	Cluster metadata.Cluster // has the epoch that the node gives up
	Lost    metadata.Changes

	// listed has all changes of Lost.
	listed []lost.Change
	// unreported is the node's last change, unless the recovered mesh knows what it lacks. The node compares it when it joins.
	unreported LogPosition
	// aside is the directory with the old metadata, if the node has set that aside already.
	aside string
	// rival is State.Rival.
	rival metadata.Epoch
	// files is the path of the list and of the backup, without their suffixes.
	files string
}

// PlanRejoin returns what a stopped node would give up to join another epoch of its mesh.
func (f *Dir) PlanRejoin(log *slog.Logger) (RejoinPlan, error) {
	state := f.CurrentState()
	if state.Returning != "" {
		return f.planPendingRejoin(), nil
	}
	plan := RejoinPlan{Cluster: metadata.Cluster{ID: state.MeshID(), Epoch: cmp.Or(state.Epoch, state.After)}}
	plan.files = f.findLostFiles("")

	// If both sides were recovered, this one loses all changes of its epoch.
	var since *metadata.Fork
	if origin := f.LoadOrigin(); origin != nil && !f.IsFenced() {
		since = new(origin.From.Fork())
		since.Index++
	}
	found, err := f.InspectMetadata(since, log)
	if !found.HasRival && !f.IsFenced() {
		return plan, errNoOtherEpoch
	}
	if !f.IsFenced() {
		plan.rival = found.RivalEpoch
	}
	if err != nil {
		plan.Lost.IsIncomplete = true
		return plan, nil
	}

	if c := f.LoadComparison(found); c != nil && f.IsFenced() {
		plan.Lost = c.Ahead
		plan.listed = c.Lost
		return plan, nil
	}
	plan.Lost = found.Changes
	plan.listed = lost.List(found.Changes.Logged)
	plan.Lost.IsIncomplete = true
	plan.unreported = FindLastChange(found)
	return plan, nil
}

// planPendingRejoin is PlanRejoin for a node that has set its metadata aside already.
func (f *Dir) planPendingRejoin() RejoinPlan {
	state := f.CurrentState()
	plan := RejoinPlan{
		Cluster: metadata.Cluster{ID: state.MeshID(), Epoch: cmp.Or(state.Epoch, state.After)},
		aside:   metadata.Aside(f.Path(CatalogDir)),
		rival:   state.Rival,
	}
	plan.files = f.findLostFiles(plan.aside)
	if c := f.readComparison(); c != nil && c.Own.Epoch == state.After {
		plan.Lost = c.Ahead
		plan.listed = c.Lost
		return plan
	}

	plan.unreported = state.LastChange
	plan.Lost.IsIncomplete = state.MustKeepChanges
	return plan
}

// nextState returns the conditions on which the node rejoins once the operator has approved p.
func (p RejoinPlan) nextState() State {
	return State{MayRenewIdentity: true, LastChange: p.unreported, Rival: p.rival}
}

// Rejoin carries out plan, and returns the directory that has the old metadata.
func (f *Dir) Rejoin(plan RejoinPlan, log *slog.Logger) (aside string, err error) {
	if err := f.saveLost(plan, log); err != nil {
		return "", err
	}

	// The node must not tell others where a recovery began that it gives up.
	if origin := f.LoadOrigin(); origin != nil && !f.IsFenced() {
		if err := f.replaceRecovery(origin.From.Epoch); err != nil {
			return "", err
		}
	}

	aside, err = f.prepareRejoin(plan.Cluster, plan.nextState())
	return cmp.Or(plan.aside, aside), err
}

// prepareRejoinIfFenced sets a fenced node's metadata aside so that the node can join the recovered mesh, as
// Recover does on every node but the first. The fence is removed last, once the node can no longer run in the
// old epoch. If the recovery removed this node, the node finds out when it joins, and gets a new identity
// then.
func (f *Dir) prepareRejoinIfFenced(isManaged bool, log *slog.Logger) error {
	if !f.IsFenced() {
		return nil
	}

	state := f.CurrentState()
	if state.Cluster == "" {
		// An earlier attempt has ended halfway.
		if !isManaged && !state.MayRenewIdentity {
			return nil
		}
		_, err := f.setAsideAndUnfence()
		return err
	}

	found, err := f.InspectMetadata(nil, log)
	if err != nil {
		log.Warn("cannot tell whether the recovery kept all changes that this node had", "error", err)
		found = metadata.Recovered{Cluster: metadata.Cluster{ID: state.Cluster, Epoch: state.Epoch}}
	}

	c := f.LoadComparison(found)
	isFailover := c != nil && c.IsFailover
	hasNothingNewer := c != nil && c.Ahead.IsEmpty()
	next := State{MayRenewIdentity: !isManaged}
	switch {
	case hasNothingNewer && (isManaged || isFailover):
	case isManaged:
		next.LastChange = FindLastChange(found)
		next.MustKeepChanges = true
	case err != nil:
		return fmt.Errorf("%w, and its metadata cannot be read (%v): repair the disk, and start the node; or, to give up any newer "+
			"changes, run flotilla recover --rejoin --accept-loss --yes, which keeps the blobs", ErrRejoinNeeded, err)
	default:
		return nil
	}

	if c != nil && !hasNothingNewer {
		plan := RejoinPlan{Lost: c.Ahead, listed: c.Lost, files: f.findLostFiles("")}
		log.Error("the recovered mesh lacks changes of this node",
			"changes", c.Ahead.Names, "count", CountChanges(c.Ahead), "list", plan.files+lostListSuffix)
		if err := f.saveLost(plan, log); err != nil {
			return err
		}
	}
	aside, err := f.prepareRejoin(found.Cluster, next)
	if err == nil {
		log.Warn("the mesh was recovered with the metadata of another node; joining it again", "metadata", aside)
	}
	return err
}

// InspectMetadata describes the metadata of the stopped node, with the changes after since unless that is nil.
func (f *Dir) InspectMetadata(since *metadata.Fork, log *slog.Logger) (metadata.Recovered, error) {
	cfg := metadata.RecoverConfig{Dir: f.Path(CatalogDir), ID: f.CurrentState().ID, DryRun: true, Since: since, Log: log}
	found, err := metadata.Recover(cfg)
	found.Changes = lost.AddNames(found.Changes)
	return found, err
}

// prepareRejoin makes the next start join a later epoch of the mesh c, on the conditions in next. It returns the
// directory to which it has moved the metadata. It can be repeated after an interruption.
func (f *Dir) prepareRejoin(c metadata.Cluster, next State) (aside string, err error) {
	if f.CurrentState().Cluster != "" {
		if err := f.copyIdentityTo(f.Path(CatalogDir)); err != nil {
			return "", err
		}
	}
	if err := f.savePendingRejoin(c, next); err != nil {
		return "", err
	}
	return f.setAsideAndUnfence()
}

func (f *Dir) setAsideAndUnfence() (aside string, err error) {
	if aside, err = metadata.SetAside(f.Path(CatalogDir)); err != nil {
		return "", err
	}
	return aside, f.Unfence()
}

// copyIdentityTo copies node.json and node.key into dir, so that an operator can undo a mistaken
// recovery even after the identity was renewed.
func (f *Dir) copyIdentityTo(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	for _, name := range []string{"node.json", "node.key"} {
		b, err := os.ReadFile(f.Path(name))
		if err == nil {
			err = durable.WriteFile(filepath.Join(dir, name), b)
		}
		if err != nil {
			return fmt.Errorf("data folder: %w", err)
		}
	}
	return nil
}
