package fleet

import (
	"cmp"
	"slices"
	"sort"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// listDeletedImages returns, oldest first, the images that people have deleted from the repositories of list. Only a
// site knows which of them it keeps. The caller holds mu, and must not modify the result.
func (w *withdrawals) listDeletedImages(list *content) []withdrawal {
	deleted, isCached := w.deletedByList[list.hash]
	if isCached || len(w.byName) == 0 {
		return deleted
	}
	for _, one := range w.byName {
		if one.isImageByPerson && list.hasRepository(one.repo) {
			deleted = append(deleted, one)
		}
	}
	slices.SortFunc(deleted, compareNumbers)
	w.deletedByList[list.hash] = deleted
	return deleted
}

func compareNumbers(a, b withdrawal) int { return cmp.Compare(a.number, b.number) }

// omitConfirmed returns the end of deleted of which the report's site has not heard.
func omitConfirmed(deleted []withdrawal, report *sitelist.Report) []withdrawal {
	if report.DeletedThrough == nil {
		return deleted
	}
	return deleted[sort.Search(len(deleted), func(i int) bool { return deleted[i].number > *report.DeletedThrough }):]
}

// addDeletedImages fills in Grace.Deleted for a site that goes from the list base, which may be nil, to next. The
// caller holds mu.
func (w *withdrawals) addDeletedImages(grace *sitelist.Grace, report *sitelist.Report, base, next *content) {
	if base != nil && report.DeletedThrough == nil { // it would get them with every list, and ignore them
		return
	}
	deleted := w.listDeletedImages(next)
	if base != nil && base != next { // a deletion may have taken the repository's last tag
		deleted = slices.Concat(deleted, w.listDeletedImages(base))
		slices.SortFunc(deleted, compareNumbers)
		deleted = slices.Compact(deleted)
	}
	if len(deleted) > 0 {
		grace.DeletedThrough = deleted[len(deleted)-1].number
	}
	pending := omitConfirmed(deleted, report)
	switch excess := len(pending) - sitelist.MaxWithdrawn; {
	case excess <= 0:
	case base == nil: // a ship may never report, so it gets the latest, and confirms none
		pending = pending[excess:]
		grace.DeletedThrough = 0
	default: // the rest follows after the site's report
		pending = pending[:sitelist.MaxWithdrawn]
		grace.DeletedThrough = pending[len(pending)-1].number
	}
	for _, one := range pending {
		grace.Deleted = append(grace.Deleted, one.repo+"@"+one.image.String())
	}
	slices.Sort(grace.Deleted)
}

// countUnconfirmed returns how many deleted images a site with this report and list may keep, as of the last evaluation.
func (w *withdrawals) countUnconfirmed(report *sitelist.Report, list *content) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(omitConfirmed(w.listDeletedImages(list), report))
}

// findLastDeletion returns evaluation.lastDeletion.
func (w *withdrawals) findLastDeletion(catalog Catalog, e *evaluation) (number uint64, _ error) {
	if len(e.pins) == 0 {
		return 0, nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	err := w.catchUp(catalog)
	for _, one := range w.byName {
		if one.isImageByPerson && one.number > number && e.coversRepository(one.repo) {
			number = one.number
		}
	}
	return number, err
}
