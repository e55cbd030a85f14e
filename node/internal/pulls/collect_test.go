package pulls

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
)

// twoMembers is a real catalog that lists a second member, and passes requests to that member's handler.
type twoMembers struct {
	*metadata.Catalog
	other   http.Handler
	syncErr error
}

func (c *twoMembers) Sync(context.Context) error { return c.syncErr }

func (c *twoMembers) Members() []metadata.Member {
	return []metadata.Member{{ID: "2", Name: "n2"}, {ID: "1", Name: "n1"}}
}

func (c *twoMembers) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Host != "2" || r.URL.Path != FlushPath {
		return nil, oci.ErrNotFound
	}
	w := httptest.NewRecorder()
	c.other.ServeHTTP(w, r)
	return w.Result(), nil
}

// unwritableCatalog records no pulls.
type unwritableCatalog struct{ Catalog }

func (unwritableCatalog) RecordPulls(context.Context, []metadata.Pull, bool) error {
	return oci.ErrUnavailable
}

func TestCollectStoresAllPullsOrNamesTheMember(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		var days atomic.Int64
		noon := time.Now().Truncate(day).Add(day + day/2)
		now := func() time.Time { return noon.Add(time.Duration(days.Load()) * day) }
		catalog := &twoMembers{Catalog: catalogtest.Found(t, func(m *catalogtest.Mesh) { m.Config.Now = now })}
		members := map[string]*fixture{"1": newFixture(t), "2": newFixture(t)} // each serves the repository with its ID
		for id, f := range members {
			f.cfg.ID = id
			f.cfg.Now = now
			f.cfg.Catalog = catalog
			f.cfg.Client = &http.Client{Transport: catalog}
			put := metadata.Put{Repo: id, Manifest: oci.Manifest{MediaType: oci.TypeImage, Digest: pulledDigest, Size: 2}, Body: []byte("{}")}
			if err := catalog.PutManifest(t.Context(), put); err != nil {
				t.Fatal(err)
			}
		}
		catalog.other = members["2"].FlushHandler(func(w http.ResponseWriter, _ error) { w.WriteHeader(http.StatusServiceUnavailable) })
		pullAndCollect := func(wantUnreachable ...string) {
			t.Helper()
			days.Add(1)
			for id, f := range members {
				f.Note(id, pulledDigest)
			}
			if got, err := members["1"].Collect(t.Context()); !errors.Is(err, catalog.syncErr) || !slices.Equal(got, wantUnreachable) {
				t.Errorf("unreachable are %v, want %v: %v", got, wantUnreachable, err)
			}
			for id := range members {
				var use metadata.Use
				err := catalog.ViewTags(func(view *metadata.TagView) (err error) {
					use, err = view.Use(id, pulledDigest)
					return err
				})
				if err != nil || use.Pulled.Equal(now()) == slices.Contains(wantUnreachable, "n"+id) {
					t.Errorf("on %v, the last pull at n%s is from %v: %v", now(), id, use.Pulled, err)
				}
			}
		}
		pullAndCollect()

		restarted := Open(members["1"].cfg)
		restarted.cfg.Now = func() time.Time { return now().Add(time.Hour) }
		restarted.Note("1", pulledDigest)
		before := catalog.Applied()
		if err := restarted.Flush(t.Context()); err != nil || catalog.Applied() != before {
			t.Errorf("a pull of a day that is recorded gives %v and %d log entries, want none", err, catalog.Applied()-before)
		}

		catalog.syncErr = oci.ErrUnavailable
		members["2"].cfg.Catalog = &fakeCatalog{err: oci.ErrUnavailable}
		pullAndCollect("n2")

		members["1"].cfg.Catalog = unwritableCatalog{catalog}
		pullAndCollect("n1", "n2")
	})
}

func TestEachRestartKeepsTheLatestBacklog(t *testing.T) {
	f := newFixture(t)
	if err := os.WriteFile(f.cfg.File, []byte("damaged"), 0o600); err != nil {
		t.Fatal(err)
	}
	f.Recorder = Open(f.cfg)
	for i := range 2 {
		f.Note(fmt.Sprint("app", i), pulledDigest)
		f.Close()
		f.Recorder = Open(f.cfg)
		f.wantBacklog(t, i+1)
	}
	f.catalog.duringCommit = func() {
		f.now = f.now.Add(day)
		f.Note("app0", pulledDigest)
	}
	f.mustFlush(t)
	if at := f.wantBacklog(t, 1)[0].At; !at.Equal(f.now) || !f.catalog.isIncomplete || f.isIncomplete {
		t.Errorf("a pull from %v waits; the loss is committed: %t, and still waits: %t", at, f.catalog.isIncomplete, f.isIncomplete)
	}
}

func TestEachFailedFlushSavesTheNewPulls(t *testing.T) {
	f := newFixture(t)
	f.catalog.err = oci.ErrUnavailable
	for i := range 2 {
		f.Note(fmt.Sprint("app", i), pulledDigest)
		if err := f.Flush(t.Context()); err == nil || len(Open(f.cfg).pending) != i+1 {
			t.Errorf("a crash would lose pull %d: %v", i, err)
		}
	}
}

func TestCleanStartCommitsNothing(t *testing.T) {
	f := newFixture(t)
	f.mustFlush(t)
	if f.catalog.commits > 0 {
		t.Errorf("%d commits", f.catalog.commits)
	}
}
