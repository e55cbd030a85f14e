package split

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/internal/failover"
)

var discard = slog.New(slog.DiscardHandler)

// runningNode is a Service with its Catalog. As a Caller, it answers all requests.
type runningNode struct {
	*Service
	rejoined  []string // names
	losses    []metadata.Loss
	recordErr error
	listErr   error
	requests  int
	isSilent  bool
	callees   []string // the UUID and the address of each request
}

func (n *runningNode) HasRejoined(_, name string) bool    { return slices.Contains(n.rejoined, name) }
func (n *runningNode) WasRemoved(id string) (bool, error) { return id == "old", nil }

// ListChanges has one change after each of the first 20 entries.
func (n *runningNode) ListChanges(_ context.Context, since metadata.Fork) (metadata.Changes, error) {
	return metadata.Changes{Images: max(0, 20-int(since.Index))}, n.listErr
}

func (n *runningNode) RecordLoss(loss metadata.Loss) error {
	n.losses = append(n.losses, loss)
	return n.recordErr
}

func (n *runningNode) Call(ctx context.Context, addr string, req peer.Request, out any) (err error) {
	n.requests++
	n.callees = append(n.callees, req.Node+" at "+addr)
	if n.isSilent {
		return io.EOF
	}

	body, _ := json.Marshal(req.JSON)
	w := httptest.NewRecorder()
	handler := n.Handler(func(*http.Request) string { return "caller" }, func(_ http.ResponseWriter, refusal error) { err = refusal })
	handler(w, httptest.NewRequestWithContext(ctx, req.Method, req.Path, bytes.NewReader(body)))
	if err != nil {
		return err
	}
	return json.Unmarshal(w.Body.Bytes(), out)
}

func openDir(t *testing.T, root string) *datadir.Dir {
	dir, err := datadir.Open(root)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(dir.Close)
	return dir
}

// startRecovered returns the node of a failover that has begun epoch, and has removed the node old.
func startRecovered(t *testing.T, mesh string, epoch metadata.Epoch, end failover.LogPosition, change ...func(*failover.Origin)) *runningNode {
	dir := openDir(t, t.TempDir())
	origin := failover.Origin{
		Epoch: epoch, From: end, At: time.Now(), Zone: "b", Kept: []failover.Node{{ID: "self"}}, Removed: []failover.Node{{ID: "old", Name: "old", Address: "10.0.0.1:7"}},
	}
	for _, edit := range change {
		edit(&origin)
	}
	if err := errors.Join(dir.SaveMembership(metadata.Cluster{ID: mesh, Epoch: epoch}, false), dir.SaveOrigin(origin)); err != nil {
		t.Fatal(err)
	}

	n := new(runningNode)
	n.Service = &Service{Name: "self", Dir: dir, Catalog: n, Settings: new(recordStore), Log: discard}
	return n
}

func TestSearchForRemovedMembers(t *testing.T) {
	for name, row := range map[string]struct {
		change   func(*failover.Origin)
		rejoined []string
		isWarned bool
	}{
		"the other side has recovered too": {change: func(*failover.Origin) {}, isWarned: true},
		"its node has joined again":        {change: func(*failover.Origin) {}, rejoined: []string{"old"}},
		"another node has recovered":       {change: func(o *failover.Origin) { o.Kept[0].ID = "other" }, isWarned: true},
		"no recovery began this epoch":     {change: func(o *failover.Origin) { o.Epoch = third }},
		"the recovery is long ago":         {change: func(o *failover.Origin) { o.At = o.At.AddDate(-1, 0, 0) }, isWarned: true},
	} {
		own := startRecovered(t, "mesh", second, endAt(1, 10), row.change)
		other := startRecovered(t, "mesh", sibling, endAt(1, 10))
		own.rejoined = row.rejoined
		own.Caller = other

		own.SearchRemovedNodes(t.Context())
		if (len(own.losses) > 0) != row.isWarned || (len(other.losses) > 0) != row.isWarned || (other.requests > 0) != row.isWarned {
			t.Errorf("%s: %d requests leave %+v and %+v, want losses on both sides: %v", name, other.requests, own.losses, other.losses, row.isWarned)
		}
		if slices.ContainsFunc(other.callees, func(callee string) bool { return callee != "old at 10.0.0.1:7" }) {
			t.Errorf("%s: the requests went to %q, want the removed member", name, other.callees)
		}
		if row.isWarned && (own.losses[0].NodeID != "old" || other.losses[0].NodeID != "caller") {
			t.Errorf("%s: the losses are %+v and %+v, want each to name the other side", name, own.losses, other.losses)
		}
	}
}

func TestSearchEndsWithoutAComparison(t *testing.T) {
	for name, row := range map[string]struct {
		mesh               string
		recordErr, listErr error
	}{
		"the address belongs to another mesh": {mesh: "another"},
		"the loss is not stored":              {mesh: "mesh", recordErr: io.EOF},
		"the log cannot be read":              {mesh: "mesh", listErr: io.EOF},
	} {
		own := startRecovered(t, "mesh", second, endAt(1, 10))
		other := startRecovered(t, row.mesh, sibling, endAt(1, 10))
		own.Caller = other
		own.recordErr = row.recordErr
		own.listErr = row.listErr

		err := own.compareWith(t.Context(), removedNode{RemovedNode: admin.RemovedNode{ID: "old"}, From: endAt(1, 10)})
		if want := cmp.Or(row.recordErr, row.listErr); !errors.Is(err, want) || other.requests != 1 {
			t.Errorf("%s: %v after %d requests, want %v after one", name, err, other.requests, want)
		}
	}
}

// A fenced node takes a successful answer as proof that its changes are recorded.
func TestHistoryThatIsNotRecordedIsRefused(t *testing.T) {
	for name, body := range map[string]string{
		"invalid":    `{"epoch":{}}`,
		"not stored": `{"mesh":"mesh","epoch":1,"changes":{"images":1}}`,
	} {
		n := startRecovered(t, "mesh", second, endAt(1, 10))
		n.recordErr = io.EOF
		handler := n.Handler(func(*http.Request) string { return "old" }, func(w http.ResponseWriter, _ error) { w.WriteHeader(http.StatusServiceUnavailable) })

		w := httptest.NewRecorder()
		handler(w, httptest.NewRequest(http.MethodPost, Path, strings.NewReader(body)))
		if w.Code != http.StatusServiceUnavailable || w.Body.Len() > 0 {
			t.Errorf("%s: the answer is %d %q, want only the error", name, w.Code, w.Body)
		}
	}
}

func TestNodeThatHasSetItsChangesAsideStillReportsThem(t *testing.T) {
	mesh := startRecovered(t, "mesh", second, endAt(1, 10))
	old := startRecovered(t, "mesh", 1, endAt(0, 0))
	old.Name = "old"
	old.Caller = mesh

	err := old.ReportUnnamedChanges(t.Context(), "self", "10.0.0.2:7", 1)
	if err != nil || len(mesh.losses) != 1 || !slices.Equal(mesh.callees, []string{"self at 10.0.0.2:7"}) {
		t.Fatalf("the report to %q leaves the losses %+v, %v; want one", mesh.callees, mesh.losses, err)
	}
	if loss := mesh.losses[0]; loss.ID != NameLoss(1) || loss.NodeName != "old" {
		t.Errorf("the loss is %+v, want that of old in epoch 1", loss)
	}
}

func TestSilentMemberIsAskedEverMoreRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		own := startRecovered(t, "mesh", second, endAt(1, 10))
		other := &runningNode{isSilent: true}
		own.Caller = other
		probes := 0
		own.ProbeAddress = func(_ context.Context, n admin.RemovedNode) {
			if n.ID == "old" {
				probes++
			}
		}

		own.SearchRemovedNodes(t.Context())
		time.Sleep(time.Hour)
		for range 10 {
			own.SearchRemovedNodes(t.Context())
			time.Sleep(time.Second)
		}
		if other.requests != 2 || probes != 2 {
			t.Errorf("the member got %d requests and %d probes, want one of each at first and after an hour", other.requests, probes)
		}
	})
}

func TestEachRemovedMemberHasItsOwnPace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		own := startRecovered(t, "mesh", second, endAt(1, 10), func(o *failover.Origin) {
			o.Removed = append(o.Removed, failover.Node{ID: "other", Name: "other"})
		})
		own.Caller = scriptedPeers{}
		var probes atomic.Int32
		own.ProbeAddress = func(context.Context, admin.RemovedNode) { probes.Add(1) }

		own.SearchRemovedNodes(t.Context())
		time.Sleep(time.Hour)
		own.SearchRemovedNodes(t.Context())

		if got := probes.Load(); got != 4 {
			t.Errorf("two silent members get %d probes, want one each at first and after an hour", got)
		}
	})
}

func TestWhatARunningNodeAnswers(t *testing.T) {
	later := newHistory(third, endAt(second, 15))
	later.Changes = new(metadata.Changes)
	for name, row := range map[string]struct {
		theirs   history
		id       string
		want     string // "" for no changes in the answer
		isWarned bool
	}{
		"the old side":              {theirs: newHistory(1), want: "9 changes of images"},
		"its own epoch":             {theirs: newHistory(second)},
		"an unknown later epoch":    {theirs: newHistory(third), want: "an unknown number of changes"},
		"a recovered clone":         {theirs: later, id: "member", want: "5 changes of images"},
		"a recovered former member": {theirs: later, id: "old", want: "5 changes of images", isWarned: true},
	} {
		n := startRecovered(t, "mesh", second, endAt(1, 10))
		own, err := n.compare(t.Context(), readHistory(n.Dir, n.Name), row.theirs, row.id)
		got := ""
		if own.Changes != nil {
			got = datadir.CountChanges(*own.Changes)
		}
		if err != nil || got != row.want || own.Name != "self" || (len(n.losses) > 0) != row.isWarned {
			t.Errorf("%s: the answer of %q has %q (%v), with the losses %+v; want %q, and a loss: %v", name, own.Name, got, err, n.losses, row.want, row.isWarned)
		}
	}
}

// writeOldSide returns a stopped node of epoch 1, whose last command is a change, and the position before that.
func writeOldSide(t *testing.T) (root string, before, after failover.LogPosition) {
	dir := openDir(t, t.TempDir())
	simnet.Run(t, func(t *testing.T) {
		catalog := catalogtest.Found(t, func(m *catalogtest.Mesh) {
			m.Config.Dir = dir.Path(datadir.CatalogDir)
			m.Config.ID = dir.CurrentState().ID
			m.Self.ID = m.Config.ID
		})
		before.Term, before.Index, _ = catalog.LastLogEntry(t.Context())
		if err := errors.Join(catalog.SetMainZone(t.Context(), "ann", "a"), dir.SaveMembership(catalog.Cluster(), false)); err != nil {
			t.Fatal(err)
		}
		after.Term, after.Index, _ = catalog.LastLogEntry(t.Context())
	})
	before.Epoch = 1
	after.Epoch = 1
	return dir.Root, before, after
}

func overwriteMetadata(dir *datadir.Dir) error {
	return filepath.WalkDir(dir.Path(datadir.CatalogDir), func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		return os.WriteFile(path, bytes.Repeat([]byte("x"), 1<<16), 0o600)
	})
}

func TestFencedNodeCompares(t *testing.T) {
	root, before, after := writeOldSide(t)
	recoverAt := func(end failover.LogPosition) func(*datadir.Dir) error {
		return func(dir *datadir.Dir) error {
			cfg := metadata.RecoverConfig{Dir: dir.Path(datadir.CatalogDir), ID: dir.CurrentState().ID}
			found, err := dir.InspectMetadata(nil, discard)
			_, recoverErr := dir.StartNewEpoch(cfg, found, end.Epoch)
			return errors.Join(err, recoverErr)
		}
	}
	for name, row := range map[string]struct {
		end        failover.LogPosition
		zone       string
		wasRemoved bool
		prepare    func(*datadir.Dir) error
		change     func(*runningNode)
		want       string
	}{
		"nothing newer":               {end: after, zone: "b", want: "no changes, failover"},
		"removed before the failover": {end: after, zone: "b", wasRemoved: true, want: "no changes"},
		"both sides were recovered":   {end: endAt(7, 1), prepare: recoverAt(after), want: "reported, an unknown number of changes"},
		"after flotilla recover":      {end: after, want: "no changes"},
		"a newer change":              {end: before, zone: "b", want: "reported, 1 change of settings, accounts or blocks, failover"},
		"the report is not stored":    {end: before, zone: "b", change: func(n *runningNode) { n.recordErr = io.EOF }, want: "reported, not compared"},
		"its log cannot be read":      {end: after, zone: "b", prepare: overwriteMetadata, want: "reported, not compared"},
		"the mesh is silent":          {end: after, zone: "b", change: func(n *runningNode) { n.isSilent = true }, want: "not compared"},
		"the mesh has missed its end": {end: endAt(7, 1), zone: "b", want: "reported, not compared"},
	} {
		copied := t.TempDir()
		if err := os.CopyFS(copied, os.DirFS(root)); err != nil {
			t.Fatal(err)
		}
		dir := openDir(t, copied)
		if row.prepare != nil {
			if err := row.prepare(dir); err != nil {
				t.Fatal(err)
			}
		}

		// No other epoch of one recovery is later than this one.
		const recovered = 2<<32 - 1
		mesh := startRecovered(t, dir.CurrentState().Cluster, recovered, row.end, func(o *failover.Origin) {
			o.Zone = row.zone
			if !row.wasRemoved {
				o.Removed[0].ID = dir.CurrentState().ID
			}
		})
		if row.change != nil {
			row.change(mesh)
		}

		err := Fenced{Name: "old", Dir: dir, Peers: []gossip.Peer{{ID: "self", Addr: "10.0.0.2:7"}}, Caller: mesh, Log: discard}.Compare(t.Context())
		found, _ := dir.InspectMetadata(nil, discard)
		c := dir.LoadComparison(found)
		got := "not compared"
		if c != nil {
			got = datadir.CountChanges(c.Ahead)
		}
		if c != nil && c.IsFailover {
			got += ", failover"
		}
		if len(mesh.losses) > 0 {
			got = "reported, " + got
		}
		if got != row.want || (err == nil) != (c != nil) {
			t.Errorf("%s: %s (%v), want %s", name, got, err, row.want)
		}
		if slices.ContainsFunc(mesh.callees, func(callee string) bool { return callee != "self at 10.0.0.2:7" }) {
			t.Errorf("%s: the requests went to %q, want the recovered member", name, mesh.callees)
		}
		if len(mesh.losses) > 0 && mesh.losses[0].NodeName != "old" {
			t.Errorf("%s: the loss is %+v, want it to name the node", name, mesh.losses[0])
		}
		if c != nil && c.Behind.Images == 0 {
			t.Errorf("%s: the comparison is %+v, want the changes of the recovered mesh too", name, c)
		}

		// Once it has rejoined, the node can answer for the failover too.
		if err := dir.SaveMembership(metadata.Cluster{ID: "mesh", Epoch: recovered}, false); err != nil {
			t.Fatal(err)
		}
		if origin := dir.LoadOrigin(); (origin != nil) != strings.HasSuffix(row.want, "failover") {
			t.Errorf("%s: the node has learnt the origin %+v, want one only after a failover", name, origin)
		}
	}
}
