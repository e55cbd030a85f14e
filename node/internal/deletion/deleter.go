package deletion

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata"
)

// BatchSize is the most tags and manifests in each entry of a deletion that need not be atomic.
// Other writes wait for at most one such entry.
const BatchSize = 500

const (
	maxConcurrentPlans = 2   // a plan for a large repository takes seconds, and tens of megabytes
	maxCommitAttempts  = 3   // a conflict may only be a change of an unrelated setting
	maxNamedBy         = 100 // the length at which Catalog.NamedBy truncates its result
)

// Catalog is the part of metadata.Catalog that a Deleter uses.
type Catalog interface {
	Sync(ctx context.Context) error
	NamedBy(repo string, d digest.Digest) ([]digest.Digest, error)
	SyncTime(ctx context.Context) (time.Time, error)
	KeepDeleted() (time.Duration, error)
	ViewTags(fn func(*metadata.TagView) error) error
	MarkSettings(ctx context.Context) (metadata.SettingsMark, error)
	DeleteAll(ctx context.Context, mark metadata.SettingsMark, deletions ...metadata.Deletion) (everywhere bool, err error)
	DropUnneededIn(ctx context.Context, repo string) (isDone bool, err error)
}

// Deleter implements api.Deleter.
type Deleter struct {
	// LoadReasons, if set, returns what the mesh's housekeeping respects. A preview names it, and a deletion of
	// untagged images spares it.
	LoadReasons func(context.Context) (Protection, Criteria, error)

	catalog        Catalog
	loadProtection func(isAdmin bool) (Protection, error)
	planSlots      chan struct{}
	isAdmin        bool // set in the copy that serves a request of an administrator
}

// New returns a Deleter. loadProtection returns what a client, or an administrator, may not delete now.
func New(catalog Catalog, loadProtection func(isAdmin bool) (Protection, error)) *Deleter {
	return &Deleter{catalog: catalog, loadProtection: loadProtection, planSlots: make(chan struct{}, maxConcurrentPlans)}
}

// DeleteAsAdmin is Delete for an administrator.
func (d *Deleter) DeleteAsAdmin(ctx context.Context, request admin.DeletionRequest) (admin.Deletion, error) {
	forAdmin := *d
	forAdmin.isAdmin = true
	return forAdmin.Delete(ctx, request)
}

// CheckUnlisted returns ErrDenied if a site list needs the tag, manifest or blob that ref names.
func (d *Deleter) CheckUnlisted(ctx context.Context, repo string, ref oci.Reference, isAdmin bool) error {
	if err := d.catalog.Sync(ctx); err != nil {
		return err
	}
	protection, err := d.loadProtection(isAdmin)
	if err != nil || !protection.hasListed(repo) {
		return err
	}
	if ref.Digest == "" {
		return d.checkSteps(protection, []step{{repo: repo, tag: metadata.TagDetails{Name: ref.Tag}}})
	}
	users, err := d.catalog.NamedBy(repo, ref.Digest)
	if err != nil {
		return err
	}
	err = d.catalog.ViewTags(func(view *metadata.TagView) error {
		return protection.checkNotListed(view, repo, repo+"@"+ref.Digest.String(), append(users, ref.Digest)...)
	})
	if err == nil && len(users) >= maxNamedBy {
		return oci.ErrDenied.Because("%s is part of too many images to check them all against the site's desired tags; delete those images first", ref.Digest)
	}
	return err
}

func (d *Deleter) checkSteps(protection Protection, steps []step) error {
	return d.catalog.ViewTags(func(view *metadata.TagView) error { return protection.checkSteps(view, steps) })
}

// step deletes one tag or one manifest. The steps of a plan have an order in which no image is ever broken.
type step struct {
	repo     string
	tag      metadata.TagDetails // zero for a manifest
	manifest digest.Digest
	group    int // the deleted image of repo that this step belongs to, or 0; see groupByImage
	target   int // for a manifest, the index of the target that it counts for

	isOfUntagged bool // a manifest that a target for untagged images deletes
}

// Delete previews a deletion, or carries out the one that request.Plan identifies. The caller has
// checked the sender's rights.
func (d *Deleter) Delete(ctx context.Context, request admin.DeletionRequest) (admin.Deletion, error) {
	steps, results, err := d.makePlan(ctx, request.Targets)
	if err != nil {
		if request.Plan != "" && oci.IsManifestUnknown(err) {
			err = errOutdated.Wrap(err)
		}
		return admin.Deletion{}, err
	}
	batches := splitIntoBatches(steps)
	deletion := admin.Deletion{Plan: hashSteps(steps), Results: results, Transactions: len(batches)}
	switch {
	case request.Plan == "":
		deletion.InUse, err = d.describeUse(ctx, steps, results)
		return deletion, err
	case request.Plan != deletion.Plan:
		return admin.Deletion{}, errOutdated
	case len(batches) > 1 && !request.InBatches:
		return admin.Deletion{}, oci.ErrTooManyTags.Because("%d tags and manifests do not fit into one transaction, which takes %d; select fewer, or allow batches", len(steps), metadata.MaxDeletedAtOnce)
	}
	if deletion.Everywhere, err = d.commitBatches(ctx, batches); err != nil {
		return admin.Deletion{}, err
	}
	if err := d.unlistRepositories(ctx, request.Targets, deletion.Results); err != nil {
		return admin.Deletion{}, err
	}
	return deletion, nil
}

// unlistRepositories drops the links of the repositories that targets delete whole, because a repository
// exists while it has one.
func (d *Deleter) unlistRepositories(
	ctx context.Context, targets []admin.DeletionTarget, results []admin.DeletionResult,
) error {
	const maxParallelDrops = 32
	drops, ctx := errgroup.WithContext(ctx)
	drops.SetLimit(maxParallelDrops)
	for i, target := range targets {
		if !target.All {
			continue
		}
		drops.Go(func() error {
			isDone, err := d.catalog.DropUnneededIn(ctx, target.Repository)
			if err != nil {
				return oci.ErrUnavailable.Because(
					"the tags and images are deleted, but %s is listed until its blobs expire, or the deletion is repeated",
					target.Repository).Wrap(err)
			}
			results[i].StaysListed = !isDone
			return nil
		})
	}
	return drops.Wait()
}

// describeUse returns admin.Deletion.InUse, and adds the earlier releases to results.
func (d *Deleter) describeUse(ctx context.Context, steps []step, results []admin.DeletionResult) (lines []string, err error) {
	if d.LoadReasons == nil {
		return nil, nil
	}
	protection, criteria, err := d.LoadReasons(ctx)
	if err != nil { // settings that cannot be read must not keep a person from deleting
		return []string{"it is not known whether this is pinned or in use"}, nil
	}
	err = d.catalog.ViewTags(func(view *metadata.TagView) (err error) {
		if lines, err = describeUse(view, protection, criteria, steps); err != nil {
			return err
		}
		return addEarlierReleases(view, protection, criteria, steps, results)
	})
	return lines, err
}

func (d *Deleter) acquirePlanSlot(ctx context.Context) (release func(), err error) {
	select {
	case d.planSlots <- struct{}{}:
		return func() { <-d.planSlots }, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

var errOutdated = oci.ErrOutdated.Because("the tags or images have changed since the preview, and nothing was deleted; try again")

// makePlan resolves the targets in one view of the current metadata.
func (d *Deleter) makePlan(ctx context.Context, targets []admin.DeletionTarget) (steps []step, results []admin.DeletionResult, err error) {
	for _, target := range targets {
		if err := checkTarget(target); err != nil {
			return nil, nil, err
		}
	}
	progress.Begin(ctx, "finding what to delete")
	release, err := d.acquirePlanSlot(ctx)
	if err != nil {
		return nil, nil, err
	}
	defer release()
	now, err := d.catalog.SyncTime(ctx)
	if err != nil {
		return nil, nil, err
	}
	protection, err := d.loadProtection(d.isAdmin)
	if err != nil {
		return nil, nil, err
	}
	var housekeeping Protection
	if slices.ContainsFunc(targets, func(t admin.DeletionTarget) bool { return t.Untagged }) {
		if housekeeping, err = d.loadHousekeeping(ctx); err != nil {
			return nil, nil, err
		}
	}
	results = make([]admin.DeletionResult, len(targets))
	err = d.catalog.ViewTags(func(view *metadata.TagView) (err error) {
		steps, err = planTargets(ctx, view, protection, housekeeping, now, targets, results)
		return err
	})
	truncateLists(results)
	return steps, results, err
}

// truncateLists keeps the first admin.MaxListedNames names of all results.
func truncateLists(results []admin.DeletionResult) {
	left := admin.MaxListedNames
	for i := range results {
		r := &results[i]
		r.Tags = r.Tags[:min(len(r.Tags), left)]
		r.Manifests = r.Manifests[:min(len(r.Manifests), left-len(r.Tags))]
		left -= len(r.Tags) + len(r.Manifests)
	}
}

// hashSteps returns a fingerprint of a deletion plan. It omits the times of tags, because a repeated push
// changes nothing that a preview shows.
func hashSteps(steps []step) string {
	h := sha256.New()
	for _, s := range steps {
		fmt.Fprintln(h, s.repo, s.tag.Name, s.tag.Digest, s.manifest)
	}
	return hex.EncodeToString(h.Sum(nil)[:16])
}

func (d *Deleter) commitBatches(ctx context.Context, batches [][]step) (everywhere bool, err error) {
	progress.Begin(ctx, "deleting")
	everywhere = true
	for i, batch := range batches {
		for range maxCommitAttempts {
			if everywhere, err = d.commitBatch(ctx, batch); !errors.Is(err, oci.ErrConflict) {
				break
			}
		}
		switch {
		case err == nil:
			progress.Set(ctx, int64(i+1), int64(len(batches)))
		case i > 0:
			return false, oci.ErrConflict.Because("the deletion stopped after %d of %d batches, and left no image broken; repeat it for the rest", i, len(batches)).Wrap(err)
		case errors.Is(err, oci.ErrConflict):
			return false, errOutdated
		default:
			return false, err
		}
	}
	return everywhere, nil
}

// commitBatch deletes the steps in one transaction, under the protection of that moment.
func (d *Deleter) commitBatch(ctx context.Context, batch []step) (everywhere bool, err error) {
	mark, err := d.catalog.MarkSettings(ctx)
	if err != nil {
		return false, err
	}
	protection, err := d.loadProtection(d.isAdmin)
	if err != nil {
		return false, err
	}
	if err := d.checkSteps(protection, batch); err != nil {
		return false, err
	}
	if err := d.checkNothingToSpare(ctx, batch); err != nil {
		return false, err
	}
	var deletions []metadata.Deletion
	for _, s := range batch { // the steps of a repository are adjacent
		if len(deletions) == 0 || deletions[len(deletions)-1].Repo != s.repo {
			deletions = append(deletions, metadata.Deletion{Repo: s.repo})
		}
		if last := &deletions[len(deletions)-1]; s.manifest != "" {
			last.Manifests = append(last.Manifests, s.manifest)
		} else {
			last.Tags = append(last.Tags, s.tag)
		}
	}
	return d.catalog.DeleteAll(ctx, mark, deletions...)
}
