package recall

import (
	"cmp"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// ListLine is a name with the versions of a list that have it, of which 0 is the current one, and 1 the one before.
type ListLine struct {
	admin.ImageName
	Newest, Oldest int
	IsTakenBack    bool // the list has since returned to the line that this one replaced
}

// MarkTakenBack marks, among the lines of one repository, those that came and went while another was absent, if its return
// replaced one of them. As with a tag, the return of a line that was itself taken back is a new release.
func MarkTakenBack(lines []ListLine) {
	var oldestFirst []*ListLine
	for i := range lines {
		oldestFirst = append(oldestFirst, &lines[i])
	}
	slices.SortStableFunc(oldestFirst, func(a, b *ListLine) int { return cmp.Compare(b.Oldest, a.Oldest) })
	lastByName := map[admin.ImageName]*ListLine{}
	for _, line := range oldestFirst {
		before := lastByName[line.ImageName]
		lastByName[line.ImageName] = line
		if before == nil || before.IsTakenBack {
			continue
		}
		isBetween := func(other ListLine) bool { return other.Oldest < before.Newest && other.Newest > line.Oldest }
		isReplaced := func(other ListLine) bool { return isBetween(other) && other.Newest == line.Oldest+1 }
		if !slices.ContainsFunc(lines, isReplaced) {
			continue
		}
		for i := range lines {
			lines[i].IsTakenBack = lines[i].IsTakenBack || isBetween(lines[i])
		}
	}
}

// CountListRecalls returns the least number of recalls that leads to a version, and to each of its images. newer is the
// second result for the next newer good version, or nil if there is none.
func CountListRecalls(newer map[digest.Digest]int, version map[admin.ImageName]digest.Digest) (recalls int, byImage map[digest.Digest]int) {
	byImage = map[digest.Digest]int{}
	for _, d := range version {
		byImage[d] = 0
	}
	if newer == nil {
		return 0, byImage
	}
	recalls = slices.Max(slices.Collect(maps.Values(newer))) + 1 // if all are shared, the newer one may still be waiting for a push
	for d, before := range newer {
		if _, isShared := byImage[d]; !isShared {
			recalls = min(recalls, before+1)
		}
	}
	for d := range byImage {
		byImage[d] = recalls
		if before, isShared := newer[d]; isShared {
			byImage[d] = min(before, recalls)
		}
	}
	return recalls, byImage
}
