package api_test

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// BenchmarkSmall measures the most frequent requests of clients, from
// the router to the log line, without net/http around it.
func BenchmarkSmall(b *testing.B) {
	n := newNode(b, func(cfg *api.Config, _ *metadata.Cluster) {
		cfg.Log = slog.New(slog.NewTextHandler(io.Discard, nil))
		cfg.Observe = func(api.Served) {}
	})
	manifest := n.pushImage(b, "library/app", "app", "v1")
	blob := n.pushBlob(b, "library/app", "layer")
	for _, row := range []struct{ name, method, path string }{
		{"manifest GET by tag", "GET", "/v2/library/app/manifests/v1"},
		{"manifest HEAD by tag", "HEAD", "/v2/library/app/manifests/v1"},
		{"manifest GET by digest", "GET", "/v2/library/app/manifests/" + manifest.String()},
		{"blob HEAD", "HEAD", "/v2/library/app/blobs/" + blob.String()},
		{"blob GET", "GET", "/v2/library/app/blobs/" + blob.String()},
		{"tags", "GET", "/v2/library/app/tags/list"},
	} {
		b.Run(row.name, func(b *testing.B) {
			r := httptest.NewRequest(row.method, row.path, http.NoBody)
			w := &discardWriter{header: http.Header{}}
			b.ReportAllocs()
			for b.Loop() {
				clear(w.header)
				n.handler.ServeHTTP(w, r)
			}
			if w.status != http.StatusOK {
				b.Fatal(w.status)
			}
		})
	}
}

// discardWriter is a connection's http.ResponseWriter without the connection.
type discardWriter struct {
	header http.Header
	status int
}

func (w *discardWriter) Header() http.Header              { return w.header }
func (w *discardWriter) WriteHeader(status int)           { w.status = status }
func (w *discardWriter) SetReadDeadline(time.Time) error  { return nil }
func (w *discardWriter) SetWriteDeadline(time.Time) error { return nil }

func (w *discardWriter) Write(p []byte) (int, error) {
	if w.status == 0 {
		w.status = http.StatusOK
	}
	return len(p), nil
}

// BenchmarkWho measures the time to find out who pulls a manifest: nobody in a
// mesh without accounts, nobody where anybody may pull, an account with a token,
// and one with its password each time.
func BenchmarkWho(b *testing.B) {
	quiet := func(cfg *api.Config, _ *metadata.Cluster) {
		cfg.Log = slog.New(slog.NewTextHandler(io.Discard, nil))
		cfg.Observe = func(api.Served) {}
	}
	open := newNode(b, quiet)
	open.pushImage(b, "public/app", "app", "v1")
	closed, _ := guarded(b)
	closed.stock(b, "public/app", "v1")
	d, _, err := closed.auth.Document()
	if err != nil {
		b.Fatal(err)
	}
	d.Limits = auth.Limits{AccountRequests: 1e6, AddressRequests: 1e6}
	closed.replacePolicy(b, d)
	token := closed.token(b, alice, "repository:public/app:pull")
	external := closed.trustTokenServer(b)("eve", "repository:public/app:pull")
	for _, row := range []struct {
		name string
		n    *node
		show head
	}{
		{"no accounts", open, nil},
		{"anonymous", closed, nil},
		{"token", closed, token},
		{"password", closed, as(alice)},
		{"token server", closed, external},
	} {
		b.Run(row.name, func(b *testing.B) {
			r := httptest.NewRequest("GET", "/v2/public/app/manifests/v1", http.NoBody)
			for k, v := range row.show {
				r.Header.Set(k, v)
			}
			w := &discardWriter{header: http.Header{}}
			b.ReportAllocs()
			for b.Loop() {
				clear(w.header)
				row.n.handler.ServeHTTP(w, r)
			}
			if w.status != http.StatusOK {
				b.Fatal(w.status)
			}
		})
	}
}

// BenchmarkLists measures the lists that people read, through the router, with
// 100,000 tags in 1,000 repositories.
func BenchmarkLists(b *testing.B) {
	const repos, each = 1000, 100
	n := newNode(b, func(cfg *api.Config, cluster *metadata.Cluster) {
		cfg.Log = slog.New(slog.NewTextHandler(io.Discard, nil))
		cfg.Observe = func(api.Served) {}
		cluster.AllowSparse = true
	})
	tags := make([]string, each)
	for i := range tags {
		tags[i] = fmt.Sprint("v", i)
	}
	for i := range repos {
		var layers []string
		for j := range 8 {
			layers = append(layers, descriptor("application/vnd.oci.image.layer.v1.tar", fmt.Sprint("layer", i, j)))
		}
		body := fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"config":%s,"layers":[%s]}`, oci.TypeImage,
			descriptor("application/vnd.oci.image.config.v1+json", fmt.Sprint("config", i)), strings.Join(layers, ","))
		m, err := oci.ParseManifest(oci.TypeImage, digest.FromBytes(body), body)
		if err != nil {
			b.Fatal(err)
		}
		put := metadata.Put{Repo: fmt.Sprint("team/app", i), Tags: tags, Manifest: m, Body: body}
		if err := n.catalog.PutManifest(metadata.WithActor(b.Context(), "robot-ci"), put); err != nil {
			b.Fatal(err)
		}
	}
	for _, row := range []struct{ name, path string }{
		{"images", "/flotilla/v1/images"},
		{"tags", "/flotilla/v1/tags?repo=team/app77"},
		{"history", "/flotilla/v1/history?n=50"},
		{"history of one", "/flotilla/v1/history?n=50&repo=team/app777"},
	} {
		b.Run(row.name, func(b *testing.B) {
			r := httptest.NewRequest("GET", row.path, http.NoBody)
			w := &discardWriter{header: http.Header{}}
			for b.Loop() {
				clear(w.header)
				n.handler.ServeHTTP(w, r)
			}
			if w.status != http.StatusOK {
				b.Fatal(w.status)
			}
		})
	}
}
