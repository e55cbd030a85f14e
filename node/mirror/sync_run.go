package mirror

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/syncs"
)

// syncCopier copies the repositories and tags for one run of a sync. It implements syncs.Copier.
type syncCopier struct {
	*copySession
	run  *syncs.Run
	plan *syncs.Plan

	queue     *tagQueue
	longLists chan struct{} // a semaphore for the repositories with more than maxShortList tags
	tagCopies chan func()   // to the workers; see startWorkers
}

// These limits bound the tag lists that a run holds.
const (
	maxRepositoryCopies = maxTagCopies // each may have a single tag
	maxShortList        = 2000
	maxLongLists        = 2
)

func newSyncCopier(run *syncs.Run, client *upstreamClient) *syncCopier {
	r := &syncCopier{copySession: newCopySession(client, run.Upstream), run: run, plan: run.Plan}
	r.queue = client.moves.slots.newQueue()
	r.longLists = make(chan struct{}, maxLongLists)
	r.abort = r.abortIfSilent
	r.checkCurrent = run.StopIfChanged
	return r
}

// abortIfSilent ends the run if err shows that the whole upstream is down. Errors for single images
// do not, however many follow each other: every run would end there, before the later tags.
func (r *syncCopier) abortIfSilent(err error) {
	if upstream.IsSilent(err) {
		r.run.Abort(err)
	}
}

// catchUpAndStopIfChanged waits until this replica has caught up with the leader, and then stops the run if
// the sync was changed or removed. Call it before a write that a removed sync must not make.
func (r *syncCopier) catchUpAndStopIfChanged(ctx context.Context) error {
	if err := r.m.Catalog.Sync(ctx); err != nil {
		return err
	}
	return r.run.StopIfChanged()
}

// Copy implements syncs.Copier.
func (r *syncCopier) Copy(ctx context.Context) error {
	names, err := r.listRepositories(ctx)
	if err != nil {
		return err
	}
	r.run.UpdateStatus(func(s *admin.SyncStatus) { s.Repositories = len(names) })

	stopWorkers := r.startWorkers()
	defer stopWorkers()

	var copies errgroup.Group
	copies.SetLimit(maxRepositoryCopies)
	unlisted := make([]atomic.Bool, len(names))
	for i, name := range names {
		if ctx.Err() != nil {
			break
		}
		copies.Go(func() error {
			c := r.newRepoCopier(name)
			err := r.copyRepository(ctx, c)
			if err != nil && ctx.Err() == nil {
				r.run.RecordFailure(c.repo, "", err)
			}
			unlisted[i].Store(isUnavailable(err))
			if countInARow(unlisted, i) >= maxUnansweredRequests {
				r.run.Abort(err)
			}
			return nil
		})
	}
	_ = copies.Wait() // the failures are in the status
	return context.Cause(ctx)
}

// startWorkers starts the goroutines that copy tags, one for each slot. With a goroutine for each tag, a run that finds
// nothing new would spend a tenth of its CPU time on growing their stacks.
func (r *syncCopier) startWorkers() (stop func()) {
	r.tagCopies = make(chan func())

	var workers sync.WaitGroup
	for range maxTagCopies {
		workers.Go(func() {
			for copyTag := range r.tagCopies {
				copyTag()
			}
		})
	}

	return func() {
		close(r.tagCopies)
		workers.Wait()
	}
}

// countInARow returns how many adjacent repositories, among them the one at i, the upstream has failed to list. It goes by
// their places in the catalog, not by time: failures that lie far apart also end together, after their retries.
func countInARow(unlisted []atomic.Bool, i int) int {
	if !unlisted[i].Load() {
		return 0
	}
	first := i
	for first > 0 && unlisted[first-1].Load() {
		first--
	}
	end := i + 1
	for end < len(unlisted) && unlisted[end].Load() {
		end++
	}
	return end - first
}

// repoCopier copies one repository in a run.
type repoCopier struct {
	*tagCopier
	selected       map[string]bool // tags that are copied for their own sake; changed only while no copy runs
	hasMissingPart atomic.Bool     // the upstream lacked a manifest, so an index may be incomplete

	blockedMu sync.Mutex // guards blocked while copies run
	blocked   []string   // versions that do not count among the newest, because their images are blocked
}

func (r *syncCopier) newRepoCopier(name string) *repoCopier {
	c := &repoCopier{selected: map[string]bool{}}
	isSelected := func(tag string) bool { return c.selected[tag] }
	c.tagCopier = newTagCopier(r.copySession, name, copyRule{
		platforms: r.plan.ParsedPlatforms(), isSync: true, isRun: true, isFirstRun: !r.plan.HasRun(), selectsTag: isSelected,
	})
	c.queue = r.queue
	c.trustsLinks = r.plan.IsProven()
	c.onBytesCopied = func(change int64) { r.run.UpdateStatus(func(s *admin.SyncStatus) { s.Bytes += change }) }
	load := c.loadManifest
	c.loadManifest = func(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
		parsed, body, err := load(ctx, d)
		if oci.IsManifestUnknown(err) {
			c.hasMissingPart.Store(true)
		}
		return parsed, body, err
	}
	return c
}

// checkAllPlatforms returns an error if the upstream lacks the image for a platform that both the sync and
// tag's index name. The tag still serves the other platforms, but the sync is not current. A sync that names
// no platforms asks only for what the upstream has, so it counts such a tag as partial instead.
func (r *syncCopier) checkAllPlatforms(ctx context.Context, c *repoCopier, tag string) error {
	if !c.hasMissingPart.Load() || isAttachmentTag(tag) {
		return nil
	}
	root, err := c.m.storedTagDigest(ctx, reference{c.repo, tag})
	if err != nil || root == "" {
		return err
	}
	parts, err := c.m.checkLinks(ctx, c.repo, root, oci.WalkFilter{Platforms: c.rule.platforms, SkipAttestations: true})
	absent := parts.Missing(oci.PartManifest)
	if err != nil || len(absent) == 0 {
		return err
	}
	if len(r.plan.ParsedPlatforms()) == 0 {
		r.m.Log.Info("the upstream lacks an image of an index", "repository", c.repo, "tag", tag, "digest", absent[0].Digest)
		r.run.UpdateStatus(func(s *admin.SyncStatus) { s.Partial++ })
		return nil
	}
	return oci.ErrManifestUnknown.Because("%s does not have the image for %s, which the index names; the others were copied",
		c.u.Host, cmp.Or(oci.PlatformName(absent[0].Platform), absent[0].Digest.String()))
}

// listRepositories returns the upstream's names of the repositories that the sync selects. If the
// registry has no catalog, it falls back to the repositories that the mesh already has.
func (r *syncCopier) listRepositories(ctx context.Context) (names []string, err error) {
	if r.plan.IsSingleRepo() {
		return []string{r.u.RemoteName(r.plan.Repo)}, nil
	}
	set := r.m.upstreams.Current()
	isSelected := func(name string) bool {
		return r.plan.CoversRepo(set, r.u.LocalName(name)) && r.u.Allows(name)
	}
	isCachedOnly := false
	err = r.callUpstream(ctx, func(ctx context.Context) (err error) {
		shadowed := 0
		defer r.run.UpdateStatus(func(s *admin.SyncStatus) { s.Shadowed = shadowed })
		names = nil
		for name, err := range r.client.registry.Repositories(ctx) {
			if err != nil {
				return err
			}
			if isSelected(name) {
				names = append(names, name)
			} else if repo := r.u.LocalName(name); r.u.Allows(name) && r.plan.MatchesName(repo) {
				shadowed++ // the name belongs to the mesh or to another upstream
			}
		}
		isCachedOnly, _, err = r.client.registry.ListsOnlyCached(ctx, r.u.RemoteName(r.plan.Repo))
		return err
	})
	if err == nil && isCachedOnly {
		r.run.RecordFailure(r.plan.Repo, "", oci.ErrNotFound.Because("%s", cachedOnlyReason(r.u)))
	}
	if !errors.Is(err, oci.ErrNotFound) && !errors.Is(err, oci.ErrDenied) {
		return names, err
	}
	r.run.RecordFailure(r.plan.Repo, "", cmp.Or(refusedLoginError(r.u, err),
		error(oci.ErrNotFound.Because("%s does not list its repositories to this mesh: only those are copied that clients have pulled from; add a sync for each of the others", r.u.Host))))
	return r.listLocalRepositories(ctx, isSelected)
}

// listLocalRepositories returns the upstream's names of the selected repositories that the mesh has.
func (r *syncCopier) listLocalRepositories(ctx context.Context, isSelected func(name string) bool) (names []string, err error) {
	for last, more := "", true; more; {
		page, err := r.m.Catalog.Repositories(ctx, metadata.Page{Last: last, N: metadataPageSize}, func(repo string) bool {
			name, isMirrored := strings.CutPrefix(repo, r.u.LocalName(""))
			return isMirrored && isSelected(name)
		})
		if err != nil {
			return nil, err
		}
		for _, repo := range page.Items {
			last = repo
			names = append(names, r.u.RemoteName(repo))
		}
		more = page.More && len(page.Items) > 0
	}
	return names, nil
}

// copyRepository copies the selected tags of a repository, and then prunes removed tags. It returns an error only if it
// cannot find the tags. They are started in the registry's order, which tends to put the newest ones together.
func (r *syncCopier) copyRepository(ctx context.Context, c *repoCopier) error {
	var releaseList func()
	c.admitLongList = func() (err error) {
		releaseList, err = acquireSlot(ctx, r.longLists)
		return err
	}
	tags, err := r.findTags(ctx, c)
	if releaseList != nil {
		defer releaseList()
	}
	if err != nil {
		return err
	}

	var copies sync.WaitGroup
	r.startTagCopies(ctx, c, tags, &copies)
	copies.Wait()
	for len(c.blocked) > 0 && r.startTagCopies(ctx, c, tags, &copies) > 0 {
		copies.Wait()
	}

	if err := r.pruneRemovedTags(ctx, c); err != nil && ctx.Err() == nil {
		r.run.RecordFailure(c.repo, "", err)
	}
	r.run.UpdateStatus(func(s *admin.SyncStatus) { s.RepositoriesDone++ })
	return nil
}

// startTagCopies starts a copy of each selected tag that has had none, and returns their number. No copy of c may be running.
func (r *syncCopier) startTagCopies(ctx context.Context, c *repoCopier, all []string, copies *sync.WaitGroup) int {
	tags := slices.DeleteFunc(r.plan.SelectTags(all, c.blocked), func(tag string) bool { return c.selected[tag] })
	for _, tag := range tags {
		c.selected[tag] = true
	}
	r.run.UpdateStatus(func(s *admin.SyncStatus) { s.Tags += len(tags) })
	for _, tag := range tags {
		release, err := r.queue.tags.acquire(ctx)
		if err != nil {
			break
		}

		copies.Add(1)
		r.tagCopies <- func() {
			defer copies.Done()
			defer release()
			r.copyAndCountTag(ctx, c, tag)
		}
	}
	return len(tags)
}

// findTags returns the upstream's tags of a repository. Tags that the sync names in full need no list, which
// the account may not be allowed to read, and which a cache may fill only with what it has served.
func (r *syncCopier) findTags(ctx context.Context, c *repoCopier) ([]string, error) {
	named := slices.DeleteFunc(slices.Clone(r.plan.Tags), func(pattern string) bool { return oci.CheckTag(pattern) != nil })
	needsList := len(named) == 0 || len(named) < len(r.plan.Tags)
	listCtx := ctx
	retries := upstreamRetries()
	if !needsList { // the list only saves requests for signatures, which is not worth a wait
		listCtx = upstream.WithRateLimitRetries(ctx, 0)
		retries = retryPolicy{attempts: 1}
	}
	tags, listErr := c.listTags(listCtx, retries)
	c.trustsTagList = needsList && listErr == nil
	isUnknown := errors.Is(listErr, oci.ErrNameUnknown)
	switch {
	case !r.plan.IsSingleRepo() && (listErr == nil || isUnknown): // some registries list repositories whose last tag was deleted
		return tags, nil
	case isAccountRefusal(listErr), needsList && listErr != nil && (len(named) == 0 || isUnavailable(listErr)):
		return nil, listErr
	}
	for _, tag := range named {
		if c.upstreamHasTag(tag) || !r.plan.MatchesTag(tag) {
			continue
		}
		switch err := r.headManifest(ctx, c.upstreamRepo, tag); {
		case oci.IsManifestUnknown(err):
		case isUnavailable(err), ctx.Err() != nil:
			return nil, cmp.Or(err, context.Cause(ctx))
		default: // the copy reports any other failure, with the tag
			i, _ := slices.BinarySearch(c.upstreamTags, tag)
			tags = append(tags, tag)
			c.upstreamTags = slices.Insert(c.upstreamTags, i, tag)
		}
	}
	switch {
	case isUnknown && len(tags) == 0:
		return nil, listErr
	case needsList && listErr != nil:
		r.run.RecordFailure(c.repo, "", listErr)
	}
	return tags, nil
}

// copyAndCountTag copies one tag, and adds the result to the status.
func (r *syncCopier) copyAndCountTag(ctx context.Context, c *repoCopier, tag string) {
	moved, err := c.copyTag(ctx, tag)
	if err == nil {
		err = r.checkAllPlatforms(ctx, c, tag)
	}
	switch {
	case ctx.Err() != nil:
		return
	case oci.IsBlocked(err) && !errors.Is(err, errBlockedAttachment) && r.plan.RanksTag(tag):
		c.blockedMu.Lock()
		c.blocked = append(c.blocked, tag)
		c.blockedMu.Unlock()
	case IsWaiting(err):
		r.run.UpdateStatus(func(s *admin.SyncStatus) { s.Waiting++ })
	case errors.Is(err, errOtherPlatforms):
		r.run.UpdateStatus(func(s *admin.SyncStatus) { s.OtherPlatforms++ })
	case err != nil:
		r.m.Log.Info("a tag could not be copied", "repository", c.repo, "tag", tag, "error", err)
		r.run.RecordFailure(c.repo, tag, err)
	}
	r.run.UpdateStatus(func(s *admin.SyncStatus) {
		s.TagsDone++
		if moved {
			s.Moved++
		}
	})
}
