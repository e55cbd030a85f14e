package offer

import (
	"regexp"
	"slices"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// versionGrammar needs a dot, because a bare number may be a commit. A suffix is often one too.
var versionGrammar = regexp.MustCompile(`^v?(\d+(?:\.\d+)+)(-.+)?$`)

// keepNewest returns the n tags that were set last, or all if n is 0. If they include versions but not the
// highest, it adds that one, so that old releases which are pushed again do not displace the current one.
func keepNewest(tags []metadata.TagDetails, n int) []metadata.TagDetails {
	if n == 0 || len(tags) <= n {
		return tags
	}
	slices.SortFunc(tags, recall.CompareNewestFirst)
	var highest int
	var number string
	for i, tag := range tags {
		parts := versionGrammar.FindStringSubmatch(tag.Name)
		if parts != nil && ((number == "" && i < n) || (number != "" && oci.CompareTags(parts[1], number) > 0)) {
			highest, number = i, parts[1]
		}
	}
	if highest >= n {
		return append(tags[:n:n], tags[highest])
	}
	return tags[:n]
}
