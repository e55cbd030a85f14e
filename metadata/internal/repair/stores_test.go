package repair

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/opencontainers/go-digest"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// lastEntry ends the log of a layout. Entry 1 is the configuration, entry 2 founds the mesh, and the others link blobs.
// All are of term 2, and entry i was written i seconds after an hour before noon.
const lastEntry = 6

// layout describes the real stores of node a, the only member.
type layout struct {
	voters   string // one letter for each
	applied  uint64
	snapshot uint64 // its index, up to which the log is compacted; 0 for none
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newConfiguration(voters string) (c raft.Configuration) {
	for _, id := range voters {
		c.Servers = append(c.Servers, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id)})
	}
	return c
}

func timeOfEntry(i uint64) time.Time { return noon.Add(-time.Hour + time.Duration(i)*time.Second) }

func (l layout) newEntry(t *testing.T, i uint64) *raft.Log {
	cmd := &wire.Command{Version: 1, Now: timeOfEntry(i).UnixNano()}
	switch i {
	case 1:
		return &raft.Log{Index: i, Term: 2, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(newConfiguration(l.voters))}
	case 2:
		cluster := &wire.Cluster{Id: "mesh", Epoch: 1, Replicas: 1}
		cmd.Op = &wire.Command_Member{Member: &wire.Member{Id: "a", Name: "a", Key: make([]byte, 32), Zone: "z", Weight: 1, Level: 1, Cluster: cluster}}
	default:
		cmd.Op = &wire.Command_Link{Link: &wire.Link{Repo: fmt.Sprint("entry", i), Digest: digest.FromString("").String()}}
	}
	data, err := proto.Marshal(cmd)
	must(t, err)
	return &raft.Log{Index: i, Term: 2, Data: data}
}

// create writes the stores, and a file "seed" with the state after entry 2.
func (l layout) create(t *testing.T) Config {
	cfg := Config{
		Dir: t.TempDir(), ID: "a", IsMember: true, Now: noon, Log: slog.New(slog.DiscardHandler),
		Limits: raftstore.Limits{MaxLogBytes: 1 << 20, SegmentSize: 16 << 10}, Fatal: func(err error) { t.Error(err) },
	}
	must(t, os.Mkdir(cfg.path(logDir), 0o700))
	logs, err := raftstore.OpenLog(cfg.path(logDir), hclog.NewNullLogger(), cfg.Limits, cfg.Fatal)
	must(t, err)
	s, err := state.Open(state.Config{Dir: cfg.path(stateDir), Log: cfg.Log, Fatal: cfg.Fatal})
	must(t, err)
	snaps, err := raftstore.OpenSnapshots(cfg.path(snapshotsDir), s, cfg.Log)
	must(t, errors.Join(err, logs.SetUint64([]byte(raftstore.TermKey), 2)))
	for i := uint64(1); i <= lastEntry; i++ {
		entry := l.newEntry(t, i)
		must(t, logs.StoreLog(entry))
		if i <= l.applied {
			raftstore.FSM{State: s}.Apply(entry)
		}
		if i == 2 {
			must(t, writeStream(snaps, cfg.path("seed")))
		}
		if i == l.snapshot {
			must(t, raftstore.TakeSnapshot(s, snaps, s.Last(), newConfiguration(l.voters), 1))
		}
	}
	if l.snapshot > 0 {
		must(t, logs.DeleteRange(1, l.snapshot))
	}
	must(t, errors.Join(s.Sync(), s.Close(), logs.Close()))
	return cfg
}

// fault changes the stores, or what the node knows beside them.
type fault func(*Config) error

// examineWith examines a copy of the stores of cfg after faults.
func examineWith(t *testing.T, cfg Config, faults ...fault) *Findings {
	t.Helper()
	original := os.DirFS(cfg.Dir)
	cfg.Dir = t.TempDir()
	must(t, os.CopyFS(cfg.Dir, original))
	for _, apply := range faults {
		must(t, apply(&cfg))
	}
	f, err := Examine(cfg)
	must(t, err)
	return f
}

func lose(pattern string) fault {
	return func(cfg *Config) error {
		paths, err := filepath.Glob(cfg.path(pattern))
		for _, path := range paths {
			err = errors.Join(err, os.RemoveAll(path))
		}
		return err
	}
}

// zeroLog clears up to size bytes from the middle of entry i.
func zeroLog(i, size int) fault {
	return func(cfg *Config) error {
		segments, _ := filepath.Glob(cfg.path("raft/*.wal"))
		b, err := os.ReadFile(segments[0])
		at := bytes.Index(b, fmt.Append(nil, "entry", i))
		clear(b[at:min(len(b), at+size)])
		return errors.Join(err, os.WriteFile(segments[0], b, 0o600))
	}
}

func damageEntry(i int) fault { return zeroLog(i, 1) }
func cutLogAt(i int) fault    { return zeroLog(i, 1<<20) }

func configure(change func(*Config)) fault {
	return func(cfg *Config) error {
		change(cfg)
		return nil
	}
}

var (
	damageState    = lose("state/CURRENT*")
	damageSnapshot = lose("snapshots/*/db")
	loseMark       = lose("raft.mark")
	withSeed       = configure(func(cfg *Config) { cfg.SeedFile = cfg.path("seed") })
	withPeers      = configure(func(cfg *Config) { cfg.HasPeers = true })
	withReplicas   = configure(func(cfg *Config) { cfg.SoleVoterTerm = 1 })
	asNewNode      = configure(func(cfg *Config) { cfg.IsMember = false })
	whileResyncing = configure(func(cfg *Config) { cfg.IsResyncing = true })
	withDistrust   = configure(func(cfg *Config) { cfg.Distrust = errors.New("outvoted") })
)

// addUnreadableFile uses a link to itself, which not even root can read.
func addUnreadableFile(cfg *Config) error { return os.Symlink("loop", cfg.path("raft/loop")) }

// failReadsSinceLong records a read failure of a start an hour ago.
func failReadsSinceLong(cfg *Config) error {
	return os.WriteFile(cfg.path(unreadableFile), []byte(noon.Add(-time.Hour).Format(time.RFC3339)), 0o600)
}

func makeUnreadable(name string) fault {
	return func(cfg *Config) error {
		return errors.Join(lose(name+"*")(cfg), os.Symlink(filepath.Base(name), cfg.path(name)))
	}
}
