package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/failover"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// ErrRemoved stops a node that is no longer a member of its mesh.
var ErrRemoved = errors.New("this node was removed from its mesh: to join again as a new node, delete everything but mesh.secret and blobs/ in its data folder, and start it with --join")

// failoverFile holds the failover.Records.
const failoverFile = "failover.json"

// PrepareToStart returns the failover records, and fails if the node is removed or fenced. It first carries out any
// pending recovery, lets a fenced node rejoin if it may, and replaces a retired identity. A node that is not managed
// takes these steps only for flotilla failover and flotilla recover --rejoin. isRecoveryDue says that this process has
// planned the recovery.
func (f *Dir) PrepareToStart(isManaged, isRecoveryDue bool, log *slog.Logger) (*failover.Records, error) {
	if err := f.checkMetadataMounted(missingMountFor); err != nil {
		return nil, err
	}
	f.SyncCopies(log)
	if _, err := durable.ReadFile(f.Path(KnownPeersFile)); durable.IsDamage(err) || durable.IsReadFailure(err) {
		_ = os.Remove(f.Path(KnownPeersFile)) // gossip would not start, although the leader can find this node again
	}
	if f.CurrentState().Cluster == "" {
		_ = os.Remove(f.Path(SeedFile)) // any seed is from before a reset
		_ = os.Remove(f.Path(SoleVoterFile))
	}
	records, err := failover.OpenRecords(f.Path(failoverFile))
	if err != nil {
		return nil, err
	}

	if plan := records.Plan(); plan != nil && (isManaged || plan.Zone != "") {
		if err := f.recoverAsPlanned(records, isRecoveryDue, log); err != nil {
			return nil, err
		}
	}
	if err := f.prepareRejoinIfFenced(isManaged, log); err != nil {
		return nil, err
	}
	if !isManaged && !f.CurrentState().MayRenewIdentity {
		return records, f.checkStillMember()
	}

	// A managed member without metadata returns under a new ID, unless no other node could admit it.
	_, seedErr := os.Stat(f.Path(SeedFile))
	_, soleVoterErr := os.Stat(f.Path(SoleVoterFile))
	if f.CurrentState().IsMember() && metadata.IsMissing(f.Path(CatalogDir)) && seedErr != nil && soleVoterErr != nil {
		if err := f.RetireIdentity(); err != nil {
			return nil, err
		}
	}
	if err := f.renewRetiredIdentity(log); err != nil {
		return nil, err
	}
	return records, f.checkNotFenced()
}

// checkStillMember returns an error if the directory records a removal, or a recovery without this node.
func (f *Dir) checkStillMember() error {
	if f.CurrentState().IsRetired {
		return ErrRemoved
	}
	return f.checkNotFenced()
}

// recoverAsPlanned starts a new epoch from this node's metadata, by the plan in records that the
// nodes agreed on. Only the process that made the plan (isFresh) may begin the recovery, because the mesh may
// have changed since. The plan is kept until node.json has the new epoch, so that a restart completes a
// recovery that has already changed the metadata.
func (f *Dir) recoverAsPlanned(records *failover.Records, isFresh bool, log *slog.Logger) error {
	plan := records.Plan()
	state := f.CurrentState()
	if plan.Epoch != state.Epoch || f.checkNotFenced() != nil { // finished, or another recovery came first
		return records.Finish(plan.ID)
	}

	// The check of the metadata may take long, so it does not count.
	isFresh = isFresh && !plan.HasExpired()
	cfg := metadata.RecoverConfig{Dir: f.Path(CatalogDir), ID: state.ID, DryRun: true, Verify: isFresh, Log: log}
	found, err := metadata.Recover(cfg)
	if err != nil {
		log.Error("this node cannot recover the mesh: if another node has metadata, start this one with an empty data folder, and set another ID",
			"recovery", plan.ID, "error", err)
		return records.Finish(plan.ID)
	}
	if hasBegun := found.Unfinished || found.Cluster.Epoch != state.Epoch; !hasBegun && !isFresh {
		log.Warn("this node was stopped or suspended before it began the recovery, so it does not begin it now", "recovery", plan.ID)
		return records.DropPlan()
	}
	var removed []string
	for _, m := range found.Buried {
		if slices.Contains(plan.Keep, m.ID) {
			cfg.Keep = append(cfg.Keep, m.ID)
		} else {
			removed = append(removed, m.Name)
		}
	}
	cfg.DryRun = false
	epoch, err := f.startNewEpoch(cfg, found, state.Epoch, *plan)
	if err != nil {
		return err
	}
	log.Warn("recovered the mesh with this node's metadata; changes that it had not received are lost",
		"recovery", plan.ID, "epoch", epoch.String(), "written", found.LogTime, "removed", removed)
	return records.Finish(plan.ID)
}

// RetireIdentity records that this node must not run under its ID again.
func (f *Dir) RetireIdentity() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	next := f.state
	next.IsRetired = true
	return f.saveIfChanged(next)
}

// renewRetiredIdentity turns a retired node into a new one, which keeps the blobs and can join only the
// same mesh. node.json is replaced last, so an interrupted renewal is repeated.
func (f *Dir) renewRetiredIdentity(log *slog.Logger) error {
	old := f.CurrentState()
	if !old.IsRetired {
		return nil
	}
	if err := cmp.Or(metadata.Discard(f.Path(CatalogDir)), os.RemoveAll(f.Path(SeedFile)), durable.SyncFolder(f.Root)); err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	if err := f.createKey(); err != nil {
		return err
	}
	log.Info("this node is no longer a member, or has lost its metadata; joining as a new member, with its blobs", "former", old.ID)
	return f.save(State{ID: trust.NewID(), Returning: old.MeshID(), After: old.After, Rival: old.Rival})
}
