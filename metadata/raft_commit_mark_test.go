package metadata

import (
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/opencontainers/go-digest"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// A node that is killed and finds no leader has every tag that it served, and none that was not
// committed.
func TestRestartWithoutLeaderKeepsServedTags(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		leader, site := m.add("centre"), m.add("site")
		m.settle(1)
		must(t, leader.push("app", "v1", 1))
		must(t, site.pull("app", "v1", 1))
		killed := filepath.Join(t.TempDir(), "killed")
		must(t, os.CopyFS(killed, os.DirFS(site.dir))) // the files of a running process equal those after kill -9
		must(t, leader.push("app", "v2", 2))
		must(t, site.pull("app", "v2", 2))
		var second raft.Log
		must(t, site.logs.GetLog(site.Applied(), &second))
		leader.stop()
		site.stop()

		// The log also has v2, but the node had not heard of its commit.
		must(t, removeAll(killed, "raft"))
		must(t, os.CopyFS(filepath.Join(killed, "raft"), os.DirFS(filepath.Join(site.dir, "raft"))))
		site.dir, m.reads = killed, Local
		site.start(nil)
		if _, err := site.Manifest(context.Background(), "app", oci.Reference{Tag: "v1"}); err != nil {
			t.Errorf("the tag that was served: %v", err)
		}
		if _, err := site.localManifestByTag("app", "v2"); err == nil {
			t.Error("an entry was applied that is not known as committed")
		}

		site.stop()
		foreign := binary.BigEndian.AppendUint64(nil, second.Index)
		foreign = binary.BigEndian.AppendUint64(foreign, second.Term)
		foreign = binary.BigEndian.AppendUint64(foreign, uint64(second.AppendedAt.UnixNano())+1)
		must(t, os.WriteFile(filepath.Join(killed, commitMarkFile), foreign, 0o600))
		site.start(nil)
		if _, err := site.localManifestByTag("app", "v2"); err == nil {
			t.Error("the mark of another log was followed")
		}
	})
}

func TestBlobsOfUnappliedEntries(t *testing.T) {
	t.Parallel()
	s := openTestLog(t, func(err error) { t.Error(err) })
	for i, cmd := range []*wire.Command{
		{Op: &wire.Command_Link{Link: &wire.Link{Digest: "applied"}}},
		{Op: &wire.Command_Link{Link: &wire.Link{Digest: "linked"}}},
		{Op: &wire.Command_Unlink{Unlink: &wire.Unlink{Digest: "unlinked"}}},
		{Op: &wire.Command_Manifest{Manifest: &wire.Manifest{Digest: "manifest", Blobs: []string{"named"}}}},
	} {
		data, err := proto.Marshal(cmd)
		must(t, err)
		must(t, s.StoreLog(&raft.Log{Index: uint64(i + 1), Term: 1, Type: raft.LogCommand, Data: data}))
	}

	// Neither one of Raft's own entries nor a malformed command will link its blob.
	link, err := proto.Marshal(&wire.Command{Op: &wire.Command_Link{Link: &wire.Link{Digest: "never"}}})
	must(t, err)
	must(t, s.StoreLog(&raft.Log{Index: 5, Term: 1, Type: raft.LogNoop, Data: link}))
	must(t, s.StoreLog(&raft.Log{Index: 6, Term: 1, Type: raft.LogCommand, Data: append(link, 0xff)}))

	for applied, want := range map[uint64][]digest.Digest{1: {"linked", "manifest", "named"}, 4: nil} {
		blobs, err := blobsReferencedAfter(s, applied)
		maps.DeleteFunc(blobs, func(_ digest.Digest, isNamed bool) bool { return !isNamed })
		if got := slices.Sorted(maps.Keys(blobs)); err != nil || !slices.Equal(got, want) {
			t.Errorf("after entry %d: %v, %v", applied, got, err)
		}
	}
}

func TestOnlyTheMarkOfThisLogIsReplayed(t *testing.T) {
	data, err := proto.Marshal(newPushCommand())
	must(t, err)
	entries := newEntries(1, 4, 5)
	for _, entry := range entries {
		entry.Type = raft.LogCommand
		entry.Data = data
	}
	for name, row := range map[string]struct {
		mark        [3]uint64 // index, term and append time
		isSoleVoter bool
		wantApplied uint64
	}{
		"an entry of the log":       {mark: [3]uint64{4, 1, 4}, wantApplied: 4},
		"another term":              {mark: [3]uint64{4, 2, 4}, wantApplied: 3},
		"another time":              {mark: [3]uint64{4, 1, 5}, wantApplied: 3},
		"the only voter needs none": {isSoleVoter: true, wantApplied: 5},
		"a torn mark":               {mark: [3]uint64{6, 0, 0}, wantApplied: 3},
	} {
		c := newCatalogAfterEntry3(t)
		replaceLog(t, c, entries)
		mark, err := binary.Append(nil, binary.BigEndian, row.mark)
		must(t, errors.Join(err, os.WriteFile(filepath.Join(c.cfg.Dir, commitMarkFile), mark, 0o600)))

		if err := c.replayCommitted(row.isSoleVoter); err != nil || c.Applied() != row.wantApplied {
			t.Errorf("%s: the replay ends at entry %d, %v; want %d", name, c.Applied(), err, row.wantApplied)
		}
	}
}
