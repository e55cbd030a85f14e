package api

import (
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
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Bounds on the deleted tags of a repository's page.
const (
	maxUndo     = 10  // that it shows
	maxSearched = 500 // changes of the repository in which they are searched
)

// maxLatest is how many images the first page shows.
const maxLatest = 8

// activityPage answers GET /activity?part=&before= with the changes whose images contain
// part in their references.
func (s *server) activityPage(w http.ResponseWriter, r *http.Request) error {
	q := r.URL.Query()
	view := web.Activity{Frame: s.frame(r, "Activity"), Filter: shorten(strings.TrimSpace(q.Get("part")))}
	view.Here, view.Every = "/activity", refreshLocal
	before := uint64(0)
	if text := q.Get("before"); text != "" {
		var err error
		if before, err = strconv.ParseUint(text, 10, 64); err != nil {
			return oci.ErrUnsupported.Because("before must be the number of a change")
		}
	}
	sees, err := s.Auth.Catalog(visitOf(r).who)
	if err != nil {
		return err
	}
	found, err := s.Catalog.History(r.Context(), before, perPage, func(repo string, tags []string) bool {
		has := func(tag string) bool { return strings.Contains(repo+":"+tag, view.Filter) }
		return (strings.Contains(repo, view.Filter) || slices.ContainsFunc(tags, has)) && sees(repo)
	})
	if err != nil {
		return err
	}
	for _, c := range s.shownChanges(r, found.Items) {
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

// latest returns the tags that were set last and are still there, and the zones that have
// their images. The page does without where that cannot be told now.
func (s *server) latest(r *http.Request) (shown []web.Latest) {
	sees, err := s.Auth.Catalog(visitOf(r).who)
	if err != nil {
		return nil
	}
	var images []ImageID
	found, _ := s.Catalog.History(r.Context(), 0, perPage, func(repo string, _ []string) bool { return sees(repo) })
	for _, c := range found.Items {
		if c.Kind != metadata.TagSet || len(shown) == maxLatest {
			continue
		}
		if now, err := s.Catalog.TagHere(c.Repository, c.Tags[0]); err != nil || now.Digest != c.Digest || now.Set.Before(c.Time) {
			continue
		}
		if !slices.ContainsFunc(shown, func(one web.Latest) bool { return one.Repository == c.Repository && one.Tag == c.Tags[0] }) {
			shown = append(shown, web.Latest{Repository: c.Repository, Tag: c.Tags[0], Set: c.Time, By: shownTo(r, c.By)})
			images = append(images, ImageID{c.Repository, c.Digest})
		}
	}
	s.addZones(r, shown, images)
	return shown
}

// addZones adds how much of the images each zone has, for a client that may pull them.
func (s *server) addZones(r *http.Request, shown []web.Latest, images []ImageID) {
	if s.Latest == nil {
		return
	}
	may := slices.DeleteFunc(slices.Clone(images), func(one ImageID) bool {
		return s.Auth.Allow(visitOf(r).who, one.Repository, auth.Pull) != nil
	})
	found := s.Latest(r.Context(), may)
	for i, one := range images {
		shown[i].Places = places(found[one])
	}
}

// shownChanges returns changes as pages show them. One can be undone if the sender of r
// may push, the image from before is still here, and the tag has not changed since.
func (s *server) shownChanges(r *http.Request, changes []metadata.NameChange) (shown []web.Change) {
	who := visitOf(r).who
	for _, c := range changes {
		one := web.Change{
			Time: c.Time, By: shownTo(r, c.By), Kind: kindOfChange(c), Repository: c.Repository, Tags: c.Tags,
			MoreTags: c.Tagged - len(c.Tags), Digest: c.Digest.String(), Before: c.Before.String(),
		}
		if (one.Kind == admin.ChangeRemoved || one.Kind == admin.ChangeMoved) && s.Auth.Allow(who, c.Repository, auth.Push) == nil && s.pushes(c.Repository, auth.Push) == nil {
			now, err := s.Catalog.TagHere(c.Repository, one.Tag())
			_, gone := s.Catalog.ManifestHere(c.Repository, c.Before)
			one.MayUndo = err == nil && gone == nil && now.Digest == c.Digest && (now.Digest == "" || now.Set.Equal(c.Time) && s.checkTagsMutable(c.Repository, one.Tag()) == nil)
		}
		shown = append(shown, one)
	}
	return shown
}

// addDeleted adds the tags that were deleted last, and that nobody has set since.
func (s *server) addDeleted(view *web.Repository, r *http.Request) error {
	found, err := s.Catalog.History(r.Context(), 0, maxSearched, func(repo string, _ []string) bool { return repo == view.Name })
	if err != nil {
		return err
	}
	seen := map[string]bool{}
	removed := slices.DeleteFunc(found.Items, func(c metadata.NameChange) bool {
		last := c.Kind == metadata.TagRemoved && !seen[c.Tags[0]]
		for _, tag := range c.Tags {
			seen[tag] = true
		}
		return !last
	})
	view.Undo = s.shownChanges(r, removed[:min(len(removed), maxUndo)])
	if tag := r.URL.Query().Get("deleted"); tag != "" {
		if i := slices.IndexFunc(view.Undo, func(c web.Change) bool { return c.Tag() == tag }); i >= 0 {
			gone := view.Undo[i]
			view.Gone, view.Undo = &gone, slices.Delete(view.Undo, i, i+1)
		}
	}
	return nil
}

// deleteTag answers POST /tags/delete?repo=&ref=&was= of a form.
func (s *server) deleteTag(w http.ResponseWriter, r *http.Request) error {
	repo, tag := mux.Vars(r)["name"], mux.Vars(r)["reference"]
	if err := oci.CheckTag(tag); err != nil { // a page deletes no images
		return err
	}
	if err := s.unchanged(r, tag); err != nil {
		return err
	}
	if _, err := s.deleteReference(r, repo, oci.Reference{Tag: tag}); err != nil {
		return err
	}
	return redirect(w, "/images/"+repo+"?"+url.Values{"deleted": {tag}}.Encode())
}

// putTagBack answers POST /tags/set?repo=&ref=&tag=&was= of a form.
func (s *server) putTagBack(w http.ResponseWriter, r *http.Request) error {
	tags, err := tagParameters(r)
	if err != nil {
		return err
	}
	for _, tag := range tags {
		if err := s.unchanged(r, tag); err != nil {
			return err
		}
	}
	if _, err := s.tagAgain(r, tags); err != nil {
		return err
	}
	return redirect(w, "/images/"+mux.Vars(r)["name"]+":"+tags[0])
}

// unchanged returns an error unless the tag names what the form's page showed, which may have
// been open for days. The parameter was has that digest, or is empty where there was no tag.
func (s *server) unchanged(r *http.Request, tag string) error {
	now, err := s.Catalog.Manifest(r.Context(), mux.Vars(r)["name"], oci.Reference{Tag: tag})
	if err != nil && !errors.Is(err, oci.ErrManifestUnknown) {
		return err
	}
	if now.Digest.String() != r.URL.Query().Get("was") {
		return oci.ErrConflict.Because("the tag %s has changed since the page was loaded; reload it and try again", tag)
	}
	return nil
}

// fetchNow answers POST /fetch?repo=&ref=&zone= of a form: the zone fetches the image.
func (s *server) fetchNow(w http.ResponseWriter, r *http.Request) error {
	repo, zone := mux.Vars(r)["name"], r.URL.Query().Get("zone")
	ref, err := oci.ParseReference(mux.Vars(r)["reference"])
	if err != nil {
		return err
	}
	if s.Sites == nil {
		return oci.ErrUnsupported
	}
	if err := s.Sites.FetchAt(r.Context(), repo, ref, nil, zone); err != nil {
		return err
	}
	between := ":"
	if ref.Tag == "" {
		between = "@"
	}
	return redirect(w, "/images/"+repo+between+ref.String()+"?"+url.Values{"fetching": {zone}}.Encode())
}

// maxHappened is how many changes of its tag the page of an image shows.
const maxHappened = 5

// addHappened adds the last changes of the tag, for a client that may list tags.
func (s *server) addHappened(view *web.Image, r *http.Request) {
	if view.Tag == "" || s.Auth.Allow(visitOf(r).who, view.Name, auth.List) != nil {
		return
	}
	// The page has proven the tag already; another proof would cost thin links more.
	changes, _ := s.Catalog.HistoryHere(r.Context(), maxHappened, func(repo string, tags []string) bool {
		return repo == view.Name && slices.Contains(tags, view.Tag)
	})
	view.Happened = s.shownChanges(r, changes)
}
