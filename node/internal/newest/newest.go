package newest

import (
	"regexp"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

var (
	// versionGrammar needs a dot, because a bare number may be a commit. Helm writes "_" before build metadata.
	versionGrammar = regexp.MustCompile(`^v?(\d+(?:\.\d+)+)(?:_.+|(-.+))?$`)
	// stageGrammar matches the suffixes that have an order. Other suffixes are often commits.
	stageGrammar = regexp.MustCompile(`^-(alpha|beta|rc)[.-]?\d*$`)
)

// version is a tag such as v2.0.0-rc1. The zero value is lower than all others.
type version struct {
	number string // 2.0.0
	suffix string // -rc1
	rank   int    // the tag's index in the caller's order
}

func (v version) isHigherThan(other version) bool {
	if v.number != other.number {
		return oci.CompareTags(v.number, other.number) > 0
	}

	areStages := stageGrammar.MatchString(v.suffix) && stageGrammar.MatchString(other.suffix)
	return areStages && oci.CompareTags(v.suffix, other.suffix) > 0
}

// Keep returns the first n tags of ranked, the highest version, and the highest version without a suffix, in their
// order. So neither branches, nor release candidates, nor old releases that are pushed again displace the current
// release. Of versions that have no order, the first counts. n must be positive.
func Keep[T any](ranked []T, n int, nameOf func(T) string) (kept []T) {
	var highest, release version
	for rank, tag := range ranked {
		parts := versionGrammar.FindStringSubmatch(nameOf(tag))
		if parts == nil {
			continue
		}

		v := version{number: parts[1], suffix: parts[2], rank: rank}
		if v.isHigherThan(highest) {
			highest = v
		}
		if v.suffix == "" && v.isHigherThan(release) {
			release = v
		}
	}

	for rank, tag := range ranked {
		if rank < n || rank == highest.rank || rank == release.rank {
			kept = append(kept, tag)
		}
	}
	return kept
}
