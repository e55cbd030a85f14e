package metadata

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/flotilla-registry/flotilla/metadata/state"
)

// openStores opens what this node holds, and gives it up where it does not fit
// what the mesh agreed on: see renewal.go.
func (c *Catalog) openStores(fatal func(error)) (*snapshotStore, error) {
	if err := checkRecovered(c.cfg.Dir); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(c.raftDir(), 0o700); err != nil {
		return nil, fmt.Errorf("make raft folder: %w", err)
	}
	if err := c.renew(fatal); err != nil {
		return nil, err
	}
	snaps, err := c.openParts(fatal)
	u := (*state.Unfit)(nil)
	if !errors.As(err, &u) {
		return snaps, err
	}
	voters, err := c.votersHere()
	if err != nil {
		return nil, errors.Join(u, err)
	}
	decided := c.decide(u, voters)
	if err := c.closeStores(); err != nil {
		return nil, errors.Join(decided, err)
	}
	if r, err := readRenewal(c.cfg.Dir); r == nil || r.Emptied || err != nil {
		return nil, errors.Join(decided, err)
	}
	if err := c.renew(fatal); err != nil {
		return nil, err
	}
	return c.openParts(fatal)
}

// Exists reports whether a node has kept metadata in dir. The folder alone says nothing:
// it may be the mount point of a disk of its own.
func Exists(dir string) bool { return state.Find(filepath.Join(dir, "state")) == nil }

func (c *Catalog) raftDir() string { return filepath.Join(c.cfg.Dir, "raft") }

func (c *Catalog) openParts(fatal func(error)) (*snapshotStore, error) {
	var err error
	if c.logs, err = openLog(c.raftDir(), newRaftLog(c.log), c.bounds, fatal); err != nil {
		return nil, err
	}
	c.logs.wrote = c.cfg.OnLogged
	if c.state, err = state.Open(state.Config{
		Dir: filepath.Join(c.cfg.Dir, "state"), Log: c.log, Fatal: fatal,
		OnMembers: func() {
			wake(c.roster)
			wake(c.voting)
		},
		OnNamed: c.cfg.OnNamed, LinkAge: c.cfg.Timing.LinkAge,
	}); err != nil {
		return nil, err
	}
	c.logs.before, c.logs.applied, c.logs.given = c.state.Sync, c.state.Applied, c.given
	if r := c.renewing.Load(); r != nil {
		if term, err := c.logs.GetUint64([]byte(termKey)); err == nil && term == 0 && r.Floor.Term > 0 {
			return nil, errors.New("this node has lost its Raft term and vote; " + startAsNew)
		}
		c.state.ShowMeanwhile(&state.Roster{Cluster: r.Cluster, Members: r.Members})
	}
	snaps, err := newSnapshotStore(c.snapshotDir(), c.state, c.log)
	if err != nil {
		return nil, err
	}
	snaps.fits = c.fits
	if err := checkStores(c.state, c.logs, snaps); err != nil {
		return nil, state.Damaged(err)
	}
	if mesh := c.state.Cluster(); mesh.ID != "" && c.cfg.Epoch != 0 && mesh.Epoch != c.cfg.Epoch {
		return nil, fmt.Errorf("the metadata is of epoch %s of the mesh, and this node of epoch %s: one of them is from before a recovery", mesh.Epoch, c.cfg.Epoch)
	}
	c.state.Serve()
	c.logs.checked.Store(true)
	return snaps, nil
}

// votersHere returns the voters by what this node has on disk.
func (c *Catalog) votersHere() ([]string, error) {
	metas, err := (&snapshotStore{dir: c.snapshotDir(), log: c.log}).metas()
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	return (&recovery{logs: c.logs}).voters(metas)
}

func (c *Catalog) closeStores() (err error) {
	if c.state != nil {
		err = c.state.Close()
	}
	if c.logs != nil {
		err = errors.Join(err, c.logs.Close())
	}
	c.state, c.logs = nil, nil
	return err
}

// checkStores makes the parts of a data folder fit together, before raft reads
// them, and refuses a folder whose parts do not: raft would go on from an index
// that the state has passed already, and what is agreed on from there would not
// be applied; and this node could help to elect a leader that lacks an entry
// which it acknowledged.
func checkStores(s *state.State, logs *logStore, snaps *snapshotStore) error {
	if err := snaps.catchUp(); err != nil {
		return fmt.Errorf("restore the newest snapshot: %w", err)
	}
	metas, err := snaps.metas()
	if err != nil {
		return fmt.Errorf("list snapshots: %w", err)
	}
	var newest snapshotMeta
	if len(metas) > 0 {
		newest = metas[0]
	}
	first, err := logs.FirstIndex()
	if err != nil {
		return fmt.Errorf("read raft log: %w", err)
	}
	end, err := logs.LastIndex()
	if err != nil {
		return fmt.Errorf("read raft log: %w", err)
	}
	emptied, err := logs.emptied()
	if err != nil {
		return fmt.Errorf("read raft log: %w", err)
	}
	// What came with a snapshot may be more than its index says.
	have, last := s.Last(), max(end, newest.Index, newest.Applied)
	endTerm := logs.term(end)
	switch term := logs.term(have.Index); {
	case term != 0 && term != have.Term:
		return state.Overwritten(endTerm, "entry %d is of term %d in the raft log, and of term %d in the state", have.Index, term, have.Term)
	case have.Index > last && (endTerm > have.Term || emptied >= have.Index):
		return state.Overwritten(max(endTerm, have.Term), "the raft log ends at entry %d, but the state holds entry %d", last, have.Index)
	case have.Index > last:
		return fmt.Errorf("the raft log ends at entry %d, but the state holds entry %d: the log was lost or replaced; %s", last, have.Index, startAsNew)
	case end > 0 && first > newest.Index+1:
		return fmt.Errorf("the raft log begins at entry %d, but the newest snapshot that can be read ends at entry %d: a snapshot was lost; %s", first, newest.Index, startAsNew)
	case end > 0 && end < newest.Index:
		return emptyLog(logs, end)
	}
	return repairLog(s, logs, snaps, newest, first, end)
}

// startAsNew is what to do about a node that may have acknowledged what it lost.
const startAsNew = "restore the whole data folder, or run flotilla remove for this node on another one and start it with an empty data folder"

// emptyLog empties a log that ends at end, before raft runs. One that ends
// before the newest snapshot must be: raft had received that, and ended before
// it did so itself, and the log would take no entry after the snapshot.
func emptyLog(logs *logStore, end uint64) error {
	first, err := logs.FirstIndex()
	if err == nil {
		err = logs.DeleteRange(first, end)
	}
	if err != nil {
		return fmt.Errorf("empty raft log: %w", err)
	}
	return nil
}
