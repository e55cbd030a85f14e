package api

import (
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// maxRecentTags is the number of recently set tags on the home page.
const maxRecentTags = 8

// serveActivityPage handles GET /activity?part=&before=. It lists the changes whose REPO:TAG
// contains part.
func (s *server) serveActivityPage(w http.ResponseWriter, r *http.Request) error {
	q := r.URL.Query()
	view := web.Activity{Frame: s.newPageFrame(r, "Activity"), Filter: truncateForLog(strings.TrimSpace(q.Get("part")))}
	view.Here = "/activity"
	view.Every = localRefreshSeconds
	before := uint64(0)
	if text := q.Get("before"); text != "" {
		var err error
		if before, err = strconv.ParseUint(text, 10, 64); err != nil {
			return oci.ErrUnsupported.Because("before must be the number of a change")
		}
	}
	isVisible, err := s.Auth.Catalog(requestStateFrom(r).principal)
	if err != nil {
		return err
	}
	found, err := s.Catalog.History(r.Context(), before, rowsPerPage, func(repo string, tags []string) bool {
		has := func(tag string) bool { return containsFold(repo+":"+tag, view.Filter) }
		return (containsFold(repo, view.Filter) || slices.ContainsFunc(tags, has)) && isVisible(repo)
	})
	if err != nil {
		return err
	}
	changes := s.toChangeViews(r, found.Items)
	s.addVersionTags(found.Items, changes)
	for _, c := range changes {
		date := c.Time.UTC().Truncate(24 * time.Hour)
		if n := len(view.Days); n == 0 || !view.Days[n-1].Date.Equal(date) {
			view.Days = append(view.Days, web.Day{Date: date})
		}
		day := &view.Days[len(view.Days)-1]
		day.Changes = append(day.Changes, c)
	}
	if found.More {
		next := url.Values{"before": {strconv.FormatUint(found.Items[len(found.Items)-1].Number, 10)}}
		if view.Filter != "" {
			next.Set("part", view.Filter)
		}
		view.More = "/activity?" + next.Encode()
	}
	return s.pages.Write(w, http.StatusOK, view)
}

// containsFold reports whether text contains part, in any letter case.
func containsFold(text, part string) bool {
	return part == "" || strings.Contains(strings.ToLower(text), strings.ToLower(part))
}

// addVersionTags names both images of each move. shown has the views of changes, whose tags the client may list.
func (s *server) addVersionTags(changes []metadata.NameChange, shown []web.Change) {
	var images []ImageID
	for i, c := range changes {
		if shown[i].Kind == admin.ChangeMoved {
			images = append(images, ImageID{Repository: c.Repository, Digest: c.Before}, ImageID{Repository: c.Repository, Digest: c.Digest})
		}
	}
	versions, _ := s.Admin.Releases.ReadVersionTags(images) // the page is of use with digests
	for i, c := range changes {
		shown[i].BeforeVersion = versions[ImageID{Repository: c.Repository, Digest: c.Before}]
		shown[i].Version = versions[ImageID{Repository: c.Repository, Digest: c.Digest}]
	}
}

// listRecentTags returns the most recently set tags that still exist, and with showsZones the zones that hold their
// images. It ignores errors, because the home page works without this list.
func (s *server) listRecentTags(r *http.Request, showsZones bool) (shown []web.Latest) {
	isVisible, err := s.Auth.Catalog(requestStateFrom(r).principal)
	if err != nil {
		return nil
	}
	var images []ImageID
	found, _ := s.Catalog.History(r.Context(), 0, rowsPerPage, func(repo string, tags []string) bool {
		return (len(tags) == 0 || oci.AttachedTo(tags[0]) == "") && isVisible(repo) // a signature is not an image
	})
	for _, c := range found.Items {
		if c.Kind != metadata.TagSet || len(shown) == maxRecentTags {
			continue
		}
		if now, err := s.Catalog.TagHere(c.Repository, c.Tags[0]); err != nil || now.Digest != c.Digest || now.Set.Before(c.Time) {
			continue
		}
		if !slices.ContainsFunc(shown, func(one web.Latest) bool { return one.Repository == c.Repository && one.Tag == c.Tags[0] }) {
			latest := web.Latest{Repository: c.Repository, Tag: c.Tags[0], Set: c.Time, By: redactAccountForAnonymous(r, c.By)}
			latest.IsBlocked = isImageBlocked(r.Context(), s.Admin.Blocks, c.Repository, c.Digest)
			shown = append(shown, latest)
			images = append(images, ImageID{Repository: c.Repository, Digest: c.Digest})
		}
	}
	if showsZones {
		s.fillBytesHeldPerZone(r, shown, images)
	}
	return shown
}

// fillBytesHeldPerZone records in shown[i] how much of images[i] each zone holds. It skips images that the
// client may neither pull nor audit.
func (s *server) fillBytesHeldPerZone(r *http.Request, shown []web.Latest, images []ImageID) {
	principal := requestStateFrom(r).principal
	readable := slices.DeleteFunc(slices.Clone(images), func(one ImageID) bool {
		return s.Auth.Allow(principal, one.Repository, auth.Pull) != nil && !s.isAuditor(principal)
	})
	found := s.Latest(r.Context(), readable)
	for i, one := range images {
		shown[i].Places = toZoneCoverage(found[one])
	}
}

// toChangeViews converts history entries for display. A change can be undone if the sender may push,
// the previous image still exists, and the tag has not changed since.
func (s *server) toChangeViews(r *http.Request, changes []metadata.NameChange) (shown []web.Change) {
	principal := requestStateFrom(r).principal
	parts := newDeletedParts(s.Catalog)
	for i, c := range changes {
		one := web.Change{
			Time: c.Time, By: redactAccountForAnonymous(r, c.By), Kind: classifyChange(c), Repository: c.Repository, Tags: c.Tags,
			MoreTags: c.Tagged - len(c.Tags), Digest: c.Digest.String(), Before: c.Before.String(),
		}
		if (one.Kind == admin.ChangeRemoved || one.Kind == admin.ChangeMoved) && s.Auth.Allow(principal, c.Repository, auth.Push) == nil && s.acceptsTagOn(r.Context(), c.Repository, c.Before) {
			now, err := s.Catalog.TagHere(c.Repository, one.Tag())
			_, gone := s.Catalog.ManifestHere(c.Repository, c.Before)
			one.MayUndo = err == nil && gone == nil && now.Digest == c.Digest && (now.Digest == "" || (now.Set.Equal(c.Time) && s.checkTagsMutable(c.Repository, one.Tag()) == nil))
		}
		if one.Kind == admin.ChangeSet {
			one.IsCopy = c.IsCopy || c.By == auth.SiteListName || (c.By == "" && s.checkMirrorAllowsPush(c.Repository, auth.Push) != nil)
			one.IsPutBack = c.IsCopy && undoesDeletion(c, changes[i+1:])
		}
		one.PartOf = parts.findImage(c).String()
		if (deletesContent(c) && one.PartOf == "") || (one.Kind == admin.ChangeRemoved && s.isDeletedTag(c.Repository, one.Tag(), c.Before)) {
			one.MayUndelete = parts.describeFate(c) == admin.ImageDeleted && s.mayUndelete(r, c.Repository)
		}
		shown = append(shown, one)
	}
	s.groupUndoButtons(r, changes, shown)
	return shown
}

// undoesDeletion reports whether set names an image that its tag lost in an older change. The history itself marks a
// tag that was put back like one that a sync or a restore has copied.
func undoesDeletion(set metadata.NameChange, older []metadata.NameChange) bool {
	return slices.ContainsFunc(older, func(c metadata.NameChange) bool {
		return c.Repository == set.Repository && c.Before == set.Digest && slices.Contains(c.Tags, set.Tags[0])
	})
}

func deletesContent(c metadata.NameChange) bool {
	return c.Kind == metadata.ManifestDeleted || c.Kind == metadata.BlobDeleted
}

// mayUndelete reports whether the sender may bring back deleted images of repo.
func (s *server) mayUndelete(r *http.Request, repo string) bool {
	principal := requestStateFrom(r).principal
	return s.checkMirrorAllowsPush(repo, auth.Push) == nil && s.Auth.Allow(principal, repo, auth.Push) == nil && s.Auth.Allow(principal, repo, auth.Delete) == nil
}

// handlePrefetchForm handles POST /fetch?repo=&ref=&zone=, which prefetches an image to a zone.
func (s *server) handlePrefetchForm(w http.ResponseWriter, r *http.Request) error {
	repo := mux.Vars(r)["name"]
	zone := r.URL.Query().Get("zone")
	ref, err := oci.ParseReference(mux.Vars(r)["reference"])
	if err != nil {
		return err
	}
	if err := s.Sites.FetchAt(r.Context(), repo, ref, nil, zone); err != nil {
		return err
	}
	separator := ":"
	if ref.Tag == "" {
		separator = "@"
	}
	return redirectSeeOther(w, "/images/"+repo+separator+ref.String()+"?"+url.Values{"fetching": {zone}}.Encode())
}

// maxTagEvents is the number of history entries on an image's page.
const maxTagEvents = 5

// addTagHistory adds the tag's latest changes, if the client may list tags.
func (s *server) addTagHistory(view *web.Image, r *http.Request) {
	if view.Tag == "" || s.Auth.Allow(requestStateFrom(r).principal, view.Name, auth.List) != nil {
		return
	}
	// Read local metadata. Resolving the tag has already synced it, and a second sync would add
	// traffic on slow links.
	changes, _ := s.Catalog.HistoryHere(r.Context(), maxTagEvents+1, func(repo string, tags []string) bool {
		return repo == view.Name && slices.Contains(tags, view.Tag)
	})
	view.HasOlderChanges = len(changes) > maxTagEvents
	changes = changes[:min(len(changes), maxTagEvents)]
	view.Happened = s.toChangeViews(r, changes)
	s.addVersionTags(changes, view.Happened)
}
