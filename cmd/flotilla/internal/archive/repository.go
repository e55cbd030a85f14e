package archive

import (
	"context"
	"encoding/base64"
	"io"
	"maps"
	"net/http"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/bulk"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// Mesh is the target of a repository's restore; client.Client implements it.
type Mesh interface {
	ExistingTags(ctx context.Context, repo string) ([]admin.ExistingTag, error)
	RelinkBlob(ctx context.Context, repo string, d digest.Digest) error
	RestoreBlob(ctx context.Context, repo string, d digest.Digest, content io.Reader) error
	RestoreManifest(ctx context.Context, repo string, m client.RestoredManifest) error
	RestoreTagStack(ctx context.Context, repo string, stack admin.RestoredTagStack) error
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
	TagRefused   TagAction = "refused"   // the image lacks a signature that the tag needs; never in a preview
)

// TagRestore is a tag of the backup, and what happens to it.
type TagRestore struct {
	Tag     string        `json:"tag"`
	Action  TagAction     `json:"action"`
	Digest  digest.Digest `json:"digest"`            // the tag's manifest in the backup
	Current digest.Digest `json:"current,omitempty"` // the tag's manifest in the mesh, before the restore
}

// RepositoryRestore is the preview of a repository's restore and, after ApplyPlans, its result.
type RepositoryRestore struct {
	Repository string       `json:"repository"`
	Tags       []TagRestore `json:"tags"`
	Manifests  int          `json:"manifests"`
	Blobs      int          `json:"blobs"`
	Bytes      int64        `json:"bytes"` // total size of the blobs
	// NotInBackup counts the blobs that can be restored only if the mesh still has them.
	NotInBackup int `json:"notInBackup,omitempty"`
	Gaps            // the images that have these blobs
	// Failed lists the blobs and manifests that ApplyPlans could not restore. It leaves out the manifests
	// that failed only because they reference one of these.
	Failed []admin.MissingBlob `json:"failed,omitempty"`

	mesh     Mesh
	source   Source
	backup   state.BackupRepository
	stacks   map[string][]string // the earlier images of tags, in parts; see admin.RestoredTagStack
	isInMesh map[string]bool     // the tags that the mesh had when the plan was made

	mu         sync.Mutex             // guards Failed and isRestored while ApplyPlans writes them
	isRestored map[digest.Digest]bool // outcome for each blob and manifest that ApplyPlans has tried
}

// PlanRepositories compares the selected part of a backup with the mesh, and changes nothing. With overwrite,
// tags that point elsewhere are to be moved, unless they are immutable. The error is a NotInBackupError if a
// pattern matches nothing. refused has the reason for each repository that the mesh does not accept, such as
// a mirrored one; if it accepts none, the first reason is the error.
func PlanRepositories(ctx context.Context, mesh Mesh, source Source, selection Selection, overwrite bool) (plans []*RepositoryRestore, refused []error, _ error) {
	repos, err := selection.read(ctx, source)
	if err != nil {
		return nil, nil, err
	}

	type outcome struct {
		repo    string
		plan    *RepositoryRestore
		refusal error
	}
	var outcomes []*outcome
	for _, repo := range slices.Sorted(maps.Keys(repos)) {
		outcomes = append(outcomes, &outcome{repo: repo})
	}
	err = bulk.Send(ctx, bulk.NewSender(client.IsOverload), outcomes, nil, func(ctx context.Context, o *outcome) (err error) {
		o.plan, err = planRepository(ctx, mesh, source, o.repo, repos[o.repo], overwrite)
		if client.StatusCode(err) == http.StatusForbidden && !slices.Contains(selection.repos, o.repo) {
			o.refusal = err
			return nil
		}
		return err
	})
	if err != nil {
		return nil, nil, err
	}

	for _, o := range outcomes {
		if o.refusal != nil {
			refused = append(refused, o.refusal)
		} else {
			plans = append(plans, o.plan)
		}
	}
	if len(plans) == 0 && len(refused) > 0 {
		return nil, nil, refused[0]
	}
	return plans, refused, readTagStacks(ctx, source, plans)
}

// readTagStacks fills in the stacks of plans.
func readTagStacks(ctx context.Context, source Source, plans []*RepositoryRestore) error {
	stream, err := source.OpenMetadata(ctx)
	if err != nil {
		return err
	}
	defer stream.Close()
	byRepo := map[string]*RepositoryRestore{}
	for _, plan := range plans {
		plan.stacks = map[string][]string{}
		byRepo[plan.Repository] = plan
	}
	return state.VisitBackupTagStacks(stream, func(repo, tag string, part []byte) {
		if plan := byRepo[repo]; plan != nil && oci.AttachedTo(tag) == "" {
			plan.stacks[tag] = append(plan.stacks[tag], base64.StdEncoding.EncodeToString(part))
		}
	})
}

func planRepository(ctx context.Context, mesh Mesh, source Source, repo string, backup state.BackupRepository, overwrite bool) (*RepositoryRestore, error) {
	existing, err := mesh.ExistingTags(ctx, repo)
	if err != nil {
		return nil, err
	}
	addUnlinkedBlobs(backup, source)
	r := &RepositoryRestore{
		Repository: repo, Tags: planTags(backup.Tags, existing, overwrite), Manifests: len(backup.Manifests), Blobs: len(backup.Blobs),
		mesh: mesh, source: source, backup: backup, isInMesh: map[string]bool{}, isRestored: map[digest.Digest]bool{},
	}
	for _, tag := range existing {
		r.isInMesh[tag.Tag] = true
	}
	isAbsent := map[digest.Digest]bool{}
	for d, size := range backup.Blobs {
		r.Bytes += size
		if _, exists := source.StatBlob(d); !exists {
			isAbsent[d] = true
		}
	}
	r.NotInBackup = len(isAbsent)
	r.Gaps.addRepository(repo, backup, func(d digest.Digest, _ bool) bool { return isAbsent[d] })
	return r, nil
}

// addUnlinkedBlobs adds to backup.Blobs what its manifests reference and source has. These are the last copies of
// mirrored images, without which the mesh would refuse the manifests.
func addUnlinkedBlobs(backup state.BackupRepository, source Source) {
	for _, m := range backup.Manifests {
		for _, d := range m.References {
			_, isLinked := backup.Blobs[d]
			if _, isManifest := backup.Manifests[d]; isLinked || isManifest {
				continue
			}
			if size, exists := source.StatBlob(d); exists {
				backup.Blobs[d] = size
			}
		}
	}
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
