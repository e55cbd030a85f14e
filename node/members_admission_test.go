package node

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/autoapply"
	"github.com/flotilla-registry/flotilla/node/internal/failover"
	"github.com/flotilla-registry/flotilla/node/internal/port"
	"github.com/flotilla-registry/flotilla/node/internal/split"
	"github.com/flotilla-registry/flotilla/node/internal/stray"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// applicant is the sender of a join request, as the handshake has identified it, and its request.
type applicant struct {
	caller trust.Identity
	joinRequest
}

// newApplicant opens a peer port at address for a new node with the mesh secret.
func (c *cluster) newApplicant(name, address string) applicant {
	c.t.Helper()
	identity := stranger(c.t, secretOf(c.t, c), trust.NewID(), metadata.Cluster{})
	listener, err := port.Listen(networkOf(c.t), "peer-listen", address)
	failOnError(c.t, err)
	peerPort := trust.NewPort(listener, identity, func(_ context.Context, conn net.Conn) { _ = conn.Close() }, testLog(c.t))
	c.t.Cleanup(peerPort.Close)

	member := metadata.Member{Name: name, Zone: defaultZone, Level: metadata.FeatureLevel, Address: listener.Addr().String()}
	return applicant{trust.Identity{ID: identity.ID(), Key: identity.Public()}, joinRequest{Member: member}}
}

func applicantOf(n *Node) applicant {
	return applicant{trust.Identity{ID: n.id(), Key: n.trust.Public()}, joinRequest{Member: n.selfMember()}}
}

func (a applicant) applyAt(t *testing.T, n *Node) (joinResponse, error) {
	t.Helper()
	body, err := json.Marshal(a.joinRequest)
	failOnError(t, err)
	return a.sendBody(t, n, body)
}

func (a applicant) sendBody(t *testing.T, n *Node, body []byte) (joinResponse, error) {
	ctx := context.WithValue(t.Context(), identityKey{}, a.caller)
	return n.admitMember(httptest.NewRequestWithContext(ctx, http.MethodPost, joinPath, bytes.NewReader(body)))
}

// checkRefused requires a refusal of this kind and text, which leaves the members as they were.
func (a applicant) checkRefused(t *testing.T, what string, n *Node, kind error, text string) {
	t.Helper()
	before := listMemberIDs(n)

	_, err := a.applyAt(t, n)
	checkErrorText(t, what, err, text)
	if !errors.Is(err, kind) {
		t.Errorf("%s: %v, want an error of the kind %v", what, err, kind)
	}
	if after := listMemberIDs(n); !slices.Equal(after, before) {
		t.Errorf("%s: the members are %v, want %v as before", what, after, before)
	}
}

func listMemberIDs(n *Node) (ids []string) {
	for _, m := range n.catalog.Members() {
		ids = append(ids, m.ID)
	}
	return ids
}

func (c *cluster) awaitKnownDown(at int, id string) {
	c.t.Helper()
	c.await("a member to be down", func() error {
		if !c.nodes[at].members.Down(id) {
			return errors.New("gossip has not noticed")
		}
		return nil
	})
}

func TestAdmissionChecksEachFieldOfTheRequest(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 2)
		founder, member := c.nodes[0], c.nodes[1]
		valid := c.newApplicant("n", c.host+":0")
		other := c.newApplicant("other", c.host+":0")

		for _, row := range []struct {
			name   string
			change func(*applicant)
			kind   error
			text   string
		}{
			{"a bad name", func(a *applicant) { a.Name = "a b" }, oci.ErrDenied, "invalid name"},
			{"a bad zone", func(a *applicant) { a.Zone = "a b" }, oci.ErrDenied, "invalid name"},
			{"no level", func(a *applicant) { a.Level = 0 }, oci.ErrDenied, "invalid name"},
			{"a level below that of the mesh", func(a *applicant) { a.Level-- }, oci.ErrDenied, "later version"},
			{"the founder's name", func(a *applicant) { a.Name = "n0" }, oci.ErrDenied, "and is running"},
			{"a member's name", func(a *applicant) { a.Name = "n1" }, oci.ErrDenied, "and is running"},
			{"no port", func(a *applicant) { a.Address = c.host }, oci.ErrDenied, "is not an address"},
			{"the founder's address", func(a *applicant) { a.Address = founder.peerAddr }, oci.ErrDenied, "address of n0, which is running"},
			{"a member's address", func(a *applicant) { a.Address = member.peerAddr }, oci.ErrDenied, "address of n1, which is running"},
			{"a closed port", func(a *applicant) { a.Address = c.host + ":1" }, oci.ErrUnavailable, "cannot reach your peer port"},
			{"another node's port", func(a *applicant) { a.Address = other.Address }, oci.ErrUnavailable, "cannot reach your peer port"},
		} {
			changed := valid
			row.change(&changed)
			changed.checkRefused(t, row.name, founder, row.kind, row.text)
		}

		body, err := json.Marshal(valid.joinRequest)
		failOnError(t, err)
		_, err = valid.sendBody(t, founder, body[:len(body)-1])
		checkErrorText(t, "a cut request", err, "invalid join request")
		_, err = valid.sendBody(t, founder, append(body, bytes.Repeat([]byte(" "), maxJoinBody)...))
		checkErrorText(t, "a request past the limit", err, "invalid join request")

		// The request names another node, and only the handshake counts.
		valid.ID = member.id()
		valid.Key = member.trust.Public()
		admitted, err := valid.applyAt(t, founder)
		failOnError(t, err)
		stored, err := founder.findMember("n")
		if err != nil || stored.ID != valid.caller.ID || !bytes.Equal(stored.Key, valid.caller.Key) {
			t.Errorf("the new member is %+v, %v; want the ID and key of its handshake", stored, err)
		}
		if admitted.Cluster.ID != founder.clusterID() || len(admitted.Members) != 3 || !admitted.IsEmpty {
			t.Errorf("the response is %+v, want this mesh, three members and no repositories", admitted)
		}

		c.push(0, "app", "v1", newImage(10))
		admitted, err = valid.applyAt(t, founder)
		if err != nil || admitted.IsEmpty {
			t.Errorf("a repeated request after a push: %+v, %v; want a mesh that is not empty", admitted, err)
		}

		remote := other.Member
		remote.ID = other.caller.ID
		remote.Key = other.caller.Key
		remote.Address = "192.0.2.1:7001"
		failOnError(t, founder.catalog.Join(t.Context(), remote))
		c.newApplicant("local", c.host+":0").checkRefused(t, "loopback beside another machine", founder, oci.ErrDenied, "is loopback")
	})
}

func TestNodeAdmitsNobodyBeforeItHasAMeshAndItsConfiguration(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 1)
		newNode := c.newApplicant("new", c.host+":0")
		newNode.checkRefused(t, "a request to a node that is joining", c.startWithoutMesh(), oci.ErrUnavailable, "not part of a mesh yet")

		applier, err := autoapply.New(autoapply.Config{Path: filepath.Join(c.dir, "missing.yaml"), IsNewNode: true})
		failOnError(t, err)
		unconfigured := newTwin(c.nodes[0])
		unconfigured.applier = applier
		newNode.checkRefused(t, "a request to a node that waits for its file", unconfigured, oci.ErrUnavailable, "not applied its configuration")
	})
}

// unreachableStack stands for a NAT through which a node cannot reach its own advertised address.
type unreachableStack struct{ network.Stack }

func (unreachableStack) DialWith(context.Context, *net.Dialer, string, string) (net.Conn, error) {
	return nil, syscall.EHOSTUNREACH
}

func TestNodeThatCannotReachItselfKeepsItsNameAndAddress(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 1)
		n := newTwin(c.nodes[0])
		n.peerNetwork = network.New(unreachableStack{})

		namesake := c.newApplicant("n0", c.host+":0")
		namesake.checkRefused(t, "this node's name", n, oci.ErrDenied, "and is running")
		neighbour := c.newApplicant("new", c.host+":0")
		neighbour.Address = n.peerAddr
		neighbour.checkRefused(t, "this node's address", n, oci.ErrDenied, "which is running")
	})
}

func TestVoterWithoutLogIsNotAdmitted(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		// A mesh of two has one voter.
		c := newSmallCluster(t, 2)
		leader, follower := c.nodes[0], c.nodes[1]
		voter, nonVoter := applicantOf(leader), applicantOf(follower)
		_, err := voter.applyAt(t, leader)
		checkErrorText(t, "a voter with its log", err, "")

		voter.Blank = true
		nonVoter.Blank = true
		voter.checkRefused(t, "a voter without a log", leader, oci.ErrDenied, "is a voter but has lost")
		nonVoter.checkRefused(t, "a member without a log, at a follower", follower, oci.ErrUnavailable, "is not the leader")
		_, err = nonVoter.applyAt(t, leader)
		checkErrorText(t, "a non-voter without a log", err, "")

		newNode := c.newApplicant("new", c.host+":0")
		newNode.Blank = true
		_, err = newNode.applyAt(t, follower)
		checkErrorText(t, "a new node, at a follower", err, "")
	})
}

func TestCutOffLeaderAdmitsNoMemberWithoutLog(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 3)
		lead := c.leader(0, 1, 2)
		nonVoter := c.newApplicant("new", c.host+":0")
		_, err := nonVoter.applyAt(t, c.nodes[lead])
		failOnError(t, err)

		// The others may have made it a voter meanwhile.
		c.changeLinksOf(lead, simnet.Of(t).Hold)
		defer c.changeLinksOf(lead, simnet.Of(t).Heal)
		if err := c.nodes[lead].rejectVoterWithoutLog(t.Context(), nonVoter.caller.ID); err == nil {
			t.Error("a leader that cannot confirm its leadership accepts a member without a log")
		}
	})
}

func TestOnlyManagedNodeReplacesDeadMemberOfItsZone(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 2)
		founder, dead := c.nodes[0], c.nodes[1]
		removed := c.newApplicant("removed", c.host+":0")
		_, err := removed.applyAt(t, founder)
		failOnError(t, err)
		failOnError(t, founder.catalog.Remove(t.Context(), removed.caller.ID))

		// Once the start has settled, a node that gossip has never seen is down at once.
		c.awaitKnownDown(0, trust.NewID())
		dead.crash()
		successor := c.newApplicant("n1", dead.peerAddr)
		successor.IsManaged = true
		successor.checkRefused(t, "the name of a member that has just gone", founder, oci.ErrUnavailable, "called n1, and is not known to be down")
		renamed := successor
		renamed.Name = "n2"
		renamed.checkRefused(t, "the address of a member that has just gone", founder, oci.ErrUnavailable, "of n1, which is not known to be down")

		c.awaitKnownDown(0, dead.id())
		for _, row := range []struct {
			name   string
			change func(*applicant)
			kind   error
			text   string
		}{
			{"another zone", func(a *applicant) { a.Zone = "west" }, oci.ErrDenied, "called n1, in zone"},
			{"not managed", func(a *applicant) { a.IsManaged = false }, oci.ErrDenied, "run flotilla remove n1"},
			{"a closed port", func(a *applicant) { a.Address = c.host + ":1" }, oci.ErrUnavailable, "cannot reach your peer port"},
			{"a removed node", func(a *applicant) {
				a.caller = removed.caller
				a.Address = removed.Address
			}, oci.ErrDenied, "was removed from the mesh"},
		} {
			changed := successor
			row.change(&changed)
			changed.checkRefused(t, row.name, founder, row.kind, row.text)
		}

		unreadable := newTwin(founder)
		unreadable.catalog = dead.catalog
		if id, err := unreadable.findMemberToReplace(t.Context(), successor.Member, true); id != "" || err == nil {
			t.Errorf("without the list of removed nodes, the member to replace is %q, %v; want an error", id, err)
		}

		_, err = successor.applyAt(t, founder)
		failOnError(t, err)
		if ids := listMemberIDs(founder); len(ids) != 2 || !slices.Contains(ids, successor.caller.ID) {
			t.Errorf("the members are %v, want the founder and %s", ids, successor.caller.ID)
		}
	})
}

func TestNodeIsCalledRemovedOnlyWithCertainty(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 2)
		founder, follower := c.nodes[0], c.nodes[1]
		removed := c.newApplicant("removed", c.host+":0")
		_, err := removed.applyAt(t, founder)
		failOnError(t, err)
		failOnError(t, founder.catalog.Remove(t.Context(), removed.caller.ID))
		id, meshID := removed.caller.ID, founder.clusterID()

		for _, row := range []struct {
			name                  string
			caller                trust.Identity
			withLeader, whenAlone bool
		}{
			{"a removed node", trust.Identity{ID: id, Cluster: meshID}, true, false},
			{"a removed node without metadata", trust.Identity{ID: id}, true, true},
			{"a removed node whose key is pinned", trust.Identity{ID: id, Cluster: meshID, Member: true}, false, false},
			{"a removed node in another mesh", trust.Identity{ID: id, Cluster: trust.NewID()}, false, false},
			{"an unknown node", trust.Identity{ID: trust.NewID(), Cluster: meshID}, false, false},
			{"a member without metadata", trust.Identity{ID: founder.id()}, false, false},
		} {
			if got := follower.isFormerMember(t.Context(), row.caller); got != row.withLeader {
				t.Errorf("%s counts as removed: %t, want %t", row.name, got, row.withLeader)
			}

			c.changeLinksOf(1, simnet.Of(t).Hold)
			if got := follower.isFormerMember(t.Context(), row.caller); got != row.whenAlone {
				t.Errorf("without a leader, %s counts as removed: %t, want %t", row.name, got, row.whenAlone)
			}
			c.changeLinksOf(1, simnet.Of(t).Heal)
			c.awaitWritable(1)
		}
	})
}

func TestPeerPortOpensOnlyJoinPathsToNonMembers(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		secret := make([]byte, 32)
		meshID := metadata.Cluster{ID: trust.NewID(), Epoch: 1}
		own := stranger(t, secret, trust.NewID(), meshID)
		member := stranger(t, secret, trust.NewID(), meshID)
		newNode := stranger(t, secret, trust.NewID(), metadata.Cluster{})
		own.SetMembers([]metadata.Member{{ID: own.ID(), Key: own.Public()}, {ID: member.ID(), Key: member.Public()}})

		describe := func(handler string) http.HandlerFunc {
			return func(w http.ResponseWriter, r *http.Request) {
				_, _ = fmt.Fprintf(w, "%s for %s as member %q", handler, callerFromContext(r.Context()).ID, peer.Caller(r.Context()))
			}
		}
		listener, err := port.Listen(networkOf(t), "peer-listen", "127.0.0.1:0")
		failOnError(t, err)
		peerPort := trust.NewPort(listener, own, nil, testLog(t))
		defer peerPort.Close()
		server := port.NewServer(authorizePeerRequests(own, describe("members"), describe("join"), testLog(t)), testLog(t))
		server.ConnContext = trust.ConnContext
		defer server.Close()
		go func() { _ = server.Serve(peerPort.HTTP()) }()

		request := func(as *trust.Trust, path string) string {
			resolve := func(string) (string, bool) { return listener.Addr().String(), true }
			client := (&trust.Dialer{Network: networkOf(t), Trust: as, Resolve: resolve}).Client(false)
			defer client.CloseIdleConnections()
			body, err := peer.Do(t.Context(), client, peer.Request{Method: http.MethodGet, Node: own.ID(), Path: path, Join: true})
			if err != nil {
				return err.Error()
			}
			return string(body)
		}
		check := func(as *trust.Trust, path, want string) {
			t.Helper()
			if got := request(as, path); !strings.Contains(got, want) {
				t.Errorf("GET %s: %s, want %s", path, got, want)
			}
		}

		for _, path := range []string{helloPath, joinPath, promisePath, failover.Path, split.Path, stray.StandingPath} {
			check(newNode, path, fmt.Sprintf(`join for %s as member ""`, newNode.ID()))
			check(member, path, fmt.Sprintf("join for %s as member %[1]q", member.ID()))
		}
		for _, path := range []string{purgePath, "/", "/node/", joinPath + "/", joinPath + "ed", "/blobs" + helloPath} {
			check(newNode, path, trust.ErrNotMember.Error())
			check(member, path, fmt.Sprintf("members for %s as member %[1]q", member.ID()))
		}
	})
}

func TestPeerPortAuthenticatesEachRequestAndPassesOnItsID(t *testing.T) {
	t.Parallel()
	own := stranger(t, make([]byte, 32), trust.NewID(), metadata.Cluster{})
	echoID := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = io.WriteString(w, oci.RequestID(r.Context())) })
	handler := authorizePeerRequests(own, echoID, echoID, testLog(t))

	for secret, want := range map[byte]int{0: http.StatusOK, 1: http.StatusForbidden} {
		sender := stranger(t, bytes.Repeat([]byte{secret}, 32), trust.NewID(), metadata.Cluster{})
		r := httptest.NewRequest(http.MethodGet, helloPath, nil)
		r.TLS = newConnectionFrom(t, sender)
		r.Header.Set(trust.RequestHeader, "request-1")
		recorder := httptest.NewRecorder()

		handler.ServeHTTP(recorder, r)
		if isServed := recorder.Body.String() == "request-1"; recorder.Code != want || isServed != (want == http.StatusOK) {
			t.Errorf("a request with secret %d: %d %s, want %d", secret, recorder.Code, recorder.Body, want)
		}
	}
}

// newConnectionFrom returns the state of a connection on which sender has presented its certificate.
func newConnectionFrom(t *testing.T, sender *trust.Trust) *tls.ConnectionState {
	t.Helper()
	presented, err := sender.Config(nil, nil).GetCertificate(nil)
	failOnError(t, err)
	cert, err := x509.ParseCertificate(presented.Certificate[0])
	failOnError(t, err)
	return &tls.ConnectionState{PeerCertificates: []*x509.Certificate{cert}}
}

func TestProvisionalKeysGoOnceTheMetadataIsCurrent(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 2)
		other := stranger(t, secretOf(t, c), trust.NewID(), c.nodes[0].catalog.Cluster())
		check := func(what string, n *Node, wantMember bool) {
			t.Helper()
			n.trust = stranger(t, secretOf(t, c), n.id(), n.catalog.Cluster())
			n.trust.SetProvisional([]metadata.Member{{ID: other.ID(), Key: other.Public()}})

			n.dropProvisionalKeys()
			who, err := n.trust.PeerOf(*newConnectionFrom(t, other))
			if err != nil || who.Member != wantMember {
				t.Errorf("%s takes a provisional key for a member's: %t, %v; want %t", what, who.Member, err, wantMember)
			}
		}

		c.awaitWritable(1)
		failOnError(t, c.nodes[1].catalog.Sync(t.Context()))
		check("a current node", newTwin(c.nodes[1]), false)

		notReady := newTwin(c.nodes[1])
		notReady.markDisplaced()
		check("a node that is not ready", notReady, true)

		c.stopAll()
		c.restart(1)
		check("a node that has met no leader", newTwin(c.nodes[1]), true)
	})
}
