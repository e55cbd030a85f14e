package node

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"slices"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// The requests by which nodes join: they need the secret but no membership.
const (
	helloPath   = "/node/hello"
	joinPath    = "/node/join"
	promisePath = "/node/promise"
)

func isJoinPath(path string) bool {
	return path == helloPath || path == joinPath || path == promisePath
}

// joinHandler serves nodes that have the secret and may become members.
func (n *Node) joinHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+helloPath, func(w http.ResponseWriter, r *http.Request) {
		writeJSON(w, greeting{Name: n.cfg.Name, Cluster: n.clusterID(), Epoch: n.folder.known().Epoch, Gone: n.isGone(r.Context(), callerOf(r.Context()))})
	})
	mux.HandleFunc("POST "+promisePath, func(w http.ResponseWriter, r *http.Request) {
		given, err := n.folder.promise(callerOf(r.Context()).ID)
		switch {
		case err != nil:
			refuse(w, err)
		case !given:
			refuse(w, oci.ErrUnavailable.Because("%s has already agreed that another node creates the mesh", n.cfg.Name))
		default:
			writeJSON(w, greeting{Name: n.cfg.Name})
		}
	})
	mux.HandleFunc("POST "+joinPath, func(w http.ResponseWriter, r *http.Request) {
		in, err := n.admit(r)
		if err != nil {
			n.log.Warn("join request rejected", "id", oci.RequestID(r.Context()), "from", r.RemoteAddr, "reason", err)
			refuse(w, err)
			return
		}
		writeJSON(w, in)
	})
	return mux
}

// isGone reports whether who still has the certificate of a member, but is not one any
// more.
func (n *Node) isGone(ctx context.Context, who trust.Identity) bool {
	if who.Member || who.Cluster == "" || who.Cluster != n.clusterID() || n.catalog.Sync(ctx) != nil {
		return false
	}
	return !slices.ContainsFunc(n.catalog.Members(), func(m metadata.Member) bool { return m.ID == who.ID })
}

func writeJSON(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(v)
}

// admit makes the caller a member. Its key is the one that the handshake proved, and
// its address is proved by dialling back, so that the mesh gets no member that it
// cannot reach.
func (n *Node) admit(r *http.Request) (admission, error) {
	if n.catalog.Cluster().ID == "" { // also while it creates one, whose first entry is not applied yet
		return admission{}, oci.ErrUnavailable.Because("%s is not part of a mesh yet", n.cfg.Name)
	}
	var asked request
	body := http.MaxBytesReader(nil, r.Body, maxJoinBody)
	if b, err := io.ReadAll(body); err != nil || json.Unmarshal(b, &asked) != nil {
		return admission{}, oci.ErrDenied.Because("invalid join request")
	}
	m, who := asked.Member, callerOf(r.Context())
	m.ID, m.Key = who.ID, who.Key
	if !nameRule.MatchString(m.Name) || !nameRule.MatchString(m.Zone) || m.Level == 0 {
		return admission{}, oci.ErrDenied.Because("invalid name, zone or feature level")
	}
	if asked.Blank {
		if err := n.checkBlank(r.Context(), m.ID); err != nil {
			return admission{}, err
		}
	}
	if err := n.checkName(m); err != nil {
		return admission{}, err
	}
	if err := n.checkAddress(r.Context(), m); err != nil {
		return admission{}, err
	}
	if err := n.catalog.Join(r.Context(), m); err != nil {
		return admission{}, err
	}
	return admission{Cluster: n.catalog.Cluster(), Members: n.catalog.Members()}, nil
}

// checkBlank refuses a voter whose log was lost: it may have acknowledged entries that
// it no longer has, and with its vote a node that never had them could be elected.
// Only the leader, once it has proved that it leads, is certain which nodes vote.
func (n *Node) checkBlank(ctx context.Context, id string) error {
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
		return oci.ErrDenied.Because("this node is a voter but has lost its metadata: start it with an empty data folder and another --name")
	}
	return nil
}

// checkName refuses a name that another member has, as the metadata would, with what
// the operator can do: the other member may be this machine on its old disk.
func (n *Node) checkName(m metadata.Member) error {
	for _, other := range n.catalog.Members() {
		if other.Name == m.Name && other.ID != m.ID {
			return oci.ErrDenied.Because("another member is called %s: if this machine is %[1]s and its disk is not mounted, mount it; if that disk is lost, run flotilla remove %[1]s; else choose another --name", m.Name)
		}
	}
	return nil
}

// checkAddress refuses an address that cannot be m's in this mesh.
func (n *Node) checkAddress(ctx context.Context, m metadata.Member) error {
	if _, _, err := net.SplitHostPort(m.Address); err != nil {
		return oci.ErrDenied.Because("%q is not an address", m.Address)
	}
	for _, other := range n.catalog.Members() {
		if other.ID == m.ID {
			continue
		}
		if other.Address == m.Address {
			return oci.ErrDenied.Because("%s is the address of %s: set --advertise, or, if that node is gone, run flotilla remove %[2]s", m.Address, other.Name)
		}
	}
	if err := checkLoopback(m, n.catalog.Members()); err != nil {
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

// checkLoopback refuses an address of m that is loopback where another member is
// on another machine.
func checkLoopback(m metadata.Member, members []metadata.Member) error {
	if !loopback(m.Address) {
		return nil
	}
	for _, other := range members {
		if other.ID != m.ID && !loopback(other.Address) {
			return oci.ErrDenied.Because("%s is loopback, which %s at %s cannot reach: set --advertise", m.Address, other.Name, other.Address)
		}
	}
	return nil
}

// loopback reports whether addr, a host and a port, is of the machine itself.
func loopback(addr string) bool {
	host, _, _ := net.SplitHostPort(addr)
	ip := net.ParseIP(host)
	return host == "localhost" || ip != nil && ip.IsLoopback()
}

// self is this node as it announces itself.
func (n *Node) self() metadata.Member {
	return metadata.Member{
		ID:      n.id(),
		Name:    n.cfg.Name,
		Key:     n.trust.Public(),
		Zone:    n.cfg.Zone,
		Weight:  uint32(n.cfg.Weight),
		Level:   metadata.FeatureLevel,
		Address: n.peerAddr,
	}
}

func (n *Node) id() string { return n.trust.ID() }

func (n *Node) clusterID() string { return n.trust.ClusterID() }
