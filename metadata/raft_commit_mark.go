package metadata

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/opencontainers/go-digest"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/metadata/internal/raftnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// A killed process loses the last writes to its state, which pebble buffers. The entries are still
// in the log, but Raft applies them again only when a leader says that they are committed. So that a
// node without a leader serves all that it served before, it records the last committed command, and
// replays the log up to there when it starts.
//
// The mark is written with one system call and never synced, so it costs no disk latency. After a
// power cut it may be old, and the state is then up to stateSyncInterval behind. A mark counts only
// if the log has exactly that entry, which makes a torn mark or one from a discarded log harmless.

const commitMarkFile = "committed"

// commitMarkSize is the size of the mark in bytes: the entry's index, term and append time.
const commitMarkSize = 24

// markingFSM writes the commit mark before it applies entries.
type markingFSM struct {
	raftstore.FSM
	mark *os.File
}

// ApplyBatch implements raft.BatchingFSM. Raft never calls Apply on such an FSM.
func (f markingFSM) ApplyBatch(logs []*raft.Log) []any {
	for _, last := range slices.Backward(logs) {
		if last.Type != raft.LogCommand {
			continue
		}
		mark := make([]byte, 0, commitMarkSize)
		for _, n := range []uint64{last.Index, last.Term, uint64(last.AppendedAt.UnixNano())} {
			mark = binary.BigEndian.AppendUint64(mark, n)
		}
		_, _ = f.mark.WriteAt(mark, 0) // with an older mark, the entries wait for a leader
		break
	}
	return f.FSM.ApplyBatch(logs)
}

// openCommitMark opens the commit mark in dir, or creates an empty one.
func openCommitMark(dir string) (*os.File, error) {
	return os.OpenFile(filepath.Join(dir, commitMarkFile), os.O_RDWR|os.O_CREATE, 0o600)
}

// readCommitMark returns the entry that the commit mark in dir names, or zero.
func readCommitMark(dir string) appliedEntry {
	mark, err := os.ReadFile(filepath.Join(dir, commitMarkFile))
	if err != nil || len(mark) != commitMarkSize {
		return appliedEntry{}
	}
	order := binary.BigEndian
	return appliedEntry{index: order.Uint64(mark), term: order.Uint64(mark[8:]), appendedAt: int64(order.Uint64(mark[16:]))}
}

// replayToCommitMark applies the entries up to the commit mark in dir that s lacks. The stores must
// be whole, and Raft must not be running.
func replayToCommitMark(dir string, s *state.State, logs *raftstore.Log) error {
	mark := readCommitMark(dir)
	term, appendedAt := logs.TermAndAppendTime(mark.index)
	if term == 0 || term != mark.term || appendedAt != mark.appendedAt {
		return nil
	}
	return replayLog(s, logs, mark.index)
}

// replayLog applies to s the log entries up to index that it has not applied yet. Those entries must be
// committed.
func replayLog(s *state.State, logs *raftstore.Log, index uint64) error {
	first, err := logs.FirstIndex()
	if err != nil {
		return fmt.Errorf("read raft log: %w", err)
	}
	for next := max(first, s.Applied()+1); next <= index; {
		var batch []state.Entry
		for ; next <= index && len(batch) < raftnet.RaftBatchEntries; next++ {
			var l raft.Log
			if err := logs.GetLog(next, &l); err != nil {
				return fmt.Errorf("read raft log: %w", err)
			}
			batch = append(batch, raftstore.ToStateEntry(&l))
		}
		s.ApplyBatch(batch)
		if err := s.Failure(); err != nil {
			return err
		}
	}
	return nil
}

// UnappliedBlobs returns the blobs that are linked or named by entries which this node's log has and
// its state lacks. After a power cut, such an entry may be an acknowledged push. Call it before reading
// the state, so that an entry which is applied in between is seen in one of them.
func (c *Catalog) UnappliedBlobs() (map[digest.Digest]bool, error) {
	blobs, err := blobsReferencedAfter(c.logs, c.state.Applied())
	return blobs, wrapReadError("the log", err)
}

// blobsReferencedAfter returns the digests in the log's Link and Manifest commands after index: each linked
// blob, and each manifest with its Blobs. A promotion needs no entry, because its blobs are already linked.
func blobsReferencedAfter(s *raftstore.Log, index uint64) (map[digest.Digest]bool, error) {
	first, err := s.FirstIndex()
	if err != nil {
		return nil, err
	}
	last, err := s.LastIndex()
	if err != nil {
		return nil, err
	}
	blobs := map[digest.Digest]bool{}
	for next := max(first, index+1); next <= last; next++ {
		var l raft.Log
		if err := s.GetLog(next, &l); err != nil {
			return nil, err
		}
		var cmd wire.Command
		if l.Type != raft.LogCommand || proto.Unmarshal(l.Data, &cmd) != nil {
			continue
		}
		if link := cmd.GetLink(); link != nil {
			blobs[digest.Digest(link.Digest)] = true
		} else if m := cmd.GetManifest(); m != nil {
			blobs[digest.Digest(m.Digest)] = true
			for _, d := range m.Blobs {
				blobs[digest.Digest(d)] = true
			}
		}
	}
	return blobs, nil
}
