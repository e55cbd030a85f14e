package datadir

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/disktrace"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/failover"
)

var discard = slog.New(slog.DiscardHandler)

const (
	keptID    = "00000000-0000-4000-8000-000000000002"
	removedID = "00000000-0000-4000-8000-000000000003"
)

func openDir(t *testing.T, root string) *Dir {
	f, err := Open(root)
	requireSuccess(t, err)
	t.Cleanup(f.Close)
	return f
}

// foundMesh returns the directory of a stopped member in epoch 1, with real metadata, two other members and a blob.
// Each of writes runs before the member stops.
func foundMesh(t *testing.T, writes ...func(*testing.T, *metadata.Catalog)) *Dir {
	f := openDir(t, t.TempDir())
	simnet.Run(t, func(t *testing.T) {
		catalog := catalogtest.Found(t, func(m *catalogtest.Mesh) {
			m.Config.Dir = f.Path(CatalogDir)
			m.Config.ID = f.state.ID
			m.Self.ID = f.state.ID
		})
		for i, id := range []string{keptID, removedID} {
			member := metadata.Member{ID: id, Name: fmt.Sprint("other", i), Key: []byte(id[4:]), Zone: "a", Level: metadata.FeatureLevel}
			requireSuccess(t, catalog.Join(t.Context(), member))
		}
		for _, write := range writes {
			write(t, catalog)
		}
		requireSuccess(t, f.SaveMembership(catalog.Cluster(), false))
	})
	requireSuccess(t, errors.Join(os.Mkdir(f.Path("blobs"), 0o700), writeFile("blobs/a", "")(f)))
	return f
}

// event is something that has happened to a directory before a start.
type event func(*Dir) error

func copyAfter(t *testing.T, original *Dir, events ...event) *Dir {
	root := t.TempDir()
	requireSuccess(t, os.CopyFS(root, os.DirFS(original.Root)))
	f := openDir(t, root)
	for _, apply := range events {
		requireSuccess(t, apply(f))
	}
	return f
}

func writeFile(name, content string) event {
	return func(f *Dir) error { return os.WriteFile(f.Path(name), []byte(content), 0o600) }
}

func removeFile(name string) event { return func(f *Dir) error { return os.RemoveAll(f.Path(name)) } }

func planRecovery(epoch metadata.Epoch) event {
	b, _ := json.Marshal(failover.Plan{ID: "x", Epoch: epoch, Keep: []string{keptID}})
	return writeFile(failoverFile, fmt.Sprintf(`{"ids": [{"id": "x", "promisedTo": "self"}], "plan": %s}`, b))
}

var (
	fence        = writeFile(FenceFile, "2\n")
	retire       = (*Dir).RetireIdentity
	loseMetadata = removeFile(CatalogDir)
	addSeed      = writeFile(SeedFile, "")
	addSoleVoter = writeFile(SoleVoterFile, "")
)

func TestWhatAStartKeeps(t *testing.T) {
	member := foundMesh(t)
	damagePeers := func(f *Dir) error { return os.Mkdir(f.Path(KnownPeersFile), 0o700) }
	founding := func(f *Dir) error { return f.SaveMembership(metadata.Cluster{ID: f.state.Cluster}, true) }
	rejoining := func(f *Dir) error { return f.save(State{ID: f.state.ID, Returning: f.state.Cluster, After: 1}) }
	mayRenew := func(f *Dir) error {
		state := f.CurrentState()
		state.MayRenewIdentity = true
		return f.save(state)
	}
	for name, row := range map[string]struct {
		events      []event
		isUnmanaged bool
		want        string
		err         error
	}{
		"a member":                     {events: []event{writeFile(KnownPeersFile, ""), removeFile("node.key")}, want: "id key member metadata peers"},
		"a damaged list of peers":      {events: []event{damagePeers}, want: "id key member metadata"},
		"removed":                      {events: []event{retire, addSeed}},
		"removed, not managed":         {events: []event{retire}, isUnmanaged: true, want: "id key member metadata", err: ErrRemoved},
		"fenced":                       {events: []event{fence}, want: "after aside change id key"},
		"fenced, not managed":          {events: []event{fence}, isUnmanaged: true, want: "id key member metadata", err: ErrFenced},
		"fenced while it may renew":    {events: []event{fence, mayRenew}, isUnmanaged: true, want: "id key member metadata", err: ErrFenced},
		"fenced, with a plan":          {events: []event{fence, planRecovery(1)}, want: "after aside change id key"},
		"fenced, without metadata":     {events: []event{fence, loseMetadata}, want: "after aside id key"},
		"fenced, interrupted":          {events: []event{fence, rejoining, loseMetadata, addSeed, addSoleVoter}, want: "after id key"},
		"removed by the recovery":      {events: []event{rejoining, retire}, want: "after"},
		"no metadata":                  {events: []event{loseMetadata}},
		"no metadata, not managed":     {events: []event{loseMetadata}, isUnmanaged: true, want: "id key member"},
		"no metadata, but a seed":      {events: []event{loseMetadata, addSeed}, want: "id key member seed"},
		"no metadata, as the only one": {events: []event{loseMetadata, addSoleVoter}, want: "id key member voter"},
		"no metadata yet":              {events: []event{loseMetadata, founding}, want: "id key"},
	} {
		f := copyAfter(t, member, row.events...)
		if _, err := f.PrepareToStart(!row.isUnmanaged, true, discard); !errors.Is(err, row.err) {
			t.Errorf("%s: %v", name, err)
		}
		next := &Dir{Root: f.Root}
		requireSuccess(t, next.loadIdentity())
		exists := func(name string) bool {
			info, err := os.Stat(f.Path(name))
			return err == nil && (info.Size() > 0 || !strings.Contains(name, "node."))
		}
		kept := map[string]bool{
			"id": next.state.ID == member.state.ID, "key": next.Key.Equal(member.Key), "member": next.state.IsMember(),
			"after": next.state.After == 1, "change": next.state.LastChange.Index > 0, "metadata": metadata.Exists(f.Path(CatalogDir)),
			"aside": exists("raft.aside-1/node.key"), "seed": exists(SeedFile), "voter": exists(SoleVoterFile), "peers": exists(KnownPeersFile),
		}
		maps.DeleteFunc(kept, func(_ string, isKept bool) bool { return !isKept })
		if got := strings.Join(slices.Sorted(maps.Keys(kept)), " "); got != row.want {
			t.Errorf("%s: kept %q, want %q", name, got, row.want)
		}
		if next.state.MeshID() != member.state.Cluster || !exists("blobs/a") || !exists("node.key") {
			t.Errorf("%s: the mesh, the blobs or the key are lost: %+v", name, next.state)
		}
	}
}

func TestPlannedRecoveryStartsOneEpoch(t *testing.T) {
	member := foundMesh(t)
	var recovered metadata.Recovered
	recoverMetadata := func(f *Dir) (err error) {
		recovered, err = metadata.Recover(metadata.RecoverConfig{Dir: f.Path(CatalogDir), ID: f.state.ID, Keep: []string{keptID}})
		return err
	}
	markOutdated := func(f *Dir) error { return f.SaveOutdatedBy("n2") }
	for name, row := range map[string]struct {
		events                                    []event
		isFresh, isRecovered, isIDOpen, isLossDue bool
	}{
		"a fresh plan":                 {isFresh: true, isRecovered: true},
		"in an old copy":               {events: []event{markOutdated}, isFresh: true, isRecovered: true, isLossDue: true},
		"a plan of an earlier process": {isIDOpen: true},
		"which has begun":              {events: []event{writeFile("raft/recovering", "99")}, isRecovered: true},
		"which lacks only node.json":   {events: []event{recoverMetadata}, isRecovered: true},
		"which lacks two steps":        {events: []event{recoverMetadata, writeFile("raft/recovering", "99")}, isRecovered: true},
		"a plan for another epoch":     {events: []event{planRecovery(7)}, isFresh: true},
		"the database is damaged":      {events: []event{removeFile("raft/state/CURRENT")}, isFresh: true},
		"the database is lost":         {events: []event{removeFile("raft/state")}, isFresh: true},
	} {
		f := copyAfter(t, member, append([]event{planRecovery(1)}, row.events...)...)
		records, err := f.PrepareToStart(true, row.isFresh, discard)
		requireSuccess(t, err)
		ids, _ := os.ReadFile(f.Path(failoverFile))
		loss, lossErr := os.ReadFile(f.Path("raft/loss.json"))
		if (f.state.Epoch != 1) != row.isRecovered || records.Plan() != nil || bytes.Contains(ids, []byte("self")) != row.isIDOpen || (lossErr == nil) != row.isLossDue {
			t.Errorf("%s: epoch %v, records %s, loss %v", name, f.state.Epoch, ids, lossErr)
		}
		if row.isLossDue && (!bytes.Contains(loss, []byte("n2 had a later history")) || !bytes.Contains(loss, []byte(`"To"`)) || !bytes.Contains(loss, []byte(`"ID"`))) {
			t.Errorf("%s: the loss is %s, want its cause, its end and an ID", name, loss)
		}
		if !row.isRecovered {
			continue
		}
		found, err := metadata.Recover(metadata.RecoverConfig{Dir: f.Path(CatalogDir), ID: f.state.ID, Keep: []string{keptID}, DryRun: true})
		if err != nil || found.Unfinished || found.Cluster.Epoch != f.state.Epoch || len(found.Buried) > 0 || !f.state.IsMember() {
			t.Errorf("%s: %+v, %v", name, found, err)
		}
		ends, _ := f.LoadRecoveries()
		if row.isFresh && (len(ends) != 1 || ends[0].Epoch != 1 || ends[0].Term == 0 || ends[0].Index == 0 || ends[0].Time().IsZero()) {
			t.Errorf("%s: the old log ended at %+v", name, ends)
		}
		if name == "which lacks only node.json" && (f.state.Epoch != recovered.Cluster.Epoch || len(ends) > 0) {
			t.Errorf("%s: the recovery was repeated", name)
		}
	}
	if _, err := copyAfter(t, member, fence).StartNewEpoch(metadata.RecoverConfig{}, metadata.Recovered{}, 1); !errors.Is(err, ErrFenced) {
		t.Errorf("a fenced node starts an epoch: %v", err)
	}
}

// A recovery that found the damage only after it had begun would fail each start, and keep its plan.
func TestPlannedRecoveryDoesNotBeginOnDamageThatOnlyAFullCheckFinds(t *testing.T) {
	f := foundMesh(t, func(t *testing.T, catalog *metadata.Catalog) {
		// The tags fill blocks of the database that no start reads.
		body := []byte(`{"schemaVersion":2,"manifests":[]}`)
		put := metadata.Put{Repo: "app", Body: body}
		put.Manifest = oci.Manifest{MediaType: oci.TypeIndex, Digest: digest.FromBytes(body), Size: int64(len(body))}
		for range 500 {
			put.Tags = append(put.Tags, rand.Text())
		}
		requireSuccess(t, catalog.PutManifest(t.Context(), put))
	})

	// The next start writes the records into a table.
	simnet.Run(t, func(t *testing.T) {
		catalog, _ := catalogtest.Open(t, metadata.Config{Dir: f.Path(CatalogDir), ID: f.state.ID})
		requireSuccess(t, catalog.Close())
	})
	tables, err := filepath.Glob(f.Path("raft/state/db-*/*.sst"))
	if len(tables) != 1 {
		t.Fatalf("the tables are %v, %v; want one", tables, err)
	}
	table, err := os.ReadFile(tables[0])
	requireSuccess(t, err)
	table[len(table)*2/3] ^= 1
	requireSuccess(t, os.WriteFile(tables[0], table, 0o600))

	_, err = f.InspectMetadata(nil, discard)
	requireSuccess(t, err)
	requireSuccess(t, planRecovery(1)(f))

	records, err := f.PrepareToStart(true, true, discard)

	if err != nil || records.Plan() != nil || f.state.Epoch != 1 {
		t.Errorf("the start gives %v in epoch %v, want no error, no plan and epoch 1", err, f.state.Epoch)
	}
}

func TestBarToTheOldIdentityGoesLast(t *testing.T) {
	member := foundMesh(t)
	var f *Dir
	start := func() error {
		_, err := f.PrepareToStart(true, false, discard)
		return err
	}
	f = copyAfter(t, member, fence)
	disktrace.ExpectFailure(t, f.Root, "rename raft/* raft/node.key", start)
	disktrace.ExpectFailure(t, f.Root, "rename * node.json", start)
	disktrace.ExpectOrder(t, f.Root, start, "rename * node.json", "rename raft raft.aside-1", "sync .", "remove fenced")
	f = copyAfter(t, member, retire, addSeed)
	disktrace.ExpectOrder(t, f.Root, start, "remove raft/state", "sync raft", "remove site.seed", "sync .", "rename * node.key", "rename * node.json")
}

func TestDamagedIdentityOrFenceStopsTheStart(t *testing.T) {
	member := foundMesh(t)
	for want, damage := range map[string]event{
		"node.json is missing":  removeFile("node.json"),
		"node.json is damaged":  writeFile("node.json", "{}"),
		"node.json is damaged;": writeFile("node.json", fmt.Sprintf(`{"id": %q, "cluster": 5}`, keptID)),
		"node.key is damaged":   writeFile("node.key", ""),
		"node.key is damaged;":  writeFile("node.key", "-----BEGIN X-----\nAAAA\n-----END X-----\n"),
		"is a directory":        func(f *Dir) error { return os.Mkdir(f.Path(FenceFile), 0o700) },
	} {
		f := copyAfter(t, member, removeFile("node.json.copy"), removeFile("node.key.copy"), damage)
		if _, err := Inspect(f.Root, false); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}

func TestNodePromisesOneFounder(t *testing.T) {
	f := openDir(t, t.TempDir())
	expect := func(founder string, want bool) {
		t.Helper()
		f = copyAfter(t, f)
		if got, err := f.PromiseFounder(founder); got != want || err != nil {
			t.Errorf("promised to %s: %t, %v", founder, got, err)
		}
	}
	expect("a", true)
	expect("b", false)
	expect("a", true)
	requireSuccess(t, errors.Join(f.SaveHeldBlobs(), f.SaveMembership(metadata.Cluster{ID: "mesh"}, false)))
	expect("a", false)
	if !f.state.HasHeldBlobs {
		t.Error("after joining, the node would hold its blobs again")
	}
}

func TestRejoinMustKeepChangesUnlessTheLossIsAccepted(t *testing.T) {
	f := openDir(t, t.TempDir())
	for _, row := range []struct{ survivesZone, isLossAccepted, want bool }{{true, false, true}, {true, true, false}, {false, false, true}, {false, true, false}} {
		found := metadata.Recovered{
			Cluster: metadata.Cluster{Epoch: 1, SurviveZone: row.survivesZone},
			Term:    8, Index: 9, LastCommand: state.Position{Term: 2, Index: 3}, LogTime: time.Unix(4, 0),
		}
		requireSuccess(t, f.SavePendingRejoin(found, row.isLossAccepted))
		if f.state.MustKeepChanges != row.want || f.state.After != 1 || f.state.LastChange != (LogPosition{Epoch: 1, Term: 2, Index: 3, Written: 4}) {
			t.Errorf("%+v: %+v", row, f.state)
		}
	}
	for end, isLost := range map[LogPosition]bool{{Term: 2, Index: 2}: true, {Term: 1, Index: 9}: true, {Term: 2, Index: 3}: false, {Term: 3, Index: 1}: false} {
		if f.state.LastChange.IsAfter(end) != isLost {
			t.Errorf("a recovery from %+v lacks the change: %t", end, !isLost)
		}
	}
}

func TestEndsOfTheLatestEpochsAreKept(t *testing.T) {
	f := openDir(t, t.TempDir())
	for i := range uint64(2 * (maxRecoveries + 1)) {
		requireSuccess(t, f.saveRecovery(LogPosition{Epoch: metadata.Epoch(i / 2), Index: i}))
	}
	if ends, err := f.LoadRecoveries(); len(ends) != maxRecoveries || ends[0] != (LogPosition{Epoch: 1, Index: 3}) {
		t.Errorf("%+v, %v", ends, err)
	}
}
