package prefetch

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// twoZones is the members h1 and h2 of the zone here, and t1 of the zone there. It is also their disks, and a catalog
// whose reads can fail. An image is named after its blobs of 10 bytes: ab has the config a and the layer b.
type twoZones struct {
	*metadata.Catalog
	Blobs
	t *testing.T

	nodes     []ring.Node
	holders   map[string][]string // by blob; by default, h1 and h2
	silent    []string
	transfers []mesh.Transfer
	failures  []mesh.Failure
	blocked   []digest.Digest
	failing   string // a method that fails, or the digest of a manifest that cannot be read
}

func (z *twoZones) must(err error) {
	z.t.Helper()
	if err != nil {
		z.t.Fatal(err)
	}
}

func (z *twoZones) errorOf(name string) error {
	if z.failing == name {
		return oci.ErrUnavailable
	}
	return nil
}

func (z *twoZones) Ring() *ring.Ring { return ring.New(z.nodes, 2) }

func (z *twoZones) Down(id string) bool {
	n, _ := z.Ring().Node(id)
	return n.Down
}

func (z *twoZones) Members() (members []metadata.Member) {
	for _, n := range z.nodes {
		members = append(members, metadata.Member{ID: n.ID, Name: n.ID, Zone: n.Zone})
	}
	return members
}

func (z *twoZones) Sync(context.Context) error { return z.errorOf("Sync") }

func (z *twoZones) Images(ctx context.Context, sees func(string) bool, fn func(string, digest.Digest, []string) bool) error {
	return cmp.Or(z.errorOf("Images"), z.Catalog.Images(ctx, sees, fn))
}

// Wanted returns short pages.
func (z *twoZones) Wanted(after digest.Digest, _ int) ([]metadata.Want, error) {
	page, err := z.Catalog.Wanted(after, 3)
	return page, cmp.Or(z.errorOf("Wanted"), err)
}

func (z *twoZones) HomesWithDigests(ds []digest.Digest, see func(int, string, string) metadata.Look) error {
	return cmp.Or(z.errorOf("HomesWithDigests"), z.Catalog.HomesWithDigests(ds, see))
}

func (z *twoZones) Attachments(repo string, d digest.Digest) ([]digest.Digest, error) {
	attached, err := z.Catalog.Attachments(repo, d)
	return attached, cmp.Or(z.errorOf("Attachments"), err)
}

func (z *twoZones) ManifestHere(repo string, d digest.Digest) (metadata.Manifest, error) {
	stored, err := z.Catalog.ManifestHere(repo, d)
	return stored, cmp.Or(z.errorOf(d.String()), err)
}

func (z *twoZones) Where(_ context.Context, ds []digest.Digest) (mesh.Whereabouts, error) {
	found := mesh.Whereabouts{Holders: map[digest.Digest][]string{}, Silent: z.silent}
	for _, d := range ds {
		found.Holders[d] = []string{"h1", "h2"}
	}
	for blob, holders := range z.holders {
		found.Holders[digest.FromString(blob)] = holders
	}
	return found, z.errorOf("Where")
}

func (z *twoZones) TransfersTo(context.Context, []string) []mesh.Transfer { return z.transfers }

func (z *twoZones) HealthOf(context.Context, string) (mesh.Health, error) {
	return mesh.Health{Inflow: 1}, nil
}

func (z *twoZones) loadBlocks() (block.Set, error) {
	var blocks []admin.Block
	for _, d := range z.blocked {
		blocks = append(blocks, admin.Block{Block: sitelist.Block{Digest: d}})
	}
	return block.NewSet(blocks...), z.errorOf("LoadBlocks")
}

func (z *twoZones) putManifest(name, mediaType string, fields map[string]any) oci.Descriptor {
	fields["schemaVersion"] = 2
	body, err := json.Marshal(fields)
	z.must(err)
	parsed, err := oci.ParseManifest(mediaType, digest.FromBytes(body), body)
	z.must(err)

	parsed.Optional = parsed.Blobs
	parsed.Blobs = nil
	repo, tag, _ := strings.Cut(name, ":")
	z.must(z.PutManifest(z.t.Context(), metadata.Put{Repo: repo, Tags: strings.Fields(tag), Manifest: parsed, Body: body}))
	return oci.Descriptor{MediaType: mediaType, Digest: parsed.Digest, Size: parsed.Size}
}

// putImage stores an image as REPO[:TAG], and links its blobs except for x.
func (z *twoZones) putImage(name, blobs string) oci.Descriptor {
	repo, _, _ := strings.Cut(name, ":")
	var parts []oci.Descriptor
	for blob := range strings.SplitSeq(blobs, "") {
		parts = append(parts, oci.Descriptor{MediaType: "application/x-test", Digest: digest.FromString(blob), Size: 10})
		if blob != "x" {
			z.must(z.LinkBlob(z.t.Context(), repo, digest.FromString(blob), 10, z.LogTime()))
		}
	}
	return z.putManifest(name, oci.TypeImage, map[string]any{"config": parts[0], "layers": parts[1:]})
}

func (z *twoZones) putIndex(name string, amd64, arm64 oci.Descriptor) oci.Descriptor {
	amd64.Platform = &v1.Platform{OS: "linux", Architecture: "amd64"}
	arm64.Platform = &v1.Platform{OS: "linux", Architecture: "arm64"}
	return z.putManifest(name, oci.TypeIndex, map[string]any{"manifests": []oci.Descriptor{amd64, arm64}})
}

func (z *twoZones) putSetting(key string, value any) {
	encoded, err := json.Marshal(value)
	z.must(err)
	_, err = api.Settings(z.Catalog).Change(z.t.Context(), "", settings.Change{Key: key, Value: encoded})
	z.must(err)
}

// newService returns a Service with the pin p, after a pin of base:v1 that is always complete while its zone is up.
func (z *twoZones) newService(p admin.Pin) *Service {
	p.Zone = cmp.Or(p.Zone, "here")
	z.putSetting("pin/0", admin.Pin{Zone: "here", Repo: "base", Tag: "v1"})
	z.putSetting("pin/1", p)
	m := mirror.New(mirror.Config{Catalog: z})
	z.t.Cleanup(m.Close)

	s := New()
	s.Connect(Config{
		Zone:       "here",
		Catalog:    z,
		Settings:   api.Settings(z.Catalog),
		Blobs:      z,
		Mirror:     m,
		Members:    z,
		LoadBlocks: z.loadBlocks,
		CopyFailures: func(_ context.Context, ids []string) map[string][]mesh.Failure {
			return map[string][]mesh.Failure{ids[0]: z.failures}
		},
	})
	return s
}

// storeCheck stores outcome as if the leader had checked the pin's present tags at the upstream.
func (z *twoZones) storeCheck(s *Service, outcome followOutcome) {
	set, err := s.currentPins()
	z.must(err)
	for rule, p := range set.followed {
		tags, err := s.storedTags(z.t.Context(), p)
		z.must(err)
		outcome.Fingerprint = tags.fingerprint()
		z.must(s.storeOutcome(z.t.Context(), rule, outcome))
	}
}

func runInTwoZones(t *testing.T, test func(*twoZones)) {
	simnet.Run(t, func(t *testing.T) {
		z := &twoZones{t: t, Catalog: catalogtest.Found(t, func(m *catalogtest.Mesh) { m.Cluster.AllowSparse = true })}
		z.putSetting("upstream/up.example", admin.Upstream{Host: "up.example"})
		z.putImage("base:v1", "0")
		z.reset()
		test(z)
	})
}

// reset ends all faults.
func (z *twoZones) reset() {
	*z = twoZones{t: z.t, Catalog: z.Catalog, holders: map[string][]string{}, nodes: []ring.Node{
		{ID: "h1", Zone: "here", Weight: 1},
		{ID: "h2", Zone: "here", Weight: 1},
		{ID: "t1", Zone: "there", Weight: 1},
	}}
}

// says reports whether text has the wanted part, or both are empty.
func says(text, want string) bool {
	return strings.Contains(text, want) && (text == "") == (want == "")
}

func TestAPinIsCompleteOnlyIfItsZoneHoldsEnoughCopiesOfEachBlob(t *testing.T) {
	t.Parallel()
	runInTwoZones(t, func(z *twoZones) {
		z.putImage("own:v1", "ab")
		z.putImage("own:v2", "ac")
		layer := digest.FromString("b")
		failure := []mesh.Failure{{Digest: layer, Why: "the disk is full"}}

		for name, row := range map[string]struct {
			zone           string
			copies         int
			holders        string // of the layer b
			down, draining string
			silent         []string
			transfers      []mesh.Transfer
			failures       []mesh.Failure
			why            string
			missingBytes   int64
		}{
			"one copy":                  {holders: "h2"},
			"a copy in another zone":    {holders: "t1", why: "blobs are missing", missingBytes: 10},
			"a copy that is draining":   {holders: "h2", draining: "h2", why: "blobs are missing", missingBytes: 10},
			"two copies":                {copies: 2, holders: "h1 h2"},
			"one of two copies":         {copies: 2, holders: "h1 t1", why: "blobs are missing", missingBytes: 10},
			"a copy that is arriving":   {transfers: []mesh.Transfer{{To: "h1", Digest: layer, Received: 4}}, why: "blobs are missing", missingBytes: 6},
			"a copy that is not stored": {transfers: []mesh.Transfer{{To: "h1", Digest: layer, Received: 11}}, why: "blobs are missing"},
			"a failed copy":             {failures: failure, why: "the disk is full", missingBytes: 10},
			"a silent member":           {silent: []string{"h2"}, failures: failure, why: "1 of 2 members", missingBytes: 10},
			"a silent member elsewhere": {silent: []string{"t1"}, why: "blobs are missing", missingBytes: 10},
			"a needless silent member":  {holders: "h1", silent: []string{"h2"}, down: "h2"},
			"a zone that is down":       {zone: "there", down: "t1", why: reasonZoneDown, missingBytes: 20},
			"a zone that is draining":   {zone: "there", draining: "t1", why: "no member is in zone there", missingBytes: 20},
			"a zone that is too small":  {copies: 3, holders: "h1 h2", why: "3 copies need as many members", missingBytes: 20},
		} {
			z.reset()
			z.holders["b"] = strings.Fields(row.holders)
			z.holders["c"] = nil // of an image that is not pinned
			z.silent = row.silent
			z.transfers = row.transfers
			z.failures = row.failures
			for i, n := range z.nodes {
				z.nodes[i].Down = n.ID == row.down
				z.nodes[i].Leaves = n.ID == row.draining
			}

			status, err := z.newService(admin.Pin{Zone: row.zone, Repo: "own", Tag: "v1", Copies: row.copies}).PinStatus(z.t.Context())
			z.must(err)
			got := status.Pins[1]
			if got.Holds != (row.why == "") || !says(got.Why, row.why) || got.MissingBytes != row.missingBytes {
				z.t.Errorf("%s: the pin is %#v; want the reason %q and %d missing bytes", name, got, row.why, row.missingBytes)
			}
			if got.Images != 1 || got.Blobs != 2 || got.Bytes != 20 || !status.Pins[0].Holds {
				z.t.Errorf("%s: the pins are %#v; want a complete one, and one with an image of 2 blobs and 20 bytes", name, status.Pins)
			}
			if !slices.Equal(status.Silent, row.silent) || len(status.Failures) != len(row.failures) || (len(row.failures) > 0 && got.TimeToGo != 0) {
				z.t.Errorf("%s: the status is %#v; want the silent members %q, and %d failures without an estimate", name, status, row.silent, len(row.failures))
			}
		}
	})
}

func TestAPinIsCompleteOnlyIfTheMeshHasAllPartsOfItsImages(t *testing.T) {
	t.Parallel()
	runInTwoZones(t, func(z *twoZones) {
		const mirrored = "up.example/app"
		absent := oci.Descriptor{MediaType: oci.TypeImage, Digest: digest.FromString("absent"), Size: 1}
		other := oci.Descriptor{MediaType: oci.TypeImage, Digest: digest.FromString("other"), Size: 1}
		var whole, broken, arm, signature oci.Descriptor // the same in both repositories
		for _, repo := range []string{"own", mirrored} {
			whole = z.putImage(repo+":v-whole", "ab")
			broken = z.putImage(repo+":v-broken", "cx")
			arm = z.putImage(repo, "d")
			z.putIndex(repo+":index", z.putImage(repo, "e"), arm)
			z.putIndex(repo+":sparse", z.putImage(repo, "f"), absent)
			z.putIndex(repo+":empty", other, absent)
			signature = z.putImage(repo+":"+signatureTag(z.putImage(repo+":signed", "g").Digest), "sx")
		}
		z.putImage(mirrored+":v-broken-too", "hx")
		z.putImage("plain:v1", "a")
		z.putImage("plain", "u")
		block := func(images ...oci.Descriptor) (ds []digest.Digest) {
			for _, image := range images {
				ds = append(ds, image.Digest)
			}
			return ds
		}

		for name, row := range map[string]struct {
			pin          admin.Pin
			check        followOutcome
			blocked      []digest.Digest
			failing      string
			why, warning string
			images       int64
			missingBlobs int64
		}{
			"an image":                    {pin: admin.Pin{Repo: "own", Tag: "v-whole"}, images: 1},
			"a digest":                    {pin: admin.Pin{Repo: "own", Tag: whole.Digest.String()}, images: 1},
			"a repository":                {pin: admin.Pin{Repo: "plain"}, images: 2},
			"no image":                    {pin: admin.Pin{Repo: "own", Tag: "typo"}, why: "no image matches"},
			"a missing layer":             {pin: admin.Pin{Repo: "own", Tag: "v*"}, why: "of own:v-broken: push it again", images: 2},
			"a missing layer of a digest": {pin: admin.Pin{Repo: "own", Tag: broken.Digest.String()}, why: "of own@sha256", images: 1},
			"a broken signature":          {pin: admin.Pin{Repo: "own", Tag: "signed"}, why: "missing the blob", images: 1},
			"an unreadable signature":     {pin: admin.Pin{Repo: "own", Tag: "signed"}, failing: signature.Digest.String(), why: "cannot be read", images: 1},
			"an unreadable platform":      {pin: admin.Pin{Repo: "own", Tag: "index"}, failing: arm.Digest.String(), why: "cannot be read", images: 1},
			"a missing platform":          {pin: admin.Pin{Repo: "own", Tag: "sparse"}, why: "the image for linux/arm64", images: 1},
			"an unselected platform":      {pin: admin.Pin{Repo: "own", Tag: "sparse", Platform: "linux/amd64"}, images: 1},
			"an unlisted platform":        {pin: admin.Pin{Repo: "own", Tag: "index", Platform: "linux/386"}, why: "has no image for linux/386", images: 1},
			"a pattern may lack it":       {pin: admin.Pin{Repo: "own", Tag: "index*", Platform: "linux/386"}, images: 1},

			"a blocked broken image":   {pin: admin.Pin{Repo: "own", Tag: "v*"}, blocked: block(broken), warning: "own:v-broken is blocked", images: 1},
			"only blocked images":      {pin: admin.Pin{Repo: "own", Tag: "v*"}, blocked: block(broken, whole), why: "like 1 more"},
			"a blocked digest":         {pin: admin.Pin{Repo: "own", Tag: whole.Digest.String()}, blocked: block(whole), why: "own@sha256"},
			"a blocked platform":       {pin: admin.Pin{Repo: "own", Tag: "index"}, blocked: block(arm), why: "own:index is blocked"},
			"another blocked platform": {pin: admin.Pin{Repo: "own", Tag: "index", Platform: "linux/amd64"}, blocked: block(arm), images: 1},
			"a block of another pin":   {pin: admin.Pin{Repo: "bas*", Tag: "v2"}, blocked: block(whole), why: "no image matches"},

			"a mirrored image":          {pin: admin.Pin{Repo: mirrored, Tag: "v-whole"}, images: 1},
			"no mirrored image":         {pin: admin.Pin{Repo: mirrored, Tag: "typo"}, why: "here or at the upstream"},
			"none during an outage":     {pin: admin.Pin{Repo: mirrored, Tag: "typo"}, check: followOutcome{Failure: "no route"}, why: "no image matches; no route"},
			"an outage":                 {pin: admin.Pin{Repo: mirrored, Tag: "v-whole"}, check: followOutcome{Failure: "no route"}, warning: "no route", images: 1},
			"a failed check":            {pin: admin.Pin{Repo: mirrored, Tag: "v-whole"}, check: followOutcome{Failure: "no route", IsIncomplete: true}, why: "no route", images: 1},
			"a shared unfetched layer":  {pin: admin.Pin{Repo: mirrored, Tag: "v*"}, why: "blobs are missing", images: 3, missingBlobs: 1},
			"an unfetched signature":    {pin: admin.Pin{Repo: mirrored, Tag: "signed"}, why: "blobs are missing", images: 1, missingBlobs: 1},
			"a blocked unfetched image": {pin: admin.Pin{Repo: mirrored, Tag: "v-*n"}, blocked: block(broken), why: "is blocked"},
			"an unfetched platform":     {pin: admin.Pin{Repo: mirrored, Tag: "sparse"}, why: "the image for linux/arm64", images: 1},

			"as it was pulled":            {pin: admin.Pin{Repo: "up*/app", Tag: "sparse"}, images: 1},
			"pulled, but for a platform":  {pin: admin.Pin{Repo: "up*/app", Tag: "sparse", Platform: "linux/arm64"}, why: "the image for linux/arm64", images: 1},
			"only the index was pulled":   {pin: admin.Pin{Repo: "up*/app", Tag: "empty"}, why: "no image of the index", images: 1},
			"an index of other platforms": {pin: admin.Pin{Repo: "up*/app", Tag: "empty", Platform: "linux/386"}, images: 1},
			"pulled, but unreadable":      {pin: admin.Pin{Repo: "up*/app", Tag: "index"}, failing: arm.Digest.String(), why: "cannot be read", images: 1},
		} {
			z.reset()
			s := z.newService(row.pin)
			z.storeCheck(s, row.check)
			z.blocked = row.blocked
			z.failing = row.failing

			status, err := s.PinStatus(z.t.Context())
			z.must(err)
			if len(status.Pins) != 2 {
				z.t.Fatalf("%s: the status has the pins %#v; want 2", name, status.Pins)
			}
			i := slices.IndexFunc(status.Pins, func(p admin.PinStatus) bool { return p.Repo != "base" })
			got := status.Pins[i]
			if got.Holds != (row.why == "") || !says(got.Why, row.why) || !says(got.Warning, row.warning) || !status.Pins[1-i].Holds {
				z.t.Errorf("%s: the pins are %#v; want the reason %q and the warning %q", name, status.Pins, row.why, row.warning)
			}
			if got.Images != row.images || got.MissingBlobs != row.missingBlobs {
				z.t.Errorf("%s: %d images lack %d blobs; want %d and %d", name, got.Images, got.MissingBlobs, row.images, row.missingBlobs)
			}

			z.must(s.summarizePins(z.t.Context(), task{}, false))
			if incomplete, isKnown := s.IncompletePins(z.t.Context()); !isKnown || (len(incomplete) == 0) != got.Holds {
				z.t.Errorf("%s: the summary has the incomplete pins %v, known: %t; want what the status says", name, incomplete, isKnown)
			}
		}
	})
}

func TestNoPinIsCalledCompleteAfterAFailedRead(t *testing.T) {
	t.Parallel()
	runInTwoZones(t, func(z *twoZones) {
		z.putImage("up.example/app:v1", "a")
		for _, repo := range []string{"up.example/app", "bas*"} {
			for method, failsSummary := range map[string]bool{"Images": true, "LoadBlocks": true, "HomesWithDigests": repo != "bas*", "Wanted": false, "Where": false} {
				s := z.newService(admin.Pin{Repo: repo, Tag: "v1"})
				z.failing = method
				if status, err := s.PinStatus(z.t.Context()); err == nil {
					z.t.Errorf("%s fails, and the status of %s is %#v; want an error", method, repo, status)
				}
				if err := s.summarizePins(z.t.Context(), task{}, false); (err != nil) != failsSummary {
					z.t.Errorf("%s fails, and the summary of %s returns %v; want an error: %t", method, repo, err, failsSummary)
				}
			}
		}

		z.failing = "Attachments"
		if status, err := z.newService(admin.Pin{Repo: "base"}).PinStatus(z.t.Context()); err != nil || status.Pins[1].Holds {
			z.t.Errorf("without the list of attachments, the status is %#v, %v; want base:v1 incomplete", status, err)
		}
	})
}

func TestTheStatusOfPinsFollowsEveryChangeAndSaysWhenItMayBeStale(t *testing.T) {
	t.Parallel()
	runInTwoZones(t, func(z *twoZones) {
		z.putImage("own:v1", "a")
		s := z.newService(admin.Pin{Repo: "own"})
		expect := func(when string, holds, isDegraded bool) {
			z.t.Helper()
			status, err := s.PinStatus(z.t.Context())
			if err != nil || status.Pins[1].Holds != holds || status.Degraded != isDegraded || status.At.IsZero() {
				z.t.Errorf("%s, the status is %#v, %v; want complete: %t, degraded: %t", when, status, err, holds, isDegraded)
			}
		}
		expect("at first", true, false)

		z.holders["b"] = nil
		z.putImage("own:v2", "b")
		expect("right after a push", false, false)

		clear(z.holders)
		z.failing = "Sync"
		s.SetStatusExpiry(time.Time{})
		expect("after the copy, without a leader", true, true)

		ctx, cancel := context.WithCancel(z.t.Context())
		cancel()
		if _, err := s.PinStatus(ctx); !errors.Is(err, oci.ErrUnavailable) {
			z.t.Errorf("a cancelled request returns %v; want %v", err, oci.ErrUnavailable)
		}
	})
}
