package state

import (
	"crypto/sha256"
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// testdata/levels/record.sh copies this file into each released build, so it uses only what all of them have.

// levelLog is what a mesh of one feature level applies of a story.
type levelLog struct {
	Story   string
	Level   uint32
	Entries []levelEntry
}

// levelEntry is an encoded command, or else a record that a restore has left in the database.
type levelEntry struct {
	Command    []byte
	Key, Value []byte
}

// replayLevelLog applies a log to an empty state. It returns the line for testdata/levels/released.txt, whose checksum
// covers all records after each entry. The records include the verdicts, in receipts.
func replayLevelLog(t *testing.T, r *replica, log levelLog) string {
	t.Helper()
	r.wipe()

	states := sha256.New()
	for i, e := range log.Entries {
		if e.Command == nil {
			if err := r.db.Set(e.Key, e.Value, nil); err != nil {
				t.Fatal(err)
			}
			continue
		}

		cmd := new(wire.Command)
		if err := proto.Unmarshal(e.Command, cmd); err != nil {
			t.Fatal(err)
		}
		r.do(cmd)
		if len(r.fatal) > 0 {
			t.Fatalf("%s at level %d: entry %d stopped the state: %v", log.Story, log.Level, i, r.fatal)
		}
		fmt.Fprintln(states, r.sum())
	}
	return fmt.Sprintf("%s, level %02d: %.8x", log.Story, log.Level, states.Sum(nil))
}
