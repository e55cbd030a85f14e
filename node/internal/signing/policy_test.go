package signing

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// The image has a signature by release, and a scan by scanner.
func TestEachSettingOfARuleDecides(t *testing.T) {
	const day = 24 * time.Hour
	const scan = "{by: scanner, type: '" + scanPassed + "'"
	rows := []struct {
		rule string
		age  time.Duration // of the scan
		want error
	}{
		{"repositories: [x], signedBy: scanner", 0, nil},
		{"repositories: [x, app], signedBy: scanner", 0, oci.ErrDenied},
		{"repositories: [app], signedBy: release", 0, nil},
		{"repositories: [app], tags: [x], signedBy: scanner", 0, nil},
		{"repositories: [app], tags: [x, 'v*'], signedBy: scanner", 0, oci.ErrDenied},
		{"repositories: [app], attested: [" + scan + "}]", 1000 * day, nil},
		{"repositories: [app], attested: [" + scan + ", within: 2h}]", 2 * time.Hour, nil},
		{"repositories: [app], attested: [" + scan + ", within: 2h}]", 2*time.Hour + time.Second, oci.ErrDenied},
		{"repositories: [app], attested: [" + scan + ", within: 30d}]", 30 * day, nil},
		{"repositories: [app], attested: [" + scan + ", within: 30d}]", -10 * time.Minute, nil},
		{"repositories: [app], attested: [" + scan + ", within: 30d}]", -10*time.Minute - time.Second, oci.ErrDenied},
		{"repositories: [app], attested: [" + scan + "}], signedBy: release", 0, nil},
		{"repositories: [app], attested: [" + scan + "}], signedBy: scanner", 0, oci.ErrDenied},
		{"repositories: [app], attested: [" + scan + "}, {by: scanner, type: 'urn:sbom'}]", 0, oci.ErrDenied},
		{"repositories: [app], attested: [{by: release, type: '" + scanPassed + "'}], signedBy: release", 0, oci.ErrDenied},
	}
	inBothFormats(t, "", func(b *bench) {
		scanned := b.now
		images := map[string]digest.Digest{}
		for imageType, indexType := range map[string]string{oci.TypeImage: oci.TypeIndex, oci.TypeDockerImage: oci.TypeDockerList} {
			b.manifestType = imageType
			images[imageType] = b.push("", "", layer{mediaType: "text/plain", content: imageType})
			images[indexType] = b.pushIndex(indexType, images[imageType])
			for _, b.image = range []digest.Digest{images[imageType], images[indexType]} {
				b.attach(b.sign("release", b.image))
				b.attach(b.attest("scanner", b.image, scanPassed, scanned))
			}
		}

		for _, row := range rows {
			b.must(b.apply("require: [{" + row.rule + "}]"))
			b.now = scanned.Add(row.age)
			for mediaType, d := range images {
				err := b.CheckTags(b.t.Context(), []metadata.TagTarget{{Repo: "app", Tag: "v1", Digest: d}}, nil, nil)
				if !errors.Is(err, row.want) {
					b.t.Errorf("%s under {%s} after %v: got %v, want %v", mediaType, row.rule, row.age, err, row.want)
				}
			}
		}
	})
}

func (b *bench) pushIndex(mediaType string, platform digest.Digest) digest.Digest {
	body := fmt.Appendf(nil, `{"schemaVersion":2,"manifests":[{"mediaType":%q,"digest":%q,"size":1}]}`, b.manifestType, platform)
	m, err := oci.ParseManifest(mediaType, digest.FromBytes(body), body)
	b.must(err)
	b.must(b.cfg.Catalog.PutManifest(b.t.Context(), metadata.Put{Repo: "app", Manifest: m, Body: body}))
	return m.Digest
}
