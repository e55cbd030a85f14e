package api

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/inspect"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// The metadata has one order for each list. A page in another order sorts the first maxSortedRows rows
// in memory, and fewer by size if that takes more than maxSortedManifests.
const (
	maxSortedRows      = 10_000
	maxSortedManifests = 30_000
)

// parseListOrder reads the query parameters sort and skip. orders lists the valid sort orders. The first is
// the default, and is paginated with parameters other than skip. kept holds the query parameters that links
// to other orders must preserve.
func parseListOrder(r *http.Request, kept url.Values, orders ...string) (order web.Order, skip int, err error) {
	q := r.URL.Query()
	order = web.Order{By: orders[0], Path: r.URL.Path, Query: kept}
	if by := q.Get("sort"); by != "" {
		order.By = by
		if !slices.Contains(orders, by) {
			return order, 0, oci.ErrUnsupported.Because("sort must be one of %s", strings.Join(orders, ", "))
		}
	}
	if text := q.Get("skip"); text != "" {
		if skip, err = strconv.Atoi(text); err != nil || skip < 0 || skip > maxSortedRows {
			return order, 0, oci.ErrUnsupported.Because("skip must be a number up to %d", maxSortedRows)
		}
	}
	return order, skip, nil
}

// cutSortedPage returns the rows of one page, and the URL of the next page or "".
func cutSortedPage[T any](rows []T, order web.Order, skip int) (page []T, next string) {
	page = rows[min(skip, len(rows)):min(skip+rowsPerPage, len(rows))]
	if skip+rowsPerPage < len(rows) {
		next = order.URL(order.By) + "&skip=" + strconv.Itoa(skip+rowsPerPage)
	}
	return page, next
}

// summaryCache summarizes each image of one request once, because many tags may point to it.
type summaryCache struct {
	inspector     *inspect.Inspector
	known         map[ImageID]admin.TagInfo
	manifestsRead int
}

func (s *server) newSummaryCache() *summaryCache {
	return &summaryCache{inspector: s.inspector, known: map[ImageID]admin.TagInfo{}}
}

// fillTagSummary adds the size, platforms, kind and signature mark to a tag.
func (c *summaryCache) fillTagSummary(r *http.Request, repo string, tag *admin.TagInfo) {
	id := ImageID{Repository: repo, Digest: tag.Digest}
	info, ok := c.known[id]
	if !ok {
		n := 0
		info, n = c.inspector.Summarize(r.Context(), repo, tag.Digest)
		c.known[id], c.manifestsRead = info, c.manifestsRead+n
	}
	tag.Size = info.Size
	tag.Kind = info.Kind
	tag.Signed = info.Signed
	tag.Platform = info.Platform
	tag.Platforms = info.Platforms
	tag.MissingPlatforms = info.MissingPlatforms
}

// toTagInfo returns what the metadata knows of a tag without reading a manifest.
func toTagInfo(r *http.Request, tag metadata.TagDetails) admin.TagInfo {
	return withTagDetails(r, admin.TagInfo{Digest: tag.Digest}, tag)
}

func toTagView(ctx context.Context, blocks Blocks, repo string, t admin.TagInfo) web.Tag {
	view := web.Tag{Name: t.Tag, Size: t.Size, Platforms: t.DescribePlatforms(), Set: t.Set, By: t.Account, Kind: t.Kind, IsSigned: t.Signed}
	view.Digest = t.Digest.String()
	view.IsBlocked = isImageBlocked(ctx, blocks, repo, t.Digest)
	view.Findings = t.Findings
	return view
}

// serveImagesPage handles GET /images?q=&last=&sort=&skip=. It lists the repositories that match q. If q
// names one image, it redirects there.
func (s *server) serveImagesPage(w http.ResponseWriter, r *http.Request) error {
	view := web.Images{Frame: s.newPageFrame(r, "Images")}
	view.Here, view.Query = "/images", truncateForLog(strings.TrimSpace(r.URL.Query().Get("q")))
	q := s.parseSearchQuery(r, view.Query)
	mayOpen := q.ref != "" && (view.Admin || s.isAllowedOrOperator(r, s.resolveReleasePattern(q.name), auth.Pull))
	if mayOpen && s.isKnownRepository(r, q.name) {
		return redirectSeeOther(w, "/images/"+q.name+q.ref)
	}
	isVisible, err := s.Auth.Catalog(requestStateFrom(r).principal)
	if err != nil {
		return err
	}
	if q.digest != "" {
		if view.Matches, view.OmitsMatches, err = s.findReposWithDigestPrefix(r, q.digest, isVisible); err != nil {
			return err
		}
	}
	if len(view.Matches) == 1 && view.Matches[0].Digest != "" && !view.OmitsMatches {
		return redirectSeeOther(w, "/images/"+view.Matches[0].Repository+"@"+view.Matches[0].Digest)
	}
	view.Searched = q.name
	view.IsPattern = strings.Contains(q.name, "*")
	view.IsDigest = q.digest == q.name && q.name != ""
	scope, matches := q.repositoryFilter()
	if err := s.addRepositoryRows(&view, r, scope, func(repo string) bool { return matches(repo) && isVisible(repo) }); err != nil {
		return err
	}
	if mayOpen && len(view.Repositories) == 0 { // its page says what is missing
		return redirectSeeOther(w, "/images/"+q.name+q.ref)
	}
	if tag, isTag := strings.CutPrefix(q.ref, ":"); isTag {
		view.Matches = s.findReposWithTag(view.Repositories, tag)
	}
	if view.Order.By == inspect.ByName && q.digest == "" { // the others read too much to repeat
		view.Every = localRefreshSeconds
	}
	return s.pages.Write(w, http.StatusOK, view)
}

// addRepositoryRows adds one page of the repositories that match, in the requested order.
func (s *server) addRepositoryRows(view *web.Images, r *http.Request, scope metadata.Scope, match func(repo string) bool) error {
	p, err := parsePageParams(r, oci.CheckName)
	if err != nil {
		return err
	}
	skip := 0
	if view.Order, skip, err = parseListOrder(r, queryFromNonEmptyPairs("q", view.Query), inspect.ByName, inspect.ByPushed, inspect.BySize, inspect.ByTags); err != nil {
		return err
	}
	isSorted := view.Order.By != inspect.ByName
	p.N = rowsPerPage
	if isSorted {
		p = metadata.Page{N: maxSortedRows}
	}
	p.Scope = scope
	repos, err := s.Catalog.Summaries(r.Context(), p, match)
	if err != nil {
		return err
	}
	var rows []admin.ImageSummary
	summaries := s.newSummaryCache()
	for _, one := range repos.Items {
		if summaries.manifestsRead > maxSortedManifests {
			repos.More = true
			break
		}
		newest := toTagInfo(r, one.Newest)
		if one.Tags > 0 && view.Order.By == inspect.BySize {
			summaries.fillTagSummary(r, one.Name, &newest)
		}
		rows = append(rows, admin.ImageSummary{Repository: one.Name, Tags: one.Tags, AttachmentTags: one.AttachmentTags, Newest: &newest})
	}
	view.More = repos.More && !isSorted
	if isSorted {
		if repos.More {
			view.Order.Limit = len(rows)
		}
		inspect.SortRepositories(rows, view.Order.By)
		rows, view.Next = cutSortedPage(rows, view.Order, skip)
	}
	for _, one := range rows {
		row := web.Listed{Name: one.Repository, Tags: one.Tags - one.AttachmentTags}
		if row.Tags > 0 {
			summaries.fillTagSummary(r, one.Repository, one.Newest)
			row.Newest = toTagView(r.Context(), s.Admin.Blocks, one.Repository, *one.Newest)
		}
		view.Repositories = append(view.Repositories, row)
	}
	return nil
}

// queryFromNonEmptyPairs builds query parameters from alternating names and values, and omits the pairs whose
// value is empty.
func queryFromNonEmptyPairs(pairs ...string) url.Values {
	values := url.Values{}
	for pair := range slices.Chunk(pairs, 2) {
		if pair[1] != "" {
			values.Set(pair[0], pair[1])
		}
	}
	return values
}

// serveRepositoryPage handles GET /images/NAME?tag=&all=&set=&last=&sort=&skip=. It lists the tags whose
// names contain the "tag" parameter, newest first unless "sort" is given. "last" and "set" are the name and
// time of the last tag on the previous page. The tags of attachments are listed only if "all" is given.
func (s *server) serveRepositoryPage(w http.ResponseWriter, r *http.Request) error {
	repo := mux.Vars(r)["name"]
	q := r.URL.Query()
	view := web.Repository{Frame: s.newPageFrame(r, repo), Name: repo, Filter: truncateForLog(strings.TrimSpace(q.Get("tag"))), ShowsAll: q.Get("all") != ""}
	view.Here = "/images"
	if err := s.addTagRows(&view, r); errors.Is(err, oci.ErrNameUnknown) {
		return s.serveDeletedRepositoryPage(w, r, view, err)
	} else if err != nil {
		return err
	}
	view.Reasons = s.explainRetentionOfTagRows(r, view)
	s.addRepositorySpace(&view, r)
	if view.Order.By == inspect.ByPushed { // the other orders read too much to repeat
		view.Every = localRefreshSeconds
	}
	if !q.Has("last") && !q.Has("skip") { // only on the first page, because it scans the whole history
		if err := s.addDeletedTags(&view, r); err != nil {
			return err
		}
	}
	return s.pages.Write(w, http.StatusOK, view)
}

// addTagRows adds one page of the tags that match the view's filter, in the requested order.
func (s *server) addTagRows(view *web.Repository, r *http.Request) (err error) {
	q := r.URL.Query()
	skip := 0
	if view.Order, skip, err = parseListOrder(r, queryFromNonEmptyPairs("tag", view.Filter, "all", truncateForLog(q.Get("all"))), inspect.ByPushed, inspect.ByName, inspect.BySize); err != nil {
		return err
	}
	query := metadata.TagQuery{N: rowsPerPage, Contains: view.Filter, WithAttachments: view.ShowsAll}
	isSorted := view.Order.By != inspect.ByPushed
	if isSorted {
		query.N = maxSortedRows - 1
	} else if query.After, err = parseLastTag(r); err != nil {
		return err
	}
	tags, counts, err := s.Catalog.NewestTags(r.Context(), view.Name, query)
	if err != nil {
		return err
	}
	view.Total = counts.Tags
	if !view.ShowsAll {
		view.Total -= counts.AttachmentTags
		view.HasHidden = counts.AttachmentTags > 0
	}
	var rows []admin.TagInfo
	summaries := s.newSummaryCache()
	for _, tag := range tags.Items {
		row := toTagInfo(r, tag)
		if view.Order.By == inspect.BySize {
			if summaries.manifestsRead > maxSortedManifests {
				break
			}
			summaries.fillTagSummary(r, view.Name, &row)
		}
		rows = append(rows, row)
	}
	if isSorted {
		if len(rows) < view.Total {
			view.Order.Limit = len(rows)
		}
		inspect.SortTags(rows, view.Order.By)
		rows, view.More = cutSortedPage(rows, view.Order, skip)
	} else if tags.More {
		end := rows[len(rows)-1]
		view.More = "/images/" + view.Name + "?" + queryFromNonEmptyPairs("last", end.Tag, "set", strconv.FormatInt(end.Set.UnixNano(), 10), "tag", view.Filter, "all", view.Order.Query.Get("all")).Encode()
	}
	for i := range rows {
		summaries.fillTagSummary(r, view.Name, &rows[i])
	}
	addTagFindings(r.Context(), s.Admin.Findings, s.newFindingsViewer(r), view.Name, rows)
	view.ScanNote = admin.DescribeOldestDatabase(rows, time.Now())
	for _, row := range rows {
		view.Tags = append(view.Tags, toTagView(r.Context(), s.Admin.Blocks, view.Name, row))
	}
	return nil
}
