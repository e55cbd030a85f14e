package raftstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"

	"github.com/flotilla-registry/flotilla/internal/durable"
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
	// ErrDamagedEntry means that an entry other than a configuration does not match its checksum.
	ErrDamagedEntry = errors.New("an entry of the Raft log is damaged")
	// errDamagedConfiguration is more serious than ErrDamagedEntry: without the entry, the node does
	// not know the voters.
	errDamagedConfiguration = errors.New("a list of voters in the Raft log is damaged")
)

// GetLog implements raft.LogStore and verifies the checksum. Corruption and repeated read failures are
// fatal for a running node; the next start examines the log.
func (s *Log) GetLog(index uint64, l *raft.Log) error {
	err := durable.RetryRead(func() error { return s.readAndVerify(index, l) })
	if durable.IsReadFailure(err) && s.verified.CompareAndSwap(true, false) {
		s.fatal(fmt.Errorf("%w: entry %d of the Raft log: %w", state.ErrReadFailed, index, err))
	}
	if !durable.IsDamage(err) || errors.Is(err, raft.ErrLogNotFound) || errors.Is(err, wal.ErrClosed) || errors.Is(err, fs.ErrClosed) {
		return err
	}
	if first, err := s.FirstIndex(); err == nil && index < first {
		return raft.ErrLogNotFound // raft-wal still returns deleted entries of its last segment
	}
	err = fmt.Errorf("%w (entry %d)", err, index)
	if s.verified.CompareAndSwap(true, false) {
		s.fatal(fmt.Errorf("the metadata on this disk is damaged: %w; start the node again to repair it", err))
	}
	return err
}

func (s *Log) readAndVerify(index uint64, l *raft.Log) (err error) {
	defer recoverAsError(&err)
	if err := s.WAL.GetLog(index, l); err != nil {
		return err
	}
	sum := l.Extensions
	l.Extensions = nil
	if l.Index != index {
		return fmt.Errorf("the Raft log has entry %d in the place of another", l.Index)
	}
	if len(sum) == 0 || bytes.Equal(sum, entryChecksum(*l)) {
		return nil
	}
	retyped := *l
	retyped.Type = raft.LogConfiguration
	if l.Type == raft.LogConfiguration || bytes.Equal(sum, entryChecksum(retyped)) {
		return errDamagedConfiguration
	}
	return ErrDamagedEntry
}
