package bucket

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/disk"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
)

const (
	layerContent = "layer"
	otherNodeID  = "00000000-0000-4000-8000-000000000002"
)

var errRefused = errors.New("refused")

// fixture is the Service of a mesh with one blob. It is also the Reader of the bucket, and the transport to a second member.
type fixture struct {
	*Service
	t       *testing.T
	catalog *metadata.Catalog
	layer   digest.Digest
	holders []string

	owner, object        string
	isBackup, expires    bool
	markerErr, objectErr error
	onRead               func() // called for each request to the bucket

	otherReport *memberReport // nil if the second member does not answer
	otherHeard  []memberRequest
}

// oneByteDisk is an empty Disk with room for one byte.
type oneByteDisk struct{}

func (oneByteDisk) Room() (int64, error)                       { return 1, nil }
func (oneByteDisk) StoredBytes(context.Context) (int64, error) { return 0, nil }
func (oneByteDisk) Pressure() disk.Pressure                    { return disk.Pressure{} }
func (oneByteDisk) RetryEvictions()                            {}

// runFixture runs a subtest in a mesh without a bucket.
func runFixture(t *testing.T, name string, test func(*testing.T, *fixture)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		simnet.Run(t, func(t *testing.T) {
			f := newFixture(t)
			f.must(f.catalog.LinkBlob(t.Context(), "app", f.layer, int64(len(layerContent)), time.Now()))
			test(t, f)
		})
	})
}

// runSaved is runFixture after a save of the blob into s3://one.
func runSaved(t *testing.T, name string, test func(*testing.T, *fixture)) {
	runFixture(t, name, func(t *testing.T, f *fixture) {
		f.must(f.apply("{url: s3://one}"))
		f.saveLayer()
		test(t, f)
	})
}

func newFixture(t *testing.T, changes ...func(*catalogtest.Mesh)) *fixture {
	catalog := catalogtest.Found(t, changes...)
	f := &fixture{
		t: t, catalog: catalog, layer: digest.FromString(layerContent),
		owner: catalog.Cluster().ID, object: layerContent, onRead: func() {},
	}
	f.Service = New(Config{
		ID: catalogtest.NodeID, Catalog: catalog, Settings: api.Settings(catalog), Ring: f.buildRing, Peers: &http.Client{Transport: f},
		NewReader:    func(admin.Bucket) (Reader, error) { return fixtureReader{f}, nil },
		FeatureLevel: func() uint32 { return metadata.FeatureLevel },
		LocateBlobs: func(context.Context, []digest.Digest) (map[digest.Digest][]string, error) {
			return map[digest.Digest][]string{f.layer: f.holders}, nil
		},
		FindLastCopies: func([]digest.Digest) ([]bool, error) { return []bool{true}, nil },
		ListSiteImages: func() (map[oci.ImageID]bool, error) { return nil, nil },
		Disk:           oneByteDisk{},
		MeasureCache:   func() int64 { return 0 },
		RecountBlobs:   func([]digest.Digest) {},
		WakeRepair:     func() {},
		Log:            slog.New(slog.DiscardHandler),
	})
	return f
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

// wantError expects nil if text is "".
func (f *fixture) wantError(err error, text string) {
	f.t.Helper()
	if (err == nil) != (text == "") || (err != nil && !strings.Contains(err.Error(), text)) {
		f.t.Errorf("got %v, want %q", err, text)
	}
}

func (f *fixture) buildRing() *ring.Ring {
	var nodes []ring.Node
	for _, m := range f.catalog.Members() {
		nodes = append(nodes, ring.Node{ID: m.ID, Zone: m.Zone, Weight: 1})
	}
	return ring.New(nodes, 2)
}

func (f *fixture) addMember(zone string, report *memberReport) {
	f.otherReport = report
	member := metadata.Member{ID: otherNodeID, Name: "n2", Key: bytes.Repeat([]byte{2}, 32), Zone: zone, Weight: 1, Level: metadata.FeatureLevel}
	f.must(f.catalog.Join(f.t.Context(), member))
}

func (f *fixture) apply(section string) error {
	_, err := f.applyWith(section, settings.ApplyOptions{})
	return err
}

func (f *fixture) applyWith(section string, o settings.ApplyOptions) (warnings string, _ error) {
	document := settings.Document{Store: f.cfg.Settings, Sections: []settings.Section{f.Section()}}
	_, result, err := document.Apply(f.t.Context(), []byte("bucket: "+section), o)
	return strings.Join(result.Warnings, "\n"), err
}

func (f *fixture) begin(snapshot string, listed ...string) admin.BucketSave {
	f.t.Helper()
	save, err := f.BeginSave(f.t.Context(), admin.BucketSaveStart{URL: "s3://one", Snapshot: snapshot, Snapshots: listed})
	f.must(err)
	return save
}

func (f *fixture) saveLayer() {
	f.must(f.ContinueSave(f.t.Context(), admin.BucketSaveStep{ID: f.begin("s1").ID, Verified: []digest.Digest{f.layer}}))
}

func (f *fixture) confirmLayer() bool {
	return f.ConfirmObjects(f.t.Context(), []digest.Digest{f.layer})[0]
}

func (f *fixture) readStatus() admin.BucketStatus {
	status, err := f.Status(f.t.Context())
	f.must(err)
	return status
}

func (f *fixture) runFor(d time.Duration) {
	ctx, cancel := context.WithTimeout(f.t.Context(), d)
	defer cancel()
	f.Run(ctx)
}

// duringNextRead calls fn in the next request to the bucket.
func (f *fixture) duringNextRead(fn func()) {
	f.onRead = func() {
		f.onRead = func() {}
		fn()
	}
}

func (f *fixture) ReadOwner(context.Context) (string, bool, error) {
	f.onRead()
	return f.owner, f.isBackup, f.markerErr
}

// fixtureReader is the fixture as a Reader. Its Service has another method ListBlobs.
type fixtureReader struct{ *fixture }

func (r fixtureReader) ListBlobs(_ context.Context, visit func(digest.Digest, int64, bool)) error {
	if !errors.Is(r.objectErr, fs.ErrNotExist) {
		visit(r.layer, int64(len(r.object)), false)
	}
	return nil
}

func (fixtureReader) FindNewestSnapshot(context.Context) (string, time.Time, error) {
	return "", time.Time{}, nil
}

func (r fixtureReader) ProbeBlobIgnoring(ctx context.Context, d digest.Digest, size int64, _ []string) (int64, bool, error) {
	return r.ProbeBlob(ctx, d, size)
}

func (f *fixture) ProbeBlob(_ context.Context, d digest.Digest, size int64) (int64, bool, error) {
	if d != f.layer || size != int64(len(layerContent)) {
		f.t.Errorf("%q is probed with the size %d", d, size)
	}
	f.onRead()
	return int64(len(f.object)), f.expires, f.objectErr
}

func (f *fixture) OpenBlob(_ context.Context, d digest.Digest, off int64) (io.ReadCloser, int64, error) {
	if d != f.layer {
		f.t.Errorf("%q is read", d)
	}
	f.onRead()
	return io.NopCloser(strings.NewReader(f.object[off:])), int64(len(f.object)), f.objectErr
}

func (f *fixture) RoundTrip(r *http.Request) (*http.Response, error) {
	var req memberRequest
	if json.NewDecoder(r.Body).Decode(&req) != nil || f.otherReport == nil || r.URL.Host != otherNodeID {
		return nil, errRefused
	}
	f.otherHeard = append(f.otherHeard, req)
	w := httptest.NewRecorder()
	err := json.NewEncoder(w).Encode(f.otherReport)
	return w.Result(), err
}

func deleteObject(f *fixture) { f.objectErr = fs.ErrNotExist }
func deleteMarker(f *fixture) { f.markerErr = fs.ErrNotExist }
func refuseMarker(f *fixture) { f.markerErr = errRefused }
func changeOwner(f *fixture)  { f.owner = "another mesh" }
func markAsBackup(f *fixture) { f.isBackup = true }
