package fleet

import (
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// unstoredDelayIntervals is how many times Config.SummaryInterval a site must lack a running image before the status warns.
// That is two minutes.
const unstoredDelayIntervals = 4

// noteRunningProblems sets what o keeps of a new report about blocked and unstored images. before is from the previous report.
func (o *observation) noteRunningProblems(before *observation) {
	switch {
	case o.Report.RunDetails.AwaitsAgents && len(before.BlockedRuns) > 0:
		known := sitelist.Runs{Blocked: before.BlockedRuns}
		if o.Report.Runs != nil {
			known.Blocked = slices.Concat(known.Blocked, o.Report.Runs.Blocked)
		}
		o.BlockedRuns = known.Limit().Blocked
	case o.Report.Runs != nil:
		o.BlockedRuns = o.Report.Runs.Blocked
	case o.Report.Running.Blocked > 0: // the site sends its Runs next
		o.BlockedRuns = before.BlockedRuns
	default:
		o.BlockedRuns = nil
	}

	switch {
	case o.Report.Running.CountUnstored() == 0:
		o.UnstoredSince = time.Time{}
	case before.UnstoredSince.IsZero():
		o.UnstoredSince = o.Reported
	default:
		o.UnstoredSince = before.UnstoredSince
	}
}

// changesWarningsOf reports whether the other nodes would be wrong to rely on the stored summary: they would miss a blocked
// image, or soon warn of an image that has been stored since.
func (o *observation) changesWarningsOf(stored *observation) bool {
	isNew := func(id string) bool { return !slices.Contains(stored.BlockedRuns, id) }
	if o.Report.Running.Blocked > stored.Report.Running.Blocked || slices.ContainsFunc(o.BlockedRuns, isNew) {
		return true
	}
	return o.UnstoredSince.IsZero() && !stored.UnstoredSince.IsZero()
}

// blockFinder maps the sitelist.RunID of each blocked manifest to the indexes of its blocks.
type blockFinder map[string][]int

func newBlockFinder(blocks []sitelist.Block) blockFinder {
	finder := blockFinder{}
	for i, b := range blocks {
		for _, d := range b.Digests() {
			finder[sitelist.RunID(d)] = append(finder[sitelist.RunID(d)], i)
		}
	}
	return finder
}

// findRunning returns the sorted indexes of the blocks whose images run at the site, by its last report.
func (f blockFinder) findRunning(v *siteView) (indexes []int) {
	if len(f) == 0 {
		return nil
	}
	report := &v.known.Report
	ids := slices.Clip(v.known.BlockedRuns)

	// A site that lacks a block reports the image like any other, and so does one that reports no Runs.
	lacksBlocks := report.Directives != v.directives
	if lacksBlocks && report.Runs != nil {
		ids = append(ids, report.Runs.Ready...)
	}
	if lacksBlocks || report.RunsHash == "" {
		for _, image := range v.used.selectRunning() {
			ids = append(ids, sitelist.RunID(image.Value().Digest))
		}
	}

	for _, id := range ids {
		indexes = append(indexes, f[id]...)
	}
	slices.Sort(indexes)
	return slices.Compact(indexes)
}

// describeRunningBlocked returns nil unless the site runs a blocked image. indexes are those of blocks from findRunning.
func (v *siteView) describeRunningBlocked(blocks []sitelist.Block, indexes []int) *admin.SiteRunningBlocked {
	if len(indexes) == 0 && v.known.Report.Running.Blocked == 0 {
		return nil
	}
	site := &admin.SiteRunningBlocked{Name: v.site.name, Reported: v.known.Reported, Pods: v.known.Report.RunDetails.BlockedPods}
	site.State, _ = v.state()
	for _, i := range indexes {
		site.Blocks = append(site.Blocks, blocks[i].Digest)
	}
	return site
}

// listRunningBlocked returns those of sites that run a blocked image.
func (e *evaluation) listRunningBlocked(sites []siteView) (running []admin.SiteRunningBlocked) {
	finder := newBlockFinder(e.directives.Blocks)
	for i := range sites {
		v := &sites[i]
		if site := v.describeRunningBlocked(e.directives.Blocks, finder.findRunning(v)); site != nil {
			running = append(running, *site)
		}
	}
	return running
}

// namesAllBlockedRuns reports whether findRunning would find any of the blocks that the site has confirmed.
func (v *siteView) namesAllBlockedRuns() bool {
	report := &v.known.Report
	if v.explainUnknownRuns() != "" || report.Runs.IsPartial || report.Runs.Omitted > 0 {
		return false
	}

	// An agent of the previous version that cannot list the pods repeats its last list without states.
	lacksState := func(id string) bool { return !report.RunDetails.FindCause(id).IsImported }
	return !slices.ContainsFunc(report.Runs.Unknown, lacksState)
}

// listImportedRepos returns the repositories of which the site runs an imported image. That may be any of their images.
func (v *siteView) listImportedRepos() (repos []string) {
	for _, cause := range v.known.Report.RunDetails.Causes {
		if !cause.IsImported {
			continue
		}
		for _, image := range v.list.content.images {
			if sitelist.RunID(image.Digest) == cause.ID {
				repos = append(repos, image.Repo)
			}
		}
	}
	return repos
}

// addRunningAt fills in where the blocks of list run.
func addRunningAt(list *admin.BlockList, found survey, ranks blockRanks) {
	var blocks []sitelist.Block
	for _, b := range list.Blocks {
		blocks = append(blocks, b.Block)
	}
	finder := newBlockFinder(blocks)

	for n := range found.sites {
		v := &found.sites[n]
		indexes := finder.findRunning(v)
		if site := v.describeRunningBlocked(blocks, indexes); site != nil {
			list.Running = append(list.Running, *site)
		}

		ruledOut := 0 // the number of the oldest blocks that do not run unless indexes has them
		if !v.mayHaveImages() {
			ruledOut = len(blocks)
		} else if v.namesAllBlockedRuns() {
			ruledOut = ranks.countConfirmed(*v)
		}
		imported := v.listImportedRepos()
		for i := range list.Blocks {
			at := &list.Blocks[i].RunningAt
			if slices.Contains(indexes, i) {
				at.Sites.Count++
				at.Sites.Names = append(at.Sites.Names, v.site.name)[:min(at.Sites.Count, maxNamedSites)]
			} else if i >= ruledOut || slices.Contains(imported, list.Blocks[i].Repository) {
				at.Unknown++
			}
		}
	}
}

// CountRunningBlocked returns the number of sites that run a blocked image. It asks no other node.
func (c *Centre) CountRunningBlocked() int {
	e := c.published.Load().evaluation
	views, _ := c.viewSites(e, admin.SiteSelector{Site: "*"}) // requests report the error
	if len(e.directives.Blocks) > 0 {
		c.uses.fillViews(views, nil)
	}
	return len(e.listRunningBlocked(views))
}

// CountRunningUnstored returns the number of sites whose machines have run an image for a while that the site does not store.
// It asks no other node.
func (c *Centre) CountRunningUnstored() (n int) {
	now := c.cfg.Now()
	_ = c.directory.read(func(r *records) { // requests report the error
		for _, s := range r.sites {
			known := r.summaryOf(s).merge(c.localObservation(s))
			// Old summaries have no UnstoredSince.
			since := known.UnstoredSince
			if since.IsZero() {
				since = known.Reported
			}
			if known.Report.Running.CountUnstored() > 0 && now.Sub(since) >= unstoredDelayIntervals*c.cfg.SummaryInterval {
				n++
			}
		}
	})
	return n
}

// RunningBlockedWarnings returns the line for flotilla status about the sites that run a blocked image. Like Warnings, it
// names none.
func (c *Centre) RunningBlockedWarnings() []string {
	if n := c.CountRunningBlocked(); n > 0 {
		return []string{fmt.Sprintf("sites that still run a blocked image: %d; flotilla block list names them", n)}
	}
	return nil
}

// RunningUnstoredWarnings is RunningBlockedWarnings for the sites that run images which they do not store.
func (c *Centre) RunningUnstoredWarnings() []string {
	if n := c.CountRunningUnstored(); n > 0 {
		return []string{fmt.Sprintf("sites that run images which they do not store, so that pods may not start while they are offline: %d; flotilla edge list names them", n)}
	}
	return nil
}

// describeRunningProblems returns the clauses of admin.Site.Why about a site's machines, each after "; ".
func describeRunningProblems(summary sitelist.RunningSummary) (text string) {
	if summary.Blocked > 0 {
		text += fmt.Sprint("; running images that are blocked: ", summary.Blocked)
	}
	if n := summary.CountUnstored(); n > 0 {
		text += fmt.Sprint("; running images that are not stored: ", n)
	}
	return text
}
