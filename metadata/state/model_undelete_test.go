package state

import (
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// The part of the model that is about deletions that can be undone.

type modelDeletedManifest struct {
	deleted int64
	push    *wire.Manifest   // stores it again
	held    map[string]int64 // the sizes of the blobs that it keeps
}

type modelDeletedTag struct {
	deleted int64
	digest  string
	mark    modelMark
}

// removeTag deletes a tag whose manifest stays.
func (m *model) removeTag(at [2]string, actor string) {
	m.recordChange(TagRemoved, actor, at[0], "", m.tags[at], at[1])
	m.keepTag(at)
	delete(m.tags, at)
}

// removeManifest deletes a manifest with its tags.
func (m *model) removeManifest(at [2]string, actor string, kept int64, isFinal bool) {
	m.recordChange(ManifestDeleted, actor, at[0], "", at[1], m.tagsOn(at)...)
	if !isFinal && m.level() >= LevelLifecycle {
		m.keepManifest(at)
	}
	m.drop(at, kept)
}

func (m *model) keepTag(at [2]string) {
	if m.level() >= LevelLifecycle {
		m.deletedTags[at] = modelDeletedTag{m.now, m.tags[at], modelMark{m.tagTime(at[0], at[1]), m.marks[at].by}}
	}
}

func (m *model) keepBlob(at [2]string, actor string) {
	if m.level() < LevelLifecycle {
		return
	}
	m.recordChange(BlobDeleted, actor, at[0], "", at[1])
	delete(m.unlinked, at)
	if !m.lost[at[1]] && m.links[at].kind != LinkProvisional {
		m.unlinked[at] = linkRecord{size: m.links[at].size, lastUsed: m.now}
	}
}

func (m *model) keepManifest(at [2]string) {
	push := proto.CloneOf(m.manifests[at])
	push.Children, push.Body = slices.Concat(push.Blobs, push.Children), nil
	push.Blobs, push.Keep, push.Tags, push.ImmutableTags, push.NamedBy = nil, nil, nil, nil, 0
	held := map[string]int64{}
	if body, isInline := m.bodies[at]; isInline {
		push.Body = []byte(body)
	} else {
		held[at[1]] = push.Size
	}
	for _, d := range push.Children {
		if l, ok := m.links[[2]string{at[0], d}]; ok && l.kind != LinkProvisional && d != at[1] {
			held[d] = l.size
		}
	}
	for _, tag := range m.tagsOn(at) {
		m.keepTag([2]string{at[0], tag})
	}
	m.deleted[at] = modelDeletedManifest{m.now, push, held}
}

func (m *model) forget(op *wire.Forget) {
	for _, name := range op.Names {
		if at := [2]string{name.Repo, name.Blob}; m.unlinked[at].lastUsed < op.Before {
			delete(m.unlinked, at)
		}
		if at := [2]string{name.Repo, name.Digest}; m.deleted[at].deleted < op.Before {
			delete(m.deleted, at)
		}
		if at := [2]string{name.Repo, name.Tag}; m.deletedTags[at].deleted < op.Before {
			delete(m.deletedTags, at)
		}
	}
}

func (m *model) checkUndelete(op *wire.Undelete) *oci.Error {
	if len(op.Manifests)+len(op.Tags)+len(op.Blobs) == 0 {
		return oci.ErrDenied
	}
	for _, d := range op.Manifests {
		record, ok := m.deleted[[2]string{op.Repo, d}]
		if !ok {
			return oci.ErrManifestUnknown
		}
		for blob := range record.held {
			if m.lost[blob] {
				return oci.ErrManifestBlobUnknown
			}
		}
	}
	for _, tag := range op.Tags {
		at := [2]string{op.Repo, tag.Tag}
		if m.tags[at] != "" || m.deletedTags[at].digest != tag.Digest {
			return oci.ErrConflict
		}
		if !slices.Contains(op.Manifests, tag.Digest) && m.manifests[[2]string{op.Repo, tag.Digest}] == nil {
			return oci.ErrManifestUnknown
		}
	}
	for _, d := range op.Blobs {
		if _, ok := m.unlinked[[2]string{op.Repo, d}]; !ok {
			return oci.ErrBlobUnknown
		} else if m.lost[d] {
			return oci.ErrManifestBlobUnknown
		}
	}
	return nil
}

func (m *model) undelete(op *wire.Undelete, actor string) *oci.Error {
	if err := m.checkUndelete(op); err != nil {
		return err
	}
	for _, d := range op.Manifests {
		for blob, size := range m.deleted[[2]string{op.Repo, d}].held {
			if blob != d {
				m.link(&wire.Link{Repo: op.Repo, Digest: blob, Size: size})
			}
		}
	}
	for _, d := range op.Blobs {
		at := [2]string{op.Repo, d}
		m.link(&wire.Link{Repo: op.Repo, Digest: d, Size: m.unlinked[at].size})
		if !op.OnlyLinks {
			delete(m.unlinked, at)
		}
	}
	if op.OnlyLinks {
		return nil
	}
	for _, d := range op.Manifests {
		at := [2]string{op.Repo, d}
		m.manifest(m.deleted[at].push, actor)
		delete(m.deleted, at)
	}
	for _, tag := range op.Tags {
		at := [2]string{op.Repo, tag.Tag}
		m.set(op.Repo, tag.Tag, tag.Digest, actor)
		m.marks[at], m.history[len(m.history)-1].IsCopy = m.deletedTags[at].mark, true
		delete(m.deletedTags, at)
	}
	return nil
}

// agreeDeleted compares what can be brought back.
func (m *model) agreeDeleted(t *rapid.T, s *State) {
	want, got := map[[2]string]int64{}, map[[2]string]int64{}
	for at, record := range m.deleted {
		if m.manifests[at] == nil {
			want[at] = record.deleted
		}
	}
	for at, record := range m.deletedTags {
		if m.tags[at] == "" {
			want[at] = record.deleted
		}
	}
	for at, record := range m.unlinked {
		if _, isLinked := m.links[at]; !isLinked {
			want[[2]string{at[0], "blob " + at[1]}] = record.lastUsed
		}
	}
	err := s.ViewTags(func(v *TagView) error {
		for _, repo := range modelRepos {
			manifests, err := v.DeletedManifests(repo)
			if err != nil {
				return err
			}
			for _, one := range manifests {
				got[[2]string{repo, one.Digest.String()}] = one.Deleted.UnixNano()
			}
			blobs, err := v.DeletedBlobs(repo)
			if err != nil {
				return err
			}
			for d, deleted := range blobs {
				got[[2]string{repo, "blob " + d.String()}] = deleted.UnixNano()
			}
			tags, err := v.DeletedTags(repo)
			if err != nil {
				return err
			}
			for _, tag := range tags {
				at := [2]string{repo, tag.Name}
				got[at] = tag.Deleted.UnixNano()
				if tag.Digest != digest.Digest(m.deletedTags[at].digest) {
					t.Fatalf("deleted tag %v: %+v, want %+v", at, tag, m.deletedTags[at])
				}
			}
		}
		return nil
	})
	if err != nil || !maps.Equal(got, want) {
		t.Fatalf("deleted %v %v, want %v", got, err, want)
	}
}

// drawUndelete mostly names what has been deleted.
func drawUndelete(t *rapid.T, m *model, repo string) *wire.Undelete {
	isDrawn := func(isDeleted bool) bool {
		n := rapid.IntRange(0, 15).Draw(t, "named")
		return (isDeleted && n < 12) || n == 7
	}
	op := &wire.Undelete{Repo: repo, OnlyLinks: rapid.IntRange(0, 7).Draw(t, "only links") == 3}
	for _, name := range modelManifests {
		if isDrawn(m.deleted[[2]string{repo, sha(name)}].push != nil) {
			op.Manifests = append(op.Manifests, sha(name))
		}
	}
	for _, tag := range modelTags {
		if record, ok := m.deletedTags[[2]string{repo, tag}]; ok && isDrawn(ok) {
			op.Tags = append(op.Tags, &wire.TagState{Tag: tag, Digest: record.digest})
		}
	}
	for _, name := range modelBlobs {
		if _, ok := m.unlinked[[2]string{repo, sha(name)}]; isDrawn(ok) {
			op.Blobs = append(op.Blobs, sha(name))
		}
	}
	return op
}

func drawForget(t *rapid.T, m *model, repo string) *wire.Forget {
	return &wire.Forget{Before: m.now + rapid.Int64Range(-1, 1).Draw(t, "before"), Names: []*wire.DeletedName{
		{Repo: repo, Digest: sha(rapid.SampledFrom(modelManifests).Draw(t, "manifest"))},
		{Repo: repo, Blob: sha(rapid.SampledFrom(modelBlobs).Draw(t, "blob"))},
		{Repo: repo, Tag: rapid.SampledFrom(modelTags).Draw(t, "tag")},
	}}
}
