package bundle

import (
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// maxOmissions limits the omissions of each kind, which keeps the header small if many indexes are sparse.
const maxOmissions = 100

// blockedSuffix ends each omission that a block has caused. It must not change, because it is all that tells such
// omissions from the others in the bundle of an earlier version.
const blockedSuffix = " layers are not included"

// splitOmissions separates what the mesh lacks from what it has blocked.
func splitOmissions(omissions []string) (absent, blocked []string) {
	for _, line := range omissions {
		if strings.HasSuffix(line, blockedSuffix) {
			blocked = append(blocked, line)
		} else {
			absent = append(absent, line)
		}
	}
	return absent, blocked
}

func limitOmissions(omissions []string) []string {
	absent, blocked := splitOmissions(omissions)
	if more := len(absent) - maxOmissions; more > 0 {
		absent = append(absent[:maxOmissions], fmt.Sprintf("and %d more", more))
	}
	if more := len(blocked) - maxOmissions; more > 0 {
		blocked = append(blocked[:maxOmissions], fmt.Sprintf("and %d more are blocked, so their%s", more, blockedSuffix))
	}
	return slices.Concat(absent, blocked)
}

// CheckComplete returns oci.ErrNotFound if the omissions of a bundle name something that the mesh lacks. The import
// of such a bundle would remove the site's earlier image, and bring no other. Blocked images do not count, because
// the bundle must carry their blocks.
func CheckComplete(omissions []string) error {
	const maxNamed = 10
	absent, _ := splitOmissions(omissions)
	if len(absent) == 0 {
		return nil
	}
	if len(absent) > maxNamed {
		absent = append(absent[:maxNamed], "and more")
	}

	const refusal = "the bundle would be incomplete, so nothing was written: %s; to export the rest, add --strict=false"
	return oci.ErrNotFound.Because(refusal, strings.Join(absent, "; "))
}
