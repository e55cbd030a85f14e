package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/internal/split"
	"github.com/flotilla-registry/flotilla/node/trust"
)

func TestExpectedNodeCreatesMeshOnlyWithAllPromises(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 3)
		first, second := c.nodes[1].id(), c.nodes[2].id()
		b, d := helloResponse{Name: "b"}, helloResponse{Name: "d"}

		for _, row := range []struct {
			name         string
			own          string
			expected     []string
			hellos       map[string]helloResponse
			refuses      string
			want         string
			wantPromises []string
		}{
			{"all agree", "a", []string{"a", "b", "d"}, map[string]helloResponse{first: b, second: d}, "", "", []string{first, second}},
			{"a node that is not expected", "a", []string{"a", "d"}, map[string]helloResponse{first: b, second: d}, "", "", []string{second}},
			{"the first refuses", "a", []string{"a", "b", "d"}, map[string]helloResponse{first: b, second: d}, first, "b does not agree", nil},
			{"the last refuses", "a", []string{"a", "b", "d"}, map[string]helloResponse{first: b, second: d}, second, "d does not agree", []string{first}},
			{"another name sorts first", "c", []string{"b", "c", "d"}, map[string]helloResponse{first: b, second: d}, "", "waiting for b, the alphabetically first", nil},
			{"a node is missing", "a", []string{"a", "b", "d", "e"}, map[string]helloResponse{first: b, second: d}, "", "waiting for e, one of", nil},
			{"a node is silent", "a", []string{"a", "b"}, map[string]helloResponse{first: b}, "", "does not answer", nil},
			{"a node has this node's name", "a", []string{"a", "b"}, map[string]helloResponse{first: b, second: {Name: "a"}}, "", "two nodes are called a", nil},
			{"two nodes share a name", "a", []string{"a", "b"}, map[string]helloResponse{first: b, second: b}, "", "two nodes are called b", nil},
			{"a node has a mesh", "a", []string{"a", "b"}, map[string]helloResponse{first: b, second: {Name: "d", Cluster: "m"}}, "", "join request", nil},
		} {
			var promises []string
			n := newTwin(c.nodes[0])
			n.cfg.Name = row.own
			n.joinClient = scriptedPeers(func(w http.ResponseWriter, r *http.Request) {
				hello, isRunning := row.hellos[r.URL.Host]
				switch {
				case r.URL.Path == joinPath:
					writePeerError(w, oci.ErrDenied.Because("join request"))
				case !isRunning, r.URL.Path == promisePath && r.URL.Host == row.refuses:
					writePeerError(w, oci.ErrUnavailable)
				case r.URL.Path == promisePath:
					promises = append(promises, r.URL.Host)
					fallthrough
				default:
					writeJSON(w, hello)
				}
			}).newClient()

			createsMesh, err := n.pollExpectedNodes(t.Context(), row.expected)
			checkErrorText(t, row.name, err, row.want)
			if createsMesh != (row.want == "") || !slices.Equal(promises, row.wantPromises) {
				t.Errorf("%s: creates a mesh: %t, with promises of %v; want promises of %v", row.name, createsMesh, promises, row.wantPromises)
			}
		}
	})
}

// changeReport says to whom a node has reported the changes of an epoch.
type changeReport struct {
	ID, Addr string
	Epoch    metadata.Epoch
}

// reportRecorder implements split.Caller.
type reportRecorder []changeReport

func (r *reportRecorder) Call(_ context.Context, addr string, request peer.Request, _ any) error {
	body, err := json.Marshal(request.JSON)
	if err != nil {
		return err
	}

	report := changeReport{ID: request.Node, Addr: addr}
	err = json.Unmarshal(body, &report)
	*r = append(*r, report)
	return err
}

func TestReturningNodeJoinsOnlyTheRecoveredMesh(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 1)
		original := metadata.Epoch(1)
		own := original.Next()
		later := own.Next()
		returning := datadir.State{Returning: "mesh", After: own}
		renewing := returning
		renewing.MayRenewIdentity = true
		ahead := renewing
		ahead.LastChange = datadir.LogPosition{Epoch: own, Term: 2, Index: 10}
		ahead.MustKeepChanges = true
		shorter := []datadir.LogPosition{{Epoch: own, Term: 2, Index: 9}}

		for _, row := range []struct {
			name        string
			state       datadir.State
			hello       *helloResponse
			want        string
			isPermanent bool
		}{
			{"a node that is not returning", datadir.State{}, nil, "", false},
			{"a silent peer", returning, nil, "does not answer", false},
			{"a later epoch", returning, &helloResponse{Epoch: later}, "", false},
			{"another recovery of the same epoch", returning, &helloResponse{Epoch: own ^ 1}, "", false},
			{"this node's old epoch", returning, &helloResponse{Epoch: own}, "from before the recovery", false},
			{"an earlier epoch", returning, &helloResponse{Epoch: original}, "from before the recovery", false},
			{"removed, and must keep its ID", returning, &helloResponse{Epoch: later, Gone: true}, "", false},
			{"a member that may renew its ID", renewing, &helloResponse{Epoch: later}, "", false},
			{"removed, and may renew its ID", renewing, &helloResponse{Epoch: later, Gone: true}, "was removed", true},
			{"newer changes", ahead, &helloResponse{Epoch: later, Recoveries: shorter}, "changes up to entry 10", true},
			{"removed, with newer changes", ahead, &helloResponse{Epoch: later, Recoveries: shorter, Gone: true}, "changes up to entry 10", true},
		} {
			n := newTwin(c.nodes[0])
			n.dataDir = openDataDirWith(t, row.state)
			reports := new(reportRecorder)
			n.split = &split.Service{Dir: n.dataDir, Caller: reports}
			member := gossip.Peer{ID: trust.NewID(), Addr: "192.0.2.1:7001"}
			n.joinClient = scriptedPeers(func(w http.ResponseWriter, r *http.Request) {
				if row.hello == nil || r.URL.Host != member.ID {
					writePeerError(w, oci.ErrUnavailable)
					return
				}
				writeJSON(w, row.hello)
			}).newClient()

			err := n.checkPeerIsRecovered(t.Context(), member)
			checkErrorText(t, row.name, err, row.want)
			if got := errors.As(err, new(permanentError)); got != row.isPermanent {
				t.Errorf("%s: the node gives up: %t, want %t", row.name, got, row.isPermanent)
			}

			var wantReports []changeReport
			if row.state == ahead && row.hello.Gone {
				wantReports = []changeReport{{member.ID, member.Addr, own}}
			}
			if !slices.Equal(*reports, wantReports) {
				t.Errorf("%s: the node reports its changes as %v, want %v", row.name, *reports, wantReports)
			}
		}
	})
}

func TestJoiningNodeRecordsOnlyAnAdmissionToItsOwnMesh(t *testing.T) {
	t.Parallel()
	meshID := trust.NewID()
	returning := datadir.State{Returning: meshID, After: 1}
	recovered := metadata.Epoch(1).Next()

	for _, row := range []struct {
		name        string
		state       datadir.State
		epoch       metadata.Epoch
		refusal     error
		isRemoved   bool // the node is managed, and the mesh has removed it
		isEmpty     bool
		isDirBroken bool
		want        string
		isPermanent bool
		holdsBlobs  bool
	}{
		{name: "a new node", epoch: 1},
		{name: "a new node in an empty mesh", epoch: 1, isEmpty: true, holdsBlobs: true},
		{name: "a returning node in an empty mesh", state: returning, epoch: recovered, isEmpty: true},
		{name: "a peer that missed the recovery", state: returning, epoch: 1, want: "from before the recovery"},
		{name: "a node of another mesh", state: datadir.State{Cluster: trust.NewID()}, epoch: 1, want: "belongs to mesh", isPermanent: true},
		{name: "a denial", epoch: 1, refusal: oci.ErrDenied, want: "refuses this node", isPermanent: true},
		{name: "a removed node", epoch: 1, refusal: oci.ErrDenied, isRemoved: true, want: "was removed", isPermanent: true},
		{name: "a busy peer", epoch: 1, refusal: oci.ErrUnavailable, want: "to join"},
		{name: "the membership cannot be saved", epoch: 1, isDirBroken: true, want: "data folder", isPermanent: true},
		{name: "the hold cannot be saved", epoch: 1, isEmpty: true, isDirBroken: true, want: "data folder", holdsBlobs: true},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				c := newSmallCluster(t, 1)
				c.storeLooseBlob(0)
				cluster := metadata.Cluster{ID: meshID, Epoch: row.epoch}
				member := metadata.Member{ID: trust.NewID(), Address: "192.0.2.1:7001"}

				n := newTwin(c.nodes[0])
				n.trust = stranger(t, secretOf(t, c), n.id(), metadata.Cluster{})
				n.cfg.Managed = row.isRemoved
				n.dataDir = openDataDirWith(t, row.state)
				if row.isDirBroken {
					breakDataDir(t, n.dataDir)
				}
				n.joinClient = scriptedPeers(func(w http.ResponseWriter, r *http.Request) {
					switch {
					case r.URL.Host != member.ID:
						writePeerError(w, oci.ErrUnavailable)
					case r.URL.Path == helloPath:
						writeJSON(w, helloResponse{Epoch: row.epoch, Gone: row.isRemoved})
					case row.refusal != nil:
						writePeerError(w, row.refusal)
					default:
						writeJSON(w, joinResponse{Cluster: cluster, Members: []metadata.Member{member}, IsEmpty: row.isEmpty})
					}
				}).newClient()

				err := n.requestAdmission(t.Context(), gossip.Peer{ID: member.ID, Cluster: meshID, Level: metadata.FeatureLevel})
				checkErrorText(t, "the request", err, row.want)
				if got := errors.As(err, new(permanentError)); got != row.isPermanent {
					t.Errorf("the node gives up: %t, want %t", got, row.isPermanent)
				}
				state := n.dataDir.CurrentState()
				if isMember := state.IsMember() && state.Cluster == meshID; isMember != (row.want == "") {
					t.Errorf("node.json has %+v after %v", state, err)
				}
				if got := n.catalog.MayLackReferences(); got != row.holdsBlobs {
					t.Errorf("the node keeps the blobs that it brought: %t, want %t", got, row.holdsBlobs)
				}
				if address, _ := n.resolvePeerAddr(member.ID); err == nil && address != member.Address {
					t.Errorf("the address of a member is %q, want %q", address, member.Address)
				}
			})
		})
	}
}

// Two nodes return together after a failover. The first has no metadata yet, and only passes on the leader's denial.
func TestReturningNodeLearnsOfItsRemovalBehindALaggingMember(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 2)
		c.await("gossip about the other member", func() error {
			if peers := c.nodes[0].members.Peers(); !slices.ContainsFunc(peers, c.nodes[0].isOtherMember) {
				return fmt.Errorf("the peers are %+v", peers)
			}
			return nil
		})
		meshID := c.nodes[0].clusterID()
		lagging := gossip.Peer{ID: trust.NewID(), Cluster: meshID, Level: metadata.FeatureLevel}

		for _, row := range []struct {
			name             string
			mayRenew, isGone bool
			wantsNewIdentity bool
		}{
			{"removed by the failover", true, true, true},
			{"denied for another reason", true, false, false},
			{"must keep its ID", false, true, false},
		} {
			n := newTwin(c.nodes[0])
			n.dataDir = openDataDirWith(t, datadir.State{Returning: meshID, After: 1, MayRenewIdentity: row.mayRenew})
			recovered := metadata.Epoch(1).Next()
			n.joinClient = scriptedPeers(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path != helloPath {
					writePeerError(w, oci.ErrDenied)
					return
				}
				writeJSON(w, helloResponse{Epoch: recovered, Gone: row.isGone && r.URL.Host == c.nodes[1].id()})
			}).newClient()

			err := n.requestAdmissionFromAny(t.Context(), lagging)
			if !errors.As(err, new(permanentError)) || errors.Is(err, ErrRemoved) != row.wantsNewIdentity {
				t.Errorf("%s: the attempt ends with %v; want a final error, and a new identity: %t", row.name, err, row.wantsNewIdentity)
			}
		}
	})
}

func TestJoinRequestSaysWhetherTheNodeHasALog(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 1)

		// A node that has noticed its loss withholds its vote by itself.
		for node, want := range map[*Node]bool{c.nodes[0]: false, c.startWithoutMesh(): true, startMemberWithoutMetadata(t): false} {
			var request joinRequest
			n := newTwin(node)
			n.cfg.Managed = want
			n.joinClient = scriptedPeers(func(w http.ResponseWriter, r *http.Request) {
				failOnError(t, json.NewDecoder(r.Body).Decode(&request))
				writePeerError(w, oci.ErrUnavailable)
			}).newClient()

			err := n.requestAdmission(t.Context(), gossip.Peer{ID: trust.NewID(), Cluster: n.clusterID(), Level: metadata.FeatureLevel})
			if request.Name != n.cfg.Name || request.Blank != want || request.IsManaged != want {
				t.Errorf("%s sent %+v (%v), want it blank and managed: %t", n.cfg.Name, request, err, want)
			}
		}
	})
}

func TestMemberWithoutMetadataTakesTheMembersFromItsAdmission(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		n := newTwin(startMemberWithoutMetadata(t))
		state := n.dataDir.CurrentState()
		admitted := joinResponse{Cluster: metadata.Cluster{ID: state.Cluster, Epoch: state.Epoch}, Members: []metadata.Member{n.selfMember()}}
		n.joinClient = scriptedPeers(func(w http.ResponseWriter, _ *http.Request) { writeJSON(w, admitted) }).newClient()

		failOnError(t, n.requestAdmission(t.Context(), gossip.Peer{ID: trust.NewID(), Cluster: state.Cluster, Level: metadata.FeatureLevel}))
		if got := listMemberIDs(n); !slices.Equal(got, []string{n.id()}) {
			t.Errorf("during its resync, the node has the members %v, want those of its admission", got)
		}
		marker, err := os.ReadFile(filepath.Join(n.dataDir.Path(datadir.CatalogDir), "renewal.json"))
		if err != nil || !strings.Contains(string(marker), state.Cluster) {
			t.Errorf("the next start resumes the resync from %s, %v; want the mesh %s", marker, err, state.Cluster)
		}
	})
}

func TestOnlyANewNodeWithoutPeersCreatesAMesh(t *testing.T) {
	t.Parallel()
	meshID := trust.NewID()
	closedPort := []string{"127.0.0.1:1"}
	for _, row := range []struct {
		name         string
		state        datadir.State
		join, expect []string
		createsMesh  bool
	}{
		{name: "a new node", createsMesh: true},
		{name: "an interrupted founder", state: datadir.State{Cluster: meshID, Founding: true}, join: closedPort, createsMesh: true},
		{name: "a member without metadata", state: datadir.State{Cluster: meshID}},
		{name: "a node that returns after a recovery", state: datadir.State{Returning: meshID}},
		{name: "one expected node", expect: []string{"127.0.0.1"}},
		{name: "one seed", join: closedPort},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				blank := newSmallCluster(t, 1).startWithoutMesh()
				row.state.ID = blank.id()
				n := newTwin(blank)
				n.address = blank.address
				n.cfg.Join = row.join
				n.cfg.Expect = row.expect
				n.dataDir = openDataDirWith(t, row.state)
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				defer cancel()

				err := n.createOrJoinMesh(ctx)
				if hasMesh := n.catalog.Cluster().ID != ""; hasMesh != row.createsMesh || (err == nil) != row.createsMesh {
					t.Errorf("the node has a mesh: %t, after %v; want %t", hasMesh, err, row.createsMesh)
				}
			})
		})
	}
}

func TestMemberChecksItsMeshAndKeepsAnEarlierLoss(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		member := newSmallCluster(t, 1).nodes[0]
		n := newTwin(member)
		n.address = member.address
		checkErrorText(t, "a member", n.createOrJoinMesh(t.Context()), "")

		n.dataDir = openDataDirWith(t, datadir.State{ID: n.id(), Cluster: trust.NewID()})
		warning := n.dataDir.Path("lost-changes")
		failOnError(t, os.WriteFile(warning, []byte("confirmed pushes may be lost: a rejoin\n"), 0o600))
		setFileAge(t, warning, time.Minute)
		checkErrorText(t, "the metadata of another mesh", n.createOrJoinMesh(t.Context()), "is damaged")
		if !n.catalog.MayLackReferences() {
			t.Error("the loss that an earlier release has stored is not recorded")
		}
	})
}

func TestMemberListReachesTheRingTheDialerAndTheLog(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 1)
		n := newTwin(c.nodes[0])
		n.trust = stranger(t, secretOf(t, c), n.id(), n.catalog.Cluster())
		n.members = outsider(t, n.id(), n.trust.GossipKeys())

		n.onMembersChanged([]metadata.Member{
			{ID: "owner", Name: "a", Address: "192.0.2.1:7001", Zone: "east", Domain: "rack", Weight: 5},
			{ID: "out", Weight: 5, Out: true},
			{ID: "draining", Weight: 5, Draining: true},
			{ID: "no vote", NoVote: true},
		}, metadata.Cluster{Replicas: 3, SurviveZone: true})

		want := ring.New([]ring.Node{
			{ID: "owner", Zone: "east", Domain: "rack", Weight: 5},
			{ID: "out", Out: true},
			{ID: "draining", Leaves: true},
			{ID: "no vote"},
		}, 3).WithZoneSurvival()
		if got := n.members.Ring(); !reflect.DeepEqual(got, want) {
			t.Errorf("the ring is %+v, want %+v", got, want)
		}
		if address, _ := n.resolvePeerAddr("owner"); address != "192.0.2.1:7001" {
			t.Errorf("the address of a member is %q, want that of its record", address)
		}
		if names := n.logNames.Load(); names == nil || (*names)["owner"] != "a" {
			t.Errorf("the log has the names %v, want that of each member", names)
		}
	})
}

func TestMemberListStopsOnlyANodeThatWasOnIt(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 1)
		self := c.nodes[0].selfMember()
		other := self
		other.ID = trust.NewID()

		for _, row := range []struct {
			name  string
			hold  int
			lists [][]metadata.Member
			want  error
		}{
			{"a member", 0, [][]metadata.Member{{self}, {other, self}, {self, other}}, nil},
			{"a list from before the join", 0, [][]metadata.Member{{other}}, nil},
			{"an empty list", 0, [][]metadata.Member{{self}, {}}, nil},
			{"removed, and was the first", 0, [][]metadata.Member{{self, other}, {other}}, ErrRemoved},
			{"removed, and was the last", 0, [][]metadata.Member{{other, self}, {other}}, ErrRemoved},
			{"held below the level of the mesh", metadata.FeatureLevel - 1, [][]metadata.Member{{self}}, ErrConfig},
		} {
			n := newTwin(c.nodes[0])
			n.cfg.FeatureLevel = row.hold
			n.trust = stranger(t, secretOf(t, c), self.ID, n.catalog.Cluster())
			n.members = outsider(t, self.ID, n.trust.GossipKeys())

			for _, list := range row.lists {
				n.onMembersChanged(list, n.catalog.Cluster())
			}
			if err := takeFailure(n); !errors.Is(err, row.want) {
				t.Errorf("%s: the node stops with %v, want %v", row.name, err, row.want)
			}
		}
	})
}

func TestLevelHoldFailsOnlyBelowAllMembers(t *testing.T) {
	t.Parallel()
	const top = metadata.FeatureLevel
	for _, row := range []struct {
		hold      int
		levels    []uint32
		isRefused bool
	}{
		{0, []uint32{top + 1}, false},
		{top, []uint32{top + 1}, false},
		{1, []uint32{top}, true},
		{top - 1, nil, false},
		{top - 1, []uint32{top}, true},
		{top - 1, []uint32{top, top - 1}, false},
		{top - 1, []uint32{top - 2, top}, false},
		{top - 2, []uint32{top - 1, top}, true},
	} {
		var members []metadata.Member
		for _, level := range row.levels {
			members = append(members, metadata.Member{Level: level})
		}

		want := ""
		if row.isRefused {
			want = "already uses a higher level"
		}
		err := Config{FeatureLevel: row.hold}.checkLevelHold(members)
		checkErrorText(t, fmt.Sprintf("a hold at %d among %v", row.hold, row.levels), err, want)
	}
}
