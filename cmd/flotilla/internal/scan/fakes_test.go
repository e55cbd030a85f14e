package scan

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/scanresult"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/progress"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// fakeMesh answers in the caller's goroutine, so that a test can put one run between any two requests of another.
// deploy/test/clients/scan.sh uses real nodes and scanners.
type fakeMesh struct {
	t         *testing.T
	list      admin.ScanTargets
	content   map[digest.Digest][]byte
	history   []admin.TagChange // of the result, the newest first
	changes   []admin.TagChange // of all repositories, the newest first
	blocked   digest.Digest
	onRequest func() error
}

func newFakeMesh(t *testing.T, images ...string) *fakeMesh {
	m := &fakeMesh{t: t, content: map[digest.Digest][]byte{}}
	m.list.Scanning = admin.Scanning{Robot: "scanner", Repository: "scans"}
	m.use(images...)
	return m
}

// use makes these images the targets. Each is in the repository of its name.
func (m *fakeMesh) use(images ...string) {
	m.list.Targets = []admin.ScanTarget{}
	for _, name := range images {
		target := admin.ScanTarget{Repository: name, Digest: digest.FromString(name), Indexes: []digest.Digest{indexOf(name)}}
		m.list.Targets = append(m.list.Targets, target)
		m.content[target.Digest] = []byte(name)
	}
}

func indexOf(name string) digest.Digest { return digest.FromString("index of " + name) }

func (m *fakeMesh) tag(account string, manifest []byte) {
	d := digest.FromBytes(manifest)
	m.content[d] = manifest
	m.recordChange("scans")
	if account == "scanner" {
		m.list.Result = d
	}
	if m.list.Open {
		account = ""
	}
	m.history = slices.Insert(m.history, 0, admin.TagChange{Account: account, Digest: d})
}

func (m *fakeMesh) recordChange(repo string) {
	m.changes = slices.Insert(m.changes, 0, admin.TagChange{Number: uint64(len(m.changes) + 1), Repository: repo})
}

func (m *fakeMesh) Do(r *http.Request) (*http.Response, error) {
	err := r.Context().Err()
	if err == nil && m.onRequest != nil {
		err = m.onRequest()
	}
	if err != nil {
		return nil, err
	}
	w := httptest.NewRecorder()
	refuse := func(status int, e *oci.Error) {
		w.WriteHeader(status)
		fmt.Fprintf(w, `{"errors":[{"code":%q,"message":%q}]}`, e.Code, e.Message)
	}
	ref := digest.Digest(r.URL.Query().Get("ref"))
	file := digest.Digest(r.URL.Query().Get("digest"))
	switch route := path.Base(r.URL.Path); {
	case route == "scan-targets":
		json.NewEncoder(w).Encode(m.list)
	case route == "history" && !r.URL.Query().Has("repo"):
		limit, _ := strconv.Atoi(r.URL.Query().Get("n"))
		json.NewEncoder(w).Encode(admin.HistoryList{Changes: append([]admin.TagChange{}, m.changes[:min(limit, len(m.changes))]...)})
	case route == "history":
		json.NewEncoder(w).Encode(admin.HistoryList{Changes: m.history})
	case route == "uploads":
		m.content[file], _ = io.ReadAll(r.Body)
	case r.Method == http.MethodPut:
		body, _ := io.ReadAll(r.Body)
		m.tag("scanner", body)
	case m.content[ref] == nil:
		refuse(http.StatusNotFound, oci.ErrManifestUnknown)
	case r.Method == http.MethodDelete:
		delete(m.content, ref)
	case route == "tags":
		json.NewEncoder(w).Encode(admin.ImageOutline{Digest: ref})
	case ref == m.blocked:
		refuse(http.StatusForbidden, oci.NewBlockedError(ref, "bad"))
	default:
		w.Write(m.content[file])
	}
	return w.Result(), nil
}

func (m *fakeMesh) newJob(d driver) *job {
	return &job{
		client: client.New(client.Config{Server: "https://mesh.test", HTTPClient: m}), account: "scanner", log: io.Discard, bar: progress.On(nil),
		scanner: &scanner{driver: d, host: "mesh.test", dir: m.t.TempDir(), coverage: map[operatingSystem]coverage{}},
	}
}

func (m *fakeMesh) mustScan(d driver) summary {
	m.t.Helper()
	j := m.newJob(d)
	wantError(m.t, j.run(m.t.Context()), "<nil>")
	return j.summary
}

// readImages returns the tagged result by repository.
func (m *fakeMesh) readImages() map[string]scanresult.Image {
	m.t.Helper()
	result, err := (&store{client: m.newJob(nil).client}).fetchResult(m.t.Context(), m.history[0].Digest)
	wantError(m.t, err, "<nil>")
	images := map[string]scanresult.Image{}
	for _, image := range result.Images {
		for _, repo := range image.Repositories {
			images[repo] = image
		}
	}
	return images
}

func wantError(t *testing.T, err error, part string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(err), part) {
		t.Fatalf("got the error %v, want %s", err, part)
	}
}

// fakeDriver finds one vulnerability in each image. Its database covers only release 1 of any OS, and a probe of release 10 fails.
type fakeDriver struct {
	database  int64
	updateErr error
	onScan    func(image string, r *report) error
}

func (d fakeDriver) readVersion(context.Context) (version, error) {
	return version{scanner: "fake", databaseAt: time.Unix(d.database, 0)}, nil
}

func (d fakeDriver) scanImage(_ context.Context, image string) (r report, err error) {
	r = report{hasPackages: true, findings: []scanresult.Finding{{ID: "CVE-1"}}}
	if d.onScan != nil {
		err = d.onScan(image, &r)
	}
	return r, err
}

func (d fakeDriver) scanSBOM(_ context.Context, _ string, system operatingSystem, mayUpdate bool) (report, error) {
	if mayUpdate {
		return report{}, d.updateErr
	}
	if system.release == "10" {
		return report{}, errors.New("unable to find CPE indices")
	}
	return report{hasOSFindings: system.release == "1"}, nil
}
