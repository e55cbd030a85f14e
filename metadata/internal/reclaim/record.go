package reclaim

import (
	"encoding/json"
	"hash/crc32"
	"os"
	"path/filepath"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// Record says that Voter is the only voter among several members. Its field names are the stored JSON format.
type Record struct {
	Voter   string
	Term    uint64 // the last in which it has led
	Cluster state.Cluster
	Members []state.Member
}

// RecordFile stores the Record of one node. It is not safe for concurrent use.
type RecordFile struct {
	Path  string // "" keeps no record
	Voter string // the node's ID

	// These fields describe the last successful change.
	roster    *state.Roster
	term      uint64
	isRemoved bool
}

// Read returns the record, or nil unless there is a whole one of this node and epoch.
func (f *RecordFile) Read(epoch state.Epoch) *Record {
	b, err := durable.ReadFile(f.Path)
	var stored storedRecord
	if err != nil || json.Unmarshal(b, &stored) != nil || stored.Checksum != crc32.ChecksumIEEE(stored.Record) {
		return nil
	}
	var r Record
	if json.Unmarshal(stored.Record, &r) != nil || r.Voter != f.Voter || r.Cluster.Epoch != epoch {
		return nil
	}
	return &r
}

// storedRecord is the content of the file. It has no second copy, which could outlive the deletion.
type storedRecord struct {
	Record   json.RawMessage
	Checksum uint32
}

// Write records that the node leads roster in term as its only voter. If the disk refuses that, it removes the
// outdated record instead, so that a full disk does not stop changes of the members.
func (f *RecordFile) Write(roster *state.Roster, term uint64) error {
	if f.Path == "" || (roster == f.roster && term == f.term) {
		return nil
	}
	f.isRemoved = false
	b, err := json.Marshal(Record{Voter: f.Voter, Term: term, Cluster: roster.Cluster, Members: roster.Members})
	if err == nil {
		b, err = json.Marshal(storedRecord{Record: b, Checksum: crc32.ChecksumIEEE(b)})
	}
	if err != nil || durable.WriteFile(f.Path, b) != nil {
		return f.Remove()
	}
	f.roster = roster
	f.term = term
	return nil
}

// Remove durably deletes the record, if there is one.
func (f *RecordFile) Remove() error {
	if f.Path == "" || f.isRemoved {
		return nil
	}
	f.roster = nil
	err := os.Remove(f.Path)
	if err == nil || os.IsNotExist(err) { // an earlier deletion may not be durable yet
		err = durable.SyncFolder(filepath.Dir(f.Path))
	}
	f.isRemoved = err == nil
	return err
}
