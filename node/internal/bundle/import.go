package bundle

import (
	"cmp"
	"context"
	"errors"
	"io"
	"iter"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/admin"
	format "github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/node/internal/edge"
)

// importRun is one import.
type importRun struct {
	*Service
	bundle *format.Bundle
	opts   edge.ApplyOptions
	images []sitelist.Image // the entries whose content is stored; a hold leaves some out
	plan   blobPlan
}

// abortedImportTimeout is how long an import waits for the previous one. A client that aborts an import
// can start the next before this node has noticed.
const abortedImportTimeout = 5 * time.Second

// Import reads a bundle as a tar archive, and applies its list. The archive may omit the blobs that a
// dry run does not ask for, and a dry run needs none. No tag changes before the archive has ended
// properly.
func (s *Service) Import(ctx context.Context, r io.Reader, actor string, opts admin.ImportOptions) (result admin.BundleImport, err error) {
	release, err := tryAcquireSlot(s.importSlots, "imports")
	if err != nil {
		return result, err
	}
	defer release()
	if !opts.DryRun {
		select {
		case s.importing <- struct{}{}:
			defer func() { <-s.importing }()
		case <-time.After(abortedImportTimeout):
			return result, oci.ErrTooManyRequests.Because("this node is importing another bundle: wait until that has ended")
		case <-ctx.Done():
			return result, context.Cause(ctx)
		}
	}
	defer func() { err = toClientError(err) }()

	archive, err := format.OpenStream(r)
	if err != nil {
		return result, err
	}
	b, err := s.readTrustedBundle(ctx, archive, opts.DryRun)
	if err != nil {
		return result, err
	}
	run := &importRun{Service: s, bundle: b, opts: edge.ApplyOptions{Offline: true, AllowOlder: opts.AllowOlder}}
	if b.Scope.Site == "" { // a bundle for a site continues the series that the site polls
		if run.opts.Scope, err = s.cfg.Applier.FindScope(joinPatterns(b.Scope), b.List); err != nil {
			return result, err
		}
	}
	run.opts.IsCaughtUp = true // each call of Apply follows readTrustedBundle or storeContent
	preview, err := run.prepare(ctx)
	if err != nil {
		return result, err
	}
	if opts.DryRun {
		return run.describePreview(ctx, preview)
	}
	if err := run.storeContent(ctx, archive, preview); err != nil {
		return result, err
	}
	if b.Scope.Site != "" && !preview.IsOlder && b.Scope.Site != s.ReadSiteName() {
		if err := s.recordSiteName(ctx, actor, b.Scope.Site); err != nil {
			return result, err
		}
	}
	progress.BeginWait(ctx, "switching the tags", progress.MaxWait)
	run.opts.Authorize = run.checkKeyStillTrusted
	applied, err := s.cfg.Applier.Apply(ctx, b.List, run.opts)
	if err == nil {
		err = run.takeIdentity(ctx)
	}
	if err != nil {
		return result, err
	}
	s.cfg.Log.Info("a bundle was imported", "key", b.Key.ID(), "centre", b.List.Centre, "index", b.List.Index, "older", applied.IsOlder,
		"switched", len(applied.Switched), "removed", len(applied.Removed), "incomplete", len(applied.Incomplete))
	return run.describeResult(applied), nil
}

// readTrustedBundle reads the head of a bundle whose key the mesh trusts. Afterwards this node is current enough for a plan.
func (s *Service) readTrustedBundle(ctx context.Context, archive format.Archive, isDryRun bool) (*format.Bundle, error) {
	b, err := format.Read(archive, func(key format.PublicKey) error {
		_, err := s.readAllowedPatterns(key)
		if err != nil { // the key may be newer than this replica
			_, err = s.findAllowedPatterns(ctx, key)
		}
		return err
	})
	if err != nil {
		return nil, err
	}

	// The handshakes with other zones overlap with the round trip of this check.
	s.cfg.Blobs.ExpectBlobs(ctx, s.sizesOfUnlinked(b.SuppliedBlobs()))
	if err := s.catchUpForPlan(ctx, isDryRun); err != nil {
		return nil, err
	}

	_, err = s.readAllowedPatterns(b.Key)
	return b, err
}

// dryRunTTL is how long after the start of a dry run's Sync an import may plan without its own. A change that the plan
// misses can only make it store too few or needless blobs: the import catches up before it changes an image or a tag.
const dryRunTTL = time.Second

// catchUpForPlan catches up with the leader, unless the dry run that precedes an import has just done so.
func (s *Service) catchUpForPlan(ctx context.Context, isDryRun bool) error {
	if last := s.lastDryRun.Load(); !isDryRun && last != nil && time.Since(*last) < dryRunTTL {
		return nil
	}

	began := time.Now()
	if err := s.cfg.Settings.Sync(ctx); err != nil {
		return err
	}
	if isDryRun {
		s.lastDryRun.Store(&began)
	}
	return nil
}

// sizesOfUnlinked yields the sizes of the blobs that no repository links, as far as this replica knows.
func (s *Service) sizesOfUnlinked(blobs []format.File) iter.Seq[int64] {
	return func(yield func(int64) bool) {
		for _, blob := range blobs {
			repos, err := s.cfg.Catalog.Linking(blob.Digest, "", 1)
			if err == nil && len(repos) == 0 && !yield(blob.Size) {
				return
			}
		}
	}
}

// prepare checks that the bundle may be imported, and plans it. It changes nothing.
func (r *importRun) prepare(ctx context.Context) (edge.ApplyResult, error) {
	preview, err := r.previewAndCheck(ctx)
	if err != nil {
		return preview, err
	}
	isHeld := map[sitelist.Name]bool{}
	for _, tag := range preview.Incomplete { // a dry run reports only held and staged tags, and for an older bundle those of another list
		isHeld[sitelist.Name{Repo: tag.Repo, Tag: tag.Tag}] = !preview.IsOlder && tag.Reason == sitelist.ReasonHeld
	}
	r.images = slices.DeleteFunc(slices.Clone(r.bundle.List.Images), func(image sitelist.Image) bool { return isHeld[image.Name()] })
	return preview, r.planBlobs(ctx, preview.IsOlder)
}

// previewAndCheck returns a dry run of applying the bundle's image list, and an error if the bundle must be
// refused.
func (r *importRun) previewAndCheck(ctx context.Context) (edge.ApplyResult, error) {
	dryRun := r.opts
	dryRun.DryRun = true
	preview, err := r.cfg.Applier.Apply(ctx, r.bundle.List, dryRun)
	if err != nil {
		return preview, err
	}
	return preview, r.checkRights(preview)
}

// checkRights returns an error if, by this node's replica, the bundle may not make the previewed changes.
func (r *importRun) checkRights(preview edge.ApplyResult) error {
	return cmp.Or(r.checkKeyTrustedForRepos(preview), r.checkSiteName())
}

// storeContent stores the bundle's blobs, and then its manifests. If the bundle is older than the stored
// list, it skips the manifests, because no list would ever delete them. It ends with a Sync or a commit, so the
// node has caught up with the leader.
func (r *importRun) storeContent(ctx context.Context, archive format.Archive, preview edge.ApplyResult) error {
	if err := r.makeRoom(ctx, preview); err != nil {
		return err
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	// The entry of the audit trail is committed while the first blobs are copied.
	var auditing sync.WaitGroup
	defer auditing.Wait()
	auditing.Go(func() { r.recordStart(ctx) })

	blobs := r.newBlobImport(ctx, cancel)
	err := blobs.read(ctx, archive)
	if err == nil { // the last blobs are copied meanwhile
		err = r.catchUpAndRecordImages(ctx, preview)
	}
	err = cmp.Or(blobs.storing.Wait(), err)
	if err == nil && !preview.IsOlder { // the last links are committed meanwhile
		if err = r.checkRights(preview); err == nil {
			err = r.storeManifests(ctx)
		}
	}
	if err := cmp.Or(blobs.linking.Wait(), err); err != nil {
		return err
	}

	_, err = r.previewAndCheck(ctx) // the key's trust or the site's list may have changed meanwhile
	return err
}

// catchUpAndRecordImages enters r.images into the ledger, unless the key has lost its rights while the archive was read.
// It also catches up with the leader, for the check of those rights that precedes the manifests, and waits for the audit trail.
func (r *importRun) catchUpAndRecordImages(ctx context.Context, preview edge.ApplyResult) error {
	if err := r.checkRights(preview); err != nil {
		return err
	}

	var steps errgroup.Group
	steps.Go(func() error { return r.cfg.Catalog.Sync(ctx) })
	if !preview.IsOlder {
		steps.Go(func() error { return r.cfg.Applier.RecordImport(ctx, r.images) })
	}
	r.recordStart(ctx)
	return steps.Wait()
}

// recordStart enters the import into the audit trail. The key comes first, because a long subject is cut.
func (r *importRun) recordStart(ctx context.Context) {
	scope := r.bundle.Scope
	oci.RecordStart(ctx, "import with key "+r.bundle.Key.ID()+": "+cmp.Or(scope.Site, strings.Join(scope.Repos, " ")))
}

// joinPatterns returns a text that is equal for bundles of the same patterns. Such a bundle removes only tags that the
// same patterns have imported from the same sender.
func joinPatterns(scope format.Scope) string {
	join := func(patterns []string) string {
		return strings.Join(slices.Compact(slices.Sorted(slices.Values(patterns))), ",")
	}
	if len(scope.Tags) == 0 {
		scope.Tags = []string{"*"}
	}
	return join(scope.Repos) + ":" + join(scope.Tags)
}

// checkKeyTrustedForRepos refuses a bundle that would change a repository for which its key is not trusted.
// It checks the bundle's own images, the images of the list that it replaces, and the tags of earlier lists
// that are still to be removed.
func (r *importRun) checkKeyTrustedForRepos(preview edge.ApplyResult) error {
	patterns, err := r.readAllowedPatterns(r.bundle.Key)
	if err != nil {
		return err
	}
	isAllowed, err := r.compileRights(patterns)
	if err != nil {
		return err
	}
	refuse := func(verb string, name any) error {
		return oci.ErrDenied.Because("the bundle would %s %s, but its key %s is trusted only for %s; see flotilla bundle trust",
			verb, name, r.bundle.Key.ID(), strings.Join(patterns, ", "))
	}
	for _, image := range r.bundle.List.Images {
		if !isAllowed(image.Repo) {
			return refuse("set", image.Name())
		}
	}
	replaced, _ := r.cfg.Applier.Listed(r.opts.Scope)
	for _, image := range replaced.Images {
		if !isAllowed(image.Repo) {
			return refuse("remove", image.Name())
		}
	}
	for _, name := range preview.Removed {
		if !isAllowed(name.Repo) && !preview.IsOlder { // an older bundle only completes the stored list
			return refuse("remove", name)
		}
	}
	return nil
}

// checkKeyStillTrusted implements edge.ApplyOptions.Authorize.
func (r *importRun) checkKeyStillTrusted(_ context.Context, repo string) error {
	patterns, err := r.readAllowedPatterns(r.bundle.Key)
	if err != nil {
		return err
	}
	if isAllowed, err := r.compileRights(patterns); err != nil || isAllowed(repo) {
		return err
	}
	return oci.ErrDenied.Because("the key %s is no longer trusted for %s; see flotilla bundle trust", r.bundle.Key.ID(), repo)
}

func (s *Service) siteNames() settings.Table[string] {
	return settings.Table[string]{Prefix: "bundle-site/", Noun: "site names", Max: 1, Log: s.cfg.Log}
}

// ReadSiteName returns the name of this site, or "" if it has none or that cannot be read.
func (s *Service) ReadSiteName() string {
	if rows, _ := s.siteNames().Rows(s.cfg.Settings); len(rows) > 0 {
		return rows[0].Value
	}
	return ""
}

// checkSiteName refuses a bundle for another site, whose list would replace this site's images.
func (r *importRun) checkSiteName() error {
	rows, err := r.siteNames().Rows(r.cfg.Settings)
	if site := r.bundle.Scope.Site; len(rows) > 0 && site != "" && site != rows[0].Value && !r.opts.AllowOlder {
		return oci.ErrDenied.Because("the bundle is for the site %s, and this is %s; to make it %[1]s, add --allow-older", site, rows[0].Value)
	}
	return err
}

// recordSiteName stores the name of this site, so that later imports refuse bundles made for another site.
func (s *Service) recordSiteName(ctx context.Context, actor, name string) error {
	_, err := settings.Update(ctx, s.cfg.Settings, actor, func(p *settings.Plan) error {
		rows, err := s.siteNames().Rows(p)
		if err != nil || (len(rows) > 0 && rows[0].Value == name) {
			return err
		}
		return s.siteNames().Put(p, "name", name)
	})
	return err
}

// toClientError converts an error about a damaged or unsupported archive into an OCI error whose text the
// client sees. It returns other errors unchanged.
func toClientError(err error) error {
	for _, defect := range []error{format.ErrDamaged, format.ErrTruncated, format.ErrUnsigned, format.ErrNewerFormat, errors.ErrUnsupported} {
		if errors.Is(err, defect) {
			return oci.ErrUnsupported.Because("%v", err)
		}
	}
	return err
}
