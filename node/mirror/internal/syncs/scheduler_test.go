package syncs

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/tasks"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// memorySettings has the settings of a mesh that mirrors docker.io, and has a wildcard upstream.
type memorySettings struct {
	mu      sync.Mutex
	version uint64
	records map[string]settings.Record
}

func newMemorySettings() *memorySettings {
	return &memorySettings{version: 1, records: map[string]settings.Record{
		"upstream/*":         {Revision: 1, Value: []byte(`{"host":"*","url":"https://hq.example","deny":["local/**"]}`)},
		"upstream/docker.io": {Revision: 1, Value: []byte(`{"host":"docker.io"}`)},
	}}
}

func (*memorySettings) Sync(context.Context) error { return nil }

func (*memorySettings) ListRepositories(string) ([]string, error) { return nil, errors.ErrUnsupported }

func (m *memorySettings) Version() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.version
}

func (m *memorySettings) List(prefix string) (found []settings.Record, _ error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, key := range slices.Sorted(maps.Keys(m.records)) {
		if record := m.records[key]; strings.HasPrefix(key, prefix) {
			record.Key = key
			found = append(found, record)
		}
	}
	return found, nil
}

func (m *memorySettings) Change(_ context.Context, _ string, changes ...settings.Change) (bool, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if slices.ContainsFunc(changes, func(c settings.Change) bool { return c.If != nil && *c.If != m.records[c.Key].Revision }) {
		return false, oci.ErrConflict
	}
	m.version++
	for _, c := range changes {
		m.records[c.Key] = settings.Record{Value: c.Value, Revision: m.version}
		if c.Value == nil {
			delete(m.records, c.Key)
		}
	}
	return true, nil
}

func newTestStore(stored settings.Store) *Store {
	all := upstreams.New(upstreams.Config{Settings: stored})
	return NewStore(stored, all, func(context.Context, string) error { return nil }, slog.New(slog.DiscardHandler))
}

func mustAdd(t *testing.T, store *Store, s admin.Sync) {
	t.Helper()
	if _, err := store.Add(t.Context(), "ann", s, admin.EditOf[admin.SyncEdit](s)); err != nil {
		t.Fatal(err)
	}
}

const (
	testRepo = "docker.io/library/app"
	copyTime = 10*time.Minute - time.Second
)

// testMesh is the schedulers a and b with one sync. Its clock starts at midnight in UTC.
type testMesh struct {
	t       *testing.T
	store   *Store
	nodes   map[string]*Scheduler
	ranking []string

	mu     sync.Mutex // guards the fields below while copiers run
	tagErr error      // of the next run
	runs   []string   // the node and the start of each
}

func newTestMesh(t *testing.T, hours string) *testMesh {
	m := &testMesh{t: t, store: newTestStore(newMemorySettings()), nodes: map[string]*Scheduler{}, ranking: []string{"a", "b"}}
	background := new(tasks.Group)
	t.Cleanup(background.Close)
	for _, id := range m.ranking {
		cfg := Config{ID: id, HasEgress: true, Mesh: m, SummarizeError: error.Error, Background: background, Log: m.store.log}
		m.nodes[id] = NewScheduler(m.store, cfg)
	}
	mustAdd(t, m.store, admin.Sync{Repo: testRepo, Every: time.Hour, Hours: hours})
	return m
}

func (*testMesh) ListMembers() []ring.Node { return []ring.Node{{ID: "a"}, {ID: "b"}} }

func (m *testMesh) RankCoordinators(*upstreams.Upstream) []string { return m.ranking }

func (m *testMesh) AskPeer(ctx context.Context, id, startKey string) (map[string]admin.SyncStatus, error) {
	if !m.nodes[id].cfg.HasEgress {
		return nil, upstreams.ErrNoEgress
	}
	return m.nodes[id].AnswerPeer(ctx, startKey)
}

func (m *testMesh) NewCopier(r *Run) (Copier, error) { return timedCopier{m, r}, nil }

// timedCopier takes copyTime for a run.
type timedCopier struct {
	mesh *testMesh
	run  *Run
}

func (timedCopier) CurrentWait() (string, bool) { return "", false }

func (c timedCopier) Copy(ctx context.Context) error {
	c.mesh.mu.Lock()
	c.mesh.runs = append(c.mesh.runs, c.run.liveStatus().Node+time.Now().UTC().Format(" 15:04"))
	if c.mesh.tagErr != nil {
		c.run.RecordFailure(testRepo, "v1", c.mesh.tagErr)
		c.mesh.tagErr = nil
	}
	c.mesh.mu.Unlock()
	select {
	case <-time.After(copyTime):
	case <-ctx.Done():
	}
	return context.Cause(ctx)
}

// pass lets minutes go by, in each of which both nodes look at their schedule.
func (m *testMesh) pass(minutes int) {
	for range minutes {
		for _, node := range m.nodes {
			node.StartDue(m.t.Context())
		}
		time.Sleep(time.Minute)
		synctest.Wait()
	}
}

// expect checks the state that node b reports, and all runs so far.
func (m *testMesh) expect(state string, runs ...string) {
	m.t.Helper()
	synctest.Wait()
	status, err := m.nodes["b"].Status(m.t.Context())
	if err != nil || status.Syncs[0].State != state || !slices.Equal(m.runs, runs) {
		m.t.Fatalf("runs %q, status %+v, %v; want %q and %s", m.runs, status, err, runs, state)
	}
}

func (m *testMesh) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

func TestOnlyTheCoordinatorRunsASync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newTestMesh(t, "")
		m.pass(5)
		m.expect(admin.SyncRunning, "a 00:00")
		m.ranking = []string{"b", "a"}
		m.pass(6)
		if outcomes := m.store.ListOutcomes(); outcomes[0].State != admin.SyncDue {
			t.Errorf("the former coordinator has finished its run: %+v", outcomes)
		}
		m.pass(9)
		m.nodes["b"].cfg.HasEgress = false // the next coordinator keeps the interval
		m.pass(70)
		m.expect(admin.SyncCurrent, "a 00:00", "b 00:05", "a 01:15")
	})
}

func TestOnlyATemporaryFailureIsRetriedSoon(t *testing.T) {
	for next, failure := range map[string]error{"a 00:20": oci.ErrUnavailable, "a 01:10": oci.ErrDenied} {
		synctest.Test(t, func(t *testing.T) {
			m := newTestMesh(t, "")
			m.tagErr = failure
			m.pass(15)
			m.expect(admin.SyncBehind, "a 00:00")
			m.pass(70)
			m.expect(admin.SyncCurrent, "a 00:00", next)
		})
	}
}

func TestHoursStopOnlyScheduledRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newTestMesh(t, "00:30-00:35")
		m.pass(60)
		m.expect(admin.SyncWaiting, "a 00:30")
		m.must(m.nodes["b"].RunNow(t.Context(), testRepo))
		m.pass(15)
		m.expect(admin.SyncCurrent, "a 00:30", "a 01:00")
	})
}

func TestALossDuringARunRepeatsItAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newTestMesh(t, "")
		m.pass(5)
		m.must(m.store.OnLoss(t.Context(), []string{testRepo}))
		m.pass(20)
		m.must(m.store.OnLoss(t.Context(), []string{"docker.io/library/other"}))
		m.expect(admin.SyncCurrent, "a 00:00", "a 00:09")
	})
}

func TestARemovedSyncLeavesNoOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newTestMesh(t, "")
		m.pass(5)
		_, err := m.store.Remove(t.Context(), "ann", testRepo)
		m.must(err)
		time.Sleep(copyTime) // the run ends before its node looks at the schedule
		if left, _ := m.store.settings.List(syncedPrefix); len(left) > 0 || len(m.nodes["b"].CollectRuns(t.Context())) > 0 {
			t.Errorf("a run or an outcome is left: %v", left)
		}
	})
}

// A run may have listed the tags before the last push to the upstream, after which an operator asks for a run.
func TestRequestsDuringARunStartOneMore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newTestMesh(t, "")
		m.nodes["a"].StartDue(t.Context())
		synctest.Wait()

		m.nodes["a"].StartDue(t.Context())
		m.must(m.nodes["a"].RunNow(t.Context(), testRepo))
		m.must(m.nodes["b"].RunNow(t.Context(), testRepo))
		time.Sleep(copyTime)
		synctest.Wait()
		if running := m.nodes["a"].localRunStatuses(); len(running) != 1 {
			t.Errorf("after the first run, %d runs are under way; want the requested one", len(running))
		}

		m.nodes["a"].StartDue(t.Context())
		time.Sleep(3 * copyTime)
		synctest.Wait()
		if want := []string{"a 00:00", "a 00:09"}; !slices.Equal(m.runs, want) {
			t.Errorf("two requests during a run led to the runs %q; want %q", m.runs, want)
		}
	})
}

func TestARequestOutlastsItsCoordinator(t *testing.T) {
	for _, minutes := range []int{5, 20} { // during the scheduled run, and after it
		synctest.Test(t, func(t *testing.T) {
			m := newTestMesh(t, "00:00-00:15")
			m.pass(minutes)
			m.must(m.nodes["b"].RunNow(t.Context(), testRepo))
			time.Sleep(6 * time.Minute)
			synctest.Wait()
			interrupted := slices.Clone(m.runs)

			m.nodes["a"].snapshotRuns()[syncKey(testRepo)].stop(errors.New("its node has died"))
			m.ranking = []string{"b"}
			m.expect(admin.SyncDue, interrupted...)

			resumed := "b" + time.Now().UTC().Format(" 15:04")
			m.pass(120)
			m.expect(admin.SyncCurrent, append(interrupted, resumed)...)
		})
	}
}

func TestARefusedRequestIsNotStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newTestMesh(t, "")
		m.pass(15)

		m.ranking = nil
		if err := m.nodes["b"].RunNow(t.Context(), testRepo); !errors.Is(err, upstreams.ErrNoNodeReachable) {
			t.Errorf("a request without a coordinator returns %v; want a refusal", err)
		}
		m.expect(admin.SyncCurrent, "a 00:00")
	})
}
