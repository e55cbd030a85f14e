package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// TestLostLogOfAVoter: a voter that lost its log may have acknowledged what it
// no longer has. It returns by a resync; a version that would not withhold its vote is refused.
func TestLostLogOfAVoter(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		img := newImage(100)
		c.push(0, "app", "v1", img)
		lost := c.others(c.leader(0, 1, 2))[0]
		c.nodes[lost].crash()
		if err := os.RemoveAll(filepath.Join(c.cfgs[lost].Data, "raft")); err != nil {
			t.Fatal(err)
		}
		id := c.nodes[lost].id()
		c.restart(lost)
		c.pull(lost, "app", "v1", img)
		c.awaitVoters(3)
		if c.nodes[lost].id() != id {
			t.Error("it has a new identity")
		}
		err := c.nodes[c.leader(0, 1, 2)].rejectVoterWithoutLog(t.Context(), id)
		if !errors.Is(err, oci.ErrDenied) || !strings.Contains(err.Error(), "has lost its metadata") {
			t.Fatalf("error %v, want one that says what was lost", err)
		}
	})
}

// With every file of its metadata damaged, a node has no record of the voters, and still returns by itself.
func TestDamageToAllFilesOfTheMetadata(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		name          string
		size, damaged int
	}{{"a voter of three", 3, 2}, {"the non-voter of two", 2, 1}, {"the voter of two", 2, 0}} {
		t.Run(row.name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				c := newCluster(t, row.size)
				img := newImage(100)
				c.push(0, "app", "v1", img)
				c.pull(1, "app", "v1", img)
				c.nodes[row.damaged].Stop()
				err := filepath.WalkDir(filepath.Join(c.cfgs[row.damaged].Data, "raft"), func(name string, e os.DirEntry, err error) error {
					if err != nil || e.IsDir() {
						return err
					}
					return os.WriteFile(name, []byte(strings.Repeat("damaged ", 64)), 0o600)
				})
				if err != nil {
					t.Fatal(err)
				}
				c.nodes[row.damaged] = c.start(c.cfgs[row.damaged])
				c.await("the damaged node is ready", func() error {
					if err := c.reopenIfDue(row.damaged); err != nil {
						t.Fatal(err)
					}
					return c.nodes[row.damaged].Ready()
				})
				c.pull(row.damaged, "app", "v1", img)
				c.push(row.damaged, "app", "v2", newImage(100))
			})
		})
	}
}

// TestLostState: the state is not synced with each write, so a power cut may
// take all of it; the log on the same disk brings it back.
func TestLostState(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		img := newImage(100)
		c.push(0, "app", "v1", img)
		c.nodes[0].crash()
		if err := os.RemoveAll(filepath.Join(c.cfgs[0].Data, "raft", "state")); err != nil {
			t.Fatal(err)
		}
		c.restart(0)
		c.pull(0, "app", "v1", img)
	})
}

// freePort returns an address on host whose port is free now.
func freePort(t *testing.T, host string) string {
	t.Helper()
	ln, err := simnet.Of(t).Listen("tcp", host+":0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	return ln.Addr().String()
}

// expectants starts nodes with these names at once, which expect each other.
func expectants(t *testing.T, names ...string) []*Node {
	t.Helper()
	skipIfShort(t)
	dir := t.TempDir()
	secret := filepath.Join(dir, "secret")
	if _, err := trust.ReadSecrets(secret, true); err != nil {
		t.Fatal(err)
	}
	var seeds []string
	for range names {
		seeds = append(seeds, freePort(t, pickLoopbackHost()))
	}
	nodes := make([]*Node, len(names))
	var starting sync.WaitGroup
	for i, name := range names {
		starting.Go(func() {
			host, _, _ := net.SplitHostPort(seeds[i])
			n, err := Start(t.Context(), Config{
				Name: name, Data: filepath.Join(dir, fmt.Sprint(i)), SecretFile: secret,
				Listen: host + ":0", PeerListen: host + ":0", GossipListen: seeds[i],
				Expect: names, Join: seeds, Weight: 1, Quick: true, Drain: time.Second, Log: testLog(t),
				Network: networkOf(t), adjustTiming: toleratePauses,
			})
			if err != nil {
				t.Error(err)
				return
			}
			nodes[i] = n
		})
	}
	starting.Wait()
	if t.Failed() {
		t.FailNow()
	}
	t.Cleanup(func() {
		for _, n := range nodes {
			n.Stop()
		}
	})
	return nodes
}

// TestExpect starts three nodes at once: they end in one mesh.
func TestExpect(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := &cluster{t: t, nodes: expectants(t, "a", "b", "c")}
		for i, n := range c.nodes {
			c.await(fmt.Sprintf("node %d ready", i), n.Ready)
			if got, want := n.clusterID(), c.nodes[0].clusterID(); got != want {
				t.Errorf("%s belongs to mesh %s, %s to %s", n.cfg.Name, got, c.nodes[0].cfg.Name, want)
			}
		}
		c.awaitVoters(3)
	})
}

// TestExpectOneFounder: two nodes of the lowest name cannot both found, since
// each of the others promises one of them alone.
func TestExpectOneFounder(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		nodes := expectants(t, "a", "b", "a")
		c := &cluster{t: t, nodes: nodes}
		c.await("one of them to say what is wrong, or a mesh", func() error {
			for _, n := range nodes {
				if why := n.joinErr.Load(); n.clusterID() != "" || (why != nil && strings.Contains((*why).Error(), "two nodes are called a")) {
					return nil
				}
			}
			return errors.New("nothing yet")
		})
		if a, b := nodes[0].clusterID(), nodes[2].clusterID(); a != "" && b != "" && a != b {
			t.Errorf("two meshes, %s and %s", a, b)
		}
		given := 0
		for _, who := range []string{nodes[0].id(), nodes[2].id()} {
			if ok, err := nodes[1].dataDir.PromiseFounder(who); err != nil {
				t.Fatal(err)
			} else if ok {
				given++
			}
		}
		if given > 1 {
			t.Error("one node promises two others to let them found")
		}
	})
}

// TestPromiseIsDurable: a promise that could not be written is not given, however
// often it is asked for.
func TestPromiseIsDurable(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	f, err := datadir.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { f.Close() }()
	f.Root = filepath.Join(dir, "gone")
	for range 2 {
		if given, err := f.PromiseFounder("a"); err == nil {
			t.Fatalf("given %v, with nothing on the disk", given)
		}
	}
	f.Root = dir
	if given, err := f.PromiseFounder("b"); !given || err != nil {
		t.Errorf("given %v, %v, after a promise that was none", given, err)
	}
	f.Close()
	if f, err = datadir.Open(dir); err != nil {
		t.Fatal(err)
	}
	if got := f.CurrentState().Promised; got != "b" {
		t.Errorf("the folder remembers a promise to %q", got)
	}
}

// TestJoinWhileFounding: a node that names its new mesh already lets nobody in
// before the mesh has its first entry.
func TestJoinWhileFounding(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := &cluster{t: t, dir: t.TempDir(), host: pickLoopbackHost()}
		cfg := c.config(0)
		cfg.Expect, cfg.GossipListen = []string{cfg.Name, "later"}, freePort(t, c.host)
		cfg.Join = []string{cfg.GossipListen} // it meets itself alone
		cfg.SecretFile = filepath.Join(c.dir, "secret")
		if _, err := trust.ReadSecrets(cfg.SecretFile, true); err != nil {
			t.Fatal(err)
		}
		n := c.start(cfg)
		defer n.Stop()
		if err := n.trust.Enter(metadata.Cluster{ID: trust.NewID(), Epoch: 1}); err != nil {
			t.Fatal(err)
		}
		_, err := n.admitMember(httptest.NewRequest(http.MethodPost, joinPath, nil))
		if !errors.Is(err, oci.ErrUnavailable) || !strings.Contains(err.Error(), "not part of a mesh yet") {
			t.Errorf("error %v, want one that has the other try again", err)
		}
	})
}

func TestFounderIsReadyOnlyAsMember(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newCluster(t, 1).nodes[0]
		if !n.dataDir.CurrentState().IsMember() {
			t.Error("the node is ready, but a restart would create its mesh again")
		}
		if err := n.dataDir.SaveMembership(n.catalog.Cluster(), true); err != nil {
			t.Fatal(err)
		}
		if err := n.Ready(); !errors.Is(err, oci.ErrUnavailable) {
			t.Errorf("readiness before the membership is saved: %v", err)
		}
	})
}

// TestEnterOutlastsItsAttempt: that the news of a mesh takes until the attempt to
// join it is over does not undo the joining.
func TestEnterOutlastsItsAttempt(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		late, cancel := context.WithDeadline(t.Context(), time.Now())
		defer cancel()
		if err := c.nodes[1].recordMeshMembership(late, c.nodes[1].catalog.Cluster(), false); err != nil {
			t.Errorf("error %v", err)
		}
	})
}

// TestDiskFull gives one node a small disk. Pushes are refused before the part
// that the metadata needs is touched, pulls go on, and space that comes back
// is used.
func TestDiskFull(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		small := filepath.Join(t.TempDir(), "small")
		if err := os.Mkdir(small, 0o700); err != nil {
			t.Fatal(err)
		}
		mount(t, small, 96<<20)
		c := newCluster(t, 1, func(cfg *Config) { cfg.Data = filepath.Join(small, "data") })
		kept := newImage(1 << 20)
		c.push(0, "app", "kept", kept)
		for i, size := 0, 4<<20; c.nodes[0].disk.Full() == nil; i++ {
			if err := c.tryPush(0, "app", fmt.Sprint("fill", i), newImage(size)); err != nil && !strings.Contains(err.Error(), "507") {
				t.Fatalf("error %v, want 507", err)
			} else if err != nil {
				size = max(size/2, 1<<10) // does not fit any more
			}
		}
		c.do(0, http.StatusInsufficientStorage, http.MethodPut, "/v2/app/manifests/none", kept.manifest, "Content-Type", "application/vnd.oci.image.manifest.v1+json")
		if _, err := c.nodes[0].archiver.Restore(t.Context(), http.NoBody); err == nil || !strings.Contains(err.Error(), "disk is full") {
			t.Errorf("a restore: %v", err)
		}
		c.do(0, http.StatusServiceUnavailable, http.MethodGet, "/readyz?write", nil)
		c.do(0, http.StatusOK, http.MethodGet, "/readyz", nil)
		free, total, err := c.nodes[0].disk.Free()
		if err != nil {
			t.Fatal(err)
		}
		if free < total/5 {
			t.Errorf("%d of %d bytes free: the reserve was used up", free, total)
		}
		c.pull(0, "app", "kept", kept)
	})
}

// TestStopWithFailingDisk: a stop that a disk holds up ends all the same once the
// node knows that it cannot go on.
func TestStopWithFailingDisk(t *testing.T) {
	t.Parallel()
	errDisk := errors.New("no answer from the disk")
	for _, row := range []struct {
		name string
		hang time.Duration
		want error
	}{
		{"hangs without end", 24 * time.Hour, errDisk},
		{"comes back", failureShutdownTimeout / 2, nil},
	} {
		t.Run(row.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				over := make(chan struct{})
				time.AfterFunc(row.hang, func() { close(over) })
				n := &Node{log: slog.New(slog.DiscardHandler), fatal: make(chan error, 1)}
				n.stopOnce = func() {
					n.fail(errDisk)
					<-over
				}
				ctx, stop := context.WithCancel(t.Context())
				stop()
				began := time.Now()
				if err := n.Wait(ctx); !errors.Is(err, row.want) {
					t.Errorf("Wait: %v, want %v", err, row.want)
				}
				if took := time.Since(began); took > failureShutdownTimeout {
					t.Errorf("the process ends after %v", took)
				}
				n.stopOnce() // the rest of the bubble
			})
		})
	}
}
