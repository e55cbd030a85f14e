package findings

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/scanresult"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
	"github.com/flotilla-registry/flotilla/node/internal/running"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

const (
	robot = "scanner"
	day   = 24 * time.Hour
)

// fixture is a Service on a real catalog and a real centre.
type fixture struct {
	testing.TB
	*Service
	catalog *metadata.Catalog
	centre  *fleet.Centre

	runs     running.Runs
	pins     []admin.Pin // each names one repository, and one tag or none
	uncached map[api.ImageID]bool
	blocked  digest.Digest
	skew     atomic.Int64 // added to the clocks of the Service and the log
	blobs    sync.Map     // []byte by digest
	opened   atomic.Int64
	latency  time.Duration // of opening a blob
}

// closedMesh has accounts, of which none may do anything.
type closedMesh struct{}

func (closedMesh) HasAccounts() bool                  { return true }
func (closedMesh) Accounts() ([]admin.Account, error) { return nil, nil }
func (closedMesh) CheckAccess(_, _ string) (admin.AccessCheck, error) {
	return admin.AccessCheck{}, nil
}

func runWithFixture(t *testing.T, test func(*fixture)) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		f.must(f.apply("scanning: {robot: scanner}"))
		test(f)
	})
}

func newFixture(t testing.TB) *fixture {
	f := &fixture{TB: t, centre: fleet.New()}
	f.catalog = catalogtest.Found(t, func(m *catalogtest.Mesh) {
		m.Config.OnTags = f.centre.OnTags
		m.Config.OnSites = f.centre.OnSites
		m.Config.Now = f.now
	})
	f.centre.Connect(fleet.Config{
		ID: catalogtest.NodeID, Catalog: f.catalog, Settings: api.Settings(f.catalog), Log: slog.New(slog.DiscardHandler),
		Alive: func() []string { return nil }, ReadWithheld: ReadRepository, SummaryInterval: time.Hour,
		PatternResolver: func(from settings.Reader) (func(string) (string, bool), error) {
			return upstreams.PatternResolver(from)
		},
	})
	f.Service = New(Config{
		Catalog: f.catalog, Settings: api.Settings(f.catalog), Fleet: f.centre, Access: closedMesh{}, CheckAccess: closedMesh{}.CheckAccess, OpenBlob: f.openBlob, MatchPins: f.matchPins,
		ListRuns:     func(context.Context) (running.Runs, error) { return f.runs, nil },
		FindUncached: func(context.Context, []api.ImageID) map[api.ImageID]bool { return f.uncached },
		IsBlocked:    func(_ string, d digest.Digest) bool { return d == f.blocked },
		Now:          f.now,
	})
	ctx := t.Context()
	var tasks sync.WaitGroup
	tasks.Go(func() { f.centre.Run(ctx) })
	tasks.Go(func() { f.Run(ctx) })
	t.Cleanup(tasks.Wait)
	return f
}

func (f *fixture) now() time.Time { return time.Now().Add(time.Duration(f.skew.Load())) }

func (f *fixture) matchPins(repo string) (func([]string) []admin.Pin, error) {
	return func(references []string) []admin.Pin {
		return slices.DeleteFunc(slices.Clone(f.pins), func(p admin.Pin) bool {
			return p.Repo != repo || (p.Tag != "" && !slices.Contains(references, p.Tag))
		})
	}, nil
}

type blobReader struct{ *bytes.Reader }

func (blobReader) Close() error { return nil }

func (f *fixture) openBlob(_ context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	f.opened.Add(1)
	time.Sleep(f.latency)
	content, exists := f.blobs.Load(d)
	if !exists {
		return nil, 0, oci.ErrBlobUnknown
	}
	r := bytes.NewReader(content.([]byte))
	return blobReader{r}, r.Size(), nil
}

func (f *fixture) must(err error) {
	if err != nil {
		f.Helper()
		f.Fatal(err)
	}
}

func (f *fixture) want(got, want string) {
	f.Helper()
	if got != want {
		f.Errorf("got  %s\nwant %s", got, want)
	}
}

func (f *fixture) wantPart(got, part string) {
	f.Helper()
	if !strings.Contains(got, part) {
		f.Errorf("%q lacks %q", got, part)
	}
}

func (f *fixture) document() settings.Document {
	return settings.Document{Store: api.Settings(f.catalog), Sections: []settings.Section{Section{f.catalog}}}
}

func (f *fixture) apply(text string) error {
	_, _, err := f.document().Apply(f.Context(), []byte(text), settings.ApplyOptions{})
	return err
}

// putManifest stores a manifest without its blobs. name is REPO, or REPO:TAGS with spaces between the tags.
func (f *fixture) putManifest(actor, name, mediaType, fields string) digest.Digest {
	body := fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,%s}`, mediaType, fields)
	m, err := oci.ParseManifest(mediaType, digest.FromBytes(body), body)
	f.must(err)
	m.Blobs = nil
	repo, tag, _ := strings.Cut(name, ":")
	f.must(f.catalog.PutManifest(metadata.WithActor(f.Context(), actor), metadata.Put{Repo: repo, Tags: strings.Fields(tag), Manifest: m, Body: body}))
	return m.Digest
}

func formatBlobs(configType, layerType string, d digest.Digest, size int) string {
	return fmt.Sprintf(`"config":{"mediaType":%q,"digest":%q,"size":2},"layers":[{"mediaType":%q,"digest":%q,"size":%d}]`,
		configType, digest.FromString("{}"), layerType, d, size)
}

func (f *fixture) pushImage(name, content string) digest.Digest {
	return f.putManifest("ci", name, oci.TypeImage, formatBlobs(v1.MediaTypeImageConfig, v1.MediaTypeImageLayerGzip, digest.FromString(content), 1))
}

// pushIndex lists the children as amd64, arm64 and an attestation, in that order.
func (f *fixture) pushIndex(name string, children ...digest.Digest) digest.Digest {
	repo, _, _ := strings.Cut(name, ":")
	var entries []v1.Descriptor
	for i, d := range children {
		platform, _ := oci.ParsePlatform([]string{"linux/amd64", "linux/arm64", "unknown/unknown"}[i])
		stored, _ := f.catalog.ManifestHere(repo, d)
		entries = append(entries, v1.Descriptor{MediaType: cmp.Or(stored.MediaType, oci.TypeImage), Digest: d, Size: max(stored.Size, 1), Platform: &platform})
	}
	encoded, err := json.Marshal(entries)
	f.must(err)
	return f.putManifest("ci", name, oci.TypeIndex, `"manifests":`+string(encoded))
}

func (f *fixture) deleteManifests(repo string, manifests ...digest.Digest) {
	for _, d := range manifests {
		_, err := f.catalog.DeleteManifest(f.Context(), repo, d)
		f.must(err)
	}
}

func (f *fixture) pushResultLayer(actor string, layer []byte, size int) digest.Digest {
	f.blobs.Store(digest.FromBytes(layer), layer)
	return f.putManifest(actor, "scans:latest", oci.TypeImage, formatBlobs(v1.MediaTypeEmptyJSON, scanresult.MediaType, digest.FromBytes(layer), size))
}

func (f *fixture) pushResult(actor string, r *scanresult.Result) digest.Digest {
	layer, err := scanresult.Encode(r)
	f.must(err)
	return f.pushResultLayer(actor, layer, len(layer))
}

// The findings of a test, as indexes into the table of buildResult.
const (
	inMusl uint32 = iota
	inSQLAlchemy
	inGo
)

type findingsByImage = map[digest.Digest][]uint32

// buildResult returns what a scan of the current targets would store.
func (f *fixture) buildResult(found findingsByImage) *scanresult.Result {
	now := time.Now()
	r := &scanresult.Result{UpdatedAt: now, Images: map[digest.Digest]scanresult.Image{}, Findings: []scanresult.Finding{
		{ID: "CVE-2099-1", Severity: "critical", Package: "musl", Installed: "1", Fixed: "2"},
		{ID: "GHSA-aaaa", Aliases: []string{"CVE-2099-2"}, Severity: "high", Package: "SQLAlchemy"},
		{ID: "CVE-2099-10", Severity: "low", Package: "golang.org/x/net"},
	}}
	for _, t := range f.listTargets().Targets {
		r.Images[t.Digest] = scanresult.Image{
			Repositories: append(r.Images[t.Digest].Repositories, t.Repository), Platform: t.Platform, Indexes: t.Indexes,
			AttemptedAt: now, ScannedAt: now, DatabaseAt: now.Add(-9 * time.Hour), Scanner: "trivy 1", Findings: found[t.Digest],
			Revision: scanresult.Revision,
		}
	}
	return r
}

func (f *fixture) scan(found findingsByImage) digest.Digest {
	return f.pushResult(robot, f.buildResult(found))
}

func editImage(r *scanresult.Result, d digest.Digest, edit func(*scanresult.Image)) {
	image := r.Images[d]
	edit(&image)
	r.Images[d] = image
}

func newAdministrator() api.FindingsViewer {
	always := func(string) bool { return true }
	return api.FindingsViewer{SeesPlaces: true, MayPull: always, MaySeeSites: always}
}

func (f *fixture) listTargets(patterns ...string) admin.ScanTargets {
	list, err := f.ListTargets(f.Context(), newAdministrator(), patterns)
	f.must(err)
	return list
}

func (f *fixture) searchAs(viewer api.FindingsViewer, term string) admin.Vulnerabilities {
	answer, err := f.Search(f.Context(), viewer, admin.VulnerabilityQuery{Search: term})
	f.must(err)
	return answer
}

func (f *fixture) search(term string) admin.Vulnerabilities {
	return f.searchAs(newAdministrator(), term)
}

func formatImages(answer admin.Vulnerabilities) string {
	var lines []string
	for _, i := range answer.Images {
		name, _, _ := strings.Cut(i.Name(), "@")
		lines = append(lines, strings.Join(strings.Fields(name+" "+i.Platform+" "+i.Places.String()), " "))
	}
	return strings.Join(lines, " | ")
}

func (f *fixture) addSite(name string) error { return f.addSiteWithRights(name, "**") }

func (f *fixture) addSiteWithRights(name string, allow ...string) error {
	token, err := f.centre.AddSite(f.Context(), "root", admin.NewSite{Name: name, SiteEdit: admin.SiteEdit{Allow: allow}})
	if err == nil {
		_, err = f.centre.Enrol(f.Context(), sitelist.EnrolRequest{Token: token.Token, Name: name, MeshID: name, SecretHash: sitelist.HashSecret(name)})
	}
	return err
}

func (f *fixture) pinAtSites(pin admin.SitePin) {
	_, err := f.centre.AddPin(f.Context(), "root", pin)
	f.must(err)
}

// buildReport returns the report of a site that has applied its current list.
func (f *fixture) buildReport(site string, used ...sitelist.UsedImage) sitelist.Report {
	list, err := f.centre.ListForSite(f.Context(), site)
	f.must(err)
	return sitelist.Report{Instance: "first", Current: list.Hash, Complete: list.Hash, Use: sitelist.Use{Images: used}.Limit(sitelist.MaxUseBytes)}
}

func (f *fixture) reportComplete(site string, used ...sitelist.UsedImage) {
	f.must(f.centre.RecordReport(site, f.buildReport(site, used...)))
}
