package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/trust"
)

const (
	joinRetryInterval = time.Second
	joinTimeout       = 15 * time.Second // limit for one attempt in retryJoinStep
	maxJoinBody       = 1 << 20
)

// createOrJoinMesh returns once this node belongs to a mesh: its previous one, a new one, or one
// that it joins. Temporary failures are retried forever and reported by Ready, so a returned error
// is permanent.
func (n *Node) createOrJoinMesh(ctx context.Context) error {
	state := n.dataDir.CurrentState()
	if err := n.importLostChanges(); err != nil {
		n.log.Warn("cannot record an earlier loss; the next start tries again", "error", err)
	}
	switch {
	case state.Founding:
		return n.createMesh(ctx)
	case state.Cluster != "":
		return n.rejoinMesh(ctx, state.Cluster)
	case state.Returning != "":
		return n.joinMesh(ctx)
	case len(n.cfg.Expect) > 0:
		return n.bootstrapWithExpected(ctx)
	case len(n.cfg.Join) > 0:
		return n.joinMesh(ctx)
	}
	return n.createMesh(ctx)
}

// rejoinMesh brings a restarted member back into its mesh. If the metadata lists no members, the log
// is still being replayed or was lost; in the latter case the node must join again to learn the
// members' keys.
func (n *Node) rejoinMesh(ctx context.Context, cluster string) error {
	if len(n.catalog.Members()) == 0 {
		if err := n.joinMesh(ctx); err != nil {
			return err
		}
	}
	if c := n.catalog.Cluster(); c.ID != "" && c.ID != cluster {
		return fmt.Errorf("the data folder %s is damaged: node.json names mesh %s, the metadata mesh %s", n.cfg.Data, cluster, c.ID)
	}
	if err := n.announceSelf(ctx); err != nil {
		return err
	}
	if err := n.holdBlobsAddedLater(ctx); err != nil && ctx.Err() == nil {
		n.log.Warn("cannot check for the blobs of an earlier mesh; the next start tries again", "error", err)
	}
	return nil
}

// createMesh creates a mesh with this node as its only member. The mesh ID is saved in the data
// directory first, marked as Founding until the metadata has it, so that a restart after a crash
// completes the same mesh.
func (n *Node) createMesh(ctx context.Context) error {
	c := metadata.Cluster{ID: n.dataDir.CurrentState().Cluster, Epoch: 1, Replicas: n.cfg.Replicas, AllowSparse: n.cfg.AllowSparse}
	if c.ID == "" {
		c.ID = trust.NewID()
	}
	if err := n.holdBlobsOfLostMesh(ctx); err != nil {
		return err
	}
	if err := n.recordMeshMembership(ctx, c, true); err != nil {
		return err
	}
	if err := n.catalog.Found(ctx, c, n.selfMember(), n.foundingSettings()...); err != nil {
		return fmt.Errorf("create a mesh: %w", err)
	}
	if err := n.applier.ApplyToNewMesh(ctx); err != nil {
		return classifyApplyError(err)
	}
	n.log.Info("created a new mesh", "mesh", c.ID, "zone", n.cfg.Zone, "secret", n.cfg.SecretFile)
	return n.recordMeshMembership(ctx, c, false)
}

// announceSelf updates this node's member record, which may have changed since its last run. It
// retries forever, because other members may be slow to start; the node already serves meanwhile.
func (n *Node) announceSelf(ctx context.Context) error {
	if len(n.catalog.Members()) == 0 {
		return nil // just admitted: the member record is current, but not replicated to this node yet
	}
	if err := n.contactSeeds(ctx); err != nil {
		return err
	}
	return n.retryJoinStep(ctx, func(ctx context.Context) error {
		if n.isRemoved(ctx) { // a removed node would never find a leader
			return permanentError{ErrRemoved}
		}
		if n.catalog.IsReadOnly() { // the record is updated after the next writable start
			return nil
		}
		if err := rejectUnreachableLoopback(n.selfMember(), n.catalog.Members()); err != nil && n.address.IsGuess() {
			return fmt.Errorf("this machine has no network yet: %w", err)
		}
		err := n.catalog.Join(ctx, n.selfMember())
		if errors.Is(err, oci.ErrDenied) {
			if n.cfg.Managed && n.isRemoved(ctx) {
				return permanentError{ErrRemoved}
			}
			return permanentError{fmt.Errorf("the mesh refuses this node: %w", err)}
		}
		if why := n.catalog.Renewing(); err != nil && why != "" {
			return fmt.Errorf("%w; it needs the metadata of the other members, because %s", err, why)
		}
		return err
	})
}

// contactSeeds makes an existing member gossip with the --join addresses. A rejection is an error
// only if this node is at fault: it created a mesh instead of joining one, or its own members reject
// its secret. Other rejections are only logged, because all members share the same --join and must
// survive a seed that lost its disk.
func (n *Node) contactSeeds(ctx context.Context) error {
	if len(n.cfg.Join) == 0 {
		return nil
	}
	_, err := n.members.Join(ctx, n.cfg.Join)
	switch {
	case errors.Is(err, gossip.ErrOtherMesh):
		err = fmt.Errorf("the data folder %s belongs to mesh %s, --join names nodes of another: %w; %s",
			n.cfg.Data, n.clusterID(), err, otherMeshAdvice)
	case !errors.Is(err, gossip.ErrSecret):
		return nil
	}
	if n.catalog.AlwaysAlone() || (errors.Is(err, gossip.ErrSecret) && n.isRejectedByMembers(ctx)) {
		return err
	}
	n.log.Warn("the nodes of --join refuse this node, perhaps because they were started with an empty data folder; trying the other members", "reason", err)
	return nil
}

// isRejectedByMembers reports whether at least one other member is running and none accepts this
// node.
func (n *Node) isRejectedByMembers(ctx context.Context) bool {
	others := slices.DeleteFunc(slices.Clone(n.catalog.Members()), func(m metadata.Member) bool { return m.ID == n.id() })
	answers, _ := peer.Gather(ctx, others, nil, joinTimeout, func(ctx context.Context, m metadata.Member) (isAccepted bool, _ error) {
		if !n.isMemberAtItsAddress(ctx, m) {
			return false, peer.ErrNoResponse
		}
		if _, err := n.fetchHello(ctx, m.ID); err != nil {
			return false, ctx.Err() // a refusal is an answer, but a timeout is not
		}
		return true, nil
	})
	return len(answers) > 0 && !slices.ContainsFunc(answers, func(a peer.Answer[metadata.Member, bool]) bool { return a.Value })
}

// bootstrapWithExpected implements --expect. It joins the mesh of any expected node that has one. It
// creates a mesh only if all expected nodes answer, none belongs to a mesh, this node's name sorts
// first, and all others promise to let only this node create one. Each node gives a single, durable
// promise, so at most one mesh is created whatever the names are.
func (n *Node) bootstrapWithExpected(ctx context.Context) error {
	names := slices.Sorted(slices.Values(n.cfg.Expect))
	seeds := n.expectedSeedAddrs(names)
	createsMesh := false
	failures := map[string]string{}
	err := n.retryJoinStep(ctx, func(ctx context.Context) (err error) {
		if err := n.joinSeeds(ctx, seeds, failures); errors.Is(err, gossip.ErrSecret) {
			return permanentError{err}
		}
		createsMesh, err = n.pollExpectedNodes(ctx, names)
		return err
	})
	if err == nil && createsMesh {
		return n.createMesh(ctx)
	}
	return err
}

// joinSeeds gossips with all seeds, and returns their errors if none answers. It logs each seed that
// fails, even if others answer, because that one may be the only way to an existing mesh. failures holds
// the error that was last logged for each seed.
func (n *Node) joinSeeds(ctx context.Context, seeds []string, failures map[string]string) error {
	silent := peer.Broadcast(ctx, seeds, nil, 0, func(ctx context.Context, seed string) error {
		_, err := n.members.Join(ctx, []string{seed})
		return err
	})
	var errs []error
	for _, s := range silent {
		errs = append(errs, s.Err)
		if !errors.Is(s.Err, gossip.ErrOnlySelf) && !errors.Is(s.Err, context.Canceled) && failures[s.Member] != s.Err.Error() {
			failures[s.Member] = s.Err.Error()
			n.log.Warn("cannot reach a seed address", "seed", s.Member, "reason", s.Err)
		}
	}
	if len(silent) < len(seeds) {
		return nil
	}
	return errors.Join(errs...)
}

// expectedSeedAddrs returns the gossip addresses of the expected nodes: --join if set, otherwise
// their names as host names with this node's gossip port.
func (n *Node) expectedSeedAddrs(names []string) []string {
	if len(n.cfg.Join) > 0 {
		return n.cfg.Join
	}
	var seeds []string
	_, port, _ := net.SplitHostPort(n.members.Address())
	for _, name := range names {
		if name != n.cfg.Name {
			seeds = append(seeds, net.JoinHostPort(name, port))
		}
	}
	return seeds
}

// pollExpectedNodes queries each expected node once. If one of them belongs to a mesh, this node
// joins it. Otherwise the result says whether this node must create the mesh.
func (n *Node) pollExpectedNodes(ctx context.Context, names []string) (createsMesh bool, err error) {
	others := map[string]string{} // name -> UUID
	for _, p := range n.members.Peers() {
		if p.ID == n.id() {
			continue
		}
		hello, err := n.fetchHello(ctx, p.ID)
		switch {
		case err != nil:
			return false, fmt.Errorf("%s does not answer on its peer port: %w", p.Name, explainAddressClash(p.Name, p.Addr, err))
		case hello.Cluster != "":
			return false, n.requestAdmissionFromAny(ctx, p)
		case hello.Name == n.cfg.Name || others[hello.Name] != "":
			return false, fmt.Errorf("two nodes are called %s", hello.Name)
		}
		others[hello.Name] = p.ID
	}
	for _, name := range names {
		if name != n.cfg.Name && others[name] == "" {
			return false, fmt.Errorf("waiting for %s, one of --expect", name)
		}
	}
	if names[0] != n.cfg.Name {
		return false, fmt.Errorf("waiting for %s, the alphabetically first name of --expect, to create the mesh", names[0])
	}
	for _, name := range names[1:] {
		if err := n.callJoinEndpoint(ctx, http.MethodPost, others[name], promisePath, nil, new(helloResponse)); err != nil {
			return false, fmt.Errorf("%s does not agree that this node creates the mesh: %w", name, err)
		}
	}
	return true, nil
}

// joinMesh requests admission from each member that gossip has found, and retries until one accepts.
// A node that was a member before ignores unreachable --join addresses, which may belong to a lost
// node, and tries the peers that it knows.
func (n *Node) joinMesh(ctx context.Context) error {
	failures := map[string]string{}
	return n.retryJoinStep(ctx, func(ctx context.Context) error {
		if len(n.catalog.Members()) > 0 {
			return nil // the local log has been replayed by now and lists the members
		}
		err := n.joinSeedsUntilMemberIsSeen(ctx, failures)
		switch {
		case err == nil && n.dataDir.CurrentState().MeshID() != "":
			err = errors.New("this node has no metadata, and no member was found yet; if it was the only one, keep its data folder, " +
				"start it with another, empty one, and run flotilla restore with a backup")
		case err == nil:
			err = errors.New("no member was found yet")
		case n.dataDir.CurrentState().MeshID() != "": // a former member: gossip finds the peers that it knew
		case errors.Is(err, gossip.ErrSecret):
			return permanentError{err}
		default:
			return err
		}
		peers := n.members.Peers()
		if i := slices.IndexFunc(peers, n.isOtherMember); i >= 0 {
			return n.requestAdmissionFromAny(ctx, peers[i])
		}
		return err
	})
}

func (n *Node) isOtherMember(p gossip.Peer) bool { return p.ID != n.id() && p.Cluster != "" }

// joinSeedsUntilMemberIsSeen is joinSeeds for --join. After a recovery it does not wait for the seeds of the lost zone,
// which may be silent, once gossip has found a member.
func (n *Node) joinSeedsUntilMemberIsSeen(ctx context.Context, failures map[string]string) error {
	if n.dataDir.CurrentState().Returning == "" {
		return n.joinSeeds(ctx, n.cfg.Join, failures)
	}

	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() {
		for ctx.Err() == nil {
			changed := n.members.Changed()
			if slices.ContainsFunc(n.members.Peers(), n.isOtherMember) {
				cancel()
			}
			select {
			case <-ctx.Done():
			case <-changed:
			}
		}
	})
	return n.joinSeeds(ctx, n.cfg.Join, failures)
}

// requestAdmissionFromAny asks the members that gossip has found, starting with the given peer, until one
// admits this node or refuses it permanently. It tries several because any one member may be cut off.
func (n *Node) requestAdmissionFromAny(ctx context.Context, first gossip.Peer) error {
	err := n.requestAdmission(ctx, first)
	for _, p := range n.members.Peers() {
		if err == nil || errors.As(err, new(permanentError)) || ctx.Err() != nil {
			break
		}
		if p.ID != n.id() && p.ID != first.ID && p.Cluster != "" {
			err = n.requestAdmission(ctx, p)
		}
	}
	return err
}

// permanentError wraps an error that retryJoinStep must not retry.
type permanentError struct{ error }

func (f permanentError) Unwrap() error { return f.error }

// retryJoinStep calls try until it succeeds, returns a permanentError, or ctx ends. It logs a
// failure when the reason changes, and publishes it for Ready.
func (n *Node) retryJoinStep(ctx context.Context, try func(context.Context) error) error {
	last := ""
	for {
		attempt, cancel := context.WithTimeout(oci.WithRequestID(ctx, newRequestID()), joinTimeout)
		err := try(attempt)
		cancel()
		if err == nil || ctx.Err() != nil {
			n.joinErr.Store(nil)
			return ctx.Err()
		}
		if errors.As(err, new(permanentError)) {
			return err
		}
		if err.Error() != last {
			n.log.Warn("could not join the mesh; retrying", "reason", err)
			last = err.Error()
		}
		n.joinErr.Store(&err)
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(joinRetryInterval):
		}
	}
}

// helloResponse describes a node to any peer that has the mesh secret.
type helloResponse struct {
	Name    string         `json:"name"`
	Cluster string         `json:"cluster"`
	Epoch   metadata.Epoch `json:"epoch,omitempty"`
	Gone    bool           `json:"gone,omitempty"`   // the caller was removed from this mesh
	Gossip  string         `json:"gossip,omitempty"` // host:port of the gossip port
	Version string         `json:"version,omitempty"`
	// Recoveries says where this node's log ended in the epochs that were recovered from it.
	Recoveries []datadir.LogPosition `json:"recoveries,omitempty"`
}

// joinRequest asks a member to admit the sender.
type joinRequest struct {
	metadata.Member
	Blank bool `json:"blank"` // the sender has no Raft log, and does not withhold its vote
	// IsManaged lets the sender replace a dead member of its name.
	IsManaged bool `json:"managed,omitempty"`
}

// joinResponse tells an admitted node about the mesh and its members.
type joinResponse struct {
	Cluster metadata.Cluster  `json:"cluster"`
	Members []metadata.Member `json:"members"`
	// IsEmpty says that the mesh has no repositories.
	IsEmpty bool `json:"empty,omitempty"`
}

// otherMeshAdvice is for a node whose data belongs to another mesh than the nodes of --join.
const otherMeshAdvice = "correct --join; or, if this node has created a mesh by mistake, give up the images and accounts of that one: " +
	"delete everything in the folder, and start the node with the secret of the mesh to join"

// requestAdmission asks the member p to admit this node, and on success records the membership
// locally.
func (n *Node) requestAdmission(ctx context.Context, p gossip.Peer) error {
	if own := n.dataDir.CurrentState().MeshID(); own != "" && own != p.Cluster {
		return permanentError{fmt.Errorf("the data folder %s belongs to mesh %s, but %s (%s) to mesh %s: %s",
			n.cfg.Data, own, p.Name, p.Addr, p.Cluster, otherMeshAdvice)}
	}
	if err := n.newWindowChecker().CheckSeed(ctx, p); err != nil {
		return permanentError{fmt.Errorf("%w: %w", ErrConfig, err)}
	}
	if err := n.checkPeerIsRecovered(ctx, p); err != nil {
		return err
	}
	req := joinRequest{Member: n.selfMember(), Blank: len(n.catalog.Status().Voters) == 0 && n.catalog.Renewing() == "", IsManaged: n.cfg.Managed}
	var admitted joinResponse
	if err := n.callJoinEndpoint(ctx, http.MethodPost, p.ID, joinPath, req, &admitted); err != nil {
		if errors.Is(err, oci.ErrDenied) {
			return n.explainRefusal(ctx, p, err)
		}
		return fmt.Errorf("ask %s at its peer port %s to join: %w", p.Name, p.Addr, explainAddressClash(p.Name, p.Addr, err))
	}
	if admitted.IsEmpty && n.dataDir.CurrentState().MeshID() == "" {
		if err := n.holdBlobsOfLostMesh(ctx); err != nil {
			return err
		}
	}
	if err := n.catalog.RenewAmong(admitted.Cluster, admitted.Members); err != nil {
		return err
	}
	n.trust.SetProvisional(admitted.Members)
	n.storeAddrHints(admitted.Members)
	if err := n.recordMeshMembership(ctx, admitted.Cluster, false); err != nil {
		return permanentError{err}
	}
	n.log.Info("joined a mesh", "mesh", admitted.Cluster.ID, "through", p.Name, "zone", n.cfg.Zone)
	return nil
}

// explainRefusal returns the error for a join request that p has denied. A managed node keeps trying,
// because the cause may pass, and an exit would only make the orchestrator restart it ever more slowly.
func (n *Node) explainRefusal(ctx context.Context, p gossip.Peer, denial error) error {
	err := fmt.Errorf("%s refuses this node: %w", p.Name, denial)
	if !n.cfg.Managed {
		// If p has just returned itself, its replica did not know that the recovery has removed this node. The
		// attempt at a member that knows it ends with a new identity.
		if n.mayRenewIdentity() && n.isGoneForAnyMember(ctx) {
			return err
		}
		return permanentError{err}
	}
	if hello, _ := n.fetchHello(ctx, p.ID); hello.Gone {
		return permanentError{ErrRemoved}
	}
	return n.cfg.explainLevelRefusal(err)
}

// isGoneForAnyMember reports whether a member that gossip has found says that this node was removed.
func (n *Node) isGoneForAnyMember(ctx context.Context) bool {
	return slices.ContainsFunc(n.members.Peers(), func(p gossip.Peer) bool {
		if !n.isOtherMember(p) {
			return false
		}
		hello, err := n.fetchHello(ctx, p.ID)
		return err == nil && hello.Gone
	})
}

// checkPeerIsRecovered returns an error if this node is rejoining after a recovery that the peer p missed.
// Such a peer has the same mesh ID and still lists this node; only its epoch differs. Another epoch with the
// same number of recoveries is accepted, because a node may abandon its own recovery for another node's, and
// so is the other side of a split. It also checks that the recovery kept this node's changes.
func (n *Node) checkPeerIsRecovered(ctx context.Context, p gossip.Peer) error {
	state := n.dataDir.CurrentState()
	if state.Returning == "" {
		return nil
	}
	hello, err := n.fetchHello(ctx, p.ID)
	switch {
	case err != nil:
		return fmt.Errorf("%s does not answer on its peer port: %w", p.Name, err)
	case state.Rival != 0 && hello.Epoch == state.Rival:
	case hello.Epoch == state.After || hello.Epoch.Recoveries() < state.After.Recoveries():
		return fmt.Errorf("%s is of epoch %s of the mesh, from before the recovery", p.Name, hello.Epoch)
	}
	// The comparison comes first, because a new identity forgets the old log.
	if err := n.checkRecoveryKeptChanges(ctx, state, hello); err != nil {
		if hello.Gone {
			// The mesh would not miss a removed node. The next attempt repeats a report that fails.
			_ = n.split.ReportUnnamedChanges(ctx, p.ID, p.Addr, state.After)
		}
		return err
	}
	if hello.Gone && n.mayRenewIdentity() {
		return permanentError{ErrRemoved}
	}
	return nil
}

// recordMeshMembership stores c as this node's mesh in the data directory, in the TLS identity and,
// unless founding is set, in gossip. The data directory comes first, so that no peer learns of the
// membership before it is durable.
func (n *Node) recordMeshMembership(ctx context.Context, c metadata.Cluster, founding bool) error {
	if err := n.dataDir.SaveMembership(c, founding); err != nil {
		return err
	}
	if err := n.trust.Enter(c); err != nil {
		return err
	}
	if founding {
		return nil
	}
	// UpdateMeta has its own timeout, and a cancelled ctx would look like a rejection.
	return n.members.UpdateMeta(context.WithoutCancel(ctx), n.gossipMeta(c.ID))
}

func (n *Node) fetchHello(ctx context.Context, id string) (g helloResponse, err error) {
	err = n.callJoinEndpoint(ctx, http.MethodGet, id, helloPath, nil, &g)
	return g, err
}

// callJoinEndpoint sends a request of the join protocol to the node id and decodes the JSON response
// into out.
func (n *Node) callJoinEndpoint(ctx context.Context, method, id, path string, in, out any) error {
	return peer.Call(ctx, n.joinClient, peer.Request{Method: method, Node: id, Path: path, JSON: in, Join: true}, out)
}

// explainAddressClash replaces trust.ErrOwnAddress by advice for the operator, and returns other
// errors unchanged. Two machines behind NAT may both have the address 10.0.2.15, for example.
func explainAddressClash(name, addr string, err error) error {
	if !errors.Is(err, trust.ErrOwnAddress) {
		return err
	}
	return oci.ErrUnavailable.Because("%s announces the address %s, which is that of this node: start %[1]s with --advertise and an address that both machines can reach", name, addr)
}
