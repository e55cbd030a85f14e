package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// founderWithoutDisk is a mesh of three whose founder is stopped, with the
// configuration that starts it at its old address on an empty data folder.
func founderWithoutDisk(t *testing.T) (c *cluster, empty Config) {
	t.Helper()
	c = newCluster(t, 3)
	c.cfgs[0].PeerListen = c.nodes[0].peerPort.Addr().String()
	for i := range c.cfgs { // the data folder of the founder may be missing
		secret := filepath.Join(c.dir, "secret")
		if i == 0 {
			b, err := os.ReadFile(filepath.Join(c.cfgs[0].Data, "mesh.secret"))
			if err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(secret, b, 0o600); err != nil {
				t.Fatal(err)
			}
			continue
		}
		c.cfgs[i].SecretFile = secret
	}
	c.nodes[0].Stop()
	empty = c.cfgs[0]
	empty.Data = filepath.Join(c.dir, "empty")
	return c, empty
}

// refusesClients waits until node i serves no clients, and says why.
func (c *cluster) refusesClients(i int) {
	c.t.Helper()
	body := fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"manifests":[]}`, v1.MediaTypeImageIndex)
	c.await("the founder without its disk to refuse clients", func() error {
		for _, method := range []string{http.MethodPut, http.MethodGet} {
			a, err := c.try(i, method, "/v2/other/manifests/v1", body, "Content-Type", v1.MediaTypeImageIndex)
			if err != nil || a.status != http.StatusServiceUnavailable || !strings.Contains(string(a.body), "--found") {
				return fmt.Errorf("%s: %d %s: %w", method, a.status, a.body, err)
			}
		}
		return nil
	})
	if c.nodes[i].Ready() == nil || c.nodes[i].Writable(c.t.Context()) == nil || c.nodes[i].Status(c.t.Context()).Health == "ok" {
		c.t.Error("it says that it is ready")
	}
}

// awaitEmptyFolderNote waits until the other members show the note about n0, or do not.
func (c *cluster) awaitEmptyFolderNote(shown bool) {
	c.t.Helper()
	for _, n := range c.nodes[1:] {
		c.await(fmt.Sprintf("the note about n0 to be shown: %v", shown), func() error {
			notes := strings.Join(n.Status(c.t.Context()).Notes, "\n")
			if strings.Contains(notes, "n0 was started with an empty data folder") != shown {
				return fmt.Errorf("notes: %s", notes)
			}
			return nil
		})
	}
}

// TestFounderWithoutDisk: a founder that is started on an empty data folder, as
// when its disk is not mounted, serves no second mesh while its own one runs.
func TestFounderWithoutDisk(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, empty := founderWithoutDisk(t)
		img := newImage(1000)
		c.push(1, "app", "v1", img)
		c.nodes[0] = c.start(empty)
		c.refusesClients(0)
		c.awaitEmptyFolderNote(true)

		// It does not serve for a moment at its next start either.
		c.nodes[0].Stop()
		c.nodes[0] = c.start(empty)
		if c.nodes[0].Ready() == nil {
			t.Error("it forgot while it was down")
		}
		c.nodes[0].Stop()

		c.restart(0)
		c.pull(0, "app", "v1", img)
		c.awaitEmptyFolderNote(false)
	})
}

// TestFounderWithoutDiskComesFirst: after a power cut it may have taken pushes
// before the others are back. That it was a member is proved by its machine.
func TestFounderWithoutDiskComesFirst(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		if machineFingerprint("n0") == "" {
			t.Skip("this machine has no /etc/machine-id")
		}
		c, empty := founderWithoutDisk(t)
		c.nodes[1].Stop()
		c.nodes[2].Stop()
		c.nodes[0] = c.start(empty)
		c.await("the second mesh", c.nodes[0].Ready)
		c.push(0, "other", "v1", newImage(1000))
		c.nodes[1] = c.start(c.cfgs[1])
		c.refusesClients(0)

		// Its operator may want it so.
		c.nodes[0].Stop()
		empty.Found = true
		c.nodes[0] = c.start(empty)
		c.await("the second mesh", c.nodes[0].Ready)
		c.sendNotice(0, displacementNotice{Mesh: trust.NewID(), Name: "n0", Machine: machineFingerprint("n0")})
		c.push(0, "other", "v2", newImage(1000))
	})
}

// TestMembersOutliveTheirSeed: after a power cut the members find a node of another mesh
// at their --join address. They go on without it.
func TestMembersOutliveTheirSeed(t *testing.T) {
	t.Parallel()
	for _, secret := range []string{"its own", "the same"} {
		t.Run(secret+" secret", func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				c, empty := founderWithoutDisk(t)
				c.nodes[1].Stop()
				c.nodes[2].Stop()
				if secret == "the same" {
					empty.SecretFile = c.cfgs[1].SecretFile
				}
				c.nodes[0] = c.start(empty)
				c.await("the second mesh", c.nodes[0].Ready)
				c.cfgs[1].Join = []string{c.nodes[0].GossipAddr()}
				c.nodes[1] = c.start(c.cfgs[1])
				c.refusesClients(0)
				c.cfgs[2].Join = []string{c.nodes[1].GossipAddr()} // its port is a new one
				c.nodes[2] = c.start(c.cfgs[2])
				c.await("the mesh", func() error { return c.nodes[1].Writable(t.Context()) })
				select {
				case err := <-c.nodes[1].fatal:
					t.Errorf("the member ends: %v", err)
				default:
				}
			})
		})
	}
}

// TestMemberWithWrongSecret: it ends, and does not serve old tags under old rules.
func TestMemberWithWrongSecret(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		c.nodes[1].Stop()
		c.cfgs[1].SecretFile = filepath.Join(newCluster(t, 1).cfgs[0].Data, "mesh.secret")
		c.mustEnd(c.cfgs[1], "compare the secret files")
	})
}

// TestSurvivorOutlivesItsSeed: the only member after a recovery has the only metadata.
func TestSurvivorOutlivesItsSeed(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, empty := founderWithoutDisk(t)
		c.nodes[1].Stop()
		c.nodes[2].Stop()
		if _, err := Recover(Recovery{Data: c.cfgs[2].Data, Voters: []string{"n2"}, Yes: true}); err != nil {
			t.Fatal(err)
		}
		c.nodes[0] = c.start(empty)
		c.cfgs[2].Join = []string{c.nodes[0].GossipAddr()}
		c.nodes[2] = c.start(c.cfgs[2])
		if err := c.nodes[2].contactSeeds(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// sendNotice calls node i as a stranger without a secret, until it has heard.
func (c *cluster) sendNotice(i int, notice displacementNotice) {
	c.t.Helper()
	key := make([]byte, 32)
	stranger, err := trust.New([][]byte{key}, trust.NewID(), c.nodes[i].dataDir.Key)
	if err != nil {
		c.t.Fatal(err)
	}
	for range 3 { // what waits is taken before the next
		conf := stranger.Config([]string{trust.ProtoCall}, func(trust.Identity, string) error { return nil })
		conn, err := dialTLS(c.t, c.nodes[i].peerPort.Addr().String(), conf)
		if err != nil {
			c.t.Fatal(err)
		}
		if err := json.NewEncoder(conn).Encode(notice); err != nil {
			c.t.Fatal(err)
		}
		var answer helloResponse
		if err := json.NewDecoder(conn).Decode(&answer); err != nil || answer.Name != c.cfgs[i].Name {
			c.t.Errorf("a call is answered with %+v, %v", answer, err)
		}
		_ = conn.Close()
		c.await("the call to be judged", func() error {
			if len(c.nodes[i].notices) > 0 {
				return errors.New("it waits")
			}
			return nil
		})
	}
}

// TestStrangerStopsNoMesh: a call proves nothing, and counts only while there is
// nothing to lose.
func TestStrangerStopsNoMesh(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.sendNotice(0, displacementNotice{Mesh: trust.NewID(), Name: "n7"})
		img := newImage(1000)
		c.push(0, "app", "v1", img)
		calls, over := context.WithCancel(t.Context())
		var watching sync.WaitGroup
		watching.Go(func() {
			for calls.Err() == nil {
				if why := c.nodes[0].displacedErr.Load(); why != nil {
					t.Errorf("clients were refused for a moment: %v", *why)
					return
				}
				time.Sleep(20 * time.Microsecond)
			}
		})
		c.sendNotice(0, displacementNotice{Mesh: trust.NewID(), Name: "n0"})
		c.sendNotice(0, displacementNotice{Mesh: trust.NewID(), Name: "n0", Machine: "guessed"})
		over()
		watching.Wait()
		c.pull(0, "app", "v1", img)
		if known := c.nodes[0].dataDir.CurrentState(); known.Displaced != "" {
			t.Errorf("the folder says that it was displaced: %+v", known)
		}
	})
}

// TestNameInUse: a newcomer with the name of a running member is not advised to remove it.
func TestNameInUse(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		again := c.config(1)
		again.Name = c.cfgs[0].Name
		c.mustEnd(again, "another member is called n0, and is running at "+c.nodes[0].peerAddr+" in zone default: choose another --name")
	})
}

// TestCallsGoOn: gossip needs seconds to see that a member is gone. Until then only an
// answer of the member itself ends the calls.
func TestCallsGoOn(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newCluster(t, 1).nodes[0]
		listen := func() net.Listener {
			ln, err := simnet.Of(t).Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			return ln
		}
		id := trust.NewID()
		starting, err := trust.New([][]byte{make([]byte, 32)}, id, n.dataDir.Key)
		if err != nil {
			t.Fatal(err)
		}
		port := trust.NewPort(listen(), starting, func(_ context.Context, conn net.Conn) { _ = conn.Close() }, n.log)
		defer port.Close()

		dying := listen()
		var accepting sync.WaitGroup
		defer accepting.Wait()
		defer dying.Close()
		accepting.Go(func() {
			if conn, err := dying.Accept(); err == nil {
				_ = conn.Close()
			}
		})

		for _, tc := range []struct {
			answers, member string
			at              net.Addr
			again           bool
		}{
			{"a node that has not created its mesh yet", trust.NewID(), port.Addr(), true},
			{"a process that ends during the handshake", trust.NewID(), dying.Addr(), true},
			{"the member", id, port.Addr(), false},
		} {
			n.probeMemberAddress(t.Context(), metadata.Member{ID: tc.member, Name: "n1", Address: tc.at.String()})
			if _, again := n.probeDue.Load(tc.member); again != tc.again {
				t.Errorf("%s answers; called again: %v", tc.answers, again)
			}
		}
	})
}

// TestLostDiskIsRemoved: the note about an empty data folder ends once the operator
// has followed it.
func TestLostDiskIsRemoved(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, empty := founderWithoutDisk(t)
		c.nodes[0] = c.start(empty)
		c.awaitEmptyFolderNote(true)
		c.await("n0 to be removed", func() error { return c.nodes[1].Remove(t.Context(), "n0") })
		c.awaitEmptyFolderNote(false)
	})
}
