package api

import (
	"cmp"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// These constants limit how much one page shows.
const (
	rowsPerPage   = 100 // repositories, tags or history entries
	maxShownItems = 20  // other tags or absent platforms of an image
	maxShownText  = 500 // bytes of a message from an upstream
	maxShownParts = 500 // manifests and blobs of an image
)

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
		if found {
			name, _, _ = strings.Cut(name, ":") // in NAME:TAG@DIGEST, the digest decides
		} else {
			name, ref, found = strings.Cut(text, ":")
		}
		m.Vars = map[string]string{"name": name}
		if withReference {
			m.Vars["reference"] = ref
		}
		return found == withReference
	}
}

// serveImagePage handles GET /images/NAME:TAG and /images/NAME@DIGEST, with ?platform=. A request with an
// abbreviated digest is redirected to the full digest.
func (s *server) serveImagePage(w http.ResponseWriter, r *http.Request) error {
	repo := mux.Vars(r)["name"]
	text := mux.Vars(r)["reference"]
	ref, err := oci.ParseReference(text)
	if err != nil && digestPrefix.MatchString(text) {
		d, err := s.expandShortDigest(w, r, text)
		if err != nil {
			return err
		}
		return redirectSeeOther(w, "/images/"+repo+"@"+d.String())
	}
	if err != nil {
		return err
	}
	found, err := s.locateImage(r.Context(), repo, ref, nil, "")
	if err != nil {
		return s.explainIfDeleted(err, repo, ref.Digest)
	}
	view := web.Image{Frame: s.newPageFrame(r, repo+":"+ref.Tag), Name: repo, Tag: ref.Tag, Digest: found.Digest.String(), More: found.More}
	if ref.Tag == "" {
		view.Title = repo
	}
	view.Here = "/images"
	view.Every = meshRefreshSeconds
	if found.Degraded {
		view.Stale = "stale"
		if found.Age > 0 {
			view.Stale = "up to " + found.Age.Round(time.Second).String() + " stale"
		}
	}
	for _, n := range found.Silent {
		view.Silent = append(view.Silent, n.Name)
	}
	if view.Details, err = s.describeImage(r, ref.Tag, found.Digest); err != nil {
		return err
	}
	s.addImageParts(&view, found)
	s.addOtherTags(&view, r, found.Digest)
	s.addTagDetails(&view, r)
	s.addTagHistory(&view, r)
	addRollout(r.Context(), &view, s.Fleet, ref)
	view.IsTakenBack = view.Sites.TakenBack || s.isTakenBack(repo, found.Digest)
	mayChange := !view.Details.ContentHidden && (s.Auth.IsOpenTo(r) || !requestStateFrom(r).principal.Anonymous())
	view.MayTag = mayChange // a promotion needs no right to push here
	view.MayFetch = mayChange
	view.Fetching = r.URL.Query().Get("fetching")
	view.ExpandsFindings = r.URL.Query().Has("findings")
	if view.ExpandsFindings { // the list is too long to send again and again
		view.Every = 0
	}
	return s.pages.Write(w, http.StatusOK, view)
}

// addImageParts adds the image's manifests and blobs, and how much of them each zone holds.
func (s *server) addImageParts(view *web.Image, found admin.Whereabouts) {
	platforms := map[digest.Digest]string{} // with their OS versions
	for _, p := range view.Details.Platforms {
		platforms[p.Digest] = p.Name()
	}
	absent := found.Absent()
	view.Places = toZoneCoverage(found)
	view.Absent = absent[:min(len(absent), maxShownItems)]
	view.MoreAbsent = len(absent) - len(view.Absent)
	if view.Details.ContentHidden {
		return
	}

	for i, p := range found.Parts {
		if i == maxShownParts {
			view.More = true
			break
		}
		part := web.Part{Kind: p.Kind, Platform: cmp.Or(platforms[p.Digest], p.Platform), Digest: p.Digest.String(), Size: p.Size, Everywhere: p.State == admin.PartInLog}
		if p.Platform == admin.AttestationPlatform {
			part.Kind = "attestation"
			part.Platform = ""
		}
		if p.AttachedTo != "" {
			part.Kind = "attached " + p.Kind
		}
		switch p.State {
		case admin.PartAbsent:
			part.Lost = "missing: push the image again"
			if s.checkMirrorAllowsPush(found.Repository, auth.Push) != nil {
				part.Lost = "not downloaded from the upstream"
			}
		case admin.PartUnknown:
			part.Lost = "unknown"
		}
		part.InBucket = p.Bucket == admin.BucketReadable
		if p.Bucket == admin.BucketUnreadable && len(p.Holders) == 0 {
			part.Lost = "in the bucket, but unreadable"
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
		shown = append(shown, web.Place{
			Zone: z.Zone, Missing: z.Left(), Total: total, Blobs: z.Blobs, Of: z.Of, Unsure: z.Unsure, Why: cmp.Or(z.Why, z.Delta.String()),
		})
	}
	return shown
}

// truncateForDisplay shortens user-supplied text for a page.
func truncateForDisplay(text string) string { return admin.Truncate(text, maxShownText) }

// addTagDetails adds who set the tag and when, and whether the client may delete it.
func (s *server) addTagDetails(view *web.Image, r *http.Request) {
	if view.Tag == "" {
		return
	}
	principal := requestStateFrom(r).principal
	if tag, err := s.Catalog.TagHere(view.Name, view.Tag); err == nil && tag.Digest.String() == view.Digest {
		view.Set, view.By = tag.Set, redactAccountForAnonymous(r, tag.By)
		if view.Details.Retention != nil { // which takes the right to list
			view.TagRetention = s.explainTagRetention(r, view.Name, tag)[view.Tag]
		}
	}
	view.MayDelete = s.Auth.Allow(principal, view.Name, auth.Delete) == nil && s.checkTagsMutable(view.Name, view.Tag) == nil
	view.DeleteRisk = s.explainFinalDeletion(r, view.Name, digest.Digest(view.Digest))
}

// addOtherTags adds the image's other tags, if the client may list tags. It ignores errors, because
// the page works without them.
func (s *server) addOtherTags(view *web.Image, r *http.Request, d digest.Digest) {
	if s.Auth.Allow(requestStateFrom(r).principal, view.Name, auth.List) == nil {
		tags, _ := s.Catalog.TagsOn(r.Context(), view.Name, d)
		tags = slices.DeleteFunc(tags, func(tag string) bool { return tag == view.Tag })
		view.Tags = tags[:min(len(tags), maxShownItems)]
		view.MoreTags = len(tags) - len(view.Tags)
	}
}

// isTakenBack reports whether a tag of repo has returned from the image d to an earlier one.
func (s *server) isTakenBack(repo string, d digest.Digest) bool {
	var moved map[string][]metadata.TagMove
	_ = s.Catalog.ViewTags(func(view *metadata.TagView) (err error) { // the page works without the note
		moved, err = view.MovedTags(repo)
		return err
	})

	for tag, moves := range moved {
		var last metadata.TagMove // decides, because an image can be released again
		for _, move := range moves {
			if move.Digest == d {
				last = move
			}
		}
		if last.IsTakenBack && oci.AttachedTo(tag) == "" {
			return true
		}
	}
	return false
}
