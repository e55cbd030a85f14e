package archive

import (
	"io"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// Gaps names the images that a backup cannot restore from its own blobs.
type Gaps struct {
	// Images lists the first of them, as REPOSITORY:TAG, or as REPOSITORY@DIGEST if no tag leads to one.
	Images      []string `json:"incompleteImages,omitempty"`
	ImagesTotal int      `json:"incompleteImagesTotal,omitempty"`
}

func (g *Gaps) add(image string) {
	g.ImagesTotal++
	if len(g.Images) < admin.MaxMissingBlobs {
		g.Images = append(g.Images, image)
	}
}

// lacksFunc reports whether a backup needs the digest d and lacks it. isLinked is false for what a manifest
// references without a link, such as another platform, or a layer that only an upstream has.
type lacksFunc func(d digest.Digest, isLinked bool) bool

// findGaps verifies the metadata, and returns the images that lack a blob. It also sets the Repository of each
// of missing that has none.
func findGaps(metadata io.Reader, lacks lacksFunc, missing []admin.MissingBlob) (gaps Gaps, err error) {
	unplaced := map[digest.Digest]*admin.MissingBlob{}
	for i, m := range missing {
		if m.Repository == "" {
			unplaced[m.Digest] = &missing[i]
		}
	}
	err = state.VisitBackupOutlines(metadata, func(repo string, r state.BackupRepository) {
		gaps.addRepository(repo, r, func(d digest.Digest, isLinked bool) bool {
			if m := unplaced[d]; m != nil && m.Repository == "" {
				m.Repository = repo
			}
			return lacks(d, isLinked)
		})
	})
	return gaps, explainMetadataError(err)
}

func (g *Gaps) addRepository(repo string, r state.BackupRepository, lacks lacksFunc) {
	// To save memory, isIncomplete has only manifests, and isNamed only what is incomplete.
	isIncomplete := map[digest.Digest]bool{}
	isNamed := map[digest.Digest]bool{}
	var check func(d digest.Digest) bool
	check = func(d digest.Digest) bool {
		if result, isChecked := isIncomplete[d]; isChecked {
			return result
		}
		m, isManifest := r.Manifests[d]
		if !isManifest {
			_, isLinked := r.Blobs[d]
			return lacks(d, isLinked)
		}

		isIncomplete[d] = false // ends a cycle, which only a forged backup can have
		result := m.Body == nil && lacks(d, true)
		for _, part := range m.References {
			if check(part) {
				isNamed[part] = true // the index stands for its platforms
				result = true
			}
		}
		isIncomplete[d] = result
		return result
	}
	for _, tag := range slices.Sorted(maps.Keys(r.Tags)) {
		if check(r.Tags[tag]) {
			isNamed[r.Tags[tag]] = true
			g.add(repo + ":" + tag)
		}
	}
	incomplete := slices.DeleteFunc(slices.Sorted(maps.Keys(r.Manifests)), func(d digest.Digest) bool { return !check(d) })
	for _, d := range incomplete {
		if !isNamed[d] {
			g.add(repo + "@" + d.String())
		}
	}
}
