package upstream

import (
	"fmt"
	"net/http"
	"net/url"
	"reflect"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func TestParseChallenges(t *testing.T) {
	for s, want := range map[string][]challenge{
		``: nil,
		`Bearer realm="https://auth.example/token",service="registry.example",scope="repository:a:pull,push"`: {
			{"bearer", "https://auth.example/token", "registry.example", "repository:a:pull,push"},
		},
		`Negotiate abc==, Basic realm="a, b", Bearer realm=https://x/t , service = "q\"s"`: {
			{scheme: "negotiate"}, {scheme: "basic", realm: "a, b"}, {"bearer", "https://x/t", `q"s`, ""},
		},
		`BASIC`:                  {{scheme: "basic"}},
		`realm="no scheme"`:      nil,
		`Bearer realm="no end`:   {{scheme: "bearer", realm: "no end"}},
		`Bearer realm="a\`:       {{scheme: "bearer", realm: `a\`}},
		`, ,Bearer realm=`:       {{scheme: "bearer"}},
		`"Bearer" realm="quote"`: {{scheme: "bearer", realm: "quote"}},
	} {
		if got := parseChallenges(s); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, want %+v", s, got, want)
		}
	}
}

// TestChallengeProperty: what is written by the grammar is read back, whatever
// stands in it and before it.
func TestChallengeProperty(t *testing.T) {
	escape := strings.NewReplacer(`\`, `\\`, `"`, `\"`)
	text := rapid.StringOf(rapid.RuneFrom([]rune(`ab/:=,;"\ `)))
	rapid.Check(t, func(t *rapid.T) {
		realm, service := text.Draw(t, "realm"), text.Draw(t, "service")
		header := rapid.SampledFrom([]string{"", `Basic realm="a"`, "Negotiate"}).Draw(t, "before")
		if header != "" {
			header += ", "
		}
		header += fmt.Sprintf(`Bearer service="%s", realm="%s"`, escape.Replace(service), escape.Replace(realm))
		all := parseChallenges(header)
		if got, want := all[len(all)-1], (challenge{"bearer", realm, service, ""}); got != want {
			t.Errorf("%s: got %+v, want %+v", header, got, want)
		}
	})
}

func TestParseLink(t *testing.T) {
	for s, want := range map[string]string{
		`</v2/a/tags/list?n=1&last=b>; rel="next"`:         "/v2/a/tags/list?n=1&last=b",
		`<https://x/first>; rel=first, <next,;>; REL=next`: "next,;",
		`<a>; title="x"; rel="next"`:                       "a",
		`<a>; rel="prev"`:                                  "",
		`<a; rel="next"`:                                   "",
		`<>; rel="next"`:                                   "",
		``:                                                 "",
	} {
		if got, _ := parseNextLink(s); got != want {
			t.Errorf("%s: got %q, want %q", s, got, want)
		}
	}
}

// TestKeepTLS: a registry behind a proxy that ends TLS names itself with http://, where it would
// see no login.
func TestKeepTLS(t *testing.T) {
	for link, want := range map[string]string{
		"http://registry.example/v2/app/tags/list?last=b": "https://registry.example/v2/app/tags/list?last=b",
		"/v2/app/tags/list?last=b":                        "https://registry.example/v2/app/tags/list?last=b",
		"http://other.example/page":                       "http://other.example/page",
	} {
		u, err := url.Parse("https://registry.example/v2/app/tags/list")
		if err != nil {
			t.Fatal(err)
		}
		if next, ok := nextPageURL(u, http.Header{"Link": {"<" + link + `>; rel="next"`}}); !ok || next.String() != want {
			t.Errorf("%s leads to %v, want %s", link, next, want)
		}
	}
}

func TestParseContentRange(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		start := rapid.Int64Range(0, 1<<50).Draw(t, "start")
		end := rapid.Int64Range(start, 1<<51).Draw(t, "end")
		whole := rapid.Int64Range(end+1, 1<<52).Draw(t, "size")
		if s, size, err := parseContentRange(fmt.Sprintf("bytes %d-%d/%d", start, end, whole)); s != start || size != whole || err != nil {
			t.Errorf("got %d, %d, %v", s, size, err)
		}
		if s, size, err := parseContentRange(fmt.Sprintf("bytes %d-%d/*", start, end)); s != start || size != end+1 || err != nil {
			t.Errorf("got %d, %d, %v of an unknown whole", s, size, err)
		}
	})
	for _, s := range []string{"", "bytes", "bytes 1-2", "bytes 2-1/3", "bytes 0-3/3", "bytes -1-2/3", "bytes */3", "items 0-1/2"} {
		if _, _, err := parseContentRange(s); err == nil {
			t.Errorf("%q was read", s)
		}
	}
}

// TestTokenLife: a token is exchanged at three quarters of its life, which is a
// minute where the server does not say.
func TestTokenLife(t *testing.T) {
	now := time.Unix(1_000_000, 0)
	for body, want := range map[string]Token{
		`{"token":"a","access_token":"b","expires_in":300}`: {"Bearer a", now.Add(225 * time.Second)},
		`{"access_token":"b"}`:                              {"Bearer b", now.Add(45 * time.Second)},
		`{"token":"a","expires_in":0}`:                      {"Bearer a", now.Add(45 * time.Second)},
		`{"token":"a","expires_in":-5}`:                     {"Bearer a", now.Add(45 * time.Second)},
		`{"token":"a","expires_in":"400"}`:                  {"Bearer a", now.Add(300 * time.Second)},
		`{"token":"a","expires_in":1e300}`:                  {"Bearer a", now.Add(18 * time.Hour)},
		`{}`:                                                {},
		`{"token":{}}`:                                      {},
		`<html>`:                                            {},
	} {
		if got, err := parseToken([]byte(body), now); got != want || (err == nil) != (want.Value != "") {
			t.Errorf("%s: got %+v, %v; want %+v", body, got, err, want)
		}
	}
}

func TestRetryAfterHeader(t *testing.T) {
	now := time.Unix(1_000_000, 0).UTC()
	for s, want := range map[string]time.Time{
		"":                    {},
		"soon":                {},
		"-5":                  {},
		"0":                   {},
		"120":                 now.Add(2 * time.Minute),
		"9223372036854775807": now.Add(365 * 24 * time.Hour),
		now.Add(time.Hour).Format(http.TimeFormat):  now.Add(time.Hour),
		now.Add(-time.Hour).Format(http.TimeFormat): {},
	} {
		if got := ParseRetryAfter(http.Header{"Retry-After": {s}}, now); !got.Equal(want) {
			t.Errorf("%q: got %v, want %v", s, got, want)
		}
	}
}

func TestRetryAfterDateWithWrongClock(t *testing.T) {
	sent := time.Date(2025, 1, 1, 0, 0, 0, 0, time.UTC)
	header := http.Header{"Date": {sent.Format(http.TimeFormat)}, "Retry-After": {sent.Add(time.Minute).Format(http.TimeFormat)}}
	for _, now := range []time.Time{time.Unix(60, 0), sent, sent.AddDate(10, 0, 0)} {
		if wait := ParseRetryAfter(header, now).Sub(now); wait != time.Minute {
			t.Errorf("at %v: would wait %v", now, wait)
		}
	}
}

// TestPatienceIsBounded: a registry cannot turn itself off for ever by a slip.
func TestPatienceIsBounded(t *testing.T) {
	var r Registry
	r.Heed(Budget{Until: time.Now().AddDate(10, 0, 0)})
	if wait := time.Until(r.Budget().Until); wait > maxRetryAfter {
		t.Errorf("would wait %v", wait)
	}
}

func FuzzHeaders(f *testing.F) {
	f.Add(`Bearer realm="a",service="b"`)
	f.Add(`</v2/a/tags/list>; rel="next"`)
	f.Add("bytes 0-1/2")
	f.Add("76;w=21600")
	f.Fuzz(func(t *testing.T, s string) {
		for _, c := range parseChallenges(s) {
			if c.scheme == "" || len(c.realm)+len(c.service) > len(s) {
				t.Errorf("%q: %+v", s, c)
			}
		}
		if target, ok := parseNextLink(s); ok && !strings.Contains(s, "<"+target+">") {
			t.Errorf("%q: link %q", s, target)
		}
		if start, size, err := parseContentRange(s); err == nil && (start < 0 || size <= start) {
			t.Errorf("%q: from %d of %d", s, start, size)
		}
		if n, window, ok := parseRateLimit(s); ok && (n < 0 || window < 0) {
			t.Errorf("%q: %d in %v", s, n, window)
		}
		if parsed, err := parseReferrers([]byte(s)); err == nil && len(parsed) > maxReferrers {
			t.Errorf("%d referrers", len(parsed))
		}
	})
}
