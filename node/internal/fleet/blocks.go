package fleet

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// blockRanks maps the mark of each block to the number of blocks that it confirms: a site that has received a block
// has received all earlier ones that still exist.
type blockRanks map[string]int

func (c *Centre) rankBlocks(blocks []admin.Block) (blockRanks, error) {
	centre, err := c.centreID()
	ranks := blockRanks{}
	for i, b := range blocks {
		ranks[b.Mark(centre)] = i + 1
	}
	return ranks, err
}

// countConfirmed returns how many of the oldest blocks the site's last report confirms.
func (r blockRanks) countConfirmed(v siteView) (n int) {
	if v.hasOtherMachine() {
		return 0
	}
	for _, mark := range v.known.Report.Blocks {
		n = max(n, r[mark])
	}
	return n
}

// findNamedAt returns siteRecord.NamedAt for a site that is added or replaced.
func (c *Centre) findNamedAt(r *records, name string) string {
	old := r.sites[name]
	if old == nil {
		centre, _ := c.centreID() // without one, the site must confirm blocks like any other
		return centre
	}
	if old.isEnrolled() || r.sent[name].Count > 0 || !r.summaryOf(old).Reported.IsZero() {
		return ""
	}
	return old.NamedAt
}

// mustConfirmBlocks is false for a site that has only ever been a name. Its first list or bundle brings all blocks.
// After a restore, any site may have got images of which this centre does not know.
func (v siteView) mustConfirmBlocks() bool {
	return !v.isNamedHere || v.mayHaveImages() || !v.known.Reported.IsZero()
}

// SurveyBlocks implements block.Fleet.
func (c *Centre) SurveyBlocks(ctx context.Context, own []admin.Block) (admin.BlockList, error) {
	list := admin.BlockList{Blocks: slices.Clone(own)}
	ranks, rankErr := c.rankBlocks(own)
	found, err := c.surveySites(ctx, surveyRequest{Sites: admin.SiteSelector{Site: "*"}, WantsUse: true})
	if err := cmp.Or(rankErr, err); err != nil {
		return list, err
	}
	total := 0
	sitesByCount := make([]int, len(own)+1)
	for _, v := range found.sites {
		if !v.mustConfirmBlocks() {
			continue
		}
		total++

		n := ranks.countConfirmed(v)
		sitesByCount[n]++
		if n < len(own) {
			list.Unconfirmed = append(list.Unconfirmed, v.describeUnconfirmed(n, len(own)))
		}
		if n > 0 && v.countAwaitedReplacements() > 0 {
			list.AwaitingReplacement = append(list.AwaitingReplacement, v.describeAwaitedReplacements())
		}
	}
	list.Indirect = found.sumIndirectSites()
	list.Lost = countLostBlocks(found.sites)
	addRunningAt(&list, found, ranks)
	confirmed := total
	for i := range list.Blocks {
		confirmed -= sitesByCount[i]
		list.Blocks[i].Sites = admin.BlockSites{Total: total, Confirmed: confirmed}
	}
	if len(found.silent) > 0 {
		list.Warnings = []string{"no answer from " + strings.Join(found.silent, ", ") + ": more sites may have confirmed there"}
	}
	return list, nil
}

func (v siteView) describeUnconfirmed(confirmed, all int) admin.LackingSite {
	state, why := v.state()
	switch {
	case v.hasOtherMachine():
	case v.isOutdated():
		why = fmt.Sprintf("blocks confirmed: %d of %d; its version is outdated: upgrade it", confirmed, all)
	case !v.mayHaveImages() && v.known.Reported.IsZero(): // its state says that it has not enrolled
	case !v.known.Reported.IsZero() && v.known.Report.Directives == v.directives:
		why = fmt.Sprintf("blocks confirmed: %d of %d; a member of the site, or a downstream site, may be missing one: "+
			"run flotilla block list there", confirmed, all)
	case !v.site.isEnrolled():
		why = "it is air-gapped: import a new bundle there, then record its inventory with flotilla bundle report"
	default:
		why = fmt.Sprintf("blocks confirmed: %d of %d", confirmed, all)
	}
	return admin.LackingSite{Name: v.site.name, State: state, Why: why}
}

// countRefusedTags stands in for a RecallCount that a site does not report. It counts the tags that name a blocked
// image there, and are listed with another.
func countRefusedTags(report sitelist.Report, blocks []sitelist.Block) (n int) {
	isBlocked := func(d digest.Digest) bool {
		return slices.ContainsFunc(blocks, func(b sitelist.Block) bool { return b.Digest == d })
	}
	for _, image := range report.Incomplete {
		if isBlocked(image.Served) && !isBlocked(image.Digest) {
			n++
		}
	}
	return n
}

// countAwaitedReplacements counts the tags that have yet to replace a blocked image at the site. A rollback follows its
// block, so the report that confirms the block may be about a list without the replacement.
func (v siteView) countAwaitedReplacements() int {
	n := v.known.Report.RecallCount
	reported := v.site.lists.find(v.known.reportedList()).content
	if reported == nil || v.isReportCurrent() {
		return n
	}
	for _, name := range reported.blocked {
		before, _ := reported.find(name)
		now, isListed := v.list.content.find(name)
		if isListed && !now.IsBlocked() && now.Digest != before.Digest {
			n++
		}
	}
	return n
}

func (v siteView) describeAwaitedReplacements() admin.LackingSite {
	lack := v.describeLack(nil)
	missing := admin.Pluralize(v.countAwaitedReplacements(), "tag", "tags") + " missing"
	lack.Why = strings.TrimSuffix(missing+"; "+lack.Why, "; ")
	return lack
}

// CountUnconfirmed implements block.Fleet. If the sites cannot be read, it counts them all.
func (c *Centre) CountUnconfirmed(own []admin.Block) int {
	ranks, rankErr := c.rankBlocks(own)
	views, err := c.viewSites(c.published.Load().evaluation, admin.SiteSelector{Site: "*"})
	if rankErr != nil || err != nil {
		return c.CountSites()
	}
	isSettled := func(v siteView) bool { return !v.mustConfirmBlocks() || ranks.countConfirmed(v) == len(own) }
	return len(slices.DeleteFunc(views, isSettled))
}

// CountUnheardSinceRestore implements block.Fleet.
func (c *Centre) CountUnheardSinceRestore() (n int) {
	centre, _ := c.centreID() // SurveyBlocks reports both errors
	views, _ := c.viewSites(c.published.Load().evaluation, admin.SiteSelector{Site: "*"})
	for _, v := range views {
		if v.site.isEnrolled() && v.known.Centre != "" && v.known.Centre != centre {
			n++
		}
	}
	return n
}

// ListLostBlocks implements block.Fleet.
func (c *Centre) ListLostBlocks() []admin.LostBlock {
	views, _ := c.viewSites(c.published.Load().evaluation, admin.SiteSelector{Site: "*"}) // SurveyBlocks reports the error
	return countLostBlocks(views)
}

// countLostBlocks merges the lost blocks in the sites' reports, oldest first.
func countLostBlocks(views []siteView) []admin.LostBlock {
	const maxLostBlocks = 100
	byID := map[string]admin.LostBlock{}
	for _, v := range views {
		for _, b := range v.known.Report.LostBlocks {
			if known, isKnown := byID[b.ID()]; isKnown || len(byID) < maxLostBlocks {
				byID[b.ID()] = admin.LostBlock{Block: b, Sites: known.Sites + 1, Site: cmp.Or(known.Site, v.site.name)}
			}
		}
	}
	return slices.SortedFunc(maps.Values(byID), func(a, b admin.LostBlock) int { return a.Added.Compare(b.Added) })
}

// hasSameBlocks reports whether two reports confirm the same blocks, and name the same lost ones.
func hasSameBlocks(a, b sitelist.Report) bool {
	return slices.Equal(a.Blocks, b.Blocks) && slices.EqualFunc(a.LostBlocks, b.LostBlocks, func(x, y sitelist.Block) bool { return x.ID() == y.ID() })
}
