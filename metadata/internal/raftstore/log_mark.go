package raftstore

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/durable"
)

// Mark says what a log has held. It is stored apart from the log, because raft-wal takes a hole for the end of the
// log, and has no checksum for the term.
//
// A new Term or SoleVoter, and a shorter log, are synced before Raft acts on them. An append is recorded once it is
// durable, without a sync. So after a power cut the mark may end before the log, but never after it.
type Mark struct {
	Term        uint64 // Raft's current term
	LastIndex   uint64 // index of the last entry; 0 for an empty log
	LastCommand uint64 // index of a command that the log or the state has held, usually the last
	SoleVoter   string // ID of the only voter; "" if there are several
}

// markSize is the length of the file, which fits into one sector: three numbers, the padded ID, and a checksum.
const markSize = 256

func markPath(logDir string) string { return logDir + ".mark" }

func (m Mark) encode() []byte {
	b := make([]byte, markSize-crc32.Size, markSize)
	binary.BigEndian.PutUint64(b, m.Term)
	binary.BigEndian.PutUint64(b[8:], m.LastIndex)
	binary.BigEndian.PutUint64(b[16:], m.LastCommand)
	copy(b[24:], m.SoleVoter)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

// ReadMark returns the mark of the log in dir. Earlier releases neither write nor update one.
func ReadMark(dir string) (m Mark, isWhole bool) {
	const end = markSize - crc32.Size
	b, err := durable.ReadFile(markPath(dir))
	if err != nil || len(b) < markSize || crc32.Checksum(b[:end], castagnoli) != binary.BigEndian.Uint32(b[end:]) {
		return Mark{}, false
	}
	return Mark{
		Term: binary.BigEndian.Uint64(b), LastIndex: binary.BigEndian.Uint64(b[8:]), LastCommand: binary.BigEndian.Uint64(b[16:]),
		SoleVoter: strings.TrimRight(string(b[24:end]), "\x00"),
	}, true
}

// markFile is the open mark of a log. It is safe for concurrent use. A read-only log has none, and uses nil.
type markFile struct {
	mu   sync.Mutex
	file *os.File
	mark Mark
}

func openMarkFile(logDir string) (*markFile, error) {
	mark, isWhole := ReadMark(logDir)
	if !isWhole {
		_ = os.Remove(markPath(logDir)) // its sector may be bad
	}
	file, err := os.OpenFile(markPath(logDir), os.O_WRONLY|os.O_CREATE, 0o600)
	return &markFile{file: file, mark: mark}, err
}

// update stores the mark after change, and syncs it unless the log has merely grown.
func (f *markFile) update(change func(*Mark)) error {
	if f == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	old := f.mark
	next := old
	change(&next)
	if next == old {
		return nil
	}
	_, err := f.file.WriteAt(next.encode(), 0)
	hasShrunk := next.LastIndex < old.LastIndex || next.LastCommand < old.LastCommand
	if err == nil && (hasShrunk || next.Term != old.Term || next.SoleVoter != old.SoleVoter) {
		err = f.file.Sync()
	}
	if err == nil {
		f.mark = next
	}
	return err
}

func (f *markFile) close() error {
	if f == nil {
		return nil
	}
	return f.file.Close()
}

// updateMark changes the mark under the watchdog. Any failure is fatal, because the log may have changed already.
func (s *Log) updateMark(change func(*Mark)) error {
	err := s.watchedWrite("write the mark of the raft log", func() error { return s.mark.update(change) })
	if err != nil {
		s.fatal(err)
	}
	return err
}

func (s *Log) markAppended(logs []*raft.Log) error {
	return s.updateMark(func(m *Mark) {
		for _, l := range logs {
			m.LastIndex = l.Index
			switch l.Type {
			case raft.LogCommand:
				m.LastCommand = l.Index
			case raft.LogConfiguration:
				m.SoleVoter = FindSoleVoter(raft.DecodeConfiguration(l.Data))
			}
		}
	})
}

// markDeletion lowers the mark before the entries from lo to hi are deleted, if the last entry is among them.
func (s *Log) markDeletion(lo, hi uint64) error {
	last, err := s.LastIndex()
	if err != nil || hi < last {
		return err
	}
	return s.updateMark(func(m *Mark) {
		m.LastIndex = max(lo, 1) - 1
		m.LastCommand = s.appliedOrZero()
	})
}

func (s *Log) appliedOrZero() uint64 {
	if s.Applied == nil {
		return 0
	}
	return s.Applied()
}

// MarkSoleVoter records the only voter, or "", for a configuration that did not arrive as an entry.
func (s *Log) MarkSoleVoter(id string) error {
	return s.updateMark(func(m *Mark) { m.SoleVoter = id })
}

// RenewMark makes the mark describe the log as it is, and raises Raft's term to at least term. Call it before Raft
// starts, once the log is known to be whole.
func (s *Log) RenewMark(term uint64, soleVoter string) error {
	last, lastErr := s.LastIndex()
	stored, termErr := s.GetUint64([]byte(TermKey))
	if err := errors.Join(lastErr, termErr); err != nil {
		return err
	}
	lastCommand, _ := s.LastCommandUpTo(last)
	err := s.mark.update(func(m *Mark) {
		*m = Mark{Term: max(term, stored), LastIndex: last, LastCommand: max(lastCommand, s.appliedOrZero()), SoleVoter: soleVoter}
	})
	if err != nil || stored >= term {
		return err
	}
	return s.WAL.SetUint64([]byte(TermKey), term)
}

// FindSoleVoter returns the ID of the only voter of conf, or "" if there are none or several.
// It builds no list, because each read by tag calls it.
func FindSoleVoter(conf raft.Configuration) string {
	isVoter := func(s raft.Server) bool { return s.Suffrage == raft.Voter }
	first := slices.IndexFunc(conf.Servers, isVoter)
	if first < 0 || slices.ContainsFunc(conf.Servers[first+1:], isVoter) {
		return ""
	}
	return string(conf.Servers[first].ID)
}
