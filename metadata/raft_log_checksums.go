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

// raft-wal does not verify entries on read, so a leader could replicate a corrupt entry, and its
// followers would apply a different command. Each stored entry therefore has a checksum in its
// Extensions field, which is never sent to other nodes. Entries written by the first release have
// none.

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func entryChecksum(l raft.Log) []byte {
	head := []byte{byte(l.Type)}
	for _, n := range []uint64{l.Index, l.Term, uint64(l.AppendedAt.UnixNano())} {
		head = binary.BigEndian.AppendUint64(head, n)
	}
	return binary.BigEndian.AppendUint32(nil, crc32.Update(crc32.Checksum(head, castagnoli), castagnoli, l.Data))
}

// withChecksums returns copies of logs with checksums set. Raft still uses the originals.
func withChecksums(logs []*raft.Log) []*raft.Log {
	out := make([]*raft.Log, len(logs))
	for i, l := range logs {
		own := *l
		own.Extensions = entryChecksum(own)
		out[i] = &own
	}
	return out
}

var (
	errDamagedEntry = errors.New("an entry of the Raft log is damaged")
	// errDamagedConfiguration is more serious than errDamagedEntry: without the entry, the node does
	// not know the voters.
	errDamagedConfiguration = errors.New("a list of voters in the Raft log is damaged")
)

// GetLog implements raft.LogStore and verifies the checksum. Corruption is fatal for a running node;
// the next start repairs the log.
func (s *logStore) GetLog(index uint64, l *raft.Log) error {
	if err := s.walStore.GetLog(index, l); err != nil {
		return err
	}
	sum := l.Extensions
	l.Extensions = nil
	if len(sum) == 0 || bytes.Equal(sum, entryChecksum(*l)) {
		return nil
	}
	if first, err := s.FirstIndex(); err == nil && index < first {
		return raft.ErrLogNotFound // raft-wal still returns deleted entries of its last segment
	}
	err, retyped := errDamagedEntry, *l
	retyped.Type = raft.LogConfiguration
	if l.Type == raft.LogConfiguration || bytes.Equal(sum, entryChecksum(retyped)) {
		err = errDamagedConfiguration
	}
	err = fmt.Errorf("%w (entry %d)", err, index)
	if s.verified.CompareAndSwap(true, false) {
		s.fatal(fmt.Errorf("%w: start the node again to repair it", err))
	}
	return err
}

// repairLog verifies the whole log before Raft starts. Corrupt entries that the state has already applied are
// replaced by a snapshot. If an unapplied entry is corrupt, it returns state.Unfit, because only other voters
// can supply that entry.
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
			return fmt.Errorf("read raft log: %w; %s", err, adviceRejoinAsNew)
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
		if damaged == end { // the last entry's term is unknown, but at most the current term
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

// takeSnapshot writes a snapshot of s. Raft must not be running.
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

// stateSyncInterval limits how long applied entries are durable only in the log.
const stateSyncInterval = 5 * time.Second

// syncStateLoop syncs the state to disk periodically until ctx ends. This makes lost log entries detectable:
// raft-wal mistakes a hole in its last segment for the end of the log, and checkAndRepairStores notices that
// only if the synced state is ahead of the hole.
func (c *Catalog) syncStateLoop(ctx context.Context) {
	for synced := uint64(0); ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(stateSyncInterval):
		}
		c.pollDisk() // pebble never returns from a failed sync
		if at := c.state.Applied(); at != synced && !c.IsReadOnly() && c.state.Sync() == nil {
			synced = at
		}
	}
}
