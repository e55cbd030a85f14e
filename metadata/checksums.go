package metadata

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/metadata/state"
)

// raft-wal checks nothing when it reads, so a leader would send a damaged entry to its
// followers, and they would apply another command than it did. Each entry therefore has a
// checksum in its Extensions, on this disk only. Entries of the first release have none.

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func checksum(l raft.Log) []byte {
	head := []byte{byte(l.Type)}
	for _, n := range []uint64{l.Index, l.Term, uint64(l.AppendedAt.UnixNano())} {
		head = binary.BigEndian.AppendUint64(head, n)
	}
	return binary.BigEndian.AppendUint32(nil, crc32.Update(crc32.Checksum(head, castagnoli), castagnoli, l.Data))
}

// withChecksums returns copies, since Raft goes on using its entries.
func withChecksums(logs []*raft.Log) []*raft.Log {
	out := make([]*raft.Log, len(logs))
	for i, l := range logs {
		own := *l
		own.Extensions = checksum(own)
		out[i] = &own
	}
	return out
}

var (
	errDamagedEntry = errors.New("an entry of the Raft log is damaged")
	// errDamagedVoters is worse: without that entry the node does not know who votes.
	errDamagedVoters = errors.New("a list of voters in the Raft log is damaged")
)

// GetLog implements raft.LogStore. Damage ends a running node; its next start repairs the log.
func (s *logStore) GetLog(index uint64, l *raft.Log) error {
	if err := s.walStore.GetLog(index, l); err != nil {
		return err
	}
	sum := l.Extensions
	l.Extensions = nil
	if len(sum) == 0 || bytes.Equal(sum, checksum(*l)) {
		return nil
	}
	if first, err := s.FirstIndex(); err == nil && index < first {
		return raft.ErrLogNotFound // raft-wal still reads deleted entries of its last file
	}
	err, retyped := errDamagedEntry, *l
	retyped.Type = raft.LogConfiguration
	if l.Type == raft.LogConfiguration || bytes.Equal(sum, checksum(retyped)) {
		err = errDamagedVoters
	}
	err = fmt.Errorf("%w (entry %d)", err, index)
	if s.checked.CompareAndSwap(true, false) {
		s.fatal(fmt.Errorf("%w: start the node again to repair it", err))
	}
	return err
}

// repairLog reads the whole log before Raft does. Damaged entries that the state has applied
// are replaced by a snapshot; later ones only other voters can give back.
func repairLog(s *state.State, logs *logStore, snaps *snapshotStore, newest snapshotMeta, first, end uint64) error {
	have, conf, confIndex := s.Last(), newest.Configuration, newest.ConfigurationIndex
	var damaged uint64
	for i := max(first, 1); i <= end; i++ {
		var l raft.Log
		switch err := logs.GetLog(i, &l); {
		case err == nil:
			if l.Type == raft.LogConfiguration && i > newest.Index && i <= have.Index {
				conf, confIndex = raft.DecodeConfiguration(l.Data), i
			}
		case i > newest.Index && !errors.Is(err, errDamagedEntry):
			return fmt.Errorf("read raft log: %w; %s", err, startAsNew)
		default:
			damaged = i
		}
	}
	switch {
	case damaged == 0:
		return nil
	case damaged <= newest.Index:
	case damaged <= have.Index:
		if err := takeSnapshot(s, snaps, have, conf, confIndex); err != nil {
			return fmt.Errorf("repair raft log: %w", err)
		}
	default:
		u := &state.Unfit{Err: fmt.Errorf("%w (entry %d)", errDamagedEntry, damaged)}
		if damaged == end { // its term is not known, but is no later than this
			term, err := logs.GetUint64([]byte(termKey))
			if err != nil {
				return err
			}
			u.Floor = state.Position{Term: term, Index: end}
		}
		return u
	}
	snaps.log.Warn("a damaged entry of the Raft log was replaced by a snapshot; check this disk", "entry", damaged)
	return logs.DeleteRange(first, damaged)
}

// takeSnapshot makes a snapshot while Raft does not run.
func takeSnapshot(s *state.State, snaps *snapshotStore, at state.Position, conf raft.Configuration, confIndex uint64) error {
	snap, err := fsm{s}.Snapshot()
	if err != nil {
		return err
	}
	sink, err := snaps.Create(raft.SnapshotVersionMax, at.Index, at.Term, conf, confIndex, nil)
	if err != nil {
		return err
	}
	if err := snap.Persist(sink); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

// syncEvery bounds how long the log alone has what was applied.
const syncEvery = 5 * time.Second

// syncState makes the state durable until ctx ends. raft-wal takes a hole in its last file
// for the end of the log; only a state that has come further shows the loss (checkStores).
func (c *Catalog) syncState(ctx context.Context) {
	for synced := uint64(0); ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(syncEvery):
		}
		if at := c.state.Applied(); at != synced && c.state.Sync() == nil {
			synced = at
		}
	}
}
