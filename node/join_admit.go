package node

import (
	"cmp"
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"slices"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/failover"
	"github.com/flotilla-registry/flotilla/node/internal/split"
	"github.com/flotilla-registry/flotilla/node/internal/stray"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// Paths of the join protocol. Callers need the mesh secret, but not membership.
const (
	helloPath   = stray.HelloPath
	joinPath    = "/node/join"
	promisePath = "/node/promise"
)

func isJoinPath(path string) bool {
	return slices.Contains([]string{helloPath, joinPath, promisePath, failover.Path, split.Path, stray.StandingPath}, path)
}

// joinHandler serves the join protocol to nodes that have the mesh secret.
func (n *Node) joinHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+helloPath, func(w http.ResponseWriter, r *http.Request) {
		recoveries, _ := n.dataDir.LoadRecoveries() // without them, a returning node reports that it cannot compare logs
		writeJSON(w, helloResponse{
			Name: n.cfg.Name, Cluster: n.clusterID(), Epoch: n.dataDir.CurrentState().Epoch, Gossip: n.members.Address(),
			Version: cmp.Or(n.cfg.Version, "unknown"), Recoveries: recoveries, Gone: n.isFormerMember(r.Context(), callerFromContext(r.Context())),
		})
	})
	mux.HandleFunc("POST "+promisePath, func(w http.ResponseWriter, r *http.Request) {
		isPromised, err := n.dataDir.PromiseFounder(callerFromContext(r.Context()).ID)
		switch {
		case err != nil:
			writePeerError(w, err)
		case !isPromised:
			writePeerError(w, oci.ErrUnavailable.Because("%s has already agreed that another node creates the mesh", n.cfg.Name))
		default:
			writeJSON(w, helloResponse{Name: n.cfg.Name})
		}
	})
	mux.HandleFunc("POST "+joinPath, func(w http.ResponseWriter, r *http.Request) {
		admitted, err := n.admitMember(r)
		if err != nil {
			n.log.Warn("join request rejected", "id", oci.RequestID(r.Context()), "from", r.RemoteAddr, "reason", err)
			writePeerError(w, err)
			return
		}
		writeJSON(w, admitted)
	})
	identify := func(r *http.Request) string { return callerFromContext(r.Context()).ID }
	mux.Handle(failover.Path, n.failover.Handler(identify, writePeerError))
	mux.Handle("POST "+split.Path, n.split.Handler(identify, writePeerError))
	mux.Handle("POST "+stray.StandingPath, n.strays.StandingHandler(identify, writePeerError))
	return mux
}

// isFormerMember reports whether caller has been removed from this mesh. It returns false when in
// doubt, as for a caller that this node has never known: this node's metadata may be an old copy.
func (n *Node) isFormerMember(ctx context.Context, caller trust.Identity) bool {
	isAside := caller.Cluster == "" // the caller may have set its metadata aside for a recovery
	if !isAside && (caller.Member || caller.Cluster != n.clusterID() || n.catalog.Sync(ctx) != nil) {
		return false
	}
	isRemoved, err := n.catalog.WasRemoved(caller.ID)
	return isRemoved && err == nil
}

func writeJSON(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(v)
}

// admitMember validates a join request and adds the caller to the mesh. The ID and key come from the
// TLS handshake. The address is verified by dialing back, so that the mesh never gains an
// unreachable member.
func (n *Node) admitMember(r *http.Request) (joinResponse, error) {
	if n.catalog.Cluster().ID == "" { // also true while this node creates a mesh whose first entry is not applied yet
		return joinResponse{}, oci.ErrUnavailable.Because("%s is not part of a mesh yet", n.cfg.Name)
	}
	if err := n.applier.CheckOpen(); err != nil { // the new member might have no file, and would be open
		return joinResponse{}, err
	}
	var req joinRequest
	body := http.MaxBytesReader(nil, r.Body, maxJoinBody)
	if b, err := io.ReadAll(body); err != nil || json.Unmarshal(b, &req) != nil {
		return joinResponse{}, oci.ErrDenied.Because("invalid join request")
	}
	m := req.Member
	caller := callerFromContext(r.Context())
	m.ID = caller.ID
	m.Key = caller.Key
	if !namePattern.MatchString(m.Name) || !namePattern.MatchString(m.Zone) || m.Level == 0 {
		return joinResponse{}, oci.ErrDenied.Because("invalid name, zone or feature level")
	}
	if req.Blank {
		if err := n.rejectVoterWithoutLog(r.Context(), m.ID); err != nil {
			return joinResponse{}, err
		}
	}
	replaced, err := n.findMemberToReplace(r.Context(), m, req.IsManaged)
	if err != nil {
		return joinResponse{}, err
	}
	if err := n.checkMemberAddress(r.Context(), m); err != nil {
		return joinResponse{}, err
	}
	if replaced != "" {
		if err := n.catalog.Remove(r.Context(), replaced); err != nil {
			return joinResponse{}, err
		}
		n.log.Warn("removed a dead member, because a new node has taken its name", "name", m.Name, "zone", m.Zone)
	}
	if err := n.catalog.Join(r.Context(), m); err != nil {
		return joinResponse{}, err
	}
	return joinResponse{Cluster: n.catalog.Cluster(), Members: n.catalog.Members(), IsEmpty: n.hasNoRepositories(r.Context())}, nil
}

// rejectVoterWithoutLog returns an error if id, which has no Raft log, is a voter. It may have
// acknowledged entries that it has lost, and its vote could elect a node that never had them. Only a
// leader that has confirmed its leadership knows the voters for certain. A node that notices its loss
// withholds its vote, and is not checked here.
func (n *Node) rejectVoterWithoutLog(ctx context.Context, id string) error {
	known := slices.ContainsFunc(n.catalog.Members(), func(m metadata.Member) bool { return m.ID == id })
	if !known {
		return nil
	}
	raft := n.catalog.Status()
	if raft.State != "leader" {
		return oci.ErrUnavailable.Because("%s is not the leader, and only the leader admits a member that has lost its log", n.cfg.Name)
	}
	if err := n.catalog.Writable(ctx); err != nil {
		return err
	}
	if slices.Contains(raft.Voters, id) {
		return oci.ErrDenied.Because("this node is a voter but has lost its metadata: delete raft/ in its data folder, " +
			"or start it with an empty data folder and another --name")
	}
	return nil
}

// findMemberToReplace returns the UUID of the member that must be removed to free m's name, or "" if
// the name is free. Only a managed node replaces a member, and only a dead one of its own zone, because
// an orchestrator vouches for no names but its own. Otherwise the error tells the operator what to do.
func (n *Node) findMemberToReplace(ctx context.Context, m metadata.Member, isManaged bool) (string, error) {
	members := n.catalog.Members()
	i := slices.IndexFunc(members, func(o metadata.Member) bool { return o.Name == m.Name && o.ID != m.ID })
	if i < 0 {
		return "", nil
	}
	other := members[i]
	probe, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	switch {
	case other.ID == n.id() || n.isMemberAtItsAddress(probe, other):
		return "", oci.ErrDenied.Because("another member is called %s, and is running at %s in zone %s: choose another --name", m.Name, other.Address, other.Zone)
	case other.Zone != m.Zone:
		return "", oci.ErrDenied.Because("another member is called %s, in zone %s: choose another --name", m.Name, other.Zone)
	case !isManaged:
		return "", oci.ErrDenied.Because("another member is called %s: if this machine is %[1]s and its disk is not mounted, mount it; if that disk is lost, run flotilla remove %[1]s; else choose another --name", m.Name)
	case !n.members.Down(other.ID):
		return "", oci.ErrUnavailable.Because("another member is called %s, and is not known to be down yet", m.Name)
	}
	if isRemoved, err := n.catalog.WasRemoved(m.ID); isRemoved || err != nil { // the mesh would lose a member and gain none
		return "", cmp.Or(err, error(oci.ErrDenied.Because("this node was removed from the mesh")))
	}
	return other.ID, nil
}

// checkMemberAddress verifies that m's address is well-formed, unused by members that are up, and
// answered by m itself.
func (n *Node) checkMemberAddress(ctx context.Context, m metadata.Member) error {
	if _, _, err := net.SplitHostPort(m.Address); err != nil {
		return oci.ErrDenied.Because("%q is not an address", m.Address)
	}
	for _, other := range n.catalog.Members() {
		if other.ID == m.ID || other.Address != m.Address || n.members.Down(other.ID) {
			continue
		}
		if other.ID == n.id() || n.isMemberAtItsAddress(ctx, other) {
			return oci.ErrDenied.Because("%s is the address of %s, which is running: set --advertise", m.Address, other.Name)
		}
		return oci.ErrUnavailable.Because("%s is the address of %s, which is not known to be down yet", m.Address, other.Name)
	}
	if err := rejectUnreachableLoopback(m, n.catalog.Members()); err != nil {
		return err
	}
	conn, err := n.dialer.DialAddr(ctx, m.Address, trust.ProtoHTTP, func(who trust.Identity, _ string) error {
		if who.ID != m.ID {
			return trust.ErrOtherNode
		}
		return nil
	})
	if err != nil {
		return oci.ErrUnavailable.Because("%s cannot reach your peer port at %s (%v): open it, or set --advertise", n.cfg.Name, m.Address, err)
	}
	_ = conn.Close()
	return nil
}

// rejectUnreachableLoopback returns an error if m has a loopback address while another member runs
// on a different machine.
func rejectUnreachableLoopback(m metadata.Member, members []metadata.Member) error {
	if !isLoopbackAddr(m.Address) {
		return nil
	}
	for _, other := range members {
		if other.ID != m.ID && !isLoopbackAddr(other.Address) {
			return oci.ErrDenied.Because("%s is loopback, which %s at %s cannot reach: set --advertise", m.Address, other.Name, other.Address)
		}
	}
	return nil
}

// isLoopbackAddr reports whether the host of addr (host:port) is localhost or a loopback IP.
func isLoopbackAddr(addr string) bool {
	host, _, _ := net.SplitHostPort(addr)
	return oci.IsLoopbackHost(host)
}

// selfMember returns the member record that this node announces to the mesh.
func (n *Node) selfMember() metadata.Member {
	return metadata.Member{
		ID:      n.id(),
		Name:    n.cfg.Name,
		Key:     n.trust.Public(),
		Zone:    n.cfg.Zone,
		Weight:  n.announcedWeight(),
		Level:   n.cfg.announcedLevel(),
		Address: n.peerAddr,
	}
}

func (n *Node) id() string { return n.trust.ID() }

func (n *Node) clusterID() string { return n.trust.ClusterID() }
