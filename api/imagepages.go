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

// Bounds on what one page shows.
const (
	perPage       = 100 // repositories or tags
	maxShown      = 20  // annotations, attached manifests, other tags
	maxShownText  = 500 // bytes of an annotation
	maxShownParts = 500 // parts of an image
)

// predicateType is the annotation by which attestations say what they are about.
const predicateType = "in-toto.io/predicate-type"

// byImage matches /images/NAME, or where it has a reference, /images/NAME:TAG and
// /images/NAME@DIGEST, so that what follows /images/ is what clients pull.
func byImage(referred bool) mux.MatcherFunc {
	return func(r *http.Request, m *mux.RouteMatch) bool {
		text, ok := strings.CutPrefix(r.URL.Path, "/images/")
		if !ok || text == "" || !wantsPage(r, m) {
			return false
		}
		text = strings.TrimSuffix(text, "/")
		name, ref, found := strings.Cut(text, "@")
		if !found {
			name, ref, found = strings.Cut(text, ":")
		}
		m.Vars = map[string]string{"name": name}
		if referred {
			m.Vars["reference"] = ref
		}
		return found == referred
	}
}

// imagesPage answers GET /images?q=&last= with the repositories whose names contain q.
// A reference in q leads to its image.
func (s *server) imagesPage(w http.ResponseWriter, r *http.Request) error {
	p, err := page(r, oci.CheckName)
	if err != nil {
		return err
	}
	view := web.Images{Frame: s.frame(r, "Images")}
	view.Here, view.Every, view.Query = "/images", refreshLocal, shorten(strings.TrimSpace(r.URL.Query().Get("q")))
	wanted := strings.TrimPrefix(pasted(view.Query), view.Host+"/")
	if strings.ContainsAny(wanted, ":@") {
		return redirect(w, (&url.URL{Path: "/images/" + wanted}).String())
	}
	sees, err := s.Auth.Catalog(visitOf(r).who)
	if err != nil {
		return err
	}
	wanted = strings.ToLower(wanted)
	p.N = perPage
	repos, err := s.Catalog.Summaries(r.Context(), p, func(repo string) bool { return strings.Contains(repo, wanted) && sees(repo) })
	if err != nil {
		return err
	}
	view.More = repos.More
	for _, one := range repos.Items {
		row := web.Listed{Name: one.Name, Tags: one.Tags}
		if one.Tags > 0 {
			info, _ := s.describe(one.Name, one.Newest.Digest)
			row.Newest = shownTag(ofTag(r, info, one.Newest))
		}
		view.Repositories = append(view.Repositories, row)
	}
	return s.pages.Write(w, http.StatusOK, view)
}

// pasted returns the reference at the end of what clients are told to do, such as
// "docker pull registry.example/app:v1". Names have no spaces.
func pasted(text string) string {
	text = text[strings.LastIndexByte(text, ' ')+1:]
	if _, rest, ok := strings.Cut(text, "://"); ok {
		return rest
	}
	return text
}

// shownTag is a tag as pages show it.
func shownTag(t admin.TagInfo) web.Tag {
	return web.Tag{Name: t.Tag, Size: t.Size, Platforms: t.Platforms, Set: t.Set, By: t.Account}
}

// repositoryPage answers GET /images/NAME?tag=&set=&last= with the tags that contain
// tag. Older ones follow the tag last, which was set at that time.
func (s *server) repositoryPage(w http.ResponseWriter, r *http.Request) error {
	repo, q := mux.Vars(r)["name"], r.URL.Query()
	view := web.Repository{Frame: s.frame(r, repo), Name: repo, Filter: shorten(strings.TrimSpace(q.Get("tag")))}
	view.Here, view.Every = "/images", refreshLocal
	after := metadata.TagDetails{Name: q.Get("last")}
	if after.Name != "" {
		at, err := strconv.ParseInt(q.Get("set"), 10, 64)
		if err != nil {
			return oci.ErrUnsupported.Because("set must be a time in nanoseconds")
		}
		after.Set = time.Unix(0, at)
	}
	tags, total, err := s.Catalog.NewestTags(r.Context(), repo, after, perPage, func(tag string) bool { return strings.Contains(tag, view.Filter) })
	if err != nil {
		return err
	}
	view.Total = total
	known := map[digest.Digest]admin.TagInfo{} // many tags may name one image
	for _, tag := range tags.Items {
		info, ok := known[tag.Digest]
		if !ok {
			info, _ = s.describe(repo, tag.Digest)
			known[tag.Digest] = info
		}
		view.Tags = append(view.Tags, shownTag(ofTag(r, info, tag)))
	}
	if tags.More {
		end := tags.Items[len(tags.Items)-1]
		next := url.Values{"last": {end.Name}, "set": {strconv.FormatInt(end.Set.UnixNano(), 10)}}
		if view.Filter != "" {
			next.Set("tag", view.Filter)
		}
		view.More = "/images/" + repo + "?" + next.Encode()
	}
	if after.Name == "" && view.Filter == "" { // the whole history is read for them
		if err := s.addDeleted(&view, r); err != nil {
			return err
		}
	}
	return s.pages.Write(w, http.StatusOK, view)
}

// imagePage answers GET /images/NAME:TAG and /images/NAME@DIGEST.
func (s *server) imagePage(w http.ResponseWriter, r *http.Request) error {
	repo := mux.Vars(r)["name"]
	ref, err := oci.ParseReference(mux.Vars(r)["reference"])
	if err != nil {
		return err
	}
	found, err := s.whereabouts(r.Context(), repo, ref, nil, "")
	if err != nil {
		return err
	}
	view := web.Image{Frame: s.frame(r, repo+":"+ref.Tag), Name: repo, Tag: ref.Tag, Digest: found.Digest.String(), More: found.More}
	if ref.Tag == "" {
		view.Title = repo
	}
	view.Here, view.Every = "/images", refreshMesh
	if found.Degraded {
		view.Stale = "stale"
		if found.Age > 0 {
			view.Stale = "up to " + found.Age.Round(time.Second).String() + " stale"
		}
	}
	for _, n := range found.Silent {
		view.Silent = append(view.Silent, n.Name)
	}
	s.addParts(&view, found)
	s.addManifest(&view, found.Digest)
	s.addRelated(&view, r, found.Digest)
	s.addTag(&view, r)
	s.addHappened(&view, r)
	view.MayFetch = s.Sites != nil && (s.Auth.Open() || !visitOf(r).who.Anonymous())
	view.Fetching = r.URL.Query().Get("fetching")
	return s.pages.Write(w, http.StatusOK, view)
}

// addParts adds what the image is made of, and how much of that each zone has.
func (s *server) addParts(view *web.Image, found admin.Whereabouts) {
	for _, p := range found.Parts {
		view.Size += p.Size
		if p.Platform != "" && p.Platform != admin.AttestationPlatform && p.State != admin.PartAbsent {
			view.Platforms = append(view.Platforms, web.Platform{Name: p.Platform, Size: s.sizeOf(found.Repository, p.Digest)})
		}
	}
	absent := found.Absent()
	view.Places, view.Absent = places(found), absent[:min(len(absent), maxShown)]
	for i, p := range found.Parts {
		if i == maxShownParts {
			view.More = true
			break
		}
		part := web.Part{Kind: p.Kind, Platform: p.Platform, Digest: p.Digest.String(), Size: p.Size, Everywhere: p.State == admin.PartInLog}
		if p.Platform == admin.AttestationPlatform {
			part.Kind, part.Platform = "attestation", ""
		}
		switch p.State {
		case PartAbsent:
			part.Lost = "missing: push the image again"
			if s.pushes(found.Repository, auth.Push) != nil {
				part.Lost = "not fetched from the upstream"
			}
		case PartUnknown:
			part.Lost = "unknown"
		}
		for _, z := range found.Zones {
			part.Copies = append(part.Copies, len(p.Holders[z.Zone]))
		}
		view.Parts = append(view.Parts, part)
	}
}

// places returns how much of an image each zone has.
func places(found admin.Whereabouts) (shown []web.Place) {
	total := int64(0)
	for _, p := range found.Parts {
		if p.State == admin.PartPlaced {
			total += p.Size
		}
	}
	if total == 0 && len(found.Absent()) > 0 { // an index alone is complete nowhere
		return nil
	}
	for _, z := range found.Zones {
		shown = append(shown, web.Place{Zone: z.Zone, Missing: z.Left(), Total: total, Blobs: z.Blobs, Of: z.Of, Unsure: z.Unsure, Why: z.Why})
	}
	return shown
}

// manifestHere returns a manifest that this node has with the names.
func (s *server) manifestHere(repo string, d digest.Digest) (oci.Manifest, bool) {
	stored, err := s.Catalog.ManifestHere(repo, d)
	if err != nil || stored.Body == nil {
		return oci.Manifest{}, false
	}
	m, err := oci.ParseManifest(stored.MediaType, stored.Digest, stored.Body)
	return m, err == nil
}

// sizeOf returns the size of the config and the layers of an image for one platform.
func (s *server) sizeOf(repo string, d digest.Digest) (size int64) {
	m, _ := s.manifestHere(repo, d)
	for _, b := range m.Blobs {
		size += b.Size
	}
	return size
}

// addManifest adds the annotations.
func (s *server) addManifest(view *web.Image, d digest.Digest) {
	m, _ := s.manifestHere(view.Name, d)
	for _, key := range slices.Sorted(maps.Keys(m.Annotations)) {
		if len(view.Annotations) == maxShown {
			break
		}
		view.Annotations = append(view.Annotations, web.Annotation{Key: cut(key), Value: cut(m.Annotations[key])})
	}
}

// cut bounds text that comes from a user.
func cut(text string) string {
	if len(text) <= maxShownText {
		return text
	}
	return strings.ToValidUTF8(text[:maxShownText], "") + "…"
}

// addTag adds what is known of the tag, and whether the client may delete it.
func (s *server) addTag(view *web.Image, r *http.Request) {
	if view.Tag == "" {
		return
	}
	who := visitOf(r).who
	if tag, err := s.Catalog.TagHere(view.Name, view.Tag); err == nil && tag.Digest.String() == view.Digest {
		view.Set, view.By = tag.Set, shownTo(r, tag.By)
	}
	view.MayDelete = s.Auth.Allow(who, view.Name, auth.Delete) == nil && s.checkTagsMutable(view.Name, view.Tag) == nil
}

// addRelated adds the other tags on the image, for those who may list them, and what
// is attached to it. The page does without what cannot be told now.
func (s *server) addRelated(view *web.Image, r *http.Request, d digest.Digest) {
	if s.Auth.Allow(visitOf(r).who, view.Name, auth.List) == nil {
		tags, _ := s.Catalog.TagsOn(r.Context(), view.Name, d)
		tags = slices.DeleteFunc(tags, func(tag string) bool { return tag == view.Tag })
		view.Tags = tags[:min(len(tags), maxShown)]
	}
	referrers, _ := s.Catalog.Referrers(r.Context(), view.Name, d, "", metadata.Page{N: maxShown})
	for _, one := range referrers.Items {
		view.Attached = append(view.Attached, web.Attachment{Type: cut(cmp.Or(one.ArtifactType, one.MediaType)), About: cut(one.Annotations[predicateType]), Digest: one.Digest.String(), Size: one.Size})
	}
}
