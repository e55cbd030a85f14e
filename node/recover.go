package node

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
)

// Recovery holds the options of Recover, which lets a stopped node continue after the mesh has
// permanently lost its quorum.
type Recovery struct {
	Data string // data directory of this node
	// Voters names the members that stay, in the same order on each of them. The mesh continues with
	// the metadata of the first.
	Voters []string
	Yes    bool // apply the recovery; false is a dry run
	Log    *slog.Logger
	// AcceptLoss lets a node other than the first rejoin although it has changes that the first lacks.
	// That is needed only in a mesh that must survive the loss of a zone. On the first node, it allows
	// metadata of an earlier epoch than the node has reached, which discards the changes made since.
	AcceptLoss bool
}

// Recovered describes a node's data directory and what Recover did, or would do in a dry run.
type Recovered struct {
	Name         string         // name of this node
	Mesh         string         // UUID of the mesh
	Epoch        metadata.Epoch // this node's current epoch
	Index, Term  uint64         // position of the last entry in its Raft log
	Written      time.Time      // when the last command was written
	First        bool           // the mesh continues with this node's metadata; if false, the metadata is set aside
	Aside        string         // directory of the metadata that was set aside
	Kept, Buried []string       // names of the members that stay, and of those that are removed
	LogDamage    string         // why the Raft log cannot be used, so that only the database counts; usually ""
}

// Recover starts a new epoch of the mesh with only the named members, or prepares this node to join
// that epoch. All named nodes must be stopped. It is safe to repeat after an interruption.
func Recover(r Recovery) (Recovered, error) {
	if _, err := os.Stat(r.Data); err != nil {
		return Recovered{}, fmt.Errorf("data folder: %w", err)
	}
	f, err := datadir.Open(r.Data)
	if err != nil {
		return Recovered{}, err
	}
	defer f.Close()
	state := f.CurrentState()
	cfg := metadata.RecoverConfig{Dir: f.Path(datadir.CatalogDir), ID: state.ID, DryRun: true, Log: r.Log}
	found, aside, err := inspectMetadata(cfg, state)
	if durable.IsDamage(err) {
		found, err = r.describeWithoutMetadata(state, err)
	}
	if err != nil {
		return Recovered{}, err
	}
	name, keep, err := r.resolveVoters(found, cfg.ID)
	if err != nil {
		return Recovered{}, err
	}
	epoch := cmp.Or(state.Epoch, state.After)
	isEarlierEpoch := found.Cluster.Epoch.Recoveries() < epoch.Recoveries()
	if isEarlierEpoch {
		if err := r.checkEarlierEpoch(cfg, name, found.Cluster.Epoch, epoch); err != nil {
			return Recovered{}, err
		}
	}
	out := Recovered{
		Name: name, Mesh: found.Cluster.ID, Epoch: epoch, First: name == r.Voters[0], Aside: aside,
		Index: found.Index, Term: found.Term, Written: found.LogTime, LogDamage: found.LogDamage,
	}
	for _, m := range append(found.Kept, found.Buried...) {
		if slices.Contains(keep, m.ID) {
			out.Kept = append(out.Kept, m.Name)
		} else {
			out.Buried = append(out.Buried, m.Name)
		}
	}
	slices.Sort(out.Kept)
	slices.Sort(out.Buried)
	switch {
	case out.First && aside != "":
		return out, fmt.Errorf("the metadata of this node was set aside: to continue with it, replace %s by %s", f.Path(datadir.CatalogDir), aside)
	case out.First && !r.Yes:
		cfg.Verify = true
		_, err := metadata.Recover(cfg)
		return out, err
	case !r.Yes:
		return out, nil
	case out.First:
		cfg.DryRun = false
		cfg.Keep = keep
		if isEarlierEpoch {
			cfg.After = epoch // only a later epoch fences the nodes of the abandoned one
			cfg.Loss = describeAbandonedEpoch(name, found, epoch)
			epoch = found.Cluster.Epoch // StartNewEpoch takes differing epochs for a finished recovery
		}
		out.Epoch, err = f.StartNewEpoch(cfg, found, epoch)
		return out, err
	}
	if err := f.SavePendingRejoin(found, r.AcceptLoss); err != nil {
		return out, err
	}
	if aside == "" {
		if out.Aside, err = metadata.SetAside(cfg.Dir); err != nil {
			return out, err
		}
	}
	return out, f.Unfence()
}

// inspectMetadata reads the metadata that a recovery would start from; cfg must be a dry run. If an
// earlier recovery set the metadata aside, it reads that copy and returns its directory.
func inspectMetadata(cfg metadata.RecoverConfig, state datadir.State) (found metadata.Recovered, aside string, err error) {
	found, err = metadata.Recover(cfg)
	if err == nil || state.Returning == "" {
		return found, "", err
	}
	aside = metadata.Aside(cfg.Dir)
	if aside == "" {
		return found, "", err
	}
	cfg.Dir = aside
	copied, copyErr := metadata.Recover(cfg)

	// A node that had no metadata to set aside may still have the copy of an earlier recovery.
	if copyErr == nil && copied.Cluster.Epoch.Recoveries() < state.After.Recoveries() {
		return found, "", err
	}
	return copied, aside, copyErr
}

// describeWithoutMetadata stands in for metadata that is missing or damaged, which a node that is not first in r.Voters
// does not need. It takes the members from those that gossip remembers. It returns cause unless they show that another
// node is first, and leave one name for this node.
func (r Recovery) describeWithoutMetadata(state datadir.State, cause error) (found metadata.Recovered, _ error) {
	ownNames := slices.Clone(r.Voters)
	for _, p := range readKnownPeers(r.Data) {
		if p.ID != state.ID {
			found.Buried = append(found.Buried, metadata.Member{ID: p.ID, Name: p.Name})
			ownNames = slices.DeleteFunc(ownNames, func(name string) bool { return name == p.Name })
		}
	}
	if state.MeshID() == "" || len(ownNames) != 1 || ownNames[0] == r.Voters[0] {
		return found, cause
	}
	found.Cluster = metadata.Cluster{ID: state.MeshID(), Epoch: cmp.Or(state.Epoch, state.After)}
	found.Kept = []metadata.Member{{ID: state.ID, Name: ownNames[0]}}
	found.LogDamage = "this node has no metadata that can be used"
	return found, nil
}

// checkEarlierEpoch returns an error unless the node called name may recover from metadata of an earlier epoch (found)
// than it has reached (current). A newer copy that was set aside shows that the operator has put back the wrong one,
// so r.AcceptLoss does not override it. cfg must be a dry run.
func (r Recovery) checkEarlierEpoch(cfg metadata.RecoverConfig, name string, found, current metadata.Epoch) error {
	dir := cfg.Dir
	problem := fmt.Sprintf("%s holds metadata of epoch %s, but this node has reached epoch %s", dir, found, current)
	cfg.Dir = metadata.Aside(dir)
	if cfg.Dir != "" {
		if last, err := metadata.Recover(cfg); err == nil && last.Cluster.Epoch.Recoveries() > found.Recoveries() {
			return fmt.Errorf("%s: replace it by %s, and repeat this command", problem, cfg.Dir)
		}
	}
	if r.AcceptLoss && name == r.Voters[0] {
		return nil
	}
	return fmt.Errorf("%s: to continue with it and discard all later changes, name this node first in --voters and add --accept-loss; "+
		"otherwise put back the metadata of epoch %s; if that is gone, leave this node out of --voters, and add it again as a new node", problem, current)
}

// describeAbandonedEpoch returns the loss of all changes after found. Its record keeps the blobs of those changes from
// being collected before a restore brings their tags back.
func describeAbandonedEpoch(name string, found metadata.Recovered, abandoned metadata.Epoch) *metadata.Loss {
	return &metadata.Loss{
		ID: "abandoned." + abandoned.String(), From: found.LogTime, To: time.Now(),
		Cause: fmt.Sprintf("the mesh gave up epoch %s, and returned to the metadata that %s had in epoch %s", abandoned, name, found.Cluster.Epoch),
	}
}

// resolveVoters returns the name of the node id and the UUIDs of r.Voters. It fails if a voter is
// unknown or id is not among them.
func (r Recovery) resolveVoters(found metadata.Recovered, id string) (name string, keep []string, err error) {
	if len(r.Voters) == 0 {
		return "", nil, errors.New("name the members that stay")
	}
	ids := map[string]string{} // name -> UUID
	for _, m := range append(found.Kept, found.Buried...) {
		ids[m.Name] = m.ID
		if m.ID == id {
			name = m.Name
		}
	}
	for _, v := range r.Voters {
		if ids[v] == "" {
			return "", nil, fmt.Errorf("the mesh, as this node knew it, had no member called %s", v)
		}
		keep = append(keep, ids[v])
	}
	if !slices.Contains(keep, id) {
		return "", nil, fmt.Errorf("this node, %s, is not among those that stay: to join again as a new node, with its blobs, start it after the recovery, and then run flotilla recover --rejoin", name)
	}
	return name, keep, nil
}
