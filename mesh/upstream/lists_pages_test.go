package upstream_test

import (
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

func collect(list iter.Seq2[string, error]) (names []string, err error) {
	for name, err := range list {
		if err != nil {
			return names, err
		}
		names = append(names, name)
	}
	return names, nil
}

func TestRateLimitRepeatsOnlyThePage(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.Quay)
	image := s.Image(app, "amd64", nil)
	for i := range 250 {
		s.Tag(app, fmt.Sprint("t", i), image.Digest)
	}
	r := client(t, s)
	layer(t, r, app, "v1") // gets the token
	s.LimitPages(2)
	tags, err := collect(r.Tags(t.Context(), app))
	if requests := s.Counts().Requests["GET tags"]; err != nil || len(tags) != 251 || requests != 4 {
		t.Errorf("%d tags in %d requests, %v", len(tags), requests, err)
	}
}

func TestLinksThatMislead(t *testing.T) {
	t.Parallel()
	// Under another name the registry would not see the account, and would list less.
	alias := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, `{"tags":[]}`) }))
	defer alias.Close()
	for name, link := range map[string]string{
		"a path that is too long": "/repository/hosted/v2/app/tags/list?page=2",
		"another host or port":    alias.URL + "/v2/app/tags/list?page=2",
		"a page without a query":  "/v2/app/tags/second",
		"an empty page":           "?page=empty",
		"only invalid names":      "?page=invalid",
	} {
		r := clientOf(t, func(w http.ResponseWriter, q *http.Request) {
			tags, next := `["a"]`, link
			switch page := q.FormValue("page"); {
			case strings.HasPrefix(q.URL.Path, "/repository/"):
				w.WriteHeader(http.StatusBadRequest)
			case page == "2", strings.HasSuffix(q.URL.Path, "second"):
				tags, next = `["b"]`, ""
			case page == "empty":
				tags, next = `null`, "?page=2"
			case page == "invalid":
				tags, next = `["../c"]`, "?page=2"
			}
			if next != "" {
				w.Header().Set("Link", "<"+next+`>; rel="next"`)
			}
			fmt.Fprintf(w, `{"tags":%s}`, tags)
		})
		if tags, err := collect(r.Tags(t.Context(), "app")); err != nil || fmt.Sprint(tags) != "[a b]" {
			t.Errorf("%s: %v, %v", name, tags, err)
		}
	}
}

// A 404 would mean that the repository is empty, or that the referrers API does not exist.
func TestMissingPageIsAFailure(t *testing.T) {
	t.Parallel()
	r := clientOf(t, func(w http.ResponseWriter, q *http.Request) {
		if q.FormValue("page") != "" || strings.Contains(q.URL.Path, "/manifests/") {
			http.NotFound(w, q)
			return
		}
		w.Header().Set("Link", `<?page=2>; rel="next"`)
		fmt.Fprintf(w, `{"tags":["a"],"manifests":[{"digest":%q}]}`, digest.FromString("signature"))
	})
	if _, err := collect(r.Tags(t.Context(), "app")); !errors.Is(err, oci.ErrUnavailable) || errors.Is(err, oci.ErrNameUnknown) {
		t.Errorf("tags: %v", err)
	}
	if _, err := r.Referrers(t.Context(), "app", digest.FromString("image")); !errors.Is(err, oci.ErrUnavailable) || oci.IsManifestUnknown(err) {
		t.Errorf("referrers: %v", err)
	}
}

func TestEmptyPagesAreBounded(t *testing.T) {
	t.Parallel()
	r := clientOf(t, func(w http.ResponseWriter, q *http.Request) {
		w.Header().Set("Link", "<?page="+digest.FromString(q.URL.RawQuery).Encoded()+`>; rel="next"`)
		_, _ = io.WriteString(w, `{"tags":[]}`)
	})
	if _, err := collect(r.Tags(t.Context(), "app")); !errors.Is(err, oci.ErrUnavailable) {
		t.Errorf("got %v", err)
	}
}

// A registry's 404 for the page after a full one ends the list. That of its token server says nothing about the list.
func TestFailedLoginDoesNotEndAList(t *testing.T) {
	t.Parallel()
	var fullPage []string
	for i := range 1000 {
		fullPage = append(fullPage, fmt.Sprintf(`"t%d"`, i))
	}
	r := clientOf(t, func(w http.ResponseWriter, q *http.Request) {
		switch {
		case q.URL.Path == "/token":
			http.NotFound(w, q)
		case q.FormValue("last") != "":
			w.Header().Set("WWW-Authenticate", `Bearer realm="http://`+q.Host+`/token"`)
			w.WriteHeader(http.StatusUnauthorized)
		default:
			fmt.Fprintf(w, `{"tags":[%s]}`, strings.Join(fullPage, ","))
		}
	})

	if tags, err := collect(r.Tags(t.Context(), "app")); err == nil {
		t.Errorf("without a token for the second page, the list ends after %d tags, want an error", len(tags))
	}
}
