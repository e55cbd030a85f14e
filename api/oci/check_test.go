package oci_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/oci"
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
		"whole":                            {root: multi, isComplete: true},
		"absent layer":                     {root: multi, absent: "arm.layer", want: "-arm.layer"},
		"absent layer of another platform": {root: multi, architecture: "amd64", absent: "arm.layer", isComplete: true},
		"unknown layer":                    {root: multi, unknown: "amd.layer", want: "?amd.layer", err: oci.ErrUnavailable},
		"absent platform":                  {root: sparse, absent: "gone", want: "-gone"},
		"no such platform":                 {root: multi, architecture: "s390x"},
		"absent root":                      {root: s.named("gone"), want: "-gone", err: oci.ErrManifestUnknown},
		"unreadable platform":              {root: s.index("i", entry(s.named("broken"), "arm"), arm), absent: "arm.config", want: "?broken-arm.config", err: oci.ErrUnavailable},
		"absent attestation":               {root: s.index("i", amd, indexEntry(oci.TypeImage, s.named("att"), `,"platform":{"os":"unknown"}`)), want: "-att", isComplete: true},
		"absent foreign layer":             {root: windows, absent: "amd.layer", want: "-amd.layer", isComplete: true},
		"foreign layer that another image requires": {root: s.index("i", entry(windows, "386"), amd), absent: "amd.layer", want: "-amd.layer"},
		"build cache":         {root: s.index("i", indexEntry("application/x-cache", s.named("cache"), "")), absent: "cache", want: "-cache"},
		"blob without a type": {root: s.index("i", indexEntry("", s.named("cache"), "")), isComplete: true},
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
