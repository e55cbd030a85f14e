package bundle

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	format "github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/sealed"
)

var (
	plainly    = admin.ImportOptions{}
	dryRun     = admin.ImportOptions{DryRun: true}
	allowOlder = admin.ImportOptions{AllowOlder: true}
)

func TestImagesArriveWithTheirSignatures(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newPair(t, 0)
		image := centre.push("docker.io/library/app", "base", "one")
		referrer := centre.pushWith("docker.io/library/app", `,"subject":`+describe(image.MediaType, image.Body), "sbom")
		signature := centre.push("docker.io/library/app", "signature")
		large := centre.pushWith("pos/till", `,"annotations":{"a":"`+strings.Repeat("x", 300<<10)+`"}`, "base")
		signatureTag := "docker.io/library/app:" + oci.ReferrersTag(image.Digest) + ".sig"
		centre.setList(entry("docker.io/library/app:v1", image), entry(signatureTag, signature), entry("pos/till:v1", large))
		centre.unlink("docker.io/library/app", "one") // as a layer that only a pull has cached
		archive := centre.export(nil)

		preview := site.importArchive(archive, dryRun)
		site.expectTag("pos/till:v1", format.Manifest{})
		result := site.importArchive(archive, plainly)
		if len(result.Switched) != 3 || len(result.Blobs) != 4 || fmt.Sprint(preview) != fmt.Sprint(result) {
			t.Errorf("want 3 tags and 4 blobs, as the dry run said:\n%+v\n%+v", result, preview)
		}
		site.expectTag("docker.io/library/app:v1", image)
		site.expectTag(signatureTag, signature)
		site.expectTag("pos/till:v1", large)
		site.expectComplete("docker.io/library/app", referrer)
		if again := site.importArchive(archive, plainly); len(again.Blobs)+len(again.Switched)+len(again.Incomplete) > 0 || again.Older {
			t.Errorf("the same bundle again: %+v", again)
		}
	})
}

func TestRefusedBundlesChangeNoTag(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newPair(t, 0)
		first := centre.push("pos/till", "first")
		centre.setList(entry("pos/till:stable", first))
		old := centre.export(nil)
		second := centre.push("pos/till", "second")
		centre.setList(entry("pos/till:stable", second))
		site.importArchive(centre.export(nil), plainly)
		third := centre.push("pos/till", "third", "other")
		centre.setList(entry("pos/till:stable", third))
		next := centre.export(nil)

		refuses := func(archive []byte, want string) {
			t.Helper()
			_, err := site.Import(t.Context(), bytes.NewReader(archive), "", plainly)
			if refusal, ok := errors.AsType[*oci.Error](err); !ok || !strings.Contains(refusal.Message, want) {
				t.Fatalf("got %v, want a refusal with %q", err, want)
			}
			site.expectTag("pos/till:stable", second)
		}
		random := rand.New(rand.NewPCG(34, 2))
		for range 60 {
			at := random.IntN(len(next))
			if at%512 == 154 || at%512 == 155 { // the bytes that end the checksum of a tar header have no meaning
				continue
			}
			flipped := slices.Clone(next)
			flipped[at] ^= 0x41
			site.unlink("pos/till", "third", "other") // or an earlier round would have stored them, and they would be skipped
			refuses(flipped, "the archive is")
			refuses(next[:at], "the archive is")
		}
		refuses(make([]byte, 1024), "not a signed bundle")
		refuses(centre.exportRequest(admin.BundleRequest{Site: "ship-3", ClientSigns: true}), "does not trust")
		refuses(centre.exportRequest(admin.BundleRequest{Site: "ship-4"}), "is for the site ship-4, and this is ship-3")
		refuses(centre.exportRequest(admin.BundleRequest{Site: "ship-30"}), "is for the site ship-30, and this is ship-3")
		refuses(centre.exportRequest(admin.BundleRequest{Site: "ship"}), "is for the site ship, and this is ship-3")
		key := centre.publicKey()
		site.must(site.Trust(t.Context(), "", key, []string{"web/**"}))
		refuses(next, "would set pos/till:stable")
		centre.setList(entry("web/shop:v1", centre.push("web/shop", "shop")))
		refuses(centre.export(nil), "would remove pos/till:stable")
		site.must(site.Distrust(t.Context(), "", key))
		refuses(next, "does not trust")

		site.must(site.Trust(t.Context(), "", key, []string{"**"}))
		if result := site.importArchive(old, plainly); !result.Older || len(result.Blobs)+len(result.Switched) > 0 {
			t.Errorf("an outdated bundle: %+v", result)
		}
		centre.list.Centre = "restored/2"
		centre.setList(entry("pos/till:stable", first))
		if result := site.importArchive(centre.export(nil), plainly); result.Held == "" {
			t.Errorf("a bundle of a restored centre: %+v", result)
		}
		site.expectTag("pos/till:stable", second)
		site.importArchive(old, allowOlder)
		site.expectTag("pos/till:stable", first)
	})
}

func TestLostAndLateBundles(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newPair(t, 0)
		till, scanner, fixed := centre.push("pos/till", "till 1"), centre.push("pos/scanner", "scanner 1"), centre.push("pos/till", "fixed 1")
		together := func(till, scanner format.Manifest, others ...sitelist.Image) []sitelist.Image {
			group := []sitelist.Image{entry("pos/till:stable", till), entry("pos/scanner:stable", scanner)}
			group[0].Group, group[1].Group = "release", "release"
			return append(group, others...)
		}
		centre.setList(together(till, scanner, entry("pos/till:old", till), entry("pos/till:fixed", fixed))...)
		site.importArchive(centre.export(nil), plainly)
		centre.setList(together(centre.push("pos/till", "till 2", "runtime 2"), scanner, entry("pos/till:fixed", fixed))...)
		late := centre.export(site.inventory())

		till3, scanner3, web := centre.push("pos/till", "till 3", "runtime 2"), centre.push("pos/scanner", "scanner 3"), centre.push("web", "scanner 1")
		centre.setList(together(till3, scanner3, entry("web:v1", web), entry("pos/till:fixed", fixed))...)
		newest := centre.export(append(site.inventory(), digestOf("runtime 2")))
		for _, opts := range []admin.ImportOptions{dryRun, plainly} {
			r := site.importArchive(newest, opts)
			if fmt.Sprint(r.Switched, len(r.Incomplete), r.Missing, r.Removed, len(r.Blobs)) != fmt.Sprintf("[web:v1] 2 [%s] [] 2", digestOf("runtime 2")) {
				t.Errorf("after a lost bundle, with %+v: %+v", opts, r)
			}
		}
		site.expectTag("pos/scanner:stable", scanner)
		site.expectTag("pos/till:old", till)
		site.expectTag("web:v1", web)

		if r := site.importArchive(late, plainly); !r.Older || len(r.Blobs) != 1 || len(r.Incomplete) > 0 {
			t.Errorf("the late bundle should supply one blob: %+v", r)
		}
		site.expectTag("pos/till:stable", till3)
		site.expectTag("pos/scanner:stable", scanner3)
		site.expectTag("pos/till:old", format.Manifest{})

		centre.setList(together(till3, scanner3, entry("web:v1", web), entry("pos/till:fixed", till3))...)
		for _, opts := range []admin.ImportOptions{dryRun, plainly} {
			if r := site.importArchive(centre.export(site.inventory()), opts); len(r.Incomplete) != 1 || !strings.Contains(r.Incomplete[0].Reason, "immutable") {
				t.Errorf("an immutable tag, with %+v: %+v", opts, r)
			}
		}
		site.expectTag("pos/till:fixed", fixed)
	})
}

func TestTheLastFullBundleOutlastsPruning(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newPair(t, 0)
		base := centre.push("pos/till", "v1", "runtime")
		centre.setList(entry("pos/till:stable", base), entry("web:v1", centre.push("web", "web")))
		site.importArchive(centre.export(nil), plainly)
		full, web := site.inventory(), centre.list.Images[1]
		release := func(blobs ...string) format.Manifest {
			image := centre.push("pos/till", blobs...)
			centre.setList(entry("pos/till:stable", image), web)
			site.importArchive(centre.export(full), plainly)
			site.expectTag("pos/till:stable", image)
			site.elapsed += 8 * 24 * time.Hour
			return image
		}
		for _, version := range []string{"v2", "v3", "v4"} {
			release(version)
		}
		release("v5", "runtime")
		site.expectComplete("pos/till", base)
		site.importArchive(centre.export(nil), plainly)
		if _, err := site.catalog.ManifestHere("pos/till", base.Digest); !errors.Is(err, oci.ErrManifestUnknown) {
			t.Errorf("the next full bundle should release the first: %v", err)
		}
	})
}

func TestBundlesForPatternsLeaveEachOtherAlone(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		if testing.Short() {
			t.Skip("takes three seconds")
		}
		centre, site := newPair(t, 0)
		image := centre.push("app", "one")
		const releases = 66 // more than the applier remembers
		for i := range releases {
			tag := fmt.Sprint("v", i)
			centre.setList(entry("app:"+tag, image))
			site.importArchive(centre.exportRequest(admin.BundleRequest{Repos: []string{"app"}, Tags: []string{tag}}), plainly)
		}
		for i := range releases {
			site.expectTag(fmt.Sprint("app:v", i), image)
		}
	})
}

func TestAnInterruptedImportResumes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newPair(t, 0)
		image := centre.push("app", pad("one", 20<<10), pad("two", 20<<10), pad("three", 20<<10))
		centre.setList(entry("app:v1", image))
		archive := centre.export(nil)
		if _, err := site.Import(t.Context(), bytes.NewReader(archive[:len(archive)-10<<10]), "", plainly); err == nil {
			t.Fatal("a truncated bundle was imported")
		}
		if preview := site.importArchive(archive, dryRun); len(preview.Blobs) != 1 || len(site.inventory()) > 0 {
			t.Errorf("one blob should be left, and none of an untagged image in the inventory: %+v", preview)
		}
		site.importArchive(archive, plainly)
		site.expectTag("app:v1", image)
	})
}

func TestAFullDiskLosesOnlyOldImages(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const size = 200 << 10
		centre, site := newPair(t, 4*size+size/2)
		release := func(blobs ...string) (format.Manifest, error) {
			image := centre.push("app", blobs...)
			centre.setList(entry("app:stable", image))
			_, err := site.Import(t.Context(), bytes.NewReader(centre.export(nil)), "", plainly)
			return image, err
		}
		var current format.Manifest
		for _, blobs := range [][]string{
			{pad("v1", size), pad("shared", size)}, {pad("v2", size)}, {pad("v3", size)}, {pad("v4", size), pad("shared", size)},
		} {
			var err error
			current, err = release(blobs...)
			site.must(err)
			site.expectTag("app:stable", current)
		}
		if _, err := release(pad("v5", 3*size)); !errors.Is(err, oci.ErrDiskFull) || !strings.Contains(err.Error(), "the bundle needs") {
			t.Errorf("a bundle that cannot fit: %v", err)
		}
		site.expectTag("app:stable", current)
	})
}

func TestARefusedBundleDeletesNothingAndLeavesNothing(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const size = 200 << 10
		centre, site := newPair(t, 4*size+size/2)
		var releases []format.Manifest
		for _, version := range []string{"v1", "v2", "v3"} {
			releases = append(releases, centre.push("app", pad(version, size)))
			centre.setList(entry("app:stable", releases[len(releases)-1]))
			site.importArchive(centre.export(nil), plainly)
		}
		huge := centre.push("app", pad("huge", 5*size))
		centre.setList(entry("app:stable", huge))
		if _, err := site.Import(t.Context(), bytes.NewReader(centre.export(nil)), "", plainly); !errors.Is(err, oci.ErrDiskFull) {
			t.Fatalf("a bundle that cannot fit: %v", err)
		}
		centre.list.Centre = "restored/2"
		held := centre.push("app", pad("held", 2*size))
		centre.setList(entry("app:stable", held))
		if r := site.importArchive(centre.export(nil), plainly); r.Held == "" || len(r.Blobs) > 0 {
			t.Errorf("a held tag needs no blobs: %+v", r)
		}
		for _, image := range releases {
			site.expectComplete("app", image)
		}

		site.elapsed += 8 * 24 * time.Hour
		centre.setList(entry("app:stable", releases[2]))
		site.importArchive(centre.export(nil), allowOlder)
		for _, image := range []format.Manifest{huge, held} {
			if _, err := site.catalog.ManifestHere("app", image.Digest); !errors.Is(err, oci.ErrManifestUnknown) {
				t.Errorf("the manifest of a refused bundle is still stored: %v", err)
			}
		}
	})
}

func TestMakingRoomSparesTheImageOfARollback(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const size = 200 << 10
		centre, site := newPair(t, 4*size+size/2)
		first := centre.push("app", pad("v1", size))
		for _, image := range []format.Manifest{first, centre.push("app", pad("v2", size)), centre.push("app", pad("v3", size))} {
			centre.setList(entry("app:stable", image))
			site.importArchive(centre.export(nil), plainly)
		}
		added := centre.push("web", pad("web", 2*size))
		centre.setList(entry("app:stable", first), entry("web:v1", added))
		site.importArchive(centre.export(nil), plainly)
		site.expectTag("app:stable", first)
		site.expectTag("web:v1", added)
	})
}

func TestAKeyCannotFinishTheHeldRemovalOfOtherRepositories(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newPair(t, 0)
		till, web := centre.push("pos/till", "till"), centre.push("web", "web")
		centre.setList(entry("pos/till:v1", till), entry("web:v1", web), entry("web:v2", web))
		site.importArchive(centre.export(nil), plainly)
		centre.setList(entry("pos/till:v1", till))
		archive := centre.export(nil)
		if r := site.importArchive(archive, plainly); r.Held == "" {
			t.Fatalf("a list that drops two of three tags: %+v", r)
		}
		site.must(site.Trust(t.Context(), "", centre.publicKey(), []string{"pos/**"}))
		if _, err := site.Import(t.Context(), bytes.NewReader(archive), "", allowOlder); !strings.Contains(fmt.Sprint(err), "would remove web:v1") {
			t.Errorf("a key for pos/**: %v", err)
		}
		site.expectTag("web:v1", web)
	})
}

func TestANodeImportsOneBundleAtATime(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		if testing.Short() {
			t.Skip("waits for abortedImportTimeout")
		}
		centre, site := newPair(t, 0)
		image := centre.push("app", "one")
		centre.setList(entry("app:v1", image))
		archive := centre.export(nil)
		body, pipe := io.Pipe()
		first := make(chan error, 1)
		go func() {
			_, err := site.Import(t.Context(), body, "", plainly)
			body.Close()
			first <- err
		}()
		_, _ = pipe.Write(archive[:1]) // returns once the first import reads
		if _, err := site.Import(t.Context(), bytes.NewReader(archive), "", plainly); !errors.Is(err, oci.ErrTooManyRequests) {
			t.Errorf("a second import: %v", err)
		}
		site.importArchive(archive, dryRun)
		_, _ = pipe.Write(archive[1:])
		pipe.Close()
		site.must(<-first)
		site.expectTag("app:v1", image)
	})
}

func TestTheSigningKeySurvivesANewSecret(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		key := m.publicKey()
		m.secrets = []string{"second", "first"}
		m.must(sealed.NewSealer(m, SecretKinds()).Reseal(t.Context(), m.cfg.Settings))
		m.secrets = []string{"second"}
		if after, err := m.SigningKey(t.Context(), "", false); err != nil || after.Key != key {
			t.Errorf("after a change of the secret: %v, %v", after, err)
		}
		m.secrets = []string{"restored"}
		if _, err := m.SigningKey(t.Context(), "", false); !strings.Contains(fmt.Sprint(err), "--replace") {
			t.Errorf("with another secret: %v", err)
		}
		if replaced, err := m.SigningKey(t.Context(), "", true); err != nil || replaced.Key == key || m.publicKey() != replaced.Key {
			t.Errorf("a replaced key: %v, %v", replaced, err)
		}
	})
}
