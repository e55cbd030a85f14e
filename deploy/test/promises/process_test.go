//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
	"github.com/flotilla-registry/flotilla/node"
)

// nodeEnv marks a copy of the test binary that runs a node. Nodes are processes, so that a step can kill
// them, freeze them and advance their clocks.
const nodeEnv = "PROMISE_NODE"

// zoneRate is the speed of the links between zones, in bytes per second.
const zoneRate = 128 << 10

func TestMain(m *testing.M) {
	if os.Getenv(nodeEnv) == "" {
		os.Exit(m.Run())
	}
	if err := serveNode(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// nodeSettings is the part of a node's configuration that differs between nodes.
type nodeSettings struct {
	Name, Zone            string
	Data, SecretFile      string
	Host                  string
	PeerHost              string // where the peer port listens, if a link has its address at Host
	Port                  int    // the public port; the peer and gossip ports follow it
	Weight                int64
	Replicas              int
	ZoneRate              int
	Htpasswd              string
	Apply                 string
	FailureDomain         string
	Capacity              string
	CacheSize             string
	Join                  []string
	EdgeOf, EdgeTokenFile string
}

func (s nodeSettings) publicAddr() string { return fmt.Sprintf("%s:%d", s.Host, s.Port) }
func (s nodeSettings) peerAddr() string {
	return fmt.Sprintf("%s:%d", cmp.Or(s.PeerHost, s.Host), s.Port+1)
}
func (s nodeSettings) gossipAddr() string { return fmt.Sprintf("%s:%d", s.Host, s.Port+2) }

// serveNode runs a node until SIGTERM. The settings arrive on standard input once the clocks are set.
func serveNode() error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	var s nodeSettings
	if err := json.NewDecoder(os.Stdin).Decode(&s); err != nil {
		return err
	}
	return node.Run(ctx, node.Config{
		Name: s.Name, Zone: s.Zone, Data: s.Data, SecretFile: s.SecretFile, Weight: s.Weight, Join: s.Join,
		Listen: s.publicAddr(), PeerListen: s.peerAddr(), GossipListen: s.gossipAddr(), Advertise: s.Host,
		EdgeOf: s.EdgeOf, EdgeTokenFile: s.EdgeTokenFile, Htpasswd: s.Htpasswd, Apply: s.Apply,
		Replicas: s.Replicas, ZoneRate: strconv.Itoa(s.ZoneRate), CacheSize: s.CacheSize, ScrubRate: "1GiB",
		FailureDomain: s.FailureDomain, Capacity: s.Capacity, NewBucketReader: newBucketReader,
		Drain: time.Second, Quick: true,
		Log: slog.New(slog.NewTextHandler(os.Stderr, nil)),
	})
}

// machine is a node with its data directory, its process and its clients.
type machine struct {
	nodeSettings
	admin    *client.Client
	registry registryClient

	process  *exec.Cmd     // nil while the node is stopped
	exited   chan struct{} // closed when process has ended
	isFrozen bool
	mayExit  bool // the node has been told to drain
}

func (m *machine) isUp() bool      { return m.process != nil && !m.isFrozen }
func (m *machine) logFile() string { return m.Data + ".log" }

// start starts the node with clocks that are so far ahead of the real ones.
func (m *machine) start(ahead time.Duration) error {
	log, err := os.OpenFile(m.logFile(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = []string{nodeEnv + "=1", "GOMAXPROCS=1", "GORACE=halt_on_error=1"} // idle threads would double the cost
	cmd.Stderr, cmd.SysProcAttr = log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	settings, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	if err := startWithLaxTimers(cmd); err != nil {
		return err
	}
	exited := make(chan struct{})
	m.process, m.exited = cmd, exited
	go func() { // stop waits for it
		_ = cmd.Wait()
		close(exited)
	}()
	if err := setClocks(ahead, m); err != nil {
		return err
	}
	return json.NewEncoder(settings).Encode(m.nodeSettings)
}

// setClocks puts the nodes' clocks ahead, which also ends the timers that were due in that time. No node runs with
// the new time until all have it. Otherwise a site could learn that time from its centre and then add its own leap,
// and a leader could distrust its clock.
func setClocks(ahead time.Duration, machines ...*machine) error {
	for _, m := range machines {
		if m.process == nil || ahead == 0 {
			continue
		}
		defer m.setFrozen(m.isFrozen) // after the last leap
		if err := rig.LeapAndStop(m.process.Process.Pid, ahead); err != nil {
			return err
		}
	}
	return nil
}

// setFrozen suspends or resumes the node. To the other nodes, that is a link that drops all packets, except
// that bytes in the buffers of its sockets still arrive.
func (m *machine) setFrozen(isFrozen bool) {
	if m.process == nil {
		return
	}
	sig := syscall.SIGCONT
	m.isFrozen = isFrozen
	if isFrozen {
		sig = syscall.SIGSTOP
	}
	_ = m.process.Process.Signal(sig) // checkRunning reports a process that has ended
}

// stop sends the signal, and waits until the process has ended.
func (m *machine) stop(sig syscall.Signal) {
	if m.process == nil {
		return
	}
	process := m.process.Process
	_ = process.Signal(sig)
	m.setFrozen(false)
	defer time.AfterFunc(settleTimeout, func() { _ = process.Kill() }).Stop()
	<-m.exited
	m.process = nil
	m.registry.http.CloseIdleConnections()
}

// dumpGoroutines ends the node, and returns its last log lines and its stacks.
func (m *machine) dumpGoroutines() string {
	before, _ := os.ReadFile(m.logFile())
	m.stop(syscall.SIGQUIT)
	log, _ := os.ReadFile(m.logFile())
	return string(log[min(max(0, len(before)-4000), len(log)):])
}

// checkRunning returns a violation if the node has ended by itself.
func (m *machine) checkRunning() error {
	if m.process == nil || m.mayExit {
		return nil
	}
	select {
	case <-m.exited:
		log, _ := os.ReadFile(m.logFile())
		return &violation{claim: "running", cause: fmt.Errorf("%s has ended: %s", m.Name, log[max(0, len(log)-4000):])}
	default:
		return nil
	}
}

// findFile returns the path of the node's copy of b, or "".
func (m *machine) findFile(b blob) string {
	paths, _ := filepath.Glob(filepath.Join(m.Data, "blobs", "sha256", "*", "*"+b.Digest.Encoded()[8:]))
	return cmp.Or(paths...)
}
