package node

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
)

func TestRecoveryLossStopsTheNodeOrIsRecorded(t *testing.T) {
	t.Parallel()
	own := datadir.LogPosition{Epoch: 1, Term: 5, Index: 100, Written: 2000}
	recovered := own.Epoch.Next()
	kept := datadir.LogPosition{Epoch: 1, Term: 5, Index: 99, Written: 1000}
	same := helloResponse{Epoch: recovered, Recoveries: []datadir.LogPosition{own}}
	shorter := helloResponse{Name: "n0", Epoch: recovered, Recoveries: []datadir.LogPosition{{Epoch: recovered, Term: 9}, kept}}
	unknown := helloResponse{Epoch: recovered}
	sameCount := helloResponse{Epoch: 2, Recoveries: shorter.Recoveries}

	for _, row := range []struct {
		name                string
		own                 datadir.LogPosition
		hello               helloResponse
		isManaged, mustKeep bool
		wantLoss, wantErr   string
	}{
		{"managed, the same log", own, same, true, true, "", ""},
		{"managed, no changes", datadir.LogPosition{}, unknown, true, true, "", ""},
		{"managed, only the first entry", datadir.LogPosition{Epoch: 1, Index: 1}, unknown, true, false, "no running member can tell", ""},
		{"newer changes", own, shorter, false, false, "but n1 has changes up to entry 100", ""},
		{"managed, newer changes", own, shorter, true, false, "the log of n0, which ended at entry 99 of term 5, but n1", ""},
		{"an unknown log", own, unknown, false, false, "", ""},
		{"managed, an unknown log", own, unknown, true, false, "changes that n1 has; the old metadata of n1", ""},
		{"newer changes that must stay", own, shorter, false, true, "", "with n1 first in --voters"},
		{"managed, newer changes that must stay", own, shorter, true, true, "", "undo the recovery"},
		{"an unknown log that must stay", own, unknown, false, true, "", "start the node that was first"},
		{"managed, an unknown log that must stay", own, unknown, true, true, "", "undo the recovery"},
		{"an operator has chosen another recovery", own, sameCount, false, true, "", ""},
		{"managed, another recovery", own, sameCount, true, true, "", "undo the recovery"},
	} {
		n := &Node{cfg: Config{Name: "n1", Managed: row.isManaged}, dataDir: &datadir.Dir{Root: t.TempDir()}}
		aside := n.dataDir.Path(datadir.CatalogDir) + ".aside-1"
		failOnError(t, os.MkdirAll(aside, 0o700))

		loss, err := n.findRecoveryLoss(datadir.State{LastChange: row.own, MustKeepChanges: row.mustKeep}, row.hello)
		checkErrorText(t, row.name, err, row.wantErr)

		switch {
		case (loss == nil) != (row.wantLoss == ""):
			t.Errorf("%s: the loss is %+v, want %q", row.name, loss, row.wantLoss)
		case loss == nil:
		case !strings.Contains(loss.Cause, row.wantLoss) || !loss.To.Equal(row.own.Time()):
			t.Errorf("%s: the loss is %+v, want %q until %v", row.name, loss, row.wantLoss, row.own.Time())
		case !strings.HasSuffix(loss.Cause, aside):
			t.Errorf("%s: the loss is %+v, want it to name %s", row.name, loss, aside)
		case len(row.hello.Recoveries) > 0 && !loss.From.Equal(kept.Time()):
			t.Errorf("%s: the loss begins at %v, want %v", row.name, loss.From, kept.Time())
		}
	}
}

func TestNodeWithoutMetadataIsRecoveredOnlyAfterAnother(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	peers, err := json.Marshal([]gossip.Peer{
		{ID: "own", Name: "me"},
		{ID: "id-a", Name: "a"},
		{ID: "id-b", Name: "b"},
	})
	failOnError(t, err)
	failOnError(t, os.WriteFile(filepath.Join(data, datadir.KnownPeersFile), peers, 0o600))
	member := datadir.State{ID: "own", Cluster: "mesh", Epoch: 7}
	cause := errors.New("damaged")

	for _, row := range []struct {
		name      string
		state     datadir.State
		voters    []string
		isAllowed bool
	}{
		{"the second", member, []string{"a", "me"}, true},
		{"the third", member, []string{"a", "b", "me"}, true},
		{"a repeated command", datadir.State{ID: "own", Returning: "mesh", After: 7}, []string{"a", "me"}, true},
		{"the first", member, []string{"me", "a"}, false},
		{"not named", member, []string{"a", "b"}, false},
		{"two unknown names", member, []string{"a", "me", "c"}, false},
		{"never a member", datadir.State{ID: "own"}, []string{"a", "me"}, false},
	} {
		voters := slices.Clone(row.voters)
		found, err := Recovery{Data: data, Voters: voters}.describeWithoutMetadata(row.state, cause)
		if !slices.Equal(voters, row.voters) {
			t.Errorf("%s: the voters have become %v", row.name, voters)
		}
		if !row.isAllowed {
			checkErrorText(t, row.name, err, cause.Error())
			continue
		}

		checkErrorText(t, row.name, err, "")
		isOwnMesh := found.Cluster.ID == "mesh" && found.Cluster.Epoch == 7
		isSelfKept := len(found.Kept) == 1 && found.Kept[0].ID == "own" && found.Kept[0].Name == "me"
		if !isOwnMesh || !isSelfKept || len(found.Buried) != 2 || found.LogDamage == "" {
			t.Errorf("%s: found %+v, want epoch 7 of the mesh, this node, two others and the damage", row.name, found)
		}
	}
}

// readState returns the content of node.json of a stopped node.
func readState(t *testing.T, data string) datadir.State {
	t.Helper()
	dir, err := datadir.Open(data)
	failOnError(t, err)
	defer dir.Close()
	return dir.CurrentState()
}

func fenceDataDir(t *testing.T, data string) {
	t.Helper()
	dir, err := datadir.Open(data)
	failOnError(t, err)
	defer dir.Close()
	if err := dir.Fence(dir.CurrentState().Epoch.Next()); !errors.Is(err, datadir.ErrFenced) {
		t.Fatalf("fence %s: %v", data, err)
	}
}

func TestRecoverChangesNothingWithoutYes(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 0)
		for _, name := range []string{"n0", "d", "c", "b", "a"} {
			c.add(func(cfg *Config) {
				cfg.Name = name
				cfg.NoVote = name != "n0"
			})
		}
		c.stopAll()
		data := c.cfgs[0].Data
		before := contents(t, data)

		for _, voters := range [][]string{{"n0", "d", "a"}, {"a", "n0", "d"}} {
			out, err := Recover(Recovery{Data: data, Voters: voters})
			failOnError(t, err)
			isSorted := slices.Equal(out.Kept, []string{"a", "d", "n0"}) && slices.Equal(out.Buried, []string{"b", "c"})
			if !isSorted || out.First != (voters[0] == "n0") || out.Name != "n0" || out.Aside != "" {
				t.Errorf("the preview for %v is %+v", voters, out)
			}
			if out.Epoch != 1 || out.Index == 0 || out.Term == 0 || out.Written.IsZero() {
				t.Errorf("the preview for %v is %+v, want the position of the log, by which operators choose the first node", voters, out)
			}
		}
		for want, voters := range map[string][]string{"name the members": nil, "no member called n": {"n0", "n"}, "is not among": {"a"}} {
			_, err := Recover(Recovery{Data: data, Voters: voters, Yes: true})
			checkErrorText(t, "a recovery with "+strings.Join(voters, ","), err, want)
		}
		if !maps.Equal(contents(t, data), before) {
			t.Error("a preview or a refusal has changed the data directory")
		}

		c.mustRecover(0, "n0", "a")
		c.restart(0)
		if ids := listMemberIDs(c.nodes[0]); len(ids) != 2 || !slices.Contains(ids, c.nodes[4].id()) {
			t.Errorf("the recovered mesh has the members %v, want n0 and a", ids)
		}
		if c.nodes[0].catalog.MayLackReferences() {
			t.Error("a recovery from whole metadata has recorded a loss")
		}

		_, err := Recover(Recovery{Data: data, Voters: []string{"n0"}, Yes: true})
		checkErrorText(t, "a recovery of a running node", err, "another flotilla process")
		_, err = Rejoin(Rejoining{Data: data, Yes: true})
		checkErrorText(t, "a rejoin of a running node", err, "another flotilla process")
	})
}

func TestRecoverAndRejoinCreateNoDataDirectory(t *testing.T) {
	t.Parallel()
	empty := t.TempDir()
	missing := filepath.Join(empty, "typo")

	_, err := Recover(Recovery{Data: missing, Voters: []string{"n0"}, Yes: true})
	checkErrorText(t, "a recovery of a missing directory", err, "data folder")
	_, err = Rejoin(Rejoining{Data: missing, Yes: true})
	checkErrorText(t, "a rejoin of a missing directory", err, "data folder")
	_, err = Rejoin(Rejoining{Data: empty, Yes: true})
	checkErrorText(t, "a rejoin of an empty directory", err, "no node has run")

	if files := contents(t, empty); len(files) > 0 {
		t.Errorf("the commands have created %v", slices.Collect(maps.Keys(files)))
	}
}

func TestLaterVoterSetsItsMetadataAsideOnce(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 2)
		c.stopAll()
		data := c.cfgs[1].Data
		fenceDataDir(t, data)

		out := c.mustRecover(1, "n0", "n1")
		state := readState(t, data)
		if out.Aside == "" || metadata.Exists(filepath.Join(data, datadir.CatalogDir)) || state.Returning != out.Mesh || state.LastChange.Index == 0 {
			t.Errorf("the recovery returned %+v and left %+v, want the metadata aside and a pending rejoin", out, state)
		}
		if _, err := os.Stat(filepath.Join(data, datadir.FenceFile)); err == nil {
			t.Error("the node is still fenced")
		}

		again := c.mustRecover(1, "n0", "n1")
		if !reflect.DeepEqual(again, out) || readState(t, data) != state {
			t.Errorf("the repeated recovery returned %+v, want %+v", again, out)
		}
		asFirst := Recovery{Data: data, Voters: []string{"n1"}, Yes: true}
		wantRecoveryRefused(t, asFirst, "was set aside")

		// An interruption can leave a pending rejoin beside the metadata, and beside an older copy.
		dir := filepath.Join(data, datadir.CatalogDir)
		failOnError(t, os.CopyFS(dir, os.DirFS(out.Aside)))
		if resumed := c.mustRecover(1, "n0", "n1"); resumed.Aside == out.Aside || metadata.Exists(dir) {
			t.Errorf("the resumed recovery returned %+v, want the metadata in a new directory", resumed)
		}
		failOnError(t, errors.Join(os.RemoveAll(dir+".aside-1"), os.RemoveAll(dir+".aside-2")))
		wantRecoveryRefused(t, asFirst, dir+" holds no metadata")

		// A copy from an earlier recovery does not stand in for the missing metadata of a member.
		first := filepath.Join(c.cfgs[0].Data, datadir.CatalogDir)
		failOnError(t, os.Rename(first, first+".aside-1"))
		wantRecoveryRefused(t, Recovery{Data: c.cfgs[0].Data, Voters: []string{"n0"}, Yes: true}, "holds no metadata")
		if out := c.mustRecover(0, "n1", "n0"); out.LogDamage == "" || out.Aside != "" {
			t.Errorf("a later voter without metadata: %+v, want the damage and nothing set aside", out)
		}
	})
}

func TestRepeatedRecoveryIgnoresTheCopyOfAnEarlierEpoch(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 2)
		c.stopAll()
		data := c.cfgs[0].Data
		dir := filepath.Join(data, datadir.CatalogDir)
		failOnError(t, os.CopyFS(dir+".aside-1", os.DirFS(dir)))
		current := c.mustRecover(0, "n0", "n1").Epoch
		c.deleteData(0, datadir.CatalogDir)

		for _, attempt := range []string{"a recovery", "its repetition"} {
			out := c.mustRecover(0, "n1", "n0")
			if state := readState(t, data); state.After != current || out.Aside != "" {
				t.Errorf("%s without metadata returned %+v and left %+v; want a rejoin after epoch %s, and nothing aside", attempt, out, state, current)
			}
		}

		// A copy whose epoch is unknown may be the node's own.
		failOnError(t, os.RemoveAll(filepath.Join(dir+".aside-1", "state")))
		if out := c.mustRecover(0, "n1", "n0"); out.Aside != dir+".aside-1" || readState(t, data).After != current {
			t.Errorf("with a damaged copy, the recovery returned %+v, want that copy, and still epoch %s", out, current)
		}
	})
}

func TestLaterVoterKeepsItsChanges(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 3)
		failOnError(t, c.nodes[1].catalog.Sync(t.Context()))
		c.stopAll()
		data := c.cfgs[1].Data

		for _, acceptsLoss := range []bool{false, true} {
			_, err := Recover(Recovery{Data: data, Voters: []string{"n0", "n1"}, Yes: true, AcceptLoss: acceptsLoss})
			if state := readState(t, data); err != nil || state.MustKeepChanges == acceptsLoss {
				t.Errorf("with --accept-loss=%t, the recovery left %+v, %v", acceptsLoss, state, err)
			}
		}
	})
}

func TestRecoverFromEarlierEpochNeedsAcceptedLoss(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 2)
		c.stopAll()
		data := c.cfgs[0].Data
		dir := filepath.Join(data, datadir.CatalogDir)
		failOnError(t, os.CopyFS(dir+".old", os.DirFS(dir)))
		abandoned := c.mustRecover(0, "n0", "n1").Epoch
		failOnError(t, os.Rename(dir, dir+".aside-1"))
		failOnError(t, os.CopyFS(dir, os.DirFS(dir+".old")))

		accepted := Recovery{Data: data, Voters: []string{"n0"}, Yes: true, AcceptLoss: true}
		problem := fmt.Sprintf("%s holds metadata of epoch %s, but this node has reached epoch %s", dir, metadata.Epoch(1), abandoned)
		wantRecoveryRefused(t, accepted, problem+": replace it by "+dir+".aside-1")

		// A copy of the same epoch is no better.
		failOnError(t, os.Rename(dir+".old", dir+".aside-2"))
		wantRecoveryRefused(t, Recovery{Data: data, Voters: []string{"n0"}, Yes: true}, "add --accept-loss")
		wantRecoveryRefused(t, Recovery{Data: data, Voters: []string{"n1", "n0"}, Yes: true, AcceptLoss: true}, "name this node first")

		out, err := Recover(accepted)
		recoveredAt := time.Now()
		if err != nil || out.Epoch.Recoveries() <= abandoned.Recoveries() {
			t.Fatalf("the recovery reached epoch %s, %v; want one after %s", out.Epoch, err, abandoned)
		}
		c.restart(0)
		_, losses := c.nodes[0].catalog.Repairs()
		want := metadata.Loss{
			From:  out.Written,
			To:    recoveredAt,
			Cause: fmt.Sprintf("the mesh gave up epoch %s, and returned to the metadata that n0 had in epoch %s", abandoned, metadata.Epoch(1)),
		}
		if len(losses) != 1 || !strings.HasPrefix(losses[0], want.Summarize()) {
			t.Errorf("the losses are %q, want %q", losses, want.Summarize())
		}
	})
}

func TestRejoinNeedsAFenceAndAcceptedLoss(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 1)
		c.stopAll()
		data := c.cfgs[0].Data
		_, err := Rejoin(Rejoining{Data: data, Yes: true, AcceptLoss: true})
		checkErrorText(t, "a member of a healthy mesh", err, "has not met a mesh")

		fenceDataDir(t, data)
		before := contents(t, data)
		if _, err := Rejoin(Rejoining{Data: data, Yes: true}); !errors.Is(err, ErrLossNotAccepted) {
			t.Errorf("a node whose changes are unknown: %v, want %v", err, ErrLossNotAccepted)
		}
		_, err = Rejoin(Rejoining{Data: data, AcceptLoss: true})
		checkErrorText(t, "the preview", err, "")
		if !maps.Equal(contents(t, data), before) {
			t.Error("a preview or a refusal has changed the data directory")
		}

		out, err := Rejoin(Rejoining{Data: data, Yes: true, AcceptLoss: true})
		if err != nil || out.Epoch != 1 || !metadata.Exists(out.Aside) || readState(t, data).Returning != out.Mesh {
			t.Errorf("the rejoin returned %+v, %v; want the metadata aside", out, err)
		}
		_, err = Rejoin(Rejoining{Data: data, Yes: true})
		checkErrorText(t, "a repetition, which loses nothing more", err, "")
	})
}

// storeLooseBlob stores a blob that no repository has at node i, and returns its file.
func (c *cluster) storeLooseBlob(i int) string {
	c.t.Helper()
	content, d := random(10)
	failOnError(c.t, c.nodes[i].blobs.Put(c.t.Context(), d, int64(len(content)), bytes.NewReader(content)))
	return c.listBlobFiles()[d.Encoded()][0]
}

func setFileAge(t *testing.T, path string, age time.Duration) {
	t.Helper()
	at := time.Now().Add(-age)
	failOnError(t, os.Chtimes(path, at, at))
}

func TestBlobsFromBeforeTheNodeAreHeld(t *testing.T) {
	t.Parallel()
	const nodeAge = time.Minute
	for _, row := range []struct {
		name     string
		nodeAge  time.Duration
		blobAges []time.Duration
		state    datadir.State
		hasImage bool
		isHeld   bool
	}{
		{name: "an older blob", nodeAge: nodeAge, blobAges: []time.Duration{nodeAge + fileTimeMargin + time.Millisecond}, isHeld: true},
		{name: "an older blob among newer ones", nodeAge: nodeAge, blobAges: []time.Duration{0, 2 * nodeAge, 0}, isHeld: true},
		{name: "a node that has just been created", blobAges: []time.Duration{nodeAge}, isHeld: true},
		{name: "a blob within the margin", nodeAge: nodeAge, blobAges: []time.Duration{nodeAge + fileTimeMargin}},
		{name: "no blobs", nodeAge: nodeAge},
		{name: "a clock that was set back", nodeAge: -time.Hour, blobAges: []time.Duration{0}},
		{name: "a hold that has ended", nodeAge: nodeAge, blobAges: []time.Duration{2 * nodeAge}, state: datadir.State{HasHeldBlobs: true}},
		{name: "a mesh with an image", nodeAge: nodeAge, blobAges: []time.Duration{2 * nodeAge}, hasImage: true},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				c := newSmallCluster(t, 1)
				if row.hasImage {
					c.push(0, "app", "v1", newImage(10))
				}
				var files []string
				for range row.blobAges {
					files = append(files, c.storeLooseBlob(0))
				}
				// The walk visits the blobs in the order of their digests.
				slices.Sort(files)
				for i, file := range files {
					setFileAge(t, file, row.blobAges[i])
				}
				n := newTwin(c.nodes[0])
				n.dataDir = openDataDirWith(t, row.state)
				setFileAge(t, n.dataDir.Path("node.key"), row.nodeAge)

				failOnError(t, n.holdBlobsAddedLater(t.Context()))
				if got := n.catalog.MayLackReferences(); got != row.isHeld {
					t.Errorf("the blobs are held: %t, want %t", got, row.isHeld)
				}
				if row.isHeld && (!n.dataDir.CurrentState().HasHeldBlobs || n.catalog.IsReseeded()) {
					t.Error("the hold is not saved, or waits for a site list")
				}
			})
		})
	}
}

func TestOldBlobsAreHeldOnlyOnCurrentKnowledge(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 1, func(cfg *Config) { cfg.Replicas = 1 })
		n := newTwin(c.add(func(cfg *Config) {
			cfg.TagReads = "local"
			cfg.Weight = 0
		}))
		n.dataDir = openDataDirWith(t, datadir.State{})
		setFileAge(t, n.dataDir.Path("node.key"), 0)
		content, d := random(10)
		failOnError(t, n.disk.Put(t.Context(), d, int64(len(content)), bytes.NewReader(content)))
		setFileAge(t, c.blobFile(1, d), time.Minute)
		check := func(what string, wantErr bool) {
			t.Helper()
			err := n.holdBlobsAddedLater(t.Context())
			if (err != nil) != wantErr || n.catalog.MayLackReferences() {
				t.Fatalf("%s: the blobs are held: %t, after %v; want no hold, and an error: %t", what, n.catalog.MayLackReferences(), err, wantErr)
			}
		}

		key := n.dataDir.Path("node.key")
		failOnError(t, os.Rename(key, key+".gone"))
		check("a node of unknown age", true)
		failOnError(t, os.Rename(key+".gone", key))

		c.changeLinksOf(1, simnet.Of(t).Hold)
		check("a node without a leader", true)

		c.push(0, "app", "v1", newImage(10))
		time.AfterFunc(time.Millisecond, func() { c.changeLinksOf(1, simnet.Of(t).Heal) })
		check("a node that has missed a push", false)
	})
}

func TestBlobsBroughtIntoNewMeshAreHeld(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 1)
		n := newTwin(c.nodes[0])
		n.cfg.EdgeOf = "https://centre.invalid"
		failOnError(t, n.holdBlobsOfLostMesh(t.Context()))
		if n.catalog.MayLackReferences() {
			t.Error("a node without blobs has recorded a loss")
		}

		c.storeLooseBlob(0)
		failOnError(t, n.holdBlobsOfLostMesh(t.Context()))
		if !n.catalog.IsReseeded() || !n.dataDir.CurrentState().HasHeldBlobs {
			t.Error("a site with a blob does not hold it until its list is complete")
		}

		want := metadata.Loss{To: time.Now(), Cause: "n0 brought blobs into a new mesh"}.Summarize()
		time.Sleep(time.Second)
		failOnError(t, n.holdBlobsOfLostMesh(t.Context()))
		if _, losses := n.catalog.Repairs(); len(losses) != 1 || !strings.HasPrefix(losses[0], want) {
			t.Errorf("after a repetition, the losses are %q, want only %q", losses, want)
		}
	})
}
