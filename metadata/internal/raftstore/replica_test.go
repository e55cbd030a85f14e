package raftstore

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/opencontainers/go-digest"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// replica is a state without a node, for tests of what keeps its snapshots.
type replica struct {
	*state.State
	t    testing.TB
	dir  string
	last uint64 // index of the newest entry
}

func newReplica(t testing.TB) *replica { return openReplica(t, t.TempDir()) }

func openReplica(t testing.TB, dir string) *replica {
	t.Helper()
	s, err := state.Open(state.Config{Dir: dir, Log: slog.New(slog.DiscardHandler), Fatal: func(error) {}})
	must(t, err)
	t.Cleanup(func() { s.Close() })
	return &replica{State: s, t: t, dir: dir, last: s.Applied()}
}

// populated is a replica that holds a mesh and an image.
func populated(t testing.TB) *replica {
	r := newReplica(t)
	r.must(founding("mesh", 3), linking("a/b", "blob"), tagging("a/b", "v1"))
	return r
}

// must applies commands that no rule refuses.
func (r *replica) must(cmds ...*wire.Command) {
	r.t.Helper()
	for _, cmd := range cmds {
		r.last++
		if res := r.ApplyBatch([]state.Entry{{Index: r.last, Term: 1, Data: encoded(r.t, cmd)}})[0]; res.Err != nil {
			r.t.Fatalf("%v: %v", cmd, res.Err)
		}
	}
}

// restart makes r what the next process finds.
func (r *replica) restart() {
	r.t.Helper()
	must(r.t, r.Close())
	r.State = openReplica(r.t, r.dir).State
}

// stream returns the state as it goes over the wire.
func (r *replica) stream() []byte {
	r.t.Helper()
	dir := filepath.Join(r.t.TempDir(), "checkpoint")
	must(r.t, r.MakeCheckpoint(dir, 0))
	at, err := r.OpenCheckpoint(dir)
	must(r.t, err)
	defer at.Close()
	s, err := at.Stream()
	must(r.t, err)
	defer s.Close()
	b, err := io.ReadAll(s)
	must(r.t, err)
	return b
}

// sum is equal on every replica that has applied the same entries.
func (r *replica) sum() digest.Digest { return digest.FromBytes(r.stream()) }

func encoded(t testing.TB, cmd *wire.Command) []byte {
	t.Helper()
	cmd.Version = 1
	b, err := proto.Marshal(cmd)
	must(t, err)
	return b
}

func founding(mesh string, epoch state.Epoch) *wire.Command {
	return &wire.Command{Op: &wire.Command_Member{Member: &wire.Member{
		Id: "1", Name: "n", Key: fmt.Appendf(nil, "%-32s", "k"), Zone: "z", Weight: 1, Level: 1,
		Cluster: &wire.Cluster{Id: mesh, Epoch: uint64(epoch), Replicas: 3},
	}}}
}

func linking(repo, blob string) *wire.Command {
	d := digest.FromString(blob)
	return &wire.Command{Op: &wire.Command_Link{Link: &wire.Link{Repo: repo, Digest: d.String(), Size: int64(len(blob))}}}
}

// tagging puts a manifest that is made from its tag.
func tagging(repo, tag string) *wire.Command {
	return &wire.Command{Op: &wire.Command_Manifest{Manifest: &wire.Manifest{
		Repo: repo, Tags: []string{tag, "latest"}, Body: []byte(tag),
		MediaType: oci.TypeImage, Digest: digest.FromString(tag).String(), Size: int64(len(tag)),
	}}}
}

// copyDir copies a folder that may be in use: an open database deletes old files at
// any time, and the copy begins anew then.
func copyDir(t testing.TB, to, from string) {
	t.Helper()
	err := os.CopyFS(to, os.DirFS(from))
	for tries := 0; errors.Is(err, fs.ErrNotExist) && tries < 100; tries++ {
		err = errors.Join(os.RemoveAll(to), os.CopyFS(to, os.DirFS(from)))
	}
	if err != nil {
		t.Fatal(err)
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
