package client_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// recorder answers every request itself with one status, so nothing reaches the network.
type recorder struct {
	status      int
	credentials string // of the last request: "token", "account", "url" or "none"; "" if there was no request
}

func (r *recorder) Do(req *http.Request) (*http.Response, error) {
	switch _, _, basic := req.BasicAuth(); {
	case basic:
		r.credentials = "account"
	case req.Header.Get("Authorization") != "":
		r.credentials = "token"
	case req.URL.User != nil:
		r.credentials = "url"
	default:
		r.credentials = "none"
	}
	body := `{"errors":[{"code":"UNAUTHORIZED","message":"log in first"}]}`
	return &http.Response{StatusCode: r.status, Body: io.NopCloser(strings.NewReader(body))}, nil
}

func TestBrokenConnectionIsExplained(t *testing.T) {
	t.Parallel()
	for name, sent := range map[string]struct{ contentType, body string }{
		"before the header": {},
		"between reports":   {progress.ContentType, `{"progress":{}}` + "\n"},
		"within the result": {"application/json", `{"bytes":`},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				server := simnet.Of(t).StartServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
					if sent.body != "" {
						w.Header().Set("Content-Type", sent.contentType)
						_, _ = io.WriteString(w, sent.body)
						_ = http.NewResponseController(w).Flush()
					}
					panic(http.ErrAbortHandler)
				}))
				defer server.Close()
				c := client.New(client.Config{Server: server.URL, HTTPClient: simnet.Of(t).Client()})
				_, err := c.Forecast(t.Context(), admin.ForecastQuery{})
				if want := "the connection to " + server.URL + " broke"; !strings.Contains(fmt.Sprint(err), want) {
					t.Errorf("the error is %q, want %q", err, want)
				}
			})
		})
	}
}

func TestCredentials(t *testing.T) {
	t.Parallel()
	errNoSecret := errors.New("no secret file")
	token := func() (string, error) { return "token", nil }
	noToken := func() (string, error) { return "", errNoSecret }
	const secure, plain = "https://mesh.example", "http://mesh.example"
	for _, row := range []struct {
		name         string
		config       client.Config
		read, change string // credentials of a call that needs no administrator, and of one that does
		err          error  // of a call that is not sent
	}{
		{"none", client.Config{Server: plain}, "none", "none", nil},
		{"token before account", client.Config{Server: secure, Token: token, Account: "ann"}, "token", "token", nil},
		{"token on this machine", client.Config{Server: "http://[::1]:5000", Token: token}, "token", "token", nil},
		{"token in plain text", client.Config{Server: plain, Token: token}, "none", "", client.ErrPlaintext},
		{"plain text allowed", client.Config{Server: plain, Token: token, AllowPlaintext: true}, "token", "token", nil},
		{"token fails", client.Config{Server: secure, Token: noToken, Account: "ann"}, "account", "", errNoSecret},
		{"account in plain text", client.Config{Server: plain, Account: "ann"}, "", "", client.ErrPlaintext},
		{"URL before account", client.Config{Server: "https://bob:x@mesh.example", Account: "ann"}, "url", "url", nil},
		{"URL in plain text", client.Config{Server: "http://bob:x@mesh.example"}, "url", "", client.ErrPlaintext},
	} {
		t.Run(row.name, func(t *testing.T) {
			sent := &recorder{status: http.StatusOK}
			row.config.HTTPClient = sent
			c := client.New(row.config)
			verify := func(want string, err error) {
				t.Helper()
				if sent.credentials != want || (want != "" && err != nil) || (want == "" && !errors.Is(err, row.err)) {
					t.Errorf("sent %q, error %v; want %q", sent.credentials, err, want)
				}
				sent.credentials = ""
			}
			_, err := c.Pins(t.Context())
			verify(row.read, err)
			verify(row.change, c.Scrub(t.Context()))
			_, err = c.Identify(t.Context())
			verify("none", err)
		})
	}

	_, err := client.New(client.Config{Server: secure, Token: noToken, HTTPClient: &recorder{status: http.StatusUnauthorized}}).Pins(t.Context())
	if client.StatusCode(err) != http.StatusUnauthorized || !errors.Is(err, errNoSecret) || !errors.As(err, new(*client.TokenError)) {
		t.Errorf("a 401 does not say why there was no token: %v", err)
	}
}

func serve(t *testing.T, handler http.HandlerFunc) string {
	server := simnet.Of(t).StartServer(handler)
	t.Cleanup(server.Close)
	return server.URL
}

func TestOtherServers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		answer := func(status int, body string) string {
			return serve(t, func(w http.ResponseWriter, _ *http.Request) { http.Error(w, body, status) })
		}
		tlsServer := simnet.Of(t).NewServer(http.NotFoundHandler())
		tlsServer.StartTLS()
		for server, want := range map[string]error{
			answer(http.StatusOK, "<html>"):                                    client.ErrNotFlotilla,
			answer(http.StatusOK, "{}"):                                        client.ErrNotFlotilla,
			answer(http.StatusOK, strings.Repeat(" ", 17<<20)):                 client.ErrNotFlotilla,
			strings.Replace(tlsServer.URL, "https", "http", 1):                 client.ErrTLSRequired,
			strings.Replace(tlsServer.URL, "://", "://ann:Secret%zz@", 1):      client.ErrInvalidServer,
			strings.Replace(tlsServer.URL, "://", "://localhost:Secret/x@", 1): client.ErrInvalidServer,
		} {
			_, err := newClient(t, client.Config{Server: server}).Status(t.Context())
			if !errors.Is(err, want) || strings.Contains(err.Error(), "Secret") {
				t.Errorf("%s: %v, want %v", server, err, want)
			}
		}

		proxy := strings.Replace(answer(http.StatusBadGateway, "<html>"), "://", "://ann:Secret@", 1)
		err := newClient(t, client.Config{Server: proxy}).Ping(t.Context())
		var httpErr *client.HTTPError
		if !errors.As(err, &httpErr) || httpErr.StatusCode != http.StatusBadGateway || client.StatusCode(err) != 0 || strings.Contains(err.Error(), "Secret") {
			t.Errorf("a proxy's error: %v", err)
		}

		silent := serve(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
		if err := newClient(t, client.Config{Server: silent, Timeout: time.Millisecond}).Ping(t.Context()); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a silent server: %v", err)
		}
	})
}

// TestPagesAndWarnings uses a server of a later release, whose responses have unknown fields.
func TestPagesAndWarnings(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		server := serve(t, func(w http.ResponseWriter, r *http.Request) {
			last := r.URL.Query().Get("last")
			w.Header().Set("Warning", `299 - "stale\x1b"`)
			fmt.Fprintf(w, `{"images":[{"repository":%[1]q}],"tags":[{"tag":%[1]q}],"more":%[2]t,"new":1}`, last+"a", last != "aa")
		})
		var warning string
		c := newClient(t, client.Config{Server: server + "/", OnWarning: func(text string) { warning = text }})
		images, err := c.Images(t.Context(), "")
		expect(t, images, err, len(images.Images) == 3 && !images.More)
		tags, err := c.Tags(t.Context(), "app")
		expect(t, tags, err, len(tags.Tags) == 3 && !tags.More)
		expect(t, warning, nil, warning == `"stale\x1b"`)
	})
}
