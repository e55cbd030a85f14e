package client

import (
	"errors"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestWhereCredentialsAreSent(t *testing.T) {
	errNoSecret := errors.New("no secret")
	withToken := Config{Token: func() (string, error) { return "1.mac", nil }}
	withAccount := Config{Account: "ann", Password: "secret"}
	withBoth := Config{Account: "ann", Password: "secret", Token: withToken.Token}
	withLostToken := Config{Account: "ann", Password: "secret", Token: func() (string, error) { return "", errNoSecret }}
	const basic, bearer = "Basic YW5uOnNlY3JldA==", "Bearer 1.mac"

	for name, row := range map[string]struct {
		config          Config
		request         string
		isTokenOptional bool

		header       string
		skipped, err error
	}{
		"an account over TLS":           {config: withAccount, request: "POST https://r.example", header: basic},
		"an account on this machine":    {config: withAccount, request: "POST http://localhost:5000", header: basic},
		"an account over plain HTTP":    {config: withAccount, request: "GET http://r.example", err: ErrPlaintext},
		"a name that begins like local": {config: withAccount, request: "GET http://localhost.example", err: ErrPlaintext},
		"plain HTTP that is allowed":    {config: Config{Account: "ann", Password: "secret", AllowPlaintext: true}, request: "POST http://r.example", header: basic},
		"no credentials":                {request: "POST http://r.example"},

		"a read with the login in the URL":   {request: "GET http://bob:x@r.example"},
		"a change with the login in the URL": {request: "POST http://bob:x@r.example", err: ErrPlaintext},
		"a replacement with that login":      {request: "PUT http://bob:x@r.example", err: ErrPlaintext},
		"a deletion with that login":         {request: "DELETE http://bob:x@r.example", err: ErrPlaintext},
		"the URL's login before the account": {config: withAccount, request: "POST https://bob:x@r.example"},

		"a token over TLS":                    {config: withToken, request: "POST https://r.example", header: bearer},
		"a token over plain HTTP":             {config: withToken, request: "GET http://r.example", err: ErrPlaintext},
		"an optional token over plain HTTP":   {config: withToken, request: "GET http://r.example", isTokenOptional: true, skipped: ErrPlaintext},
		"both over plain HTTP":                {config: withBoth, request: "GET http://r.example", isTokenOptional: true, skipped: ErrPlaintext, err: ErrPlaintext},
		"an optional token before an account": {config: withBoth, request: "GET https://r.example", isTokenOptional: true, header: bearer},
		"a required token that is lost":       {config: withLostToken, request: "GET https://r.example", err: errNoSecret},
		"an optional token that is lost":      {config: withLostToken, request: "GET https://r.example", isTokenOptional: true, header: basic, skipped: errNoSecret},
	} {
		method, target, _ := strings.Cut(row.request, " ")
		request := httptest.NewRequest(method, target, nil)
		skipped, err := (&Client{config: row.config}).addCredentials(request, row.isTokenOptional)

		if header := request.Header.Get("Authorization"); header != row.header || !errors.Is(skipped, row.skipped) || !errors.Is(err, row.err) {
			t.Errorf("%s: got the header %q, the skipped token %v and the error %v; want %q, %v and %v", name, header, skipped, err, row.header, row.skipped, row.err)
		}
	}
}

func TestRedactShowsNoPassword(t *testing.T) {
	for server, want := range map[string]string{
		"https://r.example":                  "https://r.example",
		"https://ann:secret@r.example":       "https://ann:xxxxx@r.example",
		"https://ann:secret@r.example/path":  "https://ann:xxxxx@r.example/path",
		"https://r.example:5000/path":        "https://r.example:5000/path",
		"https://r.example/a:b@c":            "https://r.example/a:b@c",
		"https:///a:b@c":                     "https:///a:b@c",
		"https://ann:1234/secret@r.example":  "",
		"https://ann:1234?secret@r.example":  "",
		"https://ann:1234#secret@r.example":  "",
		"https://ann:se cret@r.example:port": "",
	} {
		if got := Redact(server); got != want {
			t.Errorf("Redact(%q) = %q, want %q", server, got, want)
		}
	}
}
