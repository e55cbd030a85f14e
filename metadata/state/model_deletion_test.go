package state

import (
	"slices"

	"pgregory.net/rapid"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// deleteAll is the reference for applyDeletion.
func (m *model) deleteAll(op *wire.Deletion, actor string) *oci.Error {
	if !slices.ContainsFunc(op.Repos, func(r *wire.RepoDeletion) bool { return len(r.Tags)+len(r.Manifests) > 0 }) {
		return oci.ErrDenied
	}
	if mark := m.settingsMark(); op.Settings != nil && (op.Settings.Count != mark.Count || op.Settings.Revision != mark.Revision) {
		return oci.ErrConflict
	}
	if slices.ContainsFunc(op.Repos, m.isOutdated) {
		return oci.ErrConflict
	}
	for _, r := range op.Repos {
		for _, tag := range r.Tags {
			if !slices.Contains(r.Manifests, tag.Digest) {
				m.removeTag([2]string{r.Repo, tag.Tag}, actor)
			}
		}
		for _, d := range r.Manifests {
			m.removeManifest([2]string{r.Repo, d}, actor, m.now, false)
		}
	}
	return nil
}

func (m *model) settingsMark() *wire.SettingsMark {
	mark := &wire.SettingsMark{Count: uint64(len(m.settings))}
	for _, s := range m.settings {
		mark.Revision = max(mark.Revision, s.Revision)
	}
	return mark
}

func (m *model) tagTime(repo, tag string) int64 {
	if mark, ok := m.marks[[2]string{repo, tag}]; ok {
		return mark.at
	}
	return m.marked
}

// isOutdated reports whether a condition of r does not hold.
func (m *model) isOutdated(r *wire.RepoDeletion) (isOutdated bool) {
	for _, tag := range slices.Concat(r.Tags, r.Kept) {
		isOutdated = isOutdated || m.tags[[2]string{r.Repo, tag.Tag}] != tag.Digest
	}
	isRemoved := map[string]bool{}
	for _, tag := range r.Tags {
		isRemoved[tag.Tag], isOutdated = true, isOutdated || m.tagTime(r.Repo, tag.Tag) != tag.Set
		for _, other := range m.tagsOn([2]string{r.Repo, tag.Digest}) {
			isOutdated = isOutdated || (tag.ImageSet != 0 && m.tagTime(r.Repo, other) > tag.ImageSet)
		}
	}
	for _, d := range r.Manifests {
		at := [2]string{r.Repo, d}
		isOutdated = isOutdated || m.manifests[at] == nil || slices.ContainsFunc(m.tagsOn(at), func(tag string) bool { return !isRemoved[tag] })
		for k, parent := range m.manifests {
			isOutdated = isOutdated || (k[0] == r.Repo && names(parent, d) && !slices.Contains(r.Manifests, k[1]))
		}
	}
	return isOutdated
}

// drawDeletion mostly names tags and manifests as the state has them.
func drawDeletion(t *rapid.T, m *model) *wire.Deletion {
	isRare := func(what string) bool { return rapid.IntRange(0, 11).Draw(t, what) == 7 }
	op := &wire.Deletion{Settings: m.settingsMark()}
	if isRare("other settings") {
		op.Settings.Revision++
	}
	for _, repo := range modelRepos {
		r := &wire.RepoDeletion{Repo: repo}
		for _, name := range modelTags {
			tag := &wire.TagState{Tag: name, Digest: m.tags[[2]string{repo, name}], Set: m.tagTime(repo, name)}
			switch {
			case tag.Digest == "":
				continue
			case isRare("moved"):
				tag.Digest = sha("m0")
			case isRare("pushed again"):
				tag.Set--
			case isRare("ranked"):
				tag.ImageSet = tag.Set
			}
			if rapid.IntRange(0, 3).Draw(t, "kept") == 3 {
				r.Kept = append(r.Kept, tag)
			} else {
				r.Tags = append(r.Tags, tag)
			}
		}
		for _, name := range rapid.Permutation(modelManifests).Draw(t, "order") {
			if m.manifests[[2]string{repo, sha(name)}] != nil && rapid.Bool().Draw(t, "deleted") {
				r.Manifests = append(r.Manifests, sha(name))
			}
		}
		op.Repos = append(op.Repos, r)
	}
	return op
}
