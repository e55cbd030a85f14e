package oci_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestCheck(t *testing.T) {
	s := newWalkStore()
	entry := func(d digest.Digest, architecture string) string {
		return indexEntry(oci.TypeImage, d, onLinux(architecture))
	}
	amd, arm := entry(s.image("amd"), "amd64"), entry(s.image("arm"), "arm64")
	multi, sparse := s.index("multi", amd, arm), s.index("sparse", amd, entry(s.named("gone"), "arm64"))
	windows := s.put("win", fmt.Sprintf(`{"schemaVersion":2,"config":{"digest":%q,"size":1},"layers":[`+
		`{"mediaType":"application/vnd.docker.image.rootfs.foreign.diff.tar.gzip","digest":%q,"size":1,"urls":["https://example.com"]}]}`, s.named("win.config"), s.named("amd.layer")))
	for name, row := range map[string]struct {
		root                          digest.Digest
		architecture, absent, unknown string
		want                          string // the parts that are absent (-) or unknown (?)
		isComplete                    bool
		err                           error
	}{
		"whole":                                     {root: multi, isComplete: true},
		"absent layer":                              {root: multi, absent: "arm.layer", want: "-arm.layer"},
		"absent config":                             {root: multi, absent: "arm.config", want: "-arm.config"},
		"index without entries":                     {root: s.index("empty"), isComplete: true},
		"absent entry without a platform":           {root: s.index("i", indexEntry(oci.TypeImage, s.named("gone"), "")), want: "-gone"},
		"absent layer of another platform":          {root: multi, architecture: "amd64", absent: "arm.layer", isComplete: true},
		"unknown layer":                             {root: multi, unknown: "amd.layer", want: "?amd.layer", err: oci.ErrUnavailable},
		"absent platform":                           {root: sparse, absent: "gone", want: "-gone"},
		"no such platform":                          {root: multi, architecture: "s390x"},
		"absent root":                               {root: s.named("gone"), want: "-gone", err: oci.ErrManifestUnknown},
		"unreadable platform":                       {root: s.index("i", entry(s.named("broken"), "arm"), arm), absent: "arm.config", want: "?broken-arm.config", err: oci.ErrUnavailable},
		"absent attestation":                        {root: s.index("i", amd, indexEntry(oci.TypeImage, s.named("att"), `,"platform":{"os":"unknown"}`)), want: "-att", isComplete: true},
		"absent foreign layer":                      {root: windows, absent: "amd.layer", want: "-amd.layer", isComplete: true},
		"foreign layer that another image requires": {root: s.index("i", entry(windows, "386"), amd), absent: "amd.layer", want: "-amd.layer"},
		"build cache":                               {root: s.index("i", indexEntry("application/x-cache", s.named("cache"), "")), absent: "cache", want: "-cache"},
		"blob without a type":                       {root: s.index("i", indexEntry("", s.named("cache"), "")), isComplete: true},
	} {
		var filter oci.WalkFilter
		if row.architecture != "" {
			filter.Platforms = []v1.Platform{{OS: "linux", Architecture: row.architecture}}
		}
		found, err := oci.Check(oci.Walk(t.Context(), row.root, s.load, filter), func(b oci.Descriptor) error {
			return map[string]error{row.absent: oci.ErrBlobUnknown, row.unknown: oci.ErrUnavailable}[s.names[b.Digest]]
		})
		got := ""
		for _, p := range found.Parts {
			if mark := map[oci.PartState]string{oci.PartAbsent: "-", oci.PartUnknown: "?"}[p.State]; mark != "" {
				got += mark + s.names[p.Digest]
			}
		}
		if got != row.want || found.IsComplete() != row.isComplete || !errors.Is(err, row.err) {
			t.Errorf("%s: got %q, complete %t, %v", name, got, found.IsComplete(), err)
		}

		missing := found.Missing(oci.PartManifest, oci.PartConfig, oci.PartLayer, oci.PartCacheBlob, oci.PartForeignLayer)
		if want := strings.Count(row.want, "-") + strings.Count(row.want, "?"); len(missing) != want {
			t.Errorf("%s: %d parts are missing, want the %d of %q", name, len(missing), want, row.want)
		}
	}
}

func TestCheckGivesEachPartOneRole(t *testing.T) {
	s := newWalkStore()
	foreign := s.put("win", fmt.Sprintf(`{"schemaVersion":2,"config":{"digest":%q,"size":1},"layers":[`+
		`{"mediaType":"application/vnd.docker.image.rootfs.foreign.diff.tar.gzip","digest":%q,"size":1,"urls":["https://example.com"]}]}`, s.named("win.config"), s.named("win.layer")))
	root := s.index("root",
		indexEntry(oci.TypeImage, s.image("amd"), onLinux("amd64")),
		indexEntry(oci.TypeImage, s.image("arm"), onLinux("arm64")),
		indexEntry(oci.TypeImage, foreign, ""),
		indexEntry("application/x-cache", s.named("cache"), ""),
		indexEntry("application/x-cache", s.named("amd.config"), ""),
		indexEntry("", s.named("untyped"), ""),
		indexEntry("", s.named("gone"), ""),
		indexEntry("", s.named("broken"), ""),
		indexEntry(oci.TypeImage, s.named("typed"), ""),
	)
	filter := oci.WalkFilter{Platforms: []v1.Platform{{OS: "linux", Architecture: "amd64"}}}

	found, _ := oci.Check(oci.Walk(t.Context(), root, s.load, filter), func(b oci.Descriptor) error {
		return map[string]error{"amd.layer": oci.ErrBlobUnknown, "gone": oci.ErrBlobUnknown}[s.names[b.Digest]]
	})

	for kind, want := range map[oci.PartKind]string{
		oci.PartManifest:     "root amd win",
		oci.PartConfig:       "amd.config win.config",
		oci.PartLayer:        "",
		oci.PartCacheBlob:    "cache untyped",
		oci.PartForeignLayer: "win.layer",
	} {
		var names []string
		for _, d := range found.Present(kind) {
			names = append(names, s.names[d])
		}
		if got := strings.Join(names, " "); got != want {
			t.Errorf("the present parts of kind %d are %q, want %q", kind, got, want)
		}
	}

	var images []string
	for _, image := range found.Images() {
		images = append(images, s.names[image.Digest])
		for _, b := range found.MissingBlobsOf(image) {
			images = append(images, "-"+s.names[b.Digest])
		}
	}
	if got, want := strings.Join(images, " "), "root amd -amd.layer win"; got != want {
		t.Errorf("the images and their missing blobs are %q, want %q", got, want)
	}

	var missing []string
	for _, d := range slices.Concat(found.MissingImages(), found.Missing(oci.PartLayer)) {
		missing = append(missing, s.names[d.Digest])
	}
	if got, want := strings.Join(missing, " "), "gone broken typed amd.layer"; got != want {
		t.Errorf("the missing manifests and layers are %q, want %q", got, want)
	}
	if !found.HasOtherPlatforms {
		t.Error("the filter has excluded an image, want that reported")
	}
}

func TestImageWithTooManyLayersIsNotComplete(t *testing.T) {
	const limit = 250_000
	half := make([]oci.Descriptor, limit/2)
	for extra, want := range map[int]error{0: nil, 1: oci.ErrUnsupported} {
		visits := func(yield func(oci.Visit, error) bool) {
			for _, v := range []oci.Visit{{Blobs: half}, {Manifest: oci.Manifest{Optional: half}}, {Blobs: half[:extra]}, {}} {
				if !yield(v, nil) {
					return
				}
			}
		}

		found, err := oci.Check(visits, func(oci.Descriptor) error { return nil })

		if !errors.Is(err, want) || found.IsComplete() != (want == nil) {
			t.Errorf("%d layers: got %v, complete: %t; want %v", limit+extra, err, found.IsComplete(), want)
		}
		if wantParts := map[int]int{0: 5, 1: 3}[extra]; len(found.Parts) != wantParts {
			t.Errorf("%d layers: %d parts are kept, want %d", limit+extra, len(found.Parts), wantParts)
		}
	}
}
