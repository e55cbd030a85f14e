package raftstore

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/metadb"
)

// No flipped bit in the headers of bbolt's pages and records ends the process.
func TestFlippedBitsInLogMeta(t *testing.T) {
	dir := t.TempDir()
	logs, err := OpenLog(dir, hclog.NewNullLogger(), Limits{MaxLogBytes: 1 << 20, SegmentSize: 4 << 10}, func(err error) { t.Error(err) })
	if err != nil {
		t.Fatal(err)
	}
	err = errors.Join(logs.SetUint64([]byte(TermKey), 7), logs.StoreLog(&raft.Log{Index: 1, Term: 7}), logs.Close())
	name := filepath.Join(dir, metadb.FileName)
	whole, readErr := os.ReadFile(name)
	if err := errors.Join(err, readErr); err != nil {
		t.Fatal(err)
	}
	refused := 0
	for page := 0; page < len(bytes.TrimRight(whole, "\x00")); page += os.Getpagesize() {
		for bit := range 192 * 8 {
			damaged := bytes.Clone(whole)
			damaged[page+bit/8] ^= 1 << (bit % 8)
			if err := errors.Join(os.Remove(name), os.WriteFile(name, damaged, 0o600)); err != nil {
				t.Fatal(err)
			}
			if _, err := readLogMeta(dir); err != nil {
				refused++
			}
		}
	}
	if refused == 0 {
		t.Error("no damage was found")
	}
}
