package state

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/batchrepr"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/wal"
)

// Pebble takes a damaged record for the end of its manifest, and does not miss a file of its WAL. It then replays
// newer writes on top of older tables, and the progress record hides the gap. So each batch names the applied index
// that it continues, and the batches of the WAL must form a chain that starts at the tables.
//
// A link exists only in the WAL. It is in no hash or snapshot, and earlier releases ignore it. Their own batches
// have no links, and are not checked.

// chainLink holds the applied index before and after one batch.
type chainLink struct{ from, to uint64 }

// chainLinkSize is the length of an encoded link. Its first byte is 0, so readers of a batch take it for no kind of key.
const chainLinkSize = 17

func (l chainLink) encode() []byte {
	b := make([]byte, 1, chainLinkSize)
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, l.from), l.to)
}

// checkNoGap returns a corruption error unless the WAL of the database in dir continues its tables.
func checkNoGap(dir string) error {
	tables, err := pebble.Open(dir, newExamineOptions(tablesOnlyFS{unlockedFS{vfs.Default}}))
	if err != nil {
		return err
	}
	flushed, err := streamHeaderOf(tables)
	if err := errors.Join(err, tables.Close()); err != nil {
		return err
	}
	files, err := wal.Scan(wal.Dir{FS: vfs.Default, Dirname: dir})
	if err != nil {
		return err
	}
	applied := flushed.index
	for _, file := range files {
		for _, link := range readChainLinks(file) {
			if link.from > applied {
				return fmt.Errorf("the changes of entries %d to %d are missing: %w", applied+1, link.from, pebble.ErrCorruption)
			}
			applied = max(applied, link.to) // a file that awaits reuse holds batches that the tables have
		}
	}
	return nil
}

// readChainLinks returns the links of a WAL file up to its first unreadable batch, where pebble's replay ends too.
func readChainLinks(file wal.LogicalLog) (links []chainLink) {
	records := file.OpenForRead()
	defer records.Close()
	for {
		record, _, err := records.NextRecord()
		if err != nil {
			return links
		}
		batch, err := io.ReadAll(record)
		if err != nil {
			return links
		}
		for writes := batchrepr.Read(batch); ; {
			kind, data, _, ok, _ := writes.Next()
			if !ok {
				break
			}
			if kind == pebble.InternalKeyKindLogData && len(data) == chainLinkSize {
				links = append(links, chainLink{from: binary.BigEndian.Uint64(data[1:]), to: binary.BigEndian.Uint64(data[9:])})
			}
		}
	}
}

// tablesOnlyFS hides the WAL of a database.
type tablesOnlyFS struct{ vfs.FS }

func (fs tablesOnlyFS) List(dir string) ([]string, error) {
	names, err := fs.FS.List(dir)
	return slices.DeleteFunc(names, func(name string) bool { return filepath.Ext(name) == ".log" }), err
}
