package api_test

import (
	"crypto/tls"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// ask sends a request to h without a socket, so that it may come from any host.
func ask(h http.Handler, method, target string, header head, body string) reply {
	r := httptest.NewRequest(method, target, strings.NewReader(body))
	for name, value := range header {
		r.Header.Set(name, value)
	}
	if r.TLS != nil && header["SNI"] != "" {
		r.TLS = &tls.ConnectionState{ServerName: header["SNI"]}
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return reply{w.Code, w.Header(), w.Body.String()}
}

// TestLocation: Location is a whole URL only where that is certain to be the one
// that the client uses, and never begins with http: for one that speaks https.
func TestLocation(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newNode(t, nil)
		for name, row := range map[string]struct {
			public string
			target string
			header head
			origin string // of Location
			ollama string // of the header that Ollama reads first
		}{
			"plain":                         {"", "http://a.lan:5000", nil, "", "//a.lan:5000"},
			"TLS here":                      {"", "https://a.lan:5000", head{"SNI": "a.lan"}, "https://a.lan:5000", ""},
			"TLS here, by address":          {"", "https://10.0.0.1:5000", head{"SNI": ""}, "", "https://10.0.0.1:5000"},
			"TLS here and at a proxy":       {"", "https://a.lan:5000", head{"SNI": "upstream"}, "", "https://a.lan:5000"},
			"TLS here, after a proxy":       {"", "https://a.lan:5000", head{"SNI": "a.lan", "Via": "1.1 proxy"}, "", "https://a.lan:5000"},
			"a proxy that says little":      {"", "http://r.example", head{"X-Forwarded-Proto": "https"}, "", "https://r.example"},
			"a proxy that says all":         {"", "http://r.example", head{"X-Forwarded-Proto": "https", "X-Forwarded-Host": "r.example", "X-Forwarded-Port": "443"}, "https://r.example", ""},
			"a proxy that drops the port":   {"", "http://r.example", head{"X-Forwarded-Proto": "https", "X-Forwarded-Host": "r.example", "X-Forwarded-Port": "8443"}, "", "https://r.example"},
			"a proxy at another port":       {"", "http://r.example:8443", head{"X-Forwarded-Proto": "https", "X-Forwarded-Host": "r.example:8443"}, "https://r.example:8443", ""},
			"a proxy that changes Host":     {"", "http://upstream:5000", head{"X-Forwarded-Proto": "https", "X-Forwarded-Host": "r.example"}, "", "https://upstream:5000"},
			"a proxy of RFC 7239":           {"", "http://r.example:8443", head{"Forwarded": `for=10.0.0.9;proto=https;host="r.example:8443", for=10.0.0.8;proto=http`}, "https://r.example:8443", ""},
			"two proxies, TLS at the first": {"", "http://r.example:8443", head{"X-Forwarded-Proto": "https, http", "X-Forwarded-Host": "r.example:8443, upstream"}, "https://r.example:8443", ""},
			"a proxy that speaks of http":   {"", "http://r.example:80", head{"X-Forwarded-Proto": "http", "X-Forwarded-Host": "r.example:80"}, "", "//r.example:80"},
			"a proxy that lies":             {"", "http://r.example", head{"X-Forwarded-Proto": "ftp", "X-Forwarded-Host": "evil.example"}, "", "//r.example"},
			"the public URL":                {"https://r.example", "http://r.example", nil, "https://r.example", ""},
			"the public URL, plain":         {"http://a.lan:5000", "http://a.lan:5000", nil, "http://a.lan:5000", ""},
			"the public URL is wrong":       {"http://r.example", "http://r.example", head{"X-Forwarded-Proto": "https"}, "", "//r.example"},
			"beside the public URL":         {"https://r.example", "http://a.lan:5000", nil, "", "https://r.example"},
			"the public URL, Host changed":  {"https://r.example", "http://upstream:5000", head{"X-Forwarded-Host": "r.example"}, "https://r.example", ""},
		} {
			simnet.RunRow(t, name, func(t *testing.T) {
				h := n.handler
				if row.public != "" {
					h = n.handlerWithPublicURL(t, row.public)
				}
				do := func(method, path, body string, status int, more head) string {
					t.Helper()
					header := head{}
					for _, some := range []head{row.header, more} {
						maps.Copy(header, some)
					}
					r := ask(h, method, row.target+path, header, body).want(t, status, nil)
					at, ok := strings.CutPrefix(r.header.Get("Location"), row.origin+"/v2/r/")
					if !ok {
						t.Errorf("%s %s: Location %q, want one of %q", method, path, r.header.Get("Location"), row.origin)
					}
					if want := row.ollama + "/v2/r/" + at; strings.HasPrefix(at, "blobs/uploads/") && row.ollama != "" && r.header.Get("Docker-Upload-Location") != want {
						t.Errorf("%s %s: Docker-Upload-Location %q, want %q", method, path, r.header.Get("Docker-Upload-Location"), want)
					}
					return "/v2/r/" + at
				}
				content := "content of " + name
				d := digest.FromString(content).String()
				at := do("POST", "/v2/r/blobs/uploads/", "", 202, nil)
				do("PATCH", at, content, 202, nil)
				do("PATCH", at, "x", 416, head{"Content-Range": "90-90"})
				do("GET", at, "", 204, nil)
				do("PUT", at+"?digest="+d, "", 201, nil)
				do("POST", "/v2/r/blobs/uploads/?digest="+d, content, 201, nil)
				do("PUT", "/v2/r/manifests/v1", n.image(t, "r", "app", ""), 201, head{"Content-Type": "application/vnd.oci.image.manifest.v1+json"})
			})
		}
	})
}

// TestOllama pushes and pulls as Ollama does, which completes no Location: it
// only puts http into a URL with --insecure.
func TestOllama(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newNode(t, nil)
		next := func(r reply) string {
			t.Helper()
			location := r.header.Get("Docker-Upload-Location")
			if location == "" {
				location = r.header.Get("Location")
			}
			u, err := url.Parse(location)
			if err != nil {
				t.Fatal(err)
			}
			u.Scheme = "http"
			path, ok := strings.CutPrefix(u.String(), n.url)
			if !ok {
				t.Fatalf("sent to %s", u)
			}
			return path
		}
		at := next(n.do(t, "POST", "/v2/library/model/blobs/uploads/", nil, nil).want(t, 202, nil))
		at = next(n.do(t, "PATCH", at, head{"Content-Range": "0-4"}, "model").want(t, 202, nil))
		d := digest.FromString("model").String()
		n.do(t, "PUT", at+"?digest="+d, nil, nil).want(t, 201, nil)

		blob := "/v2/library/model/blobs/" + d
		n.do(t, "GET", blob, nil, nil).want(t, 200, head{"Location": blob})
		n.do(t, "GET", blob, head{"Range": "bytes=1-2"}, nil).want(t, 206, head{"Location": ""})
	})
}
