package prefetch

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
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

	failingCall, calls int           // of that method; with failingCall 0, all fail
	deleted            digest.Digest // a manifest that is listed, but gone when it is read
	onWanted           func()
}

func (z *twoZones) must(err error) {
	z.t.Helper()
	if err != nil {
		z.t.Fatal(err)
	}
}

func (z *twoZones) errorOf(name string) error {
	if z.failing != name {
		return nil
	}
	z.calls++
	if z.failingCall != 0 && z.calls != z.failingCall {
		return nil
	}
	return oci.ErrUnavailable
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

func (z *twoZones) ImagesIn(ctx context.Context, scope metadata.Scope, sees func(string) bool, fn func(string, digest.Digest, []string) bool) error {
	return cmp.Or(z.errorOf("Images"), z.Catalog.ImagesIn(ctx, scope, sees, fn))
}

// Wanted returns short pages.
func (z *twoZones) Wanted(after digest.Digest, _ int) ([]metadata.Want, error) {
	z.onWanted()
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
	if d == z.deleted {
		return metadata.Manifest{}, oci.ErrManifestUnknown
	}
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

// newService returns a Service with the pin p, beside a pin of base:v1 that is complete while its zone is up.
func (z *twoZones) newService(p admin.Pin) *Service {
	p.Zone = cmp.Or(p.Zone, "here")
	return z.newServiceWith(admin.Pin{Zone: "here", Repo: "base", Tag: "v1"}, p)
}

// newServiceWith replaces as many stored pins as it gets.
func (z *twoZones) newServiceWith(pins ...admin.Pin) *Service {
	for i, p := range pins {
		z.putSetting(fmt.Sprint("pin/", i), p)
	}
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
	*z = twoZones{t: z.t, Catalog: z.Catalog, holders: map[string][]string{}, onWanted: func() {}, nodes: []ring.Node{
		{ID: "h1", Zone: "here", Weight: 1},
		{ID: "h2", Zone: "here", Weight: 1},
		{ID: "t1", Zone: "there", Weight: 1},
	}}
}

// says reports whether text has the wanted part, or both are empty. A final full stop in want stands for the end of text.
func says(text, want string) bool {
	return strings.Contains(text+".", want) && (text == "") == (want == "")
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
			"a failed second copy":      {copies: 2, holders: "h1", failures: failure, why: "h2 could not copy", missingBytes: 10},
			"a failed first copy":       {copies: 2, holders: "h2", failures: failure, why: "h1 could not copy", missingBytes: 10},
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

			s := z.newService(admin.Pin{Zone: row.zone, Repo: "own", Tag: "v1", Copies: row.copies})
			status, err := s.PinStatus(z.t.Context())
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

			z.must(s.summarizePins(z.t.Context(), task{}, false))
			isTooSmall := row.copies == 3 || row.draining == "t1"
			if incomplete, _ := s.IncompletePins(z.t.Context()); (len(incomplete) > 0) != isTooSmall {
				z.t.Errorf("%s: the summary has the incomplete pins %v; want only one whose zone is too small", name, incomplete)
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
		z.putImage("lost", "x")
		z.putIndex("self:"+oci.ReferrersTag(z.putIndex("self", other, absent).Digest), other, absent)
		twiceSigned := z.putImage("twice:v1", "a").Digest
		z.putImage("twice:"+signatureTag(twiceSigned), "x")
		attestation := z.putImage("twice:"+oci.ReferrersTag(twiceSigned)+".att", "b")
		z.putIndex("loose", other, absent)
		z.putIndex("loose:"+signatureTag(z.putImage("loose:v1", "a").Digest), absent, other)
		brokenBase := z.putImage("base:v2", "x")
		z.putSetting("upstream/off.example", admin.Upstream{Host: "off.example", Offline: true})
		z.putImage("off.example/app:v1", "a")
		z.putSetting("sync/0", admin.Sync{Repo: mirrored, Tags: []string{"v*"}, Platforms: []string{"linux/amd64"}})
		failed := followOutcome{Failure: "no route", IsIncomplete: true}
		tooMany := followOutcome{NeedsSync: true}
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
			deleted      digest.Digest
			why, warning string
			images       int64
			missingBlobs int64
		}{
			"an image":                         {pin: admin.Pin{Repo: "own", Tag: "v-whole"}, images: 1},
			"a digest":                         {pin: admin.Pin{Repo: "own", Tag: whole.Digest.String()}, images: 1},
			"a repository":                     {pin: admin.Pin{Repo: "plain"}, images: 2},
			"no image":                         {pin: admin.Pin{Repo: "own", Tag: "typo"}, why: "no image matches."},
			"an untagged broken image":         {pin: admin.Pin{Repo: "lost"}, why: "missing the blob", images: 1},
			"sparse, but not pulled by tag":    {pin: admin.Pin{Repo: "loose"}, images: 2},
			"beside a complete pin":            {pin: admin.Pin{Repo: "base", Tag: "v2"}, why: "missing the blob", images: 1},
			"deleted meanwhile":                {pin: admin.Pin{Repo: "own", Tag: "v*"}, deleted: broken.Digest, images: 2},
			"a signature is deleted meanwhile": {pin: admin.Pin{Repo: "own", Tag: "signed"}, deleted: signature.Digest, images: 1},
			"one of two is deleted":            {pin: admin.Pin{Repo: "twice", Tag: "v1"}, deleted: attestation.Digest, why: "missing the blob", images: 1},
			"a tag named after its own image":  {pin: admin.Pin{Repo: "self", Tag: "sha256-*"}, why: "does not have the image", images: 1},
			"a missing layer":                  {pin: admin.Pin{Repo: "own", Tag: "v*"}, why: "of own:v-broken: push it again", images: 2},
			"a missing layer of a digest":      {pin: admin.Pin{Repo: "own", Tag: broken.Digest.String()}, why: "of own@sha256", images: 1},
			"a broken signature":               {pin: admin.Pin{Repo: "own", Tag: "signed"}, why: "missing the blob", images: 1},
			"an unreadable signature":          {pin: admin.Pin{Repo: "own", Tag: "signed"}, failing: signature.Digest.String(), why: "cannot be read", images: 1},
			"an unreadable platform":           {pin: admin.Pin{Repo: "own", Tag: "index"}, failing: arm.Digest.String(), why: "cannot be read", images: 1},
			"a missing platform":               {pin: admin.Pin{Repo: "own", Tag: "sparse"}, why: "the image for linux/arm64", images: 1},
			"an unselected platform":           {pin: admin.Pin{Repo: "own", Tag: "sparse", Platform: "linux/amd64"}, images: 1},
			"an unlisted platform":             {pin: admin.Pin{Repo: "own", Tag: "index", Platform: "linux/386"}, why: "has no image for linux/386", images: 1},
			"a pattern may lack it":            {pin: admin.Pin{Repo: "own", Tag: "index*", Platform: "linux/386"}, images: 1},

			"a blocked broken image":        {pin: admin.Pin{Repo: "own", Tag: "v*"}, blocked: block(broken), warning: "own:v-broken is blocked", images: 1},
			"only blocked images":           {pin: admin.Pin{Repo: "own", Tag: "v*"}, blocked: block(broken, whole), why: "like 1 more"},
			"a blocked digest":              {pin: admin.Pin{Repo: "own", Tag: whole.Digest.String()}, blocked: block(whole), why: "own@sha256"},
			"a blocked platform":            {pin: admin.Pin{Repo: "own", Tag: "index"}, blocked: block(arm), why: "own:index is blocked"},
			"another blocked platform":      {pin: admin.Pin{Repo: "own", Tag: "index", Platform: "linux/amd64"}, blocked: block(arm), images: 1},
			"blocked beside a complete pin": {pin: admin.Pin{Repo: "base", Tag: "v2"}, blocked: block(brokenBase), why: "base:v2 is blocked, and no other"},

			"a mirrored image":               {pin: admin.Pin{Repo: mirrored, Tag: "v-whole"}, images: 1},
			"no mirrored image":              {pin: admin.Pin{Repo: mirrored, Tag: "typo"}, why: "here or at the upstream"},
			"none during an outage":          {pin: admin.Pin{Repo: mirrored, Tag: "typo"}, check: followOutcome{Failure: "no route"}, why: "no image matches; no route"},
			"an outage":                      {pin: admin.Pin{Repo: mirrored, Tag: "v-whole"}, check: followOutcome{Failure: "no route"}, warning: "no route", images: 1},
			"a failed check":                 {pin: admin.Pin{Repo: mirrored, Tag: "v-whole"}, check: failed, why: "no route", images: 1},
			"a shared unfetched layer":       {pin: admin.Pin{Repo: mirrored, Tag: "v*"}, why: "blobs are missing", images: 3, missingBlobs: 1},
			"an unfetched signature":         {pin: admin.Pin{Repo: mirrored, Tag: "signed"}, why: "blobs are missing", images: 1, missingBlobs: 1},
			"a blocked unfetched image":      {pin: admin.Pin{Repo: mirrored, Tag: "v-*n"}, blocked: block(broken), why: "is blocked"},
			"a blocked unfetched signature":  {pin: admin.Pin{Repo: mirrored, Tag: "signed"}, blocked: block(signature), why: "blobs are missing", images: 1, missingBlobs: 1},
			"an unfetched platform":          {pin: admin.Pin{Repo: mirrored, Tag: "sparse"}, why: "the image for linux/arm64", images: 1},
			"uncached meanwhile":             {pin: admin.Pin{Repo: mirrored, Tag: "v-*n"}, deleted: broken.Digest, images: 1},
			"none after a failed check":      {pin: admin.Pin{Repo: mirrored, Tag: "typo"}, check: failed, why: "no image matches; no route"},
			"unfetched after a failed check": {pin: admin.Pin{Repo: mirrored, Tag: "signed"}, check: failed, why: "no route", images: 1, missingBlobs: 1},
			"a sync that has not run":        {pin: admin.Pin{Repo: mirrored, Tag: "v-whole", Platform: "linux/amd64"}, check: tooMany, why: "the sync up.example/app has not", images: 1},

			"an offline upstream":       {pin: admin.Pin{Repo: "off.example/app"}, images: 1},
			"offline, without an image": {pin: admin.Pin{Repo: "off.example/app", Tag: "typo"}, why: "no image matches."},
			"offline, without a sync":   {pin: admin.Pin{Repo: "off.example/app"}, check: tooMany, warning: "sync add 'off.example/app'", images: 1},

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
			z.deleted = row.deleted

			status, err := s.PinStatus(z.t.Context())
			z.must(err)
			if len(status.Pins) != 2 {
				z.t.Fatalf("%s: the status has the pins %#v; want 2", name, status.Pins)
			}
			i := slices.IndexFunc(status.Pins, func(p admin.PinStatus) bool { return p.Repo != "base" || p.Tag != "v1" })
			got := status.Pins[i]
			if got.Holds != (row.why == "") || !says(got.Why, row.why) || !says(got.Warning, row.warning) || !status.Pins[1-i].Holds {
				z.t.Errorf("%s: the pins are %#v; want the reason %q and the warning %q", name, status.Pins, row.why, row.warning)
			}
			if got.Images != row.images || got.MissingBlobs != row.missingBlobs || got.MissingBytes != 10*row.missingBlobs {
				z.t.Errorf("%s: %d images lack %d blobs of %d bytes; want %d and %d", name, got.Images, got.MissingBlobs, got.MissingBytes, row.images, row.missingBlobs)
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
		for _, method := range []string{"Images", "LoadBlocks", "HomesWithDigests", "Wanted", "Where"} {
			for call := 1; call <= 3; call++ {
				s := z.newService(admin.Pin{Repo: "up.example/app", Tag: "v1"})
				z.failing = method
				z.failingCall = call

				z.calls = 0
				if status, err := s.PinStatus(z.t.Context()); (err != nil) != (z.calls >= call) {
					z.t.Errorf("call %d of %s fails, and the status after %d is %#v, %v; want an error after a failure", call, method, z.calls, status, err)
				}
				z.calls = 0
				if err := s.summarizePins(z.t.Context(), task{}, false); (err != nil) != (z.calls >= call) {
					z.t.Errorf("call %d of %s fails, and the summary after %d returns %v; want an error after a failure", call, method, z.calls, err)
				}
			}
		}

		z.reset()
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
		time.Sleep(2 * minStatusTTL)
		expect("after the copy, without a leader", true, true)

		z.must(s.summarizePins(z.t.Context(), task{}, false))
		if summary, _ := s.summary.Peek(); time.Until(summary.Expiry) > maxSummaryTTL/2 {
			z.t.Errorf("a quick summary is used until %s; want it to expire soon", summary.Expiry)
		}

		ctx, cancel := context.WithCancel(z.t.Context())
		cancel()
		if _, err := s.PinStatus(ctx); !errors.Is(err, oci.ErrUnavailable) {
			z.t.Errorf("a cancelled request returns %v; want %v", err, oci.ErrUnavailable)
		}
	})
}

func TestACancelledCheckOfPinsLeavesNoResult(t *testing.T) {
	t.Parallel()
	runInTwoZones(t, func(z *twoZones) {
		s := z.newServiceWith(admin.Pin{Zone: "here", Repo: "base"})
		ctx, cancel := context.WithCancel(z.t.Context())
		defer cancel()
		z.silent = []string{"h2"}
		z.onWanted = cancel
		_, _ = s.PinStatus(ctx)

		z.reset()
		if status, err := s.PinStatus(z.t.Context()); err != nil || len(status.Silent) > 0 {
			z.t.Errorf("the next request gets %#v, %v; want a new check, without a silent member", status, err)
		}

		set, err := s.currentPins()
		z.must(err)
		if err := s.newPinCheck(set).findIncompleteImages(ctx); err == nil {
			z.t.Error("the last step of a cancelled summary succeeds; want an error")
		}
	})
}

func TestAPinOfOwnImagesIgnoresTheChecksOfAFormerUpstream(t *testing.T) {
	t.Parallel()
	runInTwoZones(t, func(z *twoZones) {
		s := z.newServiceWith(admin.Pin{Zone: "here", Repo: "base"})
		set, err := s.currentPins()
		z.must(err)
		z.must(s.storeOutcome(z.t.Context(), set.all[0].followRule(), followOutcome{Failure: "no route", IsIncomplete: true}))

		if status, err := s.PinStatus(z.t.Context()); err != nil || !status.Pins[0].Holds || status.Pins[0].Warning != "" {
			z.t.Errorf("the status is %#v, %v; want the pin complete, without a warning", status, err)
		}
	})
}

func TestAnEmptyBlobAddsNoBytesToAPin(t *testing.T) {
	t.Parallel()
	runInTwoZones(t, func(z *twoZones) {
		empty := oci.Descriptor{MediaType: "application/x-test", Digest: digest.FromString("")}
		z.must(z.LinkBlob(z.t.Context(), "own", empty.Digest, 0, z.LogTime()))
		z.putManifest("own:v1", oci.TypeImage, map[string]any{"config": empty, "layers": []oci.Descriptor{}})

		status, err := z.newServiceWith(admin.Pin{Zone: "here", Repo: "own"}).PinStatus(z.t.Context())

		if err != nil || status.Pins[0].Blobs != 1 || status.Pins[0].Bytes != 0 {
			z.t.Errorf("the status is %#v, %v; want one blob of 0 bytes", status, err)
		}
	})
}

func TestPinsOfAZoneWaitForEachMissingBlobOnce(t *testing.T) {
	t.Parallel()
	runInTwoZones(t, func(z *twoZones) {
		z.putImage("own:v1", "ab")
		z.putImage("own:v2", "ac")

		status, err := z.newServiceWith(admin.Pin{Zone: "there", Repo: "own", Tag: "v1"}, admin.Pin{Zone: "there", Repo: "own", Tag: "v2"}).PinStatus(z.t.Context())

		if err != nil || status.Pins[0].TimeToGo != 30*time.Second || status.Pins[1].TimeToGo != 30*time.Second {
			z.t.Errorf("the status is %#v, %v; want both pins to need 30 s for 30 bytes", status, err)
		}
	})
}

func TestAMissingBlobIsBlamedOnItsKeeper(t *testing.T) {
	t.Parallel()
	runInTwoZones(t, func(z *twoZones) {
		z.putImage("own:v1", "abcd")
		for blob := range strings.SplitSeq("abcd", "") {
			z.holders = map[string][]string{blob: nil}
			z.failures = []mesh.Failure{{Digest: digest.FromString(blob), Why: "the disk is full"}}
			s := z.newServiceWith(admin.Pin{Zone: "here", Repo: "own"})
			s.cfg.LoadBlocks = nil

			status, err := s.PinStatus(z.t.Context())

			keeper := z.Ring().Keepers(digest.FromString(blob), "here", 1)[0].ID
			if err != nil || !strings.HasPrefix(status.Pins[0].Why, keeper) || status.Pins[0].Images != 1 {
				z.t.Errorf("without the blob %s, the status is %#v, %v; want one image, and the failure of %s", blob, status, err, keeper)
			}
		}
	})
}

func TestABlobThatIsLinkedDuringTheCountIsMissingOnce(t *testing.T) {
	t.Parallel()
	runInTwoZones(t, func(z *twoZones) {
		const repo = "up.example/app"
		z.putImage(repo+":v1", "x")
		z.holders["x"] = nil
		z.transfers = []mesh.Transfer{{To: "h1", Digest: digest.FromString("x"), Received: 4}}
		z.onWanted = func() { z.must(z.LinkBlob(z.t.Context(), repo, digest.FromString("x"), 10, z.LogTime())) }

		status, err := z.newServiceWith(admin.Pin{Zone: "here", Repo: repo}).PinStatus(z.t.Context())

		if err != nil || status.Pins[0].Blobs != 1 || status.Pins[0].MissingBytes != 6 {
			z.t.Errorf("the status is %#v, %v; want one blob, of which 6 bytes are missing", status, err)
		}
	})
}

// exactSitePin is a pin of one mirrored image for sites.
type exactSitePin struct{ SitePins }

func (exactSitePin) ReadPins(settings.Reader) (exact, patterns []admin.SitePin, _ error) {
	return []admin.SitePin{{Repo: "up.example/app", Tag: "v1"}}, nil, nil
}

func TestAnImageForSitesThatTheCentreLacksIsReported(t *testing.T) {
	t.Parallel()
	runInTwoZones(t, func(z *twoZones) {
		z.putImage("up.example/app:v1", "ax")
		s := z.newServiceWith()
		s.cfg.SitePins = exactSitePin{}

		status, err := s.PinStatus(z.t.Context())
		z.must(cmp.Or(err, s.summarizePins(z.t.Context(), task{}, false)))

		if warnings := s.Warnings(z.t.Context()); status.UnheldCount != 1 || len(warnings) != 1 {
			z.t.Errorf("the status is %#v, and the warnings are %q; want the image in both", status, warnings)
		}
	})
}
