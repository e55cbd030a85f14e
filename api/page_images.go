package api

import (
	"cmp"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/metadata"
)

// These constants limit how much one page shows.
const (
	rowsPerPage   = 100 // repositories, tags or history entries
	maxShownItems = 20  // annotations, referrers or other tags of an image
	maxShownText  = 500 // bytes of an annotation
	maxShownParts = 500 // manifests and blobs of an image
)

// predicateTypeAnnotation is the annotation in which an attestation declares its kind.
const predicateTypeAnnotation = "in-toto.io/predicate-type"

// matchImagePath matches /images/NAME or, if withReference is set, /images/NAME:TAG and
// /images/NAME@DIGEST. The part after /images/ is thus an image reference as clients write it.
func matchImagePath(withReference bool) mux.MatcherFunc {
	return func(r *http.Request, m *mux.RouteMatch) bool {
		text, ok := strings.CutPrefix(r.URL.Path, "/images/")
		if !ok || text == "" || !acceptsHTML(r, m) {
			return false
		}
		text = strings.TrimSuffix(text, "/")
		name, ref, found := strings.Cut(text, "@")
		if !found {
			name, ref, found = strings.Cut(text, ":")
		}
		m.Vars = map[string]string{"name": name}
		if withReference {
			m.Vars["reference"] = ref
		}
		return found == withReference
	}
}

// serveImagesPage handles GET /images?q=&last=. It lists the repositories whose names contain q. If
// q has a tag or digest, it redirects to that image.
func (s *server) serveImagesPage(w http.ResponseWriter, r *http.Request) error {
	p, err := parsePageParams(r, oci.CheckName)
	if err != nil {
		return err
	}
	view := web.Images{Frame: s.newPageFrame(r, "Images")}
	view.Here, view.Every, view.Query = "/images", localRefreshSeconds, truncateForLog(strings.TrimSpace(r.URL.Query().Get("q")))
	wanted := strings.TrimPrefix(extractImageReference(view.Query), view.Host+"/")
	if strings.ContainsAny(wanted, ":@") {
		return redirectSeeOther(w, (&url.URL{Path: "/images/" + wanted}).String())
	}
	isVisible, err := s.Auth.Catalog(requestStateFrom(r).principal)
	if err != nil {
		return err
	}
	wanted = strings.ToLower(wanted)
	p.N = rowsPerPage
	repos, err := s.Catalog.Summaries(r.Context(), p, func(repo string) bool { return strings.Contains(repo, wanted) && isVisible(repo) })
	if err != nil {
		return err
	}
	view.More = repos.More
	for _, one := range repos.Items {
		row := web.Listed{Name: one.Name, Tags: one.Tags}
		if one.Tags > 0 {
			info, _ := s.summarizeImage(one.Name, one.Newest.Digest)
			row.Newest = toTagView(withTagDetails(r, info, one.Newest))
		}
		view.Repositories = append(view.Repositories, row)
	}
	return s.pages.Write(w, http.StatusOK, view)
}

// extractImageReference returns the reference at the end of pasted text such as "docker pull
// registry.example/app:v1", without a URL scheme. References contain no spaces.
func extractImageReference(text string) string {
	text = text[strings.LastIndexByte(text, ' ')+1:]
	if _, rest, ok := strings.Cut(text, "://"); ok {
		return rest
	}
	return text
}

func toTagView(t admin.TagInfo) web.Tag {
	return web.Tag{Name: t.Tag, Size: t.Size, Platforms: t.Platforms, Set: t.Set, By: t.Account}
}

// serveRepositoryPage handles GET /images/NAME?tag=&set=&last=. It lists the tags that contain tag,
// newest first. last and set are the name and time of the last tag on the previous page.
func (s *server) serveRepositoryPage(w http.ResponseWriter, r *http.Request) error {
	repo, q := mux.Vars(r)["name"], r.URL.Query()
	view := web.Repository{Frame: s.newPageFrame(r, repo), Name: repo, Filter: truncateForLog(strings.TrimSpace(q.Get("tag")))}
	view.Here, view.Every = "/images", localRefreshSeconds
	after := metadata.TagDetails{Name: q.Get("last")}
	if after.Name != "" {
		at, err := strconv.ParseInt(q.Get("set"), 10, 64)
		if err != nil {
			return oci.ErrUnsupported.Because("set must be a time in nanoseconds")
		}
		after.Set = time.Unix(0, at)
	}
	tags, total, err := s.Catalog.NewestTags(r.Context(), repo, after, rowsPerPage, func(tag string) bool { return strings.Contains(tag, view.Filter) })
	if err != nil {
		return err
	}
	view.Total = total
	s.addRepositorySpace(&view, r)
	known := map[digest.Digest]admin.TagInfo{} // cache, because many tags may point to one image
	for _, tag := range tags.Items {
		info, ok := known[tag.Digest]
		if !ok {
			info, _ = s.summarizeImage(repo, tag.Digest)
			known[tag.Digest] = info
		}
		view.Tags = append(view.Tags, toTagView(withTagDetails(r, info, tag)))
	}
	if tags.More {
		end := tags.Items[len(tags.Items)-1]
		next := url.Values{"last": {end.Name}, "set": {strconv.FormatInt(end.Set.UnixNano(), 10)}}
		if view.Filter != "" {
			next.Set("tag", view.Filter)
		}
		view.More = "/images/" + repo + "?" + next.Encode()
	}
	if after.Name == "" && view.Filter == "" { // only on the unfiltered first page, because it scans the whole history
		if err := s.addDeletedTags(&view, r); err != nil {
			return err
		}
	}
	view.Reasons = s.explainTagRows(view)
	return s.pages.Write(w, http.StatusOK, view)
}

// serveImagePage handles GET /images/NAME:TAG and /images/NAME@DIGEST.
func (s *server) serveImagePage(w http.ResponseWriter, r *http.Request) error {
	repo := mux.Vars(r)["name"]
	ref, err := oci.ParseReference(mux.Vars(r)["reference"])
	if err != nil {
		return err
	}
	found, err := s.locateImage(r.Context(), repo, ref, nil, "")
	if err != nil {
		return err
	}
	view := web.Image{Frame: s.newPageFrame(r, repo+":"+ref.Tag), Name: repo, Tag: ref.Tag, Digest: found.Digest.String(), More: found.More}
	if ref.Tag == "" {
		view.Title = repo
	}
	view.Here, view.Every = "/images", meshRefreshSeconds
	if found.Degraded {
		view.Stale = "stale"
		if found.Age > 0 {
			view.Stale = "up to " + found.Age.Round(time.Second).String() + " stale"
		}
	}
	for _, n := range found.Silent {
		view.Silent = append(view.Silent, n.Name)
	}
	s.addImageParts(&view, found)
	s.addAnnotations(&view, found.Digest)
	s.addOtherTagsAndReferrers(&view, r, found.Digest)
	s.addTagDetails(&view, r)
	s.addTagHistory(&view, r)
	view.MayFetch = s.Sites != nil && (s.Auth.Open() || !requestStateFrom(r).principal.Anonymous())
	view.Fetching = r.URL.Query().Get("fetching")
	return s.pages.Write(w, http.StatusOK, view)
}

// addImageParts adds the image's manifests and blobs, and how much of them each zone holds.
func (s *server) addImageParts(view *web.Image, found admin.Whereabouts) {
	for _, p := range found.Parts {
		if p.AttachedTo != "" {
			continue
		}
		view.Size += p.Size
		if p.Platform != "" && p.Platform != admin.AttestationPlatform && p.State != admin.PartAbsent {
			view.Platforms = append(view.Platforms, web.Platform{Name: p.Platform, Size: s.sumBlobSizes(found.Repository, p.Digest)})
		}
	}
	absent := found.Absent()
	view.Places, view.Absent = toZoneCoverage(found), absent[:min(len(absent), maxShownItems)]
	for i, p := range found.Parts {
		if i == maxShownParts {
			view.More = true
			break
		}
		part := web.Part{Kind: p.Kind, Platform: p.Platform, Digest: p.Digest.String(), Size: p.Size, Everywhere: p.State == admin.PartInLog}
		if p.Platform == admin.AttestationPlatform {
			part.Kind, part.Platform = "attestation", ""
		}
		if p.AttachedTo != "" {
			part.Kind = "attached " + p.Kind
		}
		switch p.State {
		case admin.PartAbsent:
			part.Lost = "missing: push the image again"
			if s.checkMirrorAllowsPush(found.Repository, auth.Push) != nil {
				part.Lost = "not fetched from the upstream"
			}
		case admin.PartUnknown:
			part.Lost = "unknown"
		}
		for _, z := range found.Zones {
			part.Copies = append(part.Copies, len(p.Holders[z.Zone]))
		}
		view.Parts = append(view.Parts, part)
	}
}

// toZoneCoverage returns how much of an image each zone holds.
func toZoneCoverage(found admin.Whereabouts) (shown []web.Place) {
	total := int64(0)
	for _, p := range found.Parts {
		if p.State == admin.PartPlaced || p.IsMissingBlob() {
			total += p.Size
		}
	}
	if total == 0 && len(found.Absent()) > 0 { // an index without its child manifests must not be shown as complete
		return nil
	}
	for _, z := range found.Zones {
		shown = append(shown, web.Place{Zone: z.Zone, Missing: z.Left(), Total: total, Blobs: z.Blobs, Of: z.Of, Unsure: z.Unsure, Why: z.Why})
	}
	return shown
}

// parseLocalManifest parses a manifest whose body is stored inline in this node's metadata.
func (s *server) parseLocalManifest(repo string, d digest.Digest) (oci.Manifest, bool) {
	stored, err := s.Catalog.ManifestHere(repo, d)
	if err != nil || stored.Body == nil {
		return oci.Manifest{}, false
	}
	m, err := oci.ParseManifest(stored.MediaType, stored.Digest, stored.Body)
	return m, err == nil
}

// sumBlobSizes returns the total size of the config and layers of a single-platform image.
func (s *server) sumBlobSizes(repo string, d digest.Digest) (size int64) {
	m, _ := s.parseLocalManifest(repo, d)
	for _, b := range m.Blobs {
		size += b.Size
	}
	return size
}

// addAnnotations adds the manifest's first annotations, sorted by key.
func (s *server) addAnnotations(view *web.Image, d digest.Digest) {
	m, _ := s.parseLocalManifest(view.Name, d)
	for _, key := range slices.Sorted(maps.Keys(m.Annotations)) {
		if len(view.Annotations) == maxShownItems {
			break
		}
		view.Annotations = append(view.Annotations, web.Annotation{Key: truncateForDisplay(key), Value: truncateForDisplay(m.Annotations[key])})
	}
}

// truncateForDisplay shortens user-supplied text to maxShownText bytes, and marks the cut with an
// ellipsis.
func truncateForDisplay(text string) string {
	if len(text) <= maxShownText {
		return text
	}
	return strings.ToValidUTF8(text[:maxShownText], "") + "…"
}

// addTagDetails adds who set the tag and when, and whether the client may delete it.
func (s *server) addTagDetails(view *web.Image, r *http.Request) {
	if view.Tag == "" {
		return
	}
	principal := requestStateFrom(r).principal
	if tag, err := s.Catalog.TagHere(view.Name, view.Tag); err == nil && tag.Digest.String() == view.Digest {
		view.Set, view.By = tag.Set, redactAccountForAnonymous(r, tag.By)
	}
	view.MayDelete = s.Auth.Allow(principal, view.Name, auth.Delete) == nil && s.checkTagsMutable(view.Name, view.Tag) == nil
	switch {
	case !s.acceptsTagOn(r.Context(), view.Name, digest.Digest(view.Digest)):
		view.DeleteRisk = "This tag is mirrored, and cannot be put back. It returns only if the upstream still has it."
	case s.Auth.Allow(principal, view.Name, auth.Push) != nil:
		view.DeleteRisk = "Your account may not push here, so it cannot put the tag back."
	}
}

// addOtherTagsAndReferrers adds the image's referrers and, if the client may list tags, its other
// tags. It ignores errors, because the page works without these lists.
func (s *server) addOtherTagsAndReferrers(view *web.Image, r *http.Request, d digest.Digest) {
	if s.Auth.Allow(requestStateFrom(r).principal, view.Name, auth.List) == nil {
		tags, _ := s.Catalog.TagsOn(r.Context(), view.Name, d)
		tags = slices.DeleteFunc(tags, func(tag string) bool { return tag == view.Tag })
		view.Tags = tags[:min(len(tags), maxShownItems)]
	}
	referrers, _ := s.Catalog.Referrers(r.Context(), view.Name, d, "", metadata.Page{N: maxShownItems})
	for _, one := range referrers.Items {
		view.Attached = append(view.Attached, web.Attachment{Type: truncateForDisplay(cmp.Or(one.ArtifactType, one.MediaType)), About: truncateForDisplay(one.Annotations[predicateTypeAnnotation]), Digest: one.Digest.String(), Size: one.Size})
	}
}
