package provenance

import (
	"cmp"
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/tasks"
	"github.com/flotilla-registry/flotilla/internal/test/disktrace"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

func TestStorePrunesUnusedBlobs(t *testing.T) {
	t.Parallel()
	used, unused := digest.FromString("used"), digest.FromString("unused")
	records := &store{dir: t.TempDir()}
	for _, d := range []digest.Digest{used, unused} {
		for _, repo := range []string{"a", "b", "a"} {
			if err := records.add(d, []string{repo}); err != nil {
				t.Fatal(err)
			}
		}
	}
	for _, minAge := range []time.Duration{time.Hour, -time.Hour} {
		if err := records.prune(t.Context(), minAge, func(d digest.Digest) bool { return d == used }); err != nil {
			t.Fatal(err)
		}
		reopened := &store{dir: records.dir}
		if !slices.Equal(reopened.repos(used), []string{"a", "b"}) || (reopened.repos(unused) != nil) != (minAge > 0) {
			t.Errorf("minimum age %s: used %q, unused %q", minAge, reopened.repos(used), reopened.repos(unused))
		}
	}
}

func TestStoreRetriesFailedWrite(t *testing.T) {
	t.Parallel()
	d := digest.FromString("layer")
	records := &store{dir: filepath.Join(t.TempDir(), "provenance")}
	if err := os.WriteFile(records.dir, nil, 0o600); err != nil { // blocks the directory
		t.Fatal(err)
	}
	if records.add(d, []string{"a"}) == nil {
		t.Fatal("the write did not fail")
	}
	if err := os.Remove(records.dir); err != nil {
		t.Fatal(err)
	}
	if err := records.add(d, []string{"a"}); err != nil {
		t.Fatal(err)
	}
	if got := (&store{dir: records.dir}).repos(d); !slices.Equal(got, []string{"a"}) {
		t.Errorf("after a restart the record is %q", got)
	}
}

func TestDropUnheldKeepsGuards(t *testing.T) {
	t.Parallel()
	g := New(Config{
		Dir:      t.TempDir(),
		IsHeld:   func(d digest.Digest) bool { return d == digest.FromString("public/held") },
		IsPublic: func(repo string) bool { return strings.HasPrefix(repo, "public/") },
	})
	isKept := map[string]bool{"public/held": true, "public/a public/b": false, "public/a hr/pay": true, "hr/pay": true}
	for repos := range isKept {
		d := digest.FromString(repos)
		if err := g.records.add(d, strings.Fields(repos)); err != nil {
			t.Fatal(err)
		}
	}
	g.DropUnheld()
	for repos, want := range isKept {
		if _, err := os.Stat(g.records.path(digest.FromString(repos))); (err == nil) != want {
			t.Errorf("the record of %s: %v, want it kept: %v", repos, err, want)
		}
	}
}

// TestCredentialsNeedHeadProof: with any kind of credentials, the mesh may have read a blob in a
// repository that is not open to everyone.
func TestCredentialsNeedHeadProof(t *testing.T) {
	t.Parallel()
	g := newGuard(t, &fakeMesh{naming: []string{appRepo, siblingRepo}})
	for name, row := range map[string]struct {
		spec admin.Upstream
		want proof
	}{
		"anonymous":            {admin.Upstream{}, proofNone},
		"a password":           {admin.Upstream{Username: "mesh"}, proofHead},
		"a helper":             {admin.Upstream{Helper: "ecr-login"}, proofHead},
		"a client certificate": {admin.Upstream{ClientCert: "PEM"}, proofHead},
		"offline":              {admin.Upstream{ClientCert: "PEM", Offline: true}, proofNone},
	} {
		u := &upstreams.Upstream{Folder: "registry.example"}
		u.Upstream = row.spec
		if got, err := g.requiredProof(u, "registry.example/app", digest.FromString("layer")); got != row.want || err != nil {
			t.Errorf("%s: proof %d, %v; want %d", name, got, err, row.want)
		}
	}
}

const (
	appRepo     = "registry.example/app"
	siblingRepo = "registry.example/secret"
)

// fakeMesh mirrors registry.example with an account. It is the Catalog, the Peers and the Prover for one blob.
type fakeMesh struct {
	settings.EmptyStore
	naming, linking  []string
	peerRecord       []string
	peerDelay        time.Duration
	isPeerDown       bool
	hasPeerLostRank  bool // it is no likely fetcher
	headDelay        time.Duration
	isUpstreamSilent bool
	refusal          error  // of the upstream
	readErr          error  // of the catalog
	requests         string // to the upstream
}

func newGuard(t *testing.T, f *fakeMesh) *Guard {
	background := new(tasks.Group)
	t.Cleanup(background.Close)
	return New(Config{
		ID: "self", Catalog: f, Peers: f, WaiverTTL: time.Minute, Background: background,
		Upstreams: upstreams.New(upstreams.Config{Settings: f}).Current,
		Linking:   f.listLinking,
		Log:       slog.New(slog.DiscardHandler),
		IsPublic:  func(repo string) bool { return repo == "public" },
		IsHeld:    func(digest.Digest) bool { return true },
	})
}

func (*fakeMesh) List(prefix string) ([]settings.Record, error) {
	return []settings.Record{
		{Key: prefix + "registry.example", Value: []byte(`{"host":"registry.example","username":"mesh"}`)},
		{Key: prefix + "other.example", Value: []byte(`{"host":"other.example"}`)},
	}, nil
}

func (f *fakeMesh) listLinking(d digest.Digest, _ string, _ int) ([]string, error) {
	if d != digest.FromString("layer") {
		return nil, nil
	}
	return f.linking, nil
}

func (f *fakeMesh) BlobHere(repo string, d digest.Digest) (metadata.Blob, error) {
	if d == digest.FromString("layer") && slices.Contains(f.linking, repo) {
		return metadata.Blob{}, nil
	}
	return metadata.Blob{}, oci.ErrBlobUnknown
}

func (f *fakeMesh) Homes(ds []digest.Digest, see func(int, string, string) metadata.Look) error {
	for _, repo := range f.naming {
		if ds[0] != digest.FromString("layer") || see(0, repo, "") == metadata.Enough {
			break
		}
	}
	return f.readErr
}

func (f *fakeMesh) NamedBy(repo string, d digest.Digest) ([]digest.Digest, error) {
	if d != digest.FromString("layer") || !slices.Contains(f.naming, repo) {
		return nil, f.readErr
	}
	return []digest.Digest{digest.FromString("manifest")}, f.readErr
}

func (f *fakeMesh) ListMembers() []ring.Node {
	return []ring.Node{{ID: "self"}, {ID: "peer", Down: f.isPeerDown}}
}

func (f *fakeMesh) ListLikelyFetchers(_ *upstreams.Upstream, d digest.Digest) []string {
	if f.hasPeerLostRank || d != digest.FromString("layer") {
		return nil
	}
	return []string{"peer"}
}

func (f *fakeMesh) FetchRecord(context.Context, string, digest.Digest) ([]string, error) {
	time.Sleep(f.peerDelay)
	return f.peerRecord, nil
}

func (f *fakeMesh) Head(ctx context.Context) (bool, error) {
	time.Sleep(f.headDelay)
	return f.isUpstreamSilent, cmp.Or(f.request("HEAD"), ctx.Err())
}

func (f *fakeMesh) Verify(context.Context) error { return f.request("GET") }

func (f *fakeMesh) request(method string) error {
	f.requests = strings.TrimSpace(f.requests + " " + method)
	if f.isUpstreamSilent {
		return oci.ErrUnavailable
	}
	return f.refusal
}

func (f *fakeMesh) claimBlob(ctx context.Context, g *Guard, isForClient bool) error {
	u := g.cfg.Upstreams().Lookup(appRepo)
	return g.Authorize(ctx, Claim{Upstream: u, Repo: appRepo, Digest: digest.FromString("layer"), IsForClient: isForClient, IsStored: true}, f)
}

func TestProofDependsOnWhoElseHasTheBlob(t *testing.T) {
	own := []string{appRepo}
	for name, row := range map[string]struct {
		mesh fakeMesh
		want string
	}{
		"nobody else":                    {fakeMesh{naming: own}, ""},
		"left over from a deleted image": {fakeMesh{}, "GET"},
		"a restricted repository":        {fakeMesh{naming: own, linking: []string{"hr/pay"}}, "GET"},
		"a public one too":               {fakeMesh{naming: own, linking: []string{"hr/pay", "public"}}, ""},
		"one of the same upstream":       {fakeMesh{naming: []string{appRepo, siblingRepo}}, "HEAD"},
		"a peer fetched it for this one": {fakeMesh{naming: own, linking: []string{"hr/pay"}, peerRecord: own}, ""},
		"a peer fetched it for another":  {fakeMesh{naming: own, peerRecord: []string{"other.example/pay"}}, "GET"},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := &row.mesh
			if err := f.claimBlob(t.Context(), newGuard(t, f), true); err != nil || f.requests != row.want {
				t.Errorf("%s: requests %q, want %q: %v", name, f.requests, row.want, err)
			}
			f.isUpstreamSilent = true
			if err := f.claimBlob(t.Context(), newGuard(t, f), false); (err == nil) != (row.want == "") {
				t.Errorf("%s, without the upstream: %v", name, err)
			}
		})
	}
}

func TestOutageWaivesAHeadBrieflyAndOnlyForClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeMesh{naming: []string{appRepo, siblingRepo}, isUpstreamSilent: true}
		g := newGuard(t, f)
		for _, want := range []string{"HEAD", "HEAD", "HEAD HEAD"} {
			if err := f.claimBlob(t.Context(), g, true); err != nil || f.requests != want {
				t.Errorf("requests %q, want %q: %v", f.requests, want, err)
			}
			time.Sleep(g.cfg.WaiverTTL / 2)
		}
		if f.claimBlob(t.Context(), g, false) == nil {
			t.Error("a pin has used a client's waiver")
		}
	})
}

// TestPollSkipsSlowNode: an unresponsive node delays only the first pull, and its late answer counts.
func TestPollSkipsSlowNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeMesh{peerRecord: []string{"hr/pay"}, peerDelay: requestTimeout / 2}
		g := newGuard(t, f)
		d := digest.FromString("layer")
		began := time.Now()
		for range 20 {
			if g.pollRecorder(t.Context(), "peer", d) == nil {
				t.Error("the poll counts as answered")
			}
			synctest.Wait()
		}
		if took := time.Since(began); took != pollTimeout {
			t.Errorf("the polls took %s", took)
		}
		time.Sleep(f.peerDelay)
		if got := g.ListRecorded(d); !slices.Equal(got, f.peerRecord) {
			t.Errorf("record %q", got)
		}
	})
}

// The fetcher of a blob may record it only after it has answered a poll that began before the blob arrived.
func TestPollIsRepeatedUnlessTheBlobWasHeldWhenItBegan(t *testing.T) {
	const peerDelay = pollTimeout / 2
	for name, row := range map[string]struct {
		arrival    time.Duration // of the blob, from the start of the first poll
		isRepeated bool
	}{
		"before the poll": {0, false},
		"during the poll": {peerDelay / 2, true},
		"after the poll":  {2 * peerDelay, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := &fakeMesh{peerDelay: peerDelay}
			g := newGuard(t, f)
			began := time.Now()
			g.cfg.IsHeld = func(digest.Digest) bool { return time.Since(began) >= row.arrival }
			u := g.cfg.Upstreams().Lookup(appRepo)
			d := digest.FromString("layer")
			g.pollRecorders(t.Context(), u, d)
			synctest.Wait()
			f.peerRecord = []string{"hr/pay"}

			g.pollRecorders(t.Context(), u, d)

			if got := g.ListRecorded(d); slices.Equal(got, f.peerRecord) != row.isRepeated {
				t.Errorf("with a blob that arrives %s, a second poll leaves the record %q; want the peer asked again: %t", name, got, row.isRepeated)
			}
		})
	}
}

func TestRecordOutlastsStalledDisk(t *testing.T) {
	g := newGuard(t, &fakeMesh{})
	g.records.dir = t.TempDir()
	g.records.claimPrune() // a prune would delete the record, whose blob no manifest names
	d := digest.FromString("layer")
	g.records.writeMu.Lock() // as a write that does not return holds it
	g.Record(t.Context(), d, "first")
	g.Record(t.Context(), d, "second")
	inMemory := g.ListRecorded(d)
	g.records.writeMu.Unlock()
	g.cfg.Background.Close()
	if saved, err := os.ReadFile(g.records.path(d)); len(inMemory) != 2 || string(saved) != "first\nsecond\n" {
		t.Errorf("recorded %v, and saved %q: %v", inMemory, saved, err)
	}
}

// scanCounter counts the scans of all repositories that name a blob.
type scanCounter struct {
	Catalog
	scans int
}

func (c *scanCounter) Homes(ds []digest.Digest, see func(int, string, string) metadata.Look) error {
	c.scans++
	return c.Catalog.Homes(ds, see)
}

func TestASharedLayerIsJudgedWithoutReadingAllItsRepositories(t *testing.T) {
	all := []string{appRepo, siblingRepo, "hr/pay"}
	for name, row := range map[string]struct {
		naming    []string
		recorded  string
		want      proof
		wantScans int
	}{
		"recorded for a public repository": {all, "public", proofNone, 0},
		"recorded for a sibling":           {all, siblingRepo, proofHead, 0},
		"not named in this repository":     {all[1:], siblingRepo, proofBytes, 1},
		"recorded for another upstream":    {all, "other.example/pay", proofBytes, 1},
	} {
		g := newGuard(t, &fakeMesh{naming: row.naming})
		catalog := &scanCounter{Catalog: g.cfg.Catalog}
		g.cfg.Catalog = catalog
		d := digest.FromString("layer")
		g.records.addInMemory(d, []string{row.recorded})

		got, err := g.requiredProof(g.cfg.Upstreams().Lookup(appRepo), appRepo, d)
		if err != nil || got != row.want || catalog.scans != row.wantScans {
			t.Errorf("%s: proof %d after %d scans (%v), want %d after %d", name, got, catalog.scans, err, row.want, row.wantScans)
		}
	}
}

func TestConcurrentRecordsShareOneSyncOfTheDirectory(t *testing.T) {
	const blobs = 20
	records := &store{dir: t.TempDir()}
	blob := func(i int) digest.Digest { return digest.FromString(strconv.Itoa(i)) }
	flushAll := func() error {
		for i := range blobs {
			records.addInMemory(blob(i), []string{appRepo})
		}
		var batch *flushBatch
		for i := range blobs {
			batch, _ = records.joinBatch(blob(i))
		}
		records.runBatch(batch)
		return batch.writes[blob(0)].err
	}

	disktrace.ExpectFailure(t, records.dir, "sync .", flushAll)
	if !records.isUnsaved(blob(1)) {
		t.Error("a record counts as saved although the sync of its directory has failed")
	}

	// The files are synced by other goroutines, which the trace does not see.
	if calls := disktrace.Record(t, records.dir, flushAll); !slices.Equal(calls, []string{"sync ."}) {
		t.Errorf("a batch of %d records waits for %q in turn, want one sync of the directory", blobs, calls)
	}
	reopened := &store{dir: records.dir}
	for i := range blobs {
		if got := reopened.repos(blob(i)); records.isUnsaved(blob(i)) || !slices.Equal(got, []string{appRepo}) {
			t.Errorf("record %d has %q on the disk, or still counts as unsaved", i, got)
		}
	}
}

func TestRecordsOfOneRepositoryShareAFileUntilTheyDiffer(t *testing.T) {
	t.Parallel()
	records := &store{dir: t.TempDir()}
	add := func(blob, repo string) os.FileInfo {
		d := digest.FromString(blob)
		addErr := records.add(d, []string{repo})
		info, err := os.Stat(records.path(d))
		if err := cmp.Or(addErr, err); err != nil {
			t.Fatal(err)
		}
		return info
	}

	if !os.SameFile(add("first", appRepo), add("second", appRepo)) {
		t.Error("two records of one repository have a file each, want that they share one")
	}
	add("other", siblingRepo)
	add("first", siblingRepo)
	add("third", appRepo)

	reopened := &store{dir: records.dir}
	for blob, want := range map[string][]string{
		"first":  {appRepo, siblingRepo},
		"second": {appRepo},
		"third":  {appRepo},
		"other":  {siblingRepo},
	} {
		if got := reopened.repos(digest.FromString(blob)); !slices.Equal(got, want) {
			t.Errorf("after a restart the record of %s is %q, want %q", blob, got, want)
		}
	}
}

func TestANewRecordIsNotPrunedWithOldOnesOfItsRepository(t *testing.T) {
	t.Parallel()
	records := &store{dir: t.TempDir()}
	old, recent := digest.FromString("old"), digest.FromString("recent")
	yesterday := time.Now().Add(-24 * time.Hour)
	err := cmp.Or(
		records.add(old, []string{appRepo}),
		os.Chtimes(records.path(old), yesterday, yesterday),
		records.add(recent, []string{appRepo}),
		records.prune(t.Context(), time.Hour, func(digest.Digest) bool { return false }),
	)
	if err != nil {
		t.Fatal(err)
	}

	reopened := &store{dir: records.dir}
	if reopened.repos(old) != nil || reopened.repos(recent) == nil {
		t.Errorf("a prune leaves the old record %q and the recent one %q, want only the second",
			reopened.repos(old), reopened.repos(recent))
	}
}

func TestARecordIsSavedIfItCannotBeLinked(t *testing.T) {
	t.Parallel()
	records := &store{dir: t.TempDir()}
	d := digest.FromString("layer")
	err := cmp.Or(
		os.WriteFile(records.path(d), nil, 0o600), // a damaged record takes the name
		records.add(d, []string{appRepo}),
	)
	if got := (&store{dir: records.dir}).repos(d); err != nil || !slices.Equal(got, []string{appRepo}) {
		t.Errorf("after a restart the record is %q, want %s: %v", got, appRepo, err)
	}
}
