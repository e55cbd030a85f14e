package registrytest

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"hash/crc32"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func (s *Server) serveTags(w http.ResponseWriter, q *http.Request, name string) {
	s.servePage(w, q, s.sortedTags(name), func(page []string) map[string]any {
		list := map[string]any{"name": name, "tags": page}
		if s.quirks.hasVerboseTags {
			list["child"], list["manifest"] = []string{}, map[string]any{}
		}
		return list
	})
}

// catalogRepository is the pseudo repository for which catalog tokens are issued.
const catalogRepository = "_catalog"

func (s *Server) serveCatalog(w http.ResponseWriter, q *http.Request) {
	defer s.trackRequest(q, "catalog")()
	f := s.nextFault("catalog")
	if f.intercept(w, q, false) || !s.authorize(w, q, catalogRepository, f) || s.refuseUnlessPull(w) {
		return
	}
	if !s.quirks.hasCatalog {
		writeError(w, http.StatusNotFound, "UNSUPPORTED", "not here")
		return
	}
	if most := s.quirks.maxCatalogPage; most > 0 {
		if n, _ := strconv.Atoi(q.FormValue("n")); n > most {
			writeError(w, http.StatusBadRequest, "PAGINATION_NUMBER_INVALID", "invalid number of results requested")
			return
		}
		q.Form.Set("n", cmp.Or(q.FormValue("n"), strconv.Itoa(most)))
	}
	s.mu.Lock()
	names := slices.Sorted(maps.Keys(s.repositories))
	s.mu.Unlock()
	if user := s.requestUser(q); s.quirks.listsPublic {
		names = slices.DeleteFunc(names, func(name string) bool { return !s.mayRead(user, name) })
	}
	s.servePage(w, q, names, func(page []string) map[string]any { return map[string]any{"repositories": page} })
}

// servePage responds with one page of tags or repositories, in the JSON object that list builds.
// Systems with opaque page tokens use an order that clients cannot predict.
func (s *Server) servePage(w http.ResponseWriter, q *http.Request, tags []string, list func(page []string) map[string]any) {
	if s.isPageLimited() {
		Fault{Status: http.StatusTooManyRequests, WebPage: true}.intercept(w, q, false)
		return
	}
	n, err := strconv.Atoi(q.FormValue("n"))
	if s.quirks.maxPageSize > 0 && n > s.quirks.maxPageSize {
		writeError(w, http.StatusMethodNotAllowed, "UNSUPPORTED", fmt.Sprintf("n must be at most %d", s.quirks.maxPageSize))
		return
	}
	if err != nil || n < 1 || n > s.quirks.pageSize {
		n = s.quirks.pageSize
	}
	start := 0
	if s.quirks.pageTokenParam != "" {
		slices.SortStableFunc(tags, func(a, b string) int {
			return cmp.Compare(crc32.ChecksumIEEE([]byte(a)), crc32.ChecksumIEEE([]byte(b)))
		})
		last, err := base64.URLEncoding.DecodeString(q.FormValue(s.quirks.pageTokenParam))
		if err != nil {
			writeError(w, http.StatusBadRequest, "UNSUPPORTED", "no such page")
			return
		}
		start = slices.Index(tags, string(last)) + 1
	} else if last := q.FormValue("last"); last != "" {
		i, found := slices.BinarySearch(tags, last)
		start = i
		if found {
			start++
		}
	}
	page := tags[start:min(start+n, len(tags))]
	if start+n < len(tags) && !(s.quirks.omitsTagLinks && strings.HasSuffix(q.URL.Path, "/tags/list")) {
		w.Header().Set("Link", s.nextPageLink(q, n, page[n-1]))
	}
	writeJSON(w, list(page))
}

// nextPageLink returns the Link header for the page that follows the name last.
func (s *Server) nextPageLink(q *http.Request, n int, last string) string {
	key := "last"
	if s.quirks.pageTokenParam != "" {
		key, last = s.quirks.pageTokenParam, base64.URLEncoding.EncodeToString([]byte(last))
	}
	query := url.Values{"n": {strconv.Itoa(n)}, key: {last}}
	target := strings.Replace(q.URL.Path, s.quirks.linkOmits, "", 1)
	if s.quirks.linkPrefix != "" {
		target = s.URL + s.quirks.linkPrefix + target
	}
	return fmt.Sprintf("<%s?%s>; rel=\"next\"", target, query.Encode())
}

func (s *Server) serveReferrers(w http.ResponseWriter, name string, subject digest.Digest) {
	list := v1.Index{MediaType: oci.TypeIndex, Manifests: s.listReferrers(name, subject)}
	list.SchemaVersion = 2
	if list.Manifests == nil {
		list.Manifests = []oci.Descriptor{}
	}
	w.Header().Set("Content-Type", oci.TypeIndex)
	_, _ = w.Write(mustMarshal(list)) // fails only if the client has disconnected
}
