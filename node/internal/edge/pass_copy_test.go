package edge

import (
	"testing"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

func TestWhichChildrenAnIndexMayLack(t *testing.T) {
	t.Parallel()
	linux, attestation := &v1.Platform{OS: "linux", Architecture: "arm64"}, &v1.Platform{OS: "unknown", Architecture: "unknown"}
	named := []string{"linux/arm64"}
	for name, row := range map[string]struct {
		platforms         []string
		absent            *v1.Platform
		hasImage, mayLack bool
	}{
		"any, if the entry names none": {absent: linux, hasImage: true, mayLack: true},
		"but not its only image":       {absent: linux},
		"not a named platform":         {platforms: named, absent: linux, hasImage: true},
		"not a child without one":      {platforms: named, hasImage: true},
		"an attestation":               {platforms: named, absent: attestation, hasImage: true, mayLack: true},
	} {
		diff := mirror.ListedDiff{Absent: []oci.Descriptor{{Platform: row.absent}}, HasImage: row.hasImage}
		if err := checkNoRequiredChildMissing(sitelist.Image{Platforms: row.platforms}, diff); (err == nil) != row.mayLack {
			t.Errorf("%s: the check gives %v; want the index accepted: %t", name, err, row.mayLack)
		}
	}
}
