package upstream_test

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// TestTags reads several pages of every kind, in any order: with Artifactory's link
// that lacks a part, Amazon's limit, and tokens that only the registry can read.
func TestTags(t *testing.T) {
	t.Parallel()
	for _, system := range registrytest.Systems() {
		t.Run(string(system), func(t *testing.T) {
			s, app := start(t, system)
			head := s.Image(app, "amd64", []int{1})
			for i := range 2500 {
				s.Tag(app, fmt.Sprintf("t%04d", i), head.Digest)
			}
			seen := map[string]bool{}
			for tag, err := range client(t, s).Tags(t.Context(), app) {
				if err != nil {
					t.Fatal(err)
				}
				if seen[tag] {
					t.Errorf("%s came twice", tag)
				}
				seen[tag] = true
			}
			if len(seen) != 2501 {
				t.Errorf("%d tags, want 2501", len(seen))
			}
			noStrays(t, s)
		})
	}
}

// TestTagsEnd: with the caller's interest, and with an error that says why.
func TestTagsEnd(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.Harbor)
	r := client(t, s)
	for range r.Tags(t.Context(), app) {
		break
	}
	var last error
	for _, err := range r.Tags(t.Context(), s.Name("nope")) {
		last = err
	}
	if !errors.Is(last, oci.ErrNameUnknown) {
		t.Errorf("got %v, want ErrNameUnknown", last)
	}
}

// TestTagsInACircle: a page that brings nothing new is the last.
func TestTagsInACircle(t *testing.T) {
	requests := 0
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		requests++
		w.Header().Set("Link", `</v2/app/tags/list?again>; rel="next"`)
		fmt.Fprint(w, `{"tags":["a","b","../c"]}`)
	}))
	defer s.Close()
	r, err := upstream.New(upstream.Config{URL: s.URL})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	var tags []string
	for tag, err := range r.Tags(t.Context(), "app") {
		if err != nil {
			t.Fatal(err)
		}
		tags = append(tags, tag)
	}
	if fmt.Sprint(tags) != "[a b]" || requests != 2 {
		t.Errorf("got %v in %d requests", tags, requests)
	}
}

// TestReferrers: by the API, or by the tag where there is none.
func TestReferrers(t *testing.T) {
	t.Parallel()
	for _, system := range registrytest.Systems() {
		t.Run(string(system), func(t *testing.T) {
			s, app := start(t, system)
			r := client(t, s)
			image, err := r.Head(t.Context(), app, "v1")
			if err != nil {
				t.Fatal(err)
			}
			if none, err := r.Referrers(t.Context(), app, image.Digest); err != nil || len(none) > 0 {
				t.Errorf("before there are any: %v, %v", none, err)
			}
			want := s.Referrer(app, "application/vnd.example.signature", image)
			s.Referrer(app, "application/vnd.example.sbom", image)
			got, err := r.Referrers(t.Context(), app, image.Digest)
			if err != nil || len(got) != 2 || got[0].Digest != want.Digest || got[0].ArtifactType != want.ArtifactType {
				t.Errorf("got %+v, %v", got, err)
			}
		})
	}
}

// TestTagsHoldNoRequest: a caller may ask for each tag as it comes, however many
// lists are read at once.
func TestTagsHoldNoRequest(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.Plain)
	r := client(t, s)
	var descend func(depth int)
	descend = func(depth int) {
		for tag, err := range r.Tags(t.Context(), app) {
			if err != nil {
				t.Error(err)
			} else if depth > 0 {
				descend(depth - 1)
			} else if _, err := r.Head(t.Context(), app, tag); err != nil {
				t.Error(err)
			}
		}
	}
	descend(5)
}

// TestRepositories reads the catalog of each system that has one, page by page, and
// learns where there is none.
func TestRepositories(t *testing.T) {
	t.Parallel()
	for _, system := range registrytest.Systems() {
		t.Run(string(system), func(t *testing.T) {
			s, _ := start(t, system)
			for i := range 250 {
				s.Image(s.Name(fmt.Sprintf("more%03d", i)), "amd64", nil)
			}
			n := 0
			var failed error
			for _, err := range client(t, s).Repositories(t.Context()) {
				failed = err
				if err == nil {
					n++
				}
			}
			switch system {
			case registrytest.DockerHub, registrytest.GitHub, registrytest.GitLab, registrytest.Huawei, registrytest.AmazonPublic:
				if n > 0 || (!errors.Is(failed, oci.ErrNotFound) && !errors.Is(failed, oci.ErrDenied)) {
					t.Errorf("%d repositories, %v", n, failed)
				}
			default:
				if n != 251 || failed != nil {
					t.Errorf("%d repositories, %v", n, failed)
				}
			}
			noStrays(t, s)
		})
	}
}
