package api

import (
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/gorilla/mux"
	"github.com/opencontainers/image-spec/specs-go"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// listTags handles GET tags/list (end-8a, end-8b). Tags are sorted in byte order.
func (s *server) listTags(w http.ResponseWriter, r *http.Request) error {
	repo := mux.Vars(r)["name"]
	p, err := parsePageParams(r, oci.CheckTag)
	if err != nil {
		return err
	}
	tags, err := s.listOfferedTags(w, r, repo, p)
	if err != nil {
		return err
	}
	warnIfStale(w, tags.Freshness)
	setNextPageLink(w, r, p, tags.More, lastOrEmpty(tags.Items))
	return writeJSON(w, http.StatusOK, struct {
		Name string   `json:"name"`
		Tags []string `json:"tags"`
	}{strings.TrimPrefix(repo, s.takenOverPrefix(r)), emptyIfNil(tags.Items)})
}

// listOfferedTags returns a page of the tags of repo, without those of Admin.IsTagOmitted. It fills the page from later
// ones, because some clients take a short page for the last.
func (s *server) listOfferedTags(w http.ResponseWriter, r *http.Request, repo string, p metadata.Page) (offered metadata.List[string], _ error) {
	for {
		page, err := s.listAllTags(w, r, repo, p)
		if err != nil {
			return page, err
		}

		listed := len(page.Items)
		p.Last = lastOrEmpty(page.Items)
		kept := slices.DeleteFunc(slices.Clone(page.Items), func(tag string) bool { return s.Admin.IsTagOmitted(r.Context(), repo, tag) })
		page.Items = append(offered.Items, kept...)
		offered = page

		p.N = listed - len(kept)
		if p.N == 0 || !page.More {
			return offered, nil
		}
	}
}

func (s *server) listAllTags(w http.ResponseWriter, r *http.Request, repo string, p metadata.Page) (metadata.List[string], error) {
	if s.isMirrored(repo) {
		return s.listMirroredTags(w, r, repo, p)
	}
	return s.Catalog.Tags(r.Context(), repo, p)
}

// listRepositories handles GET _catalog, and lists the repositories that the sender may see. The
// specification only reserves this path; Docker's registry defined the format.
func (s *server) listRepositories(w http.ResponseWriter, r *http.Request) error {
	p, err := parsePageParams(r, oci.CheckName)
	if err != nil {
		return err
	}
	isVisible, err := s.Auth.Catalog(requestStateFrom(r).principal)
	if err != nil {
		return s.addAuthChallenge(w, r, err, auth.Scope{})
	}
	prefix := s.takenOverPrefix(r)
	if pattern := r.URL.Query().Get("pattern"); pattern != "" {
		s.setCachedOnlyHeader(w, prefix+pattern, isVisible)
	}
	if p.Last != "" {
		p.Last = prefix + p.Last
	}
	p.Scope = metadata.NewScope(prefix + "**")
	repos, err := s.Catalog.Repositories(r.Context(), p, func(repo string) bool { return strings.HasPrefix(repo, prefix) && isVisible(repo) })
	if err != nil {
		return err
	}
	for i, repo := range repos.Items {
		repos.Items[i] = repo[len(prefix):]
	}
	warnIfStale(w, repos.Freshness)
	setNextPageLink(w, r, p, repos.More, lastOrEmpty(repos.Items))
	return writeJSON(w, http.StatusOK, struct {
		Repositories []string `json:"repositories"`
	}{emptyIfNil(repos.Items)})
}

// setCachedOnlyHeader tells a downstream mesh whether the catalog may lack repositories that match pattern,
// because they are mirrored and not synced. A sync's name is private, so it is taken into account only if the
// sender may list the whole pattern.
func (s *server) setCachedOnlyHeader(w http.ResponseWriter, pattern string, isVisible func(repo string) bool) {
	isMirrored, isSynced := s.Mirror.ClassifyPattern(pattern)
	sampleRepo := strings.NewReplacer("**", "any/name", "*", "any").Replace(pattern)
	w.Header().Set(oci.CachedOnlyHeader, strconv.FormatBool(isMirrored && (!isSynced || !isVisible(sampleRepo))))
}

// listReferrers handles GET referrers (end-12a, end-12b), and responds with an image index. An
// unknown subject or repository gives an empty index, because clients take a 404 to mean that the
// registry lacks the referrers API.
func (s *server) listReferrers(w http.ResponseWriter, r *http.Request) error {
	d, err := oci.ParseDigest(mux.Vars(r)["digest"])
	if err != nil {
		return err
	}
	p, err := parsePageParams(r, func(last string) error { _, err := oci.ParseDigest(last); return err })
	if err != nil {
		return err
	}
	artifactType := r.URL.Query().Get("artifactType")
	repo := mux.Vars(r)["name"]
	var referrers metadata.List[v1.Descriptor]
	if s.isMirrored(repo) {
		referrers, err = s.listMirroredReferrers(w, r, repo, d, artifactType, p)
	} else {
		referrers, err = s.Catalog.Referrers(r.Context(), repo, d, artifactType, p)
	}
	if err != nil && !errors.Is(err, oci.ErrNameUnknown) {
		return err
	}
	warnIfStale(w, referrers.Freshness)
	if artifactType != "" {
		w.Header().Set("OCI-Filters-Applied", "artifactType")
	}
	if n := len(referrers.Items); n > 0 {
		setNextPageLink(w, r, p, referrers.More, referrers.Items[n-1].Digest.String())
	}
	w.Header().Set("Content-Type", v1.MediaTypeImageIndex)
	return writeJSON(w, http.StatusOK, v1.Index{
		Versioned: specs.Versioned{SchemaVersion: 2},
		MediaType: v1.MediaTypeImageIndex,
		Manifests: emptyIfNil(referrers.Items),
	})
}

// setNextPageLink sets the Link header (RFC 8288) to the page that starts after last, if there is
// one. A request with n=0 gets no link.
func setNextPageLink(w http.ResponseWriter, r *http.Request, p metadata.Page, more bool, last string) {
	if !more || p.N == 0 || last == "" {
		return
	}
	q := url.Values{"last": {last}}
	for _, key := range []string{"n", "artifactType", "ns"} {
		if v := r.URL.Query().Get(key); v != "" {
			q.Set(key, v)
		}
	}
	w.Header().Set("Link", "<"+r.URL.Path+"?"+q.Encode()+`>; rel="next"`)
}

func lastOrEmpty(items []string) string {
	if len(items) == 0 {
		return ""
	}
	return items[len(items)-1]
}

// emptyIfNil replaces a nil slice with an empty one, so that it is encoded as [] instead of null.
func emptyIfNil[T any](items []T) []T {
	if items == nil {
		return []T{}
	}
	return items
}
