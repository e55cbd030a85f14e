package node

// This file handles displacement. A member whose disk is not mounted after a reboot starts on an
// empty data directory. Without its mesh ID and secret, it creates a new mesh that is open to every
// client. The other members probe the address of the missing member and send a displacement notice
// to the node that answers there, which then refuses clients.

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
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/port"
	"github.com/flotilla-registry/flotilla/node/trust"
)

const (
	probeTimeout  = 2 * time.Second // limit for one probe
	maxNoticeSize = 4 << 10

	// maxDisplacedAge is the age of a data directory beyond which a matching machine fingerprint is
	// ignored. An older mesh is assumed to be in use, whatever ran here before.
	maxDisplacedAge = 24 * time.Hour
)

// displacementNotice is sent to a node of another mesh that answers at the address of a missing
// member. It is unauthenticated: any machine that reaches the peer port can send one.
type displacementNotice struct {
	Mesh    string `json:"mesh"`
	Name    string `json:"name"`              // name of the missing member
	Machine string `json:"machine,omitempty"` // machineFingerprint that the missing member announced in gossip
}

// machineFingerprint derives from the machine ID and the node name a value that no other machine can compute.
// A displacement notice with this value therefore comes from a mesh of which this node was a member. It
// returns "" on machines without an ID, such as most containers.
func machineFingerprint(name string) string {
	for _, file := range []string{"/etc/machine-id", "/var/lib/dbus/machine-id", "/etc/hostid"} {
		id, err := os.ReadFile(file)
		if text := strings.TrimSpace(string(id)); err == nil && len(text) >= 32 {
			mac := hmac.New(sha256.New, []byte(text)) // the machine ID itself is confidential; see machine-id(5)
			mac.Write([]byte("flotilla/1 machine " + name))
			return base64.RawURLEncoding.EncodeToString(mac.Sum(nil)[:12])
		}
	}
	return ""
}

// probeMissingMembers periodically probes the addresses of unreachable members until ctx ends.
func (n *Node) probeMissingMembers(ctx context.Context) {
	var remoteProbes backoff.Schedule
	for round := 0; ; round++ {
		peer.Broadcast(ctx, n.membersToProbe(round, &remoteProbes), nil, 0, func(ctx context.Context, m metadata.Member) error {
			n.recordAddressTakeover(m, n.probeMemberAddress(ctx, m))
			return nil
		})
		select {
		case <-ctx.Done():
			return
		case <-time.After(n.cfg.timing().memberProbeInterval):
		}
	}
}

// markForProbe includes a member in the next round of probes, even if gossip reports it as up.
func (n *Node) markForProbe(id string) { n.probeDue.Store(id, true) }

// membersToProbe returns the missing members of this zone, and the members whose address a node of another
// mesh has taken over. Probing another zone crosses a link, so it adds at most one missing member of the
// other zones, in rotation, as remoteProbes allows. Members marked by markForProbe count as missing, and
// their marks are cleared.
func (n *Node) membersToProbe(round int, remoteProbes *backoff.Schedule) (targets []metadata.Member) {
	alive := n.members.Alive()
	members := n.catalog.Members()
	var remote []string
	for _, m := range members {
		_, doubted := n.probeDue.LoadAndDelete(m.ID)
		_, replaced := n.takeovers.Load(m.ID)
		switch {
		case m.ID == n.id() || (slices.Contains(alive, m.ID) && !doubted && !replaced):
		case m.Zone == n.cfg.Zone || replaced:
			targets = append(targets, m)
		default:
			remote = append(remote, m.ID)
		}
	}
	first := round % max(len(remote), 1)
	due := remoteProbes.Due(slices.Concat(remote[first:], remote[:first]), 1, time.Now())
	return append(targets, slices.DeleteFunc(members, func(m metadata.Member) bool { return !slices.Contains(due, m.ID) })...)
}

// probeMemberAddress connects to m's address. If a node of another mesh answers, it sends a
// displacement notice and returns that node's name; otherwise it returns "". Unless m itself answers
// or the handshake times out, the address is probed again next round: a node may be starting there,
// and gossip needs seconds to report m as down.
func (n *Node) probeMemberAddress(ctx context.Context, m metadata.Member) (name string) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	tcp, err := n.peerNetwork.Dial(ctx, network.Peer, m.Address)
	if err != nil {
		n.markForProbe(m.ID)
		return ""
	}
	defer tcp.Close()
	conn, who, err := n.handshakeForProbe(ctx, tcp)
	if who.ID == m.ID || ctx.Err() != nil { // after a timeout, more handshakes would only load a congested link
		return ""
	}
	n.markForProbe(m.ID)
	if err != nil || conn.ConnectionState().NegotiatedProtocol != trust.ProtoCall || who.Cluster == "" || who.Cluster == n.clusterID() {
		return ""
	}
	deadline, _ := ctx.Deadline()
	_ = conn.SetDeadline(deadline)
	var answer helloResponse
	err = json.NewEncoder(conn).Encode(displacementNotice{Mesh: n.clusterID(), Name: m.Name, Machine: n.members.Machine(m.ID)})
	if err == nil {
		err = json.NewDecoder(io.LimitReader(conn, maxNoticeSize)).Decode(&answer)
	}
	if err != nil || !namePattern.MatchString(answer.Name) {
		return ""
	}
	return answer.Name
}

// handshakeForProbe runs a client TLS handshake, and returns the identity that the peer claims,
// unverified. claimedID may be set even if err is not nil, because older peers present their
// certificate and then reject the connection.
func (n *Node) handshakeForProbe(ctx context.Context, tcp net.Conn) (conn *tls.Conn, claimedID trust.Identity, err error) {
	conn, err = n.trust.Handshake(ctx, tls.Client, tcp, []string{trust.ProtoCall, trust.ProtoHTTP}, func(trust.Identity, string) error { return nil })
	if shown := conn.ConnectionState().PeerCertificates; len(shown) > 0 {
		if claimed, err := trust.ReadIdentity(shown[0]); err == nil {
			claimedID = claimed
		}
	}
	return conn, claimedID, err
}

// isMemberAtItsAddress reports whether m itself answers at its address, whichever secret it uses.
func (n *Node) isMemberAtItsAddress(ctx context.Context, m metadata.Member) bool {
	dialCtx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	tcp, err := n.peerNetwork.Dial(dialCtx, network.Peer, m.Address)
	if err != nil {
		return false
	}
	defer tcp.Close()
	_, who, _ := n.handshakeForProbe(ctx, tcp)
	return who.ID == m.ID
}

// recordAddressTakeover stores a status warning that the node foreignName, of another mesh, answers
// at m's address. An empty foreignName clears the warning.
func (n *Node) recordAddressTakeover(m metadata.Member, foreignName string) {
	if foreignName == "" {
		n.takeovers.Delete(m.ID)
		return
	}
	line := fmt.Sprintf("%s was started with an empty data folder, and is not in this mesh: if its disk is not mounted, mount it and restart %[1]s; if the disk is lost, run flotilla remove %[1]s, empty the folder and start %[1]s with --join and this mesh's secret", m.Name)
	if foreignName != m.Name {
		line = fmt.Sprintf("%s of another mesh answers at %s, the address of %s: start %[3]s with --advertise, or, if it is gone, run flotilla remove %[3]s", foreignName, m.Address, m.Name)
	}
	if old, _ := n.takeovers.Swap(m.ID, line); old != line {
		n.log.Warn("a member's address belongs to another mesh", "member", m.Name, "address", m.Address, "reason", line)
	}
}

// addressTakeoverWarnings returns the warnings stored by recordAddressTakeover, sorted.
func (n *Node) addressTakeoverWarnings() (lines []string) {
	for _, m := range n.catalog.Members() { // skips the warnings of members that were removed since
		if line, ok := n.takeovers.Load(m.ID); ok {
			lines = append(lines, line.(string))
		}
	}
	slices.Sort(lines)
	return lines
}

// receiveDisplacementNotice reads a notice from conn, replies with this node's name, and queues the
// notice.
func (n *Node) receiveDisplacementNotice(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	deadline, _ := ctx.Deadline()
	_ = conn.SetDeadline(deadline)
	var notice displacementNotice
	if json.NewDecoder(io.LimitReader(conn, maxNoticeSize)).Decode(&notice) != nil || !trust.ValidID(notice.Mesh) || !namePattern.MatchString(notice.Name) {
		return
	}
	_ = json.NewEncoder(conn).Encode(helloResponse{Name: n.cfg.Name})
	select {
	case n.notices <- notice:
	default: // safe to drop: the sender repeats it every second
	}
}

// processDisplacementNotices handles queued notices until ctx ends. It fails a displaced node once
// another directory is mounted over its data directory.
func (n *Node) processDisplacementNotices(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case notice := <-n.notices:
			if notice.Name != n.cfg.Name || n.cfg.Found || notice.Mesh == n.clusterID() {
				continue
			}
			if n.displacedErr.Load() == nil {
				n.refuseClientsIfDisplaced(ctx, notice)
			} else if n.dataDir.IsShadowed() {
				n.fail(fmt.Errorf("another folder is mounted at %s now: restart this node", n.cfg.Data))
			}
		}
	}
}

// refuseClientsIfDisplaced marks this node as displaced if it is the only member of a new mesh. Any
// machine can send a notice, so one without this machine's fingerprint is trusted only while the
// mesh has no repository.
func (n *Node) refuseClientsIfDisplaced(ctx context.Context, notice displacementNotice) {
	if n.dataDir.CurrentState().Founding || len(n.catalog.Members()) != 1 {
		return
	}
	age, err := n.dataDir.IdentityAge()
	isProven := notice.Machine != "" && notice.Machine == machineFingerprint(n.cfg.Name) && err == nil && age < maxDisplacedAge
	if !isProven && !n.hasNoRepositories(ctx) {
		return // checked first, so that a forged notice never causes a client to be refused
	}
	n.markDisplaced()
	if !isProven && !n.hasNoRepositories(ctx) { // a client created a repository meanwhile
		n.displacedErr.Store(nil)
		return
	}
	if err := n.dataDir.SaveDisplacedMeshID(notice.Mesh); err != nil {
		n.log.Warn("after a restart, this node will serve clients for a moment", "error", err)
	}
	n.log.Error("this node serves no clients: it created a new mesh, but was a member of another", "mesh", notice.Mesh, "data", n.cfg.Data, "reason", *n.displacedErr.Load())
}

// hasNoRepositories reports whether the mesh is empty. It returns false on errors.
func (n *Node) hasNoRepositories(ctx context.Context) bool {
	names, err := n.catalog.Repositories(ctx, metadata.Page{N: 1}, nil)
	return err == nil && len(names.Items) == 0
}

// markDisplaced makes this node refuse registry requests.
func (n *Node) markDisplaced() {
	err := error(oci.ErrUnavailable.Because("%s is a member of another mesh, but its data folder was empty: if its disk is not mounted, mount it and restart the node; if the disk is lost, see \"An empty data folder\" in docs/guides/operate/operating.md; to keep the new mesh, start the node with --found", n.cfg.Name))
	n.displacedErr.Store(&err)
}

// restoreDisplacedState reapplies a displacement that was saved before a restart, or clears it if
// --found is set.
func (n *Node) restoreDisplacedState() error {
	switch state := n.dataDir.CurrentState(); {
	case state.OutdatedBy != "":
		n.markOutdated(state.OutdatedBy)
		return nil
	case state.Displaced == "":
		return nil
	case n.cfg.Found:
		return n.dataDir.SaveDisplacedMeshID("")
	}
	n.markDisplaced()
	n.log.Error("this node serves no clients", "reason", *n.displacedErr.Load())
	return nil
}

// rejectWhileDisplaced wraps h to answer registry requests (/v2) with 503 while this node is
// displaced. Other routes, such as health and status, are always served.
func (n *Node) rejectWhileDisplaced(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		why := n.displacedErr.Load()
		if why == nil || (r.URL.Path != "/v2" && !strings.HasPrefix(r.URL.Path, "/v2/")) {
			h.ServeHTTP(w, r)
			return
		}
		port.WriteUnavailable(w, *why)
	})
}
