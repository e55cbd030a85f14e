package syncs

import (
	"fmt"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// FinishMigration stages the removal of the syncs of u, which is being taken over. Unless isForced, it returns ErrConflict
// if they have not copied everything. running is the result of Scheduler.CollectRuns.
func (st *Store) FinishMigration(p *settings.Plan, u *upstreams.Upstream, running map[string]admin.SyncStatus, isForced bool) error {
	plans, err := st.DeleteAllOf(p, u)
	if err != nil {
		return err
	}
	if err := checkUpstreamFullyCopied(u, plans, running); err != nil && !isForced {
		return err
	}
	for _, plan := range plans {
		// Only a run that has copied everything shows up to which time the mesh has the images.
		if !plan.hasCopiedAll() {
			p.Warnf("the sync %s was removed before it had copied everything; any image of %s may be missing", plan.Repo, u.Host)
			continue
		}
		p.Warnf("the sync %s was removed; what was pushed to %s after %s may be missing", plan.Repo, u.Host, plan.last.Began.UTC().Format(time.RFC3339))
	}
	return nil
}

// hasCopiedAll reports whether the last run had today's settings, and copied all that they select.
func (p *Plan) hasCopiedAll() bool {
	return p.last.Of == p.revision && p.last.State == admin.SyncCurrent
}

// checkUpstreamFullyCopied returns ErrConflict unless the syncs of u show that the mesh has its images. An
// upstream that is not online needs no sync, because the mesh already works without it.
func checkUpstreamFullyCopied(u *upstreams.Upstream, plans []*Plan, running map[string]admin.SyncStatus) error {
	if len(plans) == 0 && u.IsOnline() {
		return oci.ErrConflict.Because("no sync has copied the images of %s: run flotilla sync add --all %s, or use --force to keep only what the mesh has", u.Host, upstreams.QuoteHost(u.Spec()))
	}
	for _, p := range plans {
		// A run stores its outcome before it leaves the running ones.
		if live, isRunning := running[p.key]; isRunning && !live.Began.Equal(p.last.Began) {
			return oci.ErrConflict.Because("the sync %s is running: wait until flotilla sync status says current", p.Repo)
		}
		if p.isRequested() {
			return oci.ErrConflict.Because("the requested run of the sync %s has not ended: wait until flotilla sync status says current, or use --force to go without it", p.Repo)
		}
		if !p.hasCopiedAll() {
			return oci.ErrConflict.Because("the sync %s has not copied everything: see flotilla sync status, or use --force to give up the rest", p.Repo)
		}
		if p.last.Shadowed > 0 {
			return oci.ErrConflict.Because("the sync %s left out repositories whose names the mesh already uses, for its own or for another upstream: copy them by hand, then use --force", p.Repo)
		}
	}
	return checkSyncCoversUpstream(u, plans)
}

// checkSyncCoversUpstream returns ErrConflict if u has syncs, but no single sync has copied all of u's
// repositories, tags and platforms.
func checkSyncCoversUpstream(u *upstreams.Upstream, plans []*Plan) error {
	const maxListed = 10
	var copied []string
	for _, p := range plans {
		if p.Repo == u.LocalName("**") && p.coversTagPattern("*") && p.coversPlatforms(nil) {
			if p.last.Tags == 0 {
				return oci.ErrConflict.Because("the sync %s found no tag: check that the account may list the repositories of %s, or use --force", p.Repo, u.Host)
			}
			return nil
		}
		copied = append(copied, p.Repo+describeSelection(p.Sync))
	}
	if len(copied) == 0 {
		return nil
	}
	if more := len(copied) - maxListed; more > 0 {
		copied = append(copied[:maxListed], fmt.Sprintf("and %d more", more))
	}
	return oci.ErrConflict.Because("the syncs have copied only a part of %s (%s): run flotilla sync add --all %s without filters, or use --force to give up all other repositories, tags and platforms",
		u.Host, strings.Join(copied, "; "), upstreams.QuoteHost(u.Spec()))
}

// DeleteAllOf stages the removal of the syncs of u, and returns them.
func (st *Store) DeleteAllOf(p *settings.Plan, u *upstreams.Upstream) (deleted []*Plan, err error) {
	set, err := st.upstreams.LoadFrom(p)
	if err != nil {
		return nil, err
	}
	plans, err := st.loadPlans(p)
	if err != nil {
		return nil, err
	}
	for _, plan := range plans {
		if owner := plan.upstreamIn(set); owner != nil && owner.Folder == u.Folder {
			if err := st.deleteSync(p, plan); err != nil {
				return nil, err
			}
			deleted = append(deleted, plan)
		}
	}
	return deleted, nil
}
