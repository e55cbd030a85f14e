package deletion

import (
	"cmp"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata"
)

// splitIntoBatches returns the transactions for steps: one if they fit, and otherwise batches of at most
// BatchSize. It splits a group only if that is larger than a batch, because a repeated deletion cannot find
// the platforms and attachments of an image that is already gone.
func splitIntoBatches(steps []step) (batches [][]step) {
	if len(steps) <= metadata.MaxDeletedAtOnce {
		return slices.Collect(slices.Chunk(steps, metadata.MaxDeletedAtOnce))
	}
	rest := slices.SortedStableFunc(slices.Values(steps), compareGroups) // stable, so parents stay first
	for len(rest) > BatchSize {
		groupStart, _ := slices.BinarySearchFunc(rest[:BatchSize], rest[BatchSize], compareGroups)
		end := cmp.Or(groupStart, BatchSize)
		batches = append(batches, rest[:end])
		rest = rest[end:]
	}
	return append(batches, rest)
}

func compareGroups(a, b step) int {
	return cmp.Or(cmp.Compare(a.repo, b.repo), cmp.Compare(a.group, b.group))
}

// groupByImage numbers the images among the deleted manifests, and gives each platform and attachment the
// highest number of the images that it belongs to. So no manifest has a lower number than its index or subject.
func (g *graph) groupByImage(deleted []digest.Digest) (groups map[digest.Digest]int) {
	isDependent := map[digest.Digest]bool{}
	for _, d := range deleted {
		for _, dependent := range g.manifests[d].dependents() {
			if dependent != d {
				isDependent[dependent] = true
			}
		}
	}
	groups = map[digest.Digest]int{}
	for i, image := range slices.Backward(deleted) {
		if isDependent[image] {
			continue
		}
		for queue := []digest.Digest{image}; len(queue) > 0; queue = queue[1:] {
			if d := queue[0]; groups[d] == 0 && g.isDeleted(d) {
				groups[d], queue = i+1, append(queue, g.manifests[d].dependents()...)
			}
		}
	}
	return groups
}
