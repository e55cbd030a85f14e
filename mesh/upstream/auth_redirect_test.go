package upstream_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
)

// The API behind the redirect sends no challenge, and hides private repositories from anonymous clients.
func TestAccountFollowsRedirectToAPIPath(t *testing.T) {
	t.Parallel()
	r := clientOfHandler(t, func(w http.ResponseWriter, q *http.Request) {
		_, _, hasPassword := q.BasicAuth()
		switch {
		case strings.HasPrefix(q.URL.Path, "/v2/"):
			http.Redirect(w, q, "/artifactory/api/docker/local"+q.URL.RequestURI(), http.StatusFound)
		case hasPassword:
			_, _ = io.WriteString(w, `{"repositories":["private","public"]}`)
		default:
			_, _ = io.WriteString(w, `{"repositories":["public"]}`)
		}
	})
	if n, err := countRepositories(t, r); n != 2 || err != nil {
		t.Errorf("%d repositories, %v", n, err)
	}
}

func TestChallengeAfterRedirectIsAnsweredOnlyWithinTheHost(t *testing.T) {
	t.Parallel()
	detour := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		http.Redirect(w, q, "http://"+q.FormValue("back")+"/download", http.StatusFound)
	}))
	defer detour.Close()
	r := clientOfHandler(t, func(w http.ResponseWriter, q *http.Request) {
		_, _, hasPassword := q.BasicAuth()
		switch {
		case strings.HasPrefix(q.URL.Path, "/v2/direct/"):
			http.Redirect(w, q, "/download", http.StatusFound)
		case strings.HasPrefix(q.URL.Path, "/v2/detour/"):
			http.Redirect(w, q, detour.URL+"?back="+q.Host, http.StatusFound)
		case !hasPassword:
			w.Header().Set("WWW-Authenticate", `Basic realm="here"`)
			w.WriteHeader(http.StatusUnauthorized)
		}
	})
	for repository, isAnswered := range map[string]bool{"direct": true, "detour": false} {
		if _, err := r.HeadBlob(t.Context(), repository, digest.FromString("blob")); (err == nil) != isAnswered {
			t.Errorf("%s: %v", repository, err)
		}
	}
}

func TestTokenCoversTheRepositoryBehindARedirect(t *testing.T) {
	t.Parallel()
	const scope = "repository:team/app:pull"
	r := clientOfHandler(t, func(w http.ResponseWriter, q *http.Request) {
		rest, isOld := strings.CutPrefix(q.URL.Path, "/v2/app/")
		switch {
		case q.URL.Path == "/token":
			fmt.Fprintf(w, `{"token":%q}`, q.FormValue("scope"))
		case isOld:
			http.Redirect(w, q, "/v2/team/app/"+rest, http.StatusMovedPermanently)
		case q.Header.Get("Authorization") != "Bearer "+scope:
			w.Header().Set("WWW-Authenticate", `Bearer realm="http://`+q.Host+`/token",scope="`+scope+`"`)
			w.WriteHeader(http.StatusUnauthorized)
		}
	})
	if _, err := r.HeadBlob(t.Context(), "app", digest.FromString("blob")); err != nil {
		t.Error(err)
	}
}
