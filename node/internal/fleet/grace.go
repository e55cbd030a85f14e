package fleet

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	historyPageSize = 1000
	// maxWithdrawalAge is the number of later changes after which a withdrawal is forgotten, as in the history.
	maxWithdrawalAge = 50_000
)

// withdrawal is a deleted tag or image that has not returned.
type withdrawal struct {
	repo   string
	image  digest.Digest
	number uint64 // in the history
	// isImageByPerson is set for the digest of a manifest that no housekeeping has deleted.
	isImageByPerson bool
}

// withdrawals follows the deletions in the history. Those of retention and of syncs, which share one actor,
// are routine, and do not count.
type withdrawals struct {
	mu     sync.Mutex
	cursor uint64
	byName map[string]withdrawal // by the names of sitelist.Grace.Withdrawn
	// byRights and byList cache results until the cursor moves, because thousands of sites share them.
	byRights, byList map[string][]string
	deletedByList    map[string][]withdrawal // see listDeletedImages
}

// catchUp reads the changes after the cursor from this node's replica. The caller holds mu.
func (w *withdrawals) catchUp(catalog Catalog) error {
	if w.byName == nil {
		w.byName = map[string]withdrawal{}
		w.byRights = map[string][]string{}
		w.byList = map[string][]string{}
		w.deletedByList = map[string][]withdrawal{}
	}
	for {
		changes, _, err := catalog.HistoryAfter(w.cursor, historyPageSize)
		if err != nil || len(changes) == 0 {
			return err
		}
		for _, change := range changes {
			w.applyChange(change)
		}
		maps.DeleteFunc(w.byName, func(_ string, old withdrawal) bool { return w.cursor-old.number > maxWithdrawalAge })
		clear(w.byRights)
		clear(w.byList)
		clear(w.deletedByList)
	}
}

func (w *withdrawals) applyChange(change metadata.NameChange) {
	w.cursor = change.Number
	var names []string
	for _, tag := range change.Tags {
		names = append(names, change.Repository+":"+tag)
	}
	if change.Kind == metadata.TagSet || change.Kind == metadata.ManifestDeleted {
		names = append(names, change.Repository+"@"+cmp.Or(change.Digest, change.Before).String())
	}
	for _, name := range names {
		if change.Kind == metadata.TagSet {
			delete(w.byName, name)
		} else if change.By != metadata.RetentionActor {
			isImageByPerson := strings.Contains(name, "@") && change.By != auth.SiteListName
			w.byName[name] = withdrawal{change.Repository, change.Before, change.Number, isImageByPerson}
		}
	}
}

// findNames returns the names under which a tag, or its image d, is withdrawn.
func (w *withdrawals) findNames(name sitelist.Name, d digest.Digest) []string {
	return slices.DeleteFunc([]string{name.String(), name.Repo + "@" + d.String()}, func(key string) bool { return w.byName[key].number == 0 })
}

// listInRights returns the latest withdrawals from the repositories that s may pull.
func (w *withdrawals) listInRights(s *site) []string {
	names, isCached := w.byRights[fmt.Sprint(s.Allow)]
	if isCached {
		return names
	}
	for name, one := range w.byName {
		if s.mayPull(one.repo) {
			names = append(names, name)
		}
	}
	slices.SortFunc(names, func(a, b string) int {
		return cmp.Or(cmp.Compare(w.byName[b].number, w.byName[a].number), cmp.Compare(a, b))
	})
	names = slices.Clone(names[:min(len(names), sitelist.MaxWithdrawn)])
	w.byRights[fmt.Sprint(s.Allow)] = names
	return names
}

func (w *withdrawals) listInContent(list *content) []string {
	names, isCached := w.byList[list.hash]
	if !isCached {
		for _, image := range list.images {
			names = append(names, w.findNames(image.Name(), image.Digest)...)
		}
		w.byList[list.hash] = names
	}
	return names
}

// listInReport returns the withdrawals of which a site has not heard. Outside its rights, the site must know the
// digest, so that it cannot probe for names.
func (w *withdrawals) listInReport(s *site, report *sitelist.Report) (names []string) {
	for _, tag := range report.Leaving {
		for _, name := range w.findNames(tag.Name, tag.Digest) {
			if !tag.Withdrawn && (s.mayPull(tag.Repo) || w.byName[name].image == tag.Digest) {
				names = append(names, name)
			}
		}
	}
	return names
}

func (s siteRecord) gracePeriod() time.Duration {
	if s.Grace == nil {
		return sitelist.DefaultGrace
	}
	return *s.Grace
}

// buildGrace returns the Grace for a site that gets the list next, and has base, which is nil if it is not known.
func (c *Centre) buildGrace(s *site, base, next *content) (*sitelist.Grace, error) {
	known, err := c.findLastReport(s)
	if err != nil {
		return nil, err
	}
	w := &c.withdrawals
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.catchUp(c.cfg.Catalog); err != nil {
		return nil, err
	}
	names := w.listInReport(s, &known.Report)
	if base != nil {
		names = append(names, w.listInContent(base)...)
	}
	if base == nil || len(known.Report.Leaving) < known.Report.LeavingCount {
		names = append(names, w.listInRights(s)...)
	}
	grace := &sitelist.Grace{Period: s.gracePeriod(), Withdrawn: sortedSet(names)}
	w.addDeletedImages(grace, &known.Report, base, next)
	return grace, nil
}

// claimGraceUpdate reports whether a site needs its unchanged list again, because one of its leaving tags was
// withdrawn, their period has changed, or an image was deleted. It does so once for each report,
// since a site reports after a lost answer.
func (c *Centre) claimGraceUpdate(s *site, list siteList) bool {
	known, err := c.findLastReport(s)
	if err != nil {
		return false
	}
	report := &known.Report
	mayHaveNews := report.LeavingCount > 0 || c.withdrawals.countUnconfirmed(report, list.content) > 0
	if !mayHaveNews || report.Grace == nil || report.Reason == sitelist.ReasonHeld {
		return false
	}
	grace, _ := c.buildGrace(s, list.content, list.content) // the next poll tries again
	if grace == nil || (len(grace.Withdrawn)+len(grace.Deleted) == 0 && grace.Period == *report.Grace) {
		return false
	}
	occasion := known.Reported
	if len(report.Leaving) < report.LeavingCount { // no report shows whether the withdrawals have arrived
		occasion = occasion.Truncate(24 * time.Hour)
	}
	update := digest.FromString(fmt.Sprint(*grace, occasion))
	c.contactsMu.Lock()
	defer c.contactsMu.Unlock()
	heard := c.contacts[s.name]
	if heard == nil || heard.graceUpdate == update {
		return false
	}
	heard.graceUpdate = update
	return true
}
