package running

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
)

// buildCatalog has the manifests of some builds, by names such as "worker:1" for a tag and "image 1" for a platform.
type buildCatalog struct {
	oneMember
	named  map[string]metadata.Manifest
	stored map[oci.ImageID]metadata.Manifest
}

// newBuildCatalog returns builds of which all but "worker:2" have one image.
func newBuildCatalog() buildCatalog {
	c := buildCatalog{named: map[string]metadata.Manifest{}, stored: map[oci.ImageID]metadata.Manifest{}}
	for tag, build := range map[string]struct{ config, annotation, platform string }{
		"web:1":            {"1", "", "linux/arm64"},
		"worker:1":         {"1", "", "linux/arm64"},
		"worker:rebuilt":   {"1", "", "linux/arm64"},
		"worker:annotated": {"1", " annotated", "linux/arm64"},
		"worker:32-bit":    {"1", "", "linux/arm/v7"},
		"worker:2":         {"2", "", "linux/arm64"},
	} {
		repo, _, _ := strings.Cut(tag, ":")
		const image = `{"schemaVersion":2,"config":{"mediaType":%q,"digest":%q,"size":1},"layers":[],"annotations":{"a":%q}}`
		body := fmt.Appendf(nil, image, v1.MediaTypeImageConfig, digest.FromString(build.config), build.annotation)
		child := c.add(repo, "image "+build.config+build.annotation, oci.TypeImage, body)

		const index = `{"schemaVersion":2,"annotations":{"build":%q},"manifests":[
			{"mediaType":%q,"digest":%q,"size":1,"platform":{"os":"linux","architecture":%q,"variant":%q}},
			{"mediaType":%[2]q,"digest":%[6]q,"size":1,"platform":{"os":"linux","architecture":"s390x"}}]}`
		p, _ := oci.ParsePlatform(build.platform)
		c.add(repo, tag, oci.TypeIndex, fmt.Appendf(nil, index, tag, oci.TypeImage, child, p.Architecture, p.Variant, digestNamed("s390x")))
	}
	return c
}

func (c buildCatalog) add(repo, name, mediaType string, body []byte) digest.Digest {
	var m metadata.Manifest
	m.Digest = digest.FromBytes(body)
	m.MediaType = mediaType
	m.Body = body
	c.named[name] = m
	c.stored[oci.ImageID{Repository: "r.example/" + repo, Digest: m.Digest}] = m
	return m.Digest
}

// digestOf returns the digest of a manifest, or for another name one that no repository has.
func (c buildCatalog) digestOf(name string) digest.Digest {
	if m, exists := c.named[name]; exists || name == "" {
		return m.Digest
	}
	return digest.FromString(name)
}

func (c buildCatalog) TagHere(repo, tag string) (metadata.TagDetails, error) {
	return metadata.TagDetails{Digest: c.named[strings.TrimPrefix(repo, "r.example/")+":"+tag].Digest}, nil
}

func (c buildCatalog) ManifestHere(repo string, d digest.Digest) (metadata.Manifest, error) {
	m, exists := c.stored[oci.ImageID{Repository: repo, Digest: d}]
	if !exists {
		return m, oci.ErrManifestUnknown
	}
	return m, nil
}

func (buildCatalog) BlobHere(string, digest.Digest) (metadata.Blob, error) {
	return metadata.Blob{}, nil
}

// failingMirror has an upstream for every repository, which answers each request with err.
type failingMirror struct{ err error }

func (failingMirror) Names() func(string) bool             { return func(string) bool { return true } }
func (failingMirror) Wants(string) bool                    { return true }
func (failingMirror) UpstreamRevisions() map[string]uint64 { return nil }

func (m failingMirror) FetchManifest(context.Context, string, oci.Reference) (digest.Digest, error) {
	return "", m.err
}

func (m failingMirror) Want(context.Context, string, oci.Reference, *v1.Platform) error { return m.err }

// newBuildFixture returns a fixture with a buildCatalog, whose upstream has nothing more.
func newBuildFixture(t *testing.T, blocked string) (*fixture, buildCatalog) {
	f, c := newClusterFixture(t, blocked), newBuildCatalog()
	f.cfg.Catalog = c
	f.cfg.Mirror = failingMirror{oci.ErrManifestUnknown}
	f.cfg.Interval = time.Second
	f.cfg.Capacity = func() int64 { return 0 }
	f.cfg.FindRepository = func(d digest.Digest) string {
		for id := range c.stored {
			if id.Digest == d {
				return id.Repository
			}
		}
		return ""
	}
	f.cfg.ListManifestsUsing = func(repo string, blob digest.Digest) (found []digest.Digest) {
		for id, m := range c.stored {
			if id.Repository == repo && strings.Contains(string(m.Body), blob.String()) {
				found = append(found, id.Digest)
			}
		}
		return found
	}
	f.cfg.CheckUnblocked = func(_ string, d digest.Digest) error {
		if d == c.digestOf(blocked) {
			return oci.NewBlockedError(d, "CVE")
		}
		return nil
	}
	f.cfg.Locate = func(_ context.Context, blobs []digest.Digest) (map[digest.Digest][]string, error) {
		holders := map[digest.Digest][]string{}
		for _, d := range blobs {
			holders[d] = []string{"a1"}
		}
		return holders, nil
	}
	return f, c
}

// newPod returns a ready container with a reference of the repository worker, and the imageID of a named manifest.
func (c buildCatalog) newPod(reference, imageID string) admin.RunningImage {
	pod := admin.RunningImage{Name: "r.example/worker" + reference, Platform: "linux/arm64", State: admin.ContainerReady}
	if strings.HasPrefix(imageID, "web:") {
		pod.AliasName = "r.example/web"
		pod.AliasDigest = c.digestOf(imageID)
	} else {
		pod.Digest = c.digestOf(imageID)
	}
	return pod
}

// assessPod reports one container, lets the leader do its work, and returns the assessment.
func (f *fixture) assessPod(pod admin.RunningImage) admin.MachineList {
	f.t.Helper()
	f.reportPods("m", 1, pod)
	f.StoreReports(f.t.Context())
	f.FetchManifests(f.t.Context())
	list, _, err := f.assess(f.t.Context())
	if err != nil {
		f.t.Fatal(err)
	}
	return list
}

func TestAContainersImageIsTheManifestForItsPlatform(t *testing.T) {
	byDigest := "@" + newBuildCatalog().digestOf("worker:1").String()
	for name, row := range map[string]struct {
		reference, imageID string
		root, platform     string
		evidence           Evidence
	}{
		"its own index":                {":1", "worker:1", "worker:1", "image 1", Named},
		"its platform":                 {":1", "image 1", "worker:1", "image 1", Named},
		"an earlier build":             {":rebuilt", "worker:1", "worker:rebuilt", "image 1", Named},
		"another repository":           {":1", "web:1", "worker:1", "image 1", Named},
		"another manifest of a config": {":annotated", "web:1", "worker:annotated", "image 1 annotated", Named},
		"a 32-bit image":               {":32-bit", "worker:32-bit", "worker:32-bit", "image 1", Named},
		"the pod names a digest":       {byDigest, "worker:rebuilt", "worker:1", "image 1", Named},
		"the tag has moved":            {":2", "worker:1", "worker:1", "image 1", ByRuntime},
		"that, in another repository":  {":2", "web:1", "web:1", "image 1", ByRuntime},
		"an import":                    {":1", "made up", "worker:1", "image 1", Assumed},
		"an import under another name": {":1", "web:made up", "worker:1", "image 1", Assumed},
		"no imageID":                   {":1", "", "worker:1", "image 1", Assumed},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				f, c := newBuildFixture(t, "")

				list := f.assessPod(c.newPod(row.reference, row.imageID))
				containers, _ := f.ListContainers(t.Context())

				want := []digest.Digest{c.digestOf(row.root), c.digestOf(row.platform)}
				if got := containers.All[0]; !slices.Equal(got.Manifests, want) || got.Evidence != row.evidence {
					t.Errorf("the container is %+v, want %s and %s with the evidence %d", got, row.root, row.platform, row.evidence)
				}
				if list.Summary.Images != 1 || list.Summary.Held != 1 {
					t.Errorf("the images are %+v, want one that is stored", list.Images)
				}
			})
		})
	}
}

func TestABlockFindsTheImageUnderAnyName(t *testing.T) {
	for name, row := range map[string]struct {
		reference, imageID, blocked string
		isBlocked                   bool
	}{
		"its index, under another repository":  {":1", "web:1", "worker:1", true},
		"its platform, after a rollback":       {":2", "web:1", "image 1", true},
		"that, by its configuration":           {":2", "web:1", "image 1 annotated", true},
		"only a manifest that was rolled back": {":1", "web:1", "image 1 annotated", false},
		"the tag of an import":                 {":1", "made up", "worker:1", true},
		"a 32-bit platform":                    {":32-bit", "worker:32-bit", "image 1", true},
		"only the other service's index":       {":1", "web:1", "web:1", false},
		"only the index of a recalled build":   {":1", "worker:rebuilt", "worker:rebuilt", false},
		"another image":                        {":1", "web:1", "image 2", false},
		"another platform":                     {":1", "web:1", "s390x", false},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				f, c := newBuildFixture(t, row.blocked)

				list := f.assessPod(c.newPod(row.reference, row.imageID))

				if got := list.Summary; got.Images != 1 || (got.Blocked == 1) != row.isBlocked || got.Blocked+got.Held != 1 {
					t.Errorf("the images are %+v, want one that is blocked: %t, or else stored", list.Images, row.isBlocked)
				}
			})
		})
	}
}

func TestAnImportIsKnownInAnyStateUntilItsPodEnds(t *testing.T) {
	for name, row := range map[string]struct {
		imageID, state, phase string
		want                  int
	}{
		"it crashes":           {"made up", admin.ContainerUnready, "", 1},
		"a Job":                {"web:made up", "", "", 1},
		"a Job that has ended": {"made up", "", admin.PodEnded, 0},
		"it is being pulled":   {"", admin.ContainerUnready, "", 0},
		"it was pulled":        {"worker:1", admin.ContainerUnready, "", 0},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				f, c := newBuildFixture(t, "")
				pod := c.newPod(":1", row.imageID)
				pod.State = row.state
				pod.Phase = row.phase

				f.reportPods("m", 1, pod, c.newPod(":2", "worker:2"))

				if containers, _ := f.ListContainers(t.Context()); len(containers.Imported) != row.want {
					t.Errorf("the imports are %+v, want %d", containers.Imported, row.want)
				}
			})
		})
	}
}

func TestOnlyAnUpstreamsAnswerShowsThatAnImageWasImported(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f, c := newBuildFixture(t, "")
		for _, step := range []struct {
			answer error
			isHeld bool
		}{{oci.ErrUnavailable, false}, {oci.ErrManifestUnknown, true}, {oci.ErrUnavailable, true}} {
			f.cfg.Mirror = failingMirror{step.answer}
			f.Service = New(f.cfg)

			if list := f.assessPod(c.newPod(":1", "made up")); list.Images[0].Held != step.isHeld {
				t.Errorf("after the answer %v, the image is %+v; want it stored: %t", step.answer, list.Images[0], step.isHeld)
			}
		}
	})
}

func TestWhichAbsentImagesAreMissed(t *testing.T) {
	for name, row := range map[string]struct {
		change func(*admin.RunningImage)
		want   int
	}{
		"an import whose tag is absent too": {func(*admin.RunningImage) {}, 1},
		"a pod that never pulls":            {func(i *admin.RunningImage) { i.NeverPulls = true }, 0},
		"a pod that has ended":              {func(i *admin.RunningImage) { i.Phase = admin.PodEnded }, 0},
		"a misspelt phase":                  {func(i *admin.RunningImage) { i.Phase = "Ended" }, 1},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				f, c := newBuildFixture(t, "")
				pod := c.newPod(":local", "made up")
				row.change(&pod)

				if list := f.assessPod(pod); list.Summary.CountUnstored() != row.want {
					t.Errorf("the images are %+v, want %d unstored", list.Images, row.want)
				}
				f.expectEntries(1)
			})
		})
	}
}

func TestPinsKeepTheFallbackPlatformAndTheRuntimesName(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f, c := newBuildFixture(t, "")
		f.assessPod(c.newPod(":32-bit", "web:1"))

		pins, err := ReadPins(f.cfg.Settings)

		want := []admin.Pin{
			{Zone: "a", Repo: "r.example/web", Tag: c.digestOf("web:1").String(), Platform: "linux/arm64", Copies: wantedCopies},
			{Zone: "a", Repo: "r.example/worker", Tag: "32-bit", Platform: "linux/arm64,linux/arm/v7", Copies: wantedCopies},
		}
		if !slices.Equal(pins, want) || err != nil {
			t.Errorf("the pins are %+v, %v; want %+v", pins, err, want)
		}
	})
}

func TestNothingIsKeptInARepositoryThatTheAccountMayNotPull(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f, c := newBuildFixture(t, "")
		pod := c.newPod(":1", "web:1")
		pod.AliasName = "other.example/web"

		f.assessPod(pod)

		f.expectEntries(1)
	})
}

func TestASiteReportsWhatAContainerRunsUnderAnyName(t *testing.T) {
	for name, row := range map[string]struct {
		reference, imageID, blocked, want string
		isAlias                           bool
	}{
		"its own name":             {":2", "worker:1", "", "worker:1", false},
		"an earlier build":         {":rebuilt", "worker:1", "", "worker:rebuilt", false},
		"another repository":       {":2", "web:1", "", "web:1", false},
		"a promoted image":         {":2", "worker:1", "", "worker:1", true},
		"a blocked promoted image": {":2", "worker:1", "worker:1", "worker:1", true},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				f, c := newBuildFixture(t, row.blocked)
				f.cfg.BlocksRevision = func() uint64 { return uint64(len(row.blocked)) }
				pod := c.newPod(row.reference, row.imageID)
				if row.isAlias {
					pod.AliasDigest, pod.Digest = pod.Digest, ""
				}
				f.assessPod(pod)

				a := assessment{began: time.Now().Add(time.Hour), blocks: f.cfg.BlocksRevision()}
				a.list, a.runs, a.err = f.assess(t.Context())
				f.status.Store(cached.Entry[assessment]{Value: a})
				images, err := f.ListImages(t.Context())

				images = slices.DeleteFunc(images, func(i sitelist.UsedImage) bool { return !i.Running })
				if len(images) != 1 || images[0].Digest != c.digestOf(row.want) || err != nil {
					t.Errorf("%+v run, %v; want only %s", images, err, c.digestOf(row.want))
				}
			})
		})
	}
}
