package archive

import (
	"crypto/sha256"
	"io"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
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

	var current *gapSearch
	lacksAndPlaces := func(d digest.Digest, isLinked bool) bool {
		if m := unplaced[d]; m != nil && m.Repository == "" {
			m.Repository = current.repo
		}
		return lacks(d, isLinked)
	}

	current = newGapSearch("", &gaps, lacksAndPlaces)
	err = state.VisitBackupParts(metadata, func(repo string, part state.BackupRepository) {
		if repo != current.repo {
			current.addUntagged()
			current = newGapSearch(repo, &gaps, lacksAndPlaces)
		}
		current.addPart(part)
	})
	if err == nil {
		current.addUntagged()
	}
	return gaps, explainMetadataError(err)
}

func (g *Gaps) addRepository(repo string, r state.BackupRepository, lacks lacksFunc) {
	search := newGapSearch(repo, g, lacks)
	search.addPart(r)
	search.addUntagged()
}

// gapSearch finds the incomplete images of one repository. It keeps few bytes for each, because there may be 200,000.
type gapSearch struct {
	repo      string
	gaps      *Gaps
	lacks     lacksFunc
	isLinked  map[blobKey]bool
	manifests map[digest.Digest]*manifestCheck
}

// blobKey stands for a digest of any algorithm, in a third of the memory.
type blobKey [sha256.Size]byte

func hashBlobKey(d digest.Digest) blobKey { return sha256.Sum256([]byte(d)) }

type manifestCheck struct {
	unchecked    []digest.Digest // references that may be manifests, which can come later in the backup
	isIncomplete bool
	isNamed      bool // a tag or an index stands for the manifest
}

func newGapSearch(repo string, gaps *Gaps, lacks lacksFunc) *gapSearch {
	return &gapSearch{
		repo: repo, gaps: gaps, lacks: lacks,
		isLinked: map[blobKey]bool{}, manifests: map[digest.Digest]*manifestCheck{},
	}
}

// addPart takes the whole repository, or its parts in the order of state.VisitBackupParts.
func (s *gapSearch) addPart(part state.BackupRepository) {
	for d := range part.Blobs {
		s.isLinked[hashBlobKey(d)] = true
	}
	for d, m := range part.Manifests {
		s.addManifest(d, m)
	}
	for _, tag := range slices.Sorted(maps.Keys(part.Tags)) {
		if s.checkNamed(part.Tags[tag]) {
			s.gaps.add(s.repo + ":" + tag)
		}
	}
}

func (s *gapSearch) addManifest(d digest.Digest, m state.BackupManifest) {
	isIndex := m.MediaType == v1.MediaTypeImageIndex || m.MediaType == oci.TypeDockerList
	check := &manifestCheck{isIncomplete: m.Body == nil && s.lacks(d, true)}
	for _, reference := range m.References {
		if isIndex || !s.isLinked[hashBlobKey(reference)] {
			check.unchecked = append(check.unchecked, reference)
		} else if s.lacks(reference, true) {
			check.isIncomplete = true
		}
	}
	s.manifests[d] = check
}

// checkNamed reports whether d, to which a tag or a manifest leads, is incomplete.
func (s *gapSearch) checkNamed(d digest.Digest) bool {
	m := s.manifests[d]
	if m == nil {
		return s.lacks(d, s.isLinked[hashBlobKey(d)])
	}

	m.isNamed = true
	s.checkReferences(m)
	return m.isIncomplete
}

func (s *gapSearch) checkReferences(m *manifestCheck) {
	references := m.unchecked
	m.unchecked = nil // also ends a cycle, which only a forged backup can have
	for _, reference := range references {
		if s.checkNamed(reference) {
			m.isIncomplete = true
		}
	}
}

// addUntagged adds the incomplete manifests to which no tag and no index leads.
func (s *gapSearch) addUntagged() {
	for _, m := range s.manifests {
		s.checkReferences(m)
	}
	for _, d := range slices.Sorted(maps.Keys(s.manifests)) {
		if m := s.manifests[d]; m.isIncomplete && !m.isNamed {
			s.gaps.add(s.repo + "@" + d.String())
		}
	}
}
