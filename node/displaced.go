package node

// A member whose disk is not mounted after a reboot starts on an empty data folder.
// It has neither the name of its mesh nor the secret, and creates a new mesh that is
// open to every client. The other members see that it is missing: they call its
// address, and tell the node that answers there which member it has displaced.

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/trust"
)

const (
	callEvery = time.Second
	callTime  = 2 * time.Second // for one call
	maxCall   = 4 << 10

	// displacedWithin is how old a data folder may be for a call that proves
	// which machine this is. An older mesh is in use, whatever was here before.
	displacedWithin = 24 * time.Hour
)

// call is what a member sends to a node of another mesh that answers at the address of
// a missing member. Any machine that reaches the peer port can send it.
type call struct {
	Mesh    string `json:"mesh"`
	Name    string `json:"name"`              // of the missing member
	Machine string `json:"machine,omitempty"` // as that member announced it in gossip: see machineProof
}

// machineProof returns a text that no other machine can derive: a call that repeats
// it comes from a mesh that this node was a member of. It is "" on a machine
// without an identity, such as most containers.
func machineProof(name string) string {
	for _, file := range []string{"/etc/machine-id", "/var/lib/dbus/machine-id", "/etc/hostid"} {
		id, err := os.ReadFile(file)
		if text := strings.TrimSpace(string(id)); err == nil && len(text) >= 32 {
			mac := hmac.New(sha256.New, []byte(text)) // the id itself is confidential: machine-id(5)
			mac.Write([]byte("flotilla/1 machine " + name))
			return base64.RawURLEncoding.EncodeToString(mac.Sum(nil)[:12])
		}
	}
	return ""
}

// callMissing calls members that cannot be reached, until ctx ends.
func (n *Node) callMissing(ctx context.Context) {
	for turn := 0; ; turn++ {
		var calls sync.WaitGroup
		for _, m := range n.missing(turn) {
			calls.Go(func() { n.noteReplaced(m, n.call(ctx, m)) })
		}
		calls.Wait()
		select {
		case <-ctx.Done():
			return
		case <-time.After(min(callEvery, n.pause())):
		}
	}
}

// doubt has the next round call a member, even if gossip still sees it up.
func (n *Node) doubt(id string) { n.doubted.Store(id, true) }

// missing returns the members to call now: all missing ones of this zone, and one of
// the other zones in turn, since each call crosses a link.
func (n *Node) missing(turn int) (near []metadata.Member) {
	alive := n.members.Alive()
	var far []metadata.Member
	for _, m := range n.catalog.Members() {
		_, doubted := n.doubted.LoadAndDelete(m.ID)
		_, replaced := n.replaced.Load(m.ID)
		switch {
		case m.ID == n.id() || slices.Contains(alive, m.ID) && !doubted && !replaced:
		case m.Zone == n.cfg.Zone:
			near = append(near, m)
		default:
			far = append(far, m)
		}
	}
	if len(far) > 0 {
		near = append(near, far[turn%len(far)])
	}
	return near
}

// call tells the node at m's address that it has displaced m, if it is of another
// mesh, and returns that node's name; else "". Unless m itself answers, the next round
// calls again: a node may be starting there, and gossip needs seconds to see m down.
func (n *Node) call(ctx context.Context, m metadata.Member) (name string) {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	tcp, err := new(net.Dialer).DialContext(ctx, "tcp", m.Address)
	if err != nil {
		n.doubt(m.ID)
		return ""
	}
	defer tcp.Close()
	conn, who, err := n.greetCalled(ctx, tcp)
	if who.ID == m.ID || ctx.Err() != nil { // more handshakes would only add to a congested link
		return ""
	}
	n.doubt(m.ID)
	if err != nil || conn.ConnectionState().NegotiatedProtocol != trust.ProtoCall || who.Cluster == "" || who.Cluster == n.clusterID() {
		return ""
	}
	deadline, _ := ctx.Deadline()
	_ = conn.SetDeadline(deadline)
	var answer greeting
	err = json.NewEncoder(conn).Encode(call{Mesh: n.clusterID(), Name: m.Name, Machine: n.members.Machine(m.ID)})
	if err == nil {
		err = json.NewDecoder(io.LimitReader(conn, maxCall)).Decode(&answer)
	}
	if err != nil || !nameRule.MatchString(answer.Name) {
		return ""
	}
	return answer.Name
}

// greetCalled does the handshake of a call, and returns who the other end claims to be, also
// beside an error: a node of an earlier version chooses HTTP, and refuses or closes.
func (n *Node) greetCalled(ctx context.Context, tcp net.Conn) (conn *tls.Conn, who trust.Identity, err error) {
	conn = tls.Client(tcp, n.trust.Config([]string{trust.ProtoCall, trust.ProtoHTTP}, func(trust.Identity, string) error { return nil }))
	err = conn.HandshakeContext(ctx)
	if shown := conn.ConnectionState().PeerCertificates; len(shown) > 0 {
		if claimed, err := trust.ReadIdentity(shown[0]); err == nil {
			who = claimed
		}
	}
	return conn, who, err
}

// runsAt reports whether m itself answers at its address, with whatever secret.
func (n *Node) runsAt(ctx context.Context, m metadata.Member) bool {
	tcp, err := (&net.Dialer{Timeout: callTime}).DialContext(ctx, "tcp", m.Address)
	if err != nil {
		return false
	}
	defer tcp.Close()
	_, who, _ := n.greetCalled(ctx, tcp)
	return who.ID == m.ID
}

// noteReplaced records for the status that by, a node of another mesh, has the address
// of m; "" removes the record.
func (n *Node) noteReplaced(m metadata.Member, by string) {
	if by == "" {
		n.replaced.Delete(m.ID)
		return
	}
	line := fmt.Sprintf("%s was started with an empty data folder, and is not in this mesh: if its disk is not mounted, mount it and restart %[1]s; if the disk is lost, run flotilla remove %[1]s, empty the folder and start %[1]s with --join and this mesh's secret", m.Name)
	if by != m.Name {
		line = fmt.Sprintf("%s of another mesh answers at %s, the address of %s: start %[3]s with --advertise, or, if it is gone, run flotilla remove %[3]s", by, m.Address, m.Name)
	}
	if old, _ := n.replaced.Swap(m.ID, line); old != line {
		n.log.Warn("a member's address belongs to another mesh", "member", m.Name, "address", m.Address, "reason", line)
	}
}

// replacedMembers is the note of the status about such members.
func (n *Node) replacedMembers() (lines []string) {
	for _, m := range n.catalog.Members() { // not those that were removed since
		if line, ok := n.replaced.Load(m.ID); ok {
			lines = append(lines, line.(string))
		}
	}
	slices.Sort(lines)
	return lines
}

// hear takes a call, and answers with the name of this node.
func (n *Node) hear(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	deadline, _ := ctx.Deadline()
	_ = conn.SetDeadline(deadline)
	var c call
	if json.NewDecoder(io.LimitReader(conn, maxCall)).Decode(&c) != nil || !trust.ValidID(c.Mesh) || !nameRule.MatchString(c.Name) {
		return
	}
	_ = json.NewEncoder(conn).Encode(greeting{Name: n.cfg.Name})
	select {
	case n.calls <- c:
	default: // the caller repeats it every second
	}
}

// heed acts on received calls until ctx ends.
func (n *Node) heed(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case c := <-n.calls:
			if c.Name != n.cfg.Name || n.cfg.Found || c.Mesh == n.clusterID() {
				continue
			}
			if n.displaced.Load() == nil {
				n.judge(ctx, c)
			} else if n.folder.covered() {
				n.fail(fmt.Errorf("another folder is mounted at %s now: restart this node", n.cfg.Data))
			}
		}
	}
}

// judge stops serving where this node displaced a member of another mesh, and its own
// mesh is new. Any machine can call: without the proof of this machine, a call counts
// only while the new mesh holds no repository.
func (n *Node) judge(ctx context.Context, c call) {
	if n.folder.known().Founding || len(n.catalog.Members()) != 1 {
		return
	}
	age, err := n.folder.age()
	proved := c.Machine != "" && c.Machine == machineProof(n.cfg.Name) && err == nil && age < displacedWithin
	if !proved && !n.unused(ctx) {
		return // before any client is refused
	}
	n.displace()
	if !proved && !n.unused(ctx) { // a client created a repository meanwhile
		n.displaced.Store(nil)
		return
	}
	if err := n.folder.displace(c.Mesh); err != nil {
		n.log.Warn("after a restart, this node will serve clients for a moment", "error", err)
	}
	n.log.Error("this node serves no clients: it created a new mesh, but was a member of another", "mesh", c.Mesh, "data", n.cfg.Data, "reason", *n.displaced.Load())
}

// unused reports whether the mesh is known to hold no repository.
func (n *Node) unused(ctx context.Context) bool {
	names, err := n.catalog.Repositories(ctx, metadata.Page{N: 1}, nil)
	return err == nil && len(names.Items) == 0
}

// displace makes this node refuse its clients.
func (n *Node) displace() {
	err := error(oci.ErrUnavailable.Because("%s is a member of another mesh, but its data folder was empty: if its disk is not mounted, mount it and restart the node; if the disk is lost, see \"An empty data folder\" in docs/operating.md; to keep the new mesh, start the node with --found", n.cfg.Name))
	n.displaced.Store(&err)
}

// recallDisplaced restores what judge decided before a restart.
func (n *Node) recallDisplaced() error {
	switch known := n.folder.known(); {
	case known.Displaced == "":
		return nil
	case n.cfg.Found:
		return n.folder.displace("")
	}
	n.displace()
	n.log.Error("this node serves no clients", "reason", *n.displaced.Load())
	return nil
}

// inPlace serves clients unless this node displaced a member of another mesh. Health
// and status are served in any case.
func (n *Node) inPlace(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		why := n.displaced.Load()
		if why == nil || r.URL.Path != "/v2" && !strings.HasPrefix(r.URL.Path, "/v2/") {
			h.ServeHTTP(w, r)
			return
		}
		w.Header().Set("Retry-After", "5")
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusServiceUnavailable)
		_ = json.NewEncoder(w).Encode(map[string][]map[string]string{"errors": {{"code": oci.ErrUnavailable.Code, "message": (*why).Error()}}})
	})
}
