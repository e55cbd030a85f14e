package archive

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// Selection says which repositories and tags of a backup to restore.
type Selection struct {
	repos, tags []string // patterns; without tags, whole repositories are selected
	selector    oci.Selector
}

// NewSelection returns the Selection for these patterns, or an error if one is malformed.
func NewSelection(repos, tags []string) (Selection, error) {
	selector, err := oci.NewSelector(repos, tags)
	return Selection{repos: repos, tags: tags, selector: selector}, err
}

// IsOneRepository reports whether the selection names one repository, without a wildcard.
func (s Selection) IsOneRepository() bool {
	return len(s.repos) == 1 && !strings.Contains(s.repos[0], "*")
}

// NotInBackupError means that patterns of a Selection match nothing in a backup.
type NotInBackupError struct {
	lacks []string // such as "repository app"
}

// Error implements error.
func (e *NotInBackupError) Error() string {
	return "the backup has no " + strings.Join(e.lacks, ", and no ")
}

// read returns the selected part of each selected repository, or a NotInBackupError.
func (s Selection) read(ctx context.Context, source Source) (map[string]state.BackupRepository, error) {
	stream, err := source.OpenMetadata(ctx)
	if err != nil {
		return nil, err
	}
	defer stream.Close()
	found := map[string]state.BackupRepository{}
	unmatchedRepos := slices.Clone(s.repos)
	unmatchedTags := slices.Clone(s.tags)
	include := func(repo string) bool { return s.selector.SelectsRepository(oci.Components(repo)) }
	err = state.VisitBackupRepositories(stream, include, func(repo string, r state.BackupRepository) {
		unmatchedRepos = slices.DeleteFunc(unmatchedRepos, func(text string) bool {
			pattern, _ := oci.ParsePattern(text) // NewSelection has checked it
			return pattern.Match(oci.Components(repo))
		})
		if len(s.tags) > 0 {
			r = s.narrowToTags(r)
			if len(r.Tags) == 0 {
				return
			}
		}
		for tag := range r.Tags {
			unmatchedTags = slices.DeleteFunc(unmatchedTags, func(pattern string) bool { return oci.MatchTag(pattern, tag) })
		}
		found[repo] = r
	})
	if err != nil {
		return nil, explainMetadataError(err)
	}
	var lacks []string
	for _, pattern := range unmatchedRepos {
		lacks = append(lacks, "repository "+pattern)
	}
	for _, pattern := range unmatchedTags {
		if len(unmatchedRepos) < len(s.repos) {
			lacks = append(lacks, fmt.Sprintf("tag %s in %s", pattern, strings.Join(s.repos, " or ")))
		}
	}
	if len(lacks) > 0 {
		return nil, &NotInBackupError{lacks}
	}
	return found, nil
}

// narrowToTags returns r with only the selected tags, what their images consist of, and what is attached to
// these, such as signatures.
func (s Selection) narrowToTags(r state.BackupRepository) state.BackupRepository {
	isSelected := map[string]bool{}
	referrers := map[digest.Digest][]digest.Digest{}
	attachedTags := map[string][]string{}
	for d, m := range r.Manifests {
		referrers[m.Subject] = append(referrers[m.Subject], d)
	}
	var queue []digest.Digest
	for tag, d := range r.Tags {
		if s.selector.SelectsTag(tag, d) {
			isSelected[tag] = true
			queue = append(queue, d)
		} else if subject := oci.SubjectOfTag(tag, d); subject != "" {
			key := oci.ReferrersTag(subject) // as short as the digest in a tag
			attachedTags[key] = append(attachedTags[key], tag)
		}
	}
	isNeeded := map[digest.Digest]bool{}
	for ; len(queue) > 0; queue = queue[1:] {
		d := queue[0]
		if isNeeded[d] {
			continue
		}
		isNeeded[d] = true
		queue = append(append(queue, r.Manifests[d].References...), referrers[d]...)
		for _, tag := range attachedTags[oci.ReferrersTag(d)] {
			isSelected[tag], queue = true, append(queue, r.Tags[tag])
		}
	}
	maps.DeleteFunc(r.Tags, func(tag string, _ digest.Digest) bool { return !isSelected[tag] })
	maps.DeleteFunc(r.Manifests, func(d digest.Digest, _ state.BackupManifest) bool { return !isNeeded[d] })
	maps.DeleteFunc(r.Blobs, func(d digest.Digest, _ int64) bool { return !isNeeded[d] })
	return r
}

// FindOtherWith returns the newest other snapshot that has all of selection, or "".
func (s *Snapshot) FindOtherWith(ctx context.Context, selection Selection) string {
	return s.findOther(func(other *Snapshot) bool {
		_, err := selection.read(ctx, other)
		return err == nil
	})
}

// FindOtherWithMoreTags returns the newest other snapshot with selected tags that neither plans nor the mesh
// have, and these tags as REPOSITORY:TAG. name is "" if there is none.
func (s *Snapshot) FindOtherWithMoreTags(ctx context.Context, selection Selection, plans []*RepositoryRestore) (name string, tags []string) {
	name = s.findOther(func(other *Snapshot) bool {
		repos, _ := selection.read(ctx, other) // a snapshot that cannot be read offers nothing
		for _, plan := range plans {
			for _, tag := range slices.Sorted(maps.Keys(repos[plan.Repository].Tags)) {
				if plan.backup.Tags[tag] == "" && !plan.isInMesh[tag] {
					tags = append(tags, plan.Repository+":"+tag)
				}
			}
		}
		return len(tags) > 0
	})
	return name, tags
}
