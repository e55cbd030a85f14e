package archive

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// Mesh is the target of a repository's restore; client.Client implements it.
type Mesh interface {
	ExistingTags(ctx context.Context, repo string) ([]admin.ExistingTag, error)
	RelinkBlob(ctx context.Context, repo string, d digest.Digest) error
	RestoreBlob(ctx context.Context, repo string, d digest.Digest, content io.Reader) error
	RestoreManifest(ctx context.Context, repo string, m client.RestoredManifest) error
}

// TagAction says what a restore does with a tag of the backup.
type TagAction string

// The values of TagAction.
const (
	TagCreate    TagAction = "create"    // the mesh lacks the tag
	TagMove      TagAction = "move"      // the tag points elsewhere, and is overwritten
	TagUnchanged TagAction = "unchanged" // the tag points to the same manifest
	TagKeep      TagAction = "keep"      // the tag points elsewhere, and stays
	TagImmutable TagAction = "immutable" // like TagKeep, even if tags are overwritten
	TagSkip      TagAction = "skip"      // the image could not be restored; never in a preview
)

// TagRestore is a tag of the backup, and what happens to it.
type TagRestore struct {
	Tag     string        `json:"tag"`
	Action  TagAction     `json:"action"`
	Digest  digest.Digest `json:"digest"`            // the tag's manifest in the backup
	Current digest.Digest `json:"current,omitempty"` // the tag's manifest in the mesh, before the restore
}

// RepositoryRestore is the preview of a repository's restore and, after Apply, its result.
type RepositoryRestore struct {
	Repository string       `json:"repository"`
	Tags       []TagRestore `json:"tags"`
	Manifests  int          `json:"manifests"`
	Blobs      int          `json:"blobs"`
	Bytes      int64        `json:"bytes"` // total size of the blobs
	// NotInBackup counts the blobs that can be restored only if the mesh still has them.
	NotInBackup int `json:"notInBackup,omitempty"`
	// Failed lists the blobs and manifests that Apply could not restore. It leaves out the manifests
	// that failed only because they reference one of these.
	Failed []admin.MissingBlob `json:"failed,omitempty"`

	mesh       Mesh
	source     Source
	backup     state.BackupRepository
	isRestored map[digest.Digest]bool // outcome for each blob and manifest that Apply has tried
}

// PlanRepository compares the repository repo of a backup with the mesh, and changes nothing. With
// overwrite, tags that point elsewhere are to be moved, unless they are immutable.
func PlanRepository(ctx context.Context, mesh Mesh, source Source, repo string, overwrite bool) (*RepositoryRestore, error) {
	backup, err := readRepository(source, repo)
	if err != nil {
		return nil, err
	}
	existing, err := mesh.ExistingTags(ctx, repo)
	if client.StatusCode(err) == http.StatusNotFound {
		return nil, fmt.Errorf("the node runs an earlier version, which cannot restore one repository: upgrade it, or choose another with --server: %w", err)
	}
	if err != nil {
		return nil, err
	}
	r := &RepositoryRestore{
		Repository: repo, Tags: planTags(backup.Tags, existing, overwrite), Manifests: len(backup.Manifests), Blobs: len(backup.Blobs),
		mesh: mesh, source: source, backup: backup, isRestored: map[digest.Digest]bool{},
	}
	for d, size := range backup.Blobs {
		if r.Bytes += size; !source.HasBlob(d) {
			r.NotInBackup++
		}
	}
	return r, nil
}

func readRepository(source Source, repo string) (backup state.BackupRepository, err error) {
	stream, err := source.OpenMetadata()
	if err != nil {
		return backup, err
	}
	defer stream.Close()
	if backup, err = state.ReadBackupRepository(stream, repo); err != nil {
		return backup, explainMetadataError(err)
	}
	if len(backup.Manifests) == 0 && len(backup.Blobs) == 0 {
		return backup, fmt.Errorf("the backup has no repository %s", repo)
	}
	return backup, nil
}

// planTags decides the action for each tag of the backup, and returns them sorted by name.
func planTags(backup map[string]digest.Digest, existing []admin.ExistingTag, overwrite bool) []TagRestore {
	byName := make(map[string]admin.ExistingTag, len(existing))
	for _, tag := range existing {
		byName[tag.Tag] = tag
	}
	plan := make([]TagRestore, 0, len(backup))
	for _, name := range slices.Sorted(maps.Keys(backup)) {
		tag := TagRestore{Tag: name, Digest: backup[name], Current: byName[name].Digest, Action: TagKeep}
		switch {
		case tag.Current == "":
			tag.Action = TagCreate
		case tag.Current == tag.Digest:
			tag.Action = TagUnchanged
		case byName[name].Immutable:
			tag.Action = TagImmutable
		case overwrite:
			tag.Action = TagMove
		}
		plan = append(plan, tag)
	}
	return plan
}
