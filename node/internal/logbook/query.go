package logbook

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// sitesPerPage limits the books that one request reads.
const sitesPerPage = 500

// maxListedTags limits admin.SiteAtTime.Tags.
const maxListedTags = 8

// listSites returns the selected sites by name. Removed ones have no labels.
func (a *Archive) listSites(selector admin.SiteSelector) ([]Site, error) {
	sites, err := a.cfg.SelectSites(selector)
	if err != nil {
		return nil, err
	}

	// For a single name, this spares the keys of all other sites.
	literal, _, _ := strings.Cut(selector.Site, "*")
	keys, err := a.cfg.Catalog.SiteRecordKeys(recentPrefix + literal)
	for _, key := range keys {
		if name := strings.TrimPrefix(key, recentPrefix); len(selector.Labels) == 0 && oci.MatchTag(selector.Site, name) {
			sites = append(sites, Site{Name: name, isRemoved: true})
		}
	}

	slices.SortStableFunc(sites, func(a, b Site) int { return cmp.Compare(a.Name, b.Name) })
	return slices.CompactFunc(sites, func(a, b Site) bool { return a.Name == b.Name }), err
}

// visitBooks calls visit for one page of the selected sites, and returns the cursor of the next.
func (a *Archive) visitBooks(
	ctx context.Context, selector admin.SiteSelector, after string, visit func(admin.LogbookSite, Book),
) (next string, err error) {
	if err := selector.Check(); err != nil {
		return "", err
	}
	if err := a.cfg.Catalog.Sync(ctx); err != nil {
		return "", err
	}
	sites, err := a.listSites(selector)
	if len(sites) == 0 || err != nil {
		return "", cmp.Or(err, error(oci.ErrNotFound.Because("no site matches %s", selector)))
	}

	sites = slices.DeleteFunc(sites, func(s Site) bool { return s.Name <= after })
	if len(sites) > sitesPerPage {
		sites = sites[:sitesPerPage]
		next = sites[sitesPerPage-1].Name
	}
	for _, site := range sites {
		book, err := a.read(site.Name)
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return "", err
		}
		visit(a.describeSite(site, book), book)
	}
	return next, nil
}

func (a *Archive) describeSite(site Site, book Book) admin.LogbookSite {
	described := admin.LogbookSite{Site: site.Name}
	if end := book.Served.findEnd(); end > 0 {
		described.KnownUntil = toTime(end)
	}

	switch {
	case site.isRemoved:
		described.Condition = admin.LogbookRemoved
	case site.KeepsNoLogbook:
		described.Condition = admin.LogbookUnsupported
	case !a.isEnabled():
		described.Condition = admin.LogbookUpgrading
	case described.KnownUntil.IsZero():
		described.Condition = admin.LogbookEmpty
	case !site.HasLink:
		described.Condition = admin.LogbookUnlinked
	}
	return described
}

func toTime(second int64) time.Time { return time.Unix(second, 0).UTC() }

// ReadLog implements api.Logbooks.
func (a *Archive) ReadLog(ctx context.Context, site string) (log admin.SiteLog, err error) {
	if err := sitelist.CheckName(site); err != nil {
		return log, oci.ErrUnsupported.Because("%v", err)
	}
	_, err = a.visitBooks(ctx, admin.SiteSelector{Site: site}, "", func(site admin.LogbookSite, book Book) {
		log = admin.SiteLog{LogbookSite: site, Entries: book.listEntries(), Days: book.listDays()}
	})
	return log, err
}

// listEntries returns the spans and gaps of b, newest first.
func (b Book) listEntries() []admin.LogbookEntry {
	entries := []admin.LogbookEntry{}
	add := func(subject string, t Timeline, states [3]string) {
		for _, s := range slices.Concat(t.Spans, t.listUnknownTimes()) {
			period := t.findPeriod(s.From)
			entry := admin.LogbookEntry{
				From: toTime(s.From), Until: toTime(s.Until), Subject: subject, State: states[s.State],
				Repository: s.Repo, Tag: s.Tag, Image: s.Image,
				BySiteClock: period.IsBySiteClock && period.contains(s.From),
			}
			entries = append(entries, entry)
		}
	}
	add(admin.LogbookTags, b.Served, [3]string{admin.LogbookServed, admin.LogbookUnknown, admin.LogbookUnknown})
	add(admin.LogbookPods, b.Ran, [3]string{admin.LogbookRan, admin.LogbookUnready, admin.LogbookUnknown})

	slices.SortFunc(entries, func(a, b admin.LogbookEntry) int {
		return cmp.Or(b.From.Compare(a.From), cmp.Compare(a.Subject, b.Subject),
			cmp.Compare(a.Repository, b.Repository), cmp.Compare(a.Tag, b.Tag), cmp.Compare(a.Image, b.Image))
	})
	return entries
}

// listUnknownTimes returns a span without a repository for each time between the first and the last entry in which
// images may be missing.
func (t Timeline) listUnknownTimes() (unknown []Span) {
	whole := Timeline{Periods: slices.DeleteFunc(slices.Clone(t.Periods), func(p Period) bool { return p.IsPartial })}
	for _, gap := range whole.listGaps() {
		if gap = gap.intersect(Interval{t.findPeriod(0).From, t.findEnd()}); !gap.isEmpty() {
			unknown = append(unknown, Span{Fact{State: Unknown}, gap})
		}
	}
	return unknown
}

// LocateImageAt implements api.Logbooks.
func (a *Archive) LocateImageAt(ctx context.Context, query admin.ImageAtTimeQuery) (admin.ImageAtTime, error) {
	image, err := a.resolveImage(ctx, query.Repository, query.Reference)
	if err != nil {
		return admin.ImageAtTime{}, err
	}

	found := admin.ImageAtTime{Repository: query.Repository, Image: image, Time: query.Time.UTC(), Sites: []admin.SiteAtTime{}}
	found.Next, err = a.visitBooks(ctx, query.SiteSelector, query.After, func(site admin.LogbookSite, book Book) {
		answer := book.locateImage(query.Repository, image, query.Time.Unix())
		answer.LogbookSite = site
		found.Sites = append(found.Sites, answer)
	})
	return found, err
}

// resolveImage returns Fact.Image for a tag of the centre, or for a digest, which may be short and long deleted.
func (a *Archive) resolveImage(ctx context.Context, repo, reference string) (string, error) {
	if err := oci.CheckName(repo); err != nil {
		return "", err
	}
	if _, hash, isDigest := strings.Cut(reference, ":"); isDigest {
		if len(hash) < 2*imageBytes || strings.Trim(hash, "0123456789abcdef") != "" {
			return "", oci.ErrUnsupported.Because("a digest needs at least %d hexadecimal digits", 2*imageBytes)
		}
		return hash[:2*imageBytes], nil
	}

	if err := oci.CheckTag(reference); err != nil {
		return "", err
	}
	manifest, err := a.cfg.Catalog.Manifest(ctx, repo, oci.Reference{Tag: reference})
	if oci.IsManifestUnknown(err) {
		return "", oci.ErrNotFound.Because("the centre has no tag %s:%s: name the image by its digest, which flotilla edge log shows",
			repo, reference)
	}
	return sitelist.ReferrerID(manifest.Digest), err
}

// locateImage returns what b says about an image at one second.
func (b Book) locateImage(repo, image string, second int64) (answer admin.SiteAtTime) {
	tags, areAllTags := b.Served.listFacts(repo, second)
	answer.Served = judgeImage(tags, areAllTags, image)
	for _, tag := range tags[:min(len(tags), maxListedTags)] {
		answer.Tags = append(answer.Tags, admin.ServedTag{Tag: tag.Tag, Image: tag.Image})
	}
	answer.MoreTags = len(tags) - len(answer.Tags)

	pods, areAllPods := b.Ran.listFacts(repo, second)
	answer.Ran = judgeImage(pods, areAllPods, image)

	period := b.Served.findPeriod(second)
	answer.BySiteClock = period.IsBySiteClock && period.contains(second)
	return answer
}

// listFacts returns the sorted facts about the images of repo at one second, and whether there were no others.
func (t Timeline) listFacts(repo string, second int64) (facts []Fact, areAll bool) {
	period := t.findPeriod(second)
	if !period.contains(second) {
		return nil, false
	}

	areAll = !period.IsPartial
	for _, s := range t.Spans {
		switch {
		case s.Repo != repo || !s.contains(second):
		case s.Image == "":
			areAll = false
		default:
			facts = append(facts, s.Fact)
		}
	}
	slices.SortFunc(facts, compareFacts)
	return facts, areAll
}

func judgeImage(facts []Fact, areAll bool, image string) string {
	has := func(state State) bool {
		return slices.ContainsFunc(facts, func(f Fact) bool { return f.Image == image && f.State == state })
	}
	switch {
	case has(Present):
		return admin.LogbookYes
	case has(Unready):
		return admin.LogbookUnready
	case has(Unknown), !areAll:
		return admin.LogbookUnknown
	}
	return admin.LogbookNo
}
