package web_test

import (
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/web"
)

// get returns the answer for a file.
func get(t *testing.T, path string) *httptest.ResponseRecorder {
	t.Helper()
	pages, err := web.New()
	if err != nil {
		t.Fatal(err)
	}
	w := httptest.NewRecorder()
	if !pages.File(w, httptest.NewRequest(http.MethodGet, "/web/"+path, nil), regexp.MustCompile(`^[^?]+`).FindString(path)) {
		t.Fatalf("no file %s", path)
	}
	return w
}

// TestFilesOfAnotherVersionDoNotStay holds that a browser keeps a file only under the
// address that this build's pages give it.
func TestFilesOfAnotherVersionDoNotStay(t *testing.T) {
	w := get(t, "style.css?v=other")
	if got := w.Header().Get("Cache-Control"); got != "no-cache" {
		t.Errorf("for another version: %q", got)
	}
	own := "style.css?v=" + w.Header().Get("ETag")[1:13]
	if got := get(t, own).Header().Get("Cache-Control"); got != "max-age=31536000, immutable" {
		t.Errorf("for this one: %q", got)
	}
}

var color = regexp.MustCompile(`--([a-z]+): light-dark\(#([0-9a-f]{6}), #([0-9a-f]{6})\)`)

// TestContrast holds the ratio that WCAG 2.2 asks of text, 4.5 to 1, for each colour of
// text on each ground, in both themes.
func TestContrast(t *testing.T) {
	var themes [2]map[string]float64
	for i := range themes {
		themes[i] = map[string]float64{}
	}
	for _, m := range color.FindAllStringSubmatch(get(t, "style.css").Body.String(), -1) {
		themes[0][m[1]], themes[1][m[1]] = luminance(t, m[2]), luminance(t, m[3])
	}
	for i, theme := range themes {
		for _, ground := range []string{"page", "sunk", "water", "tint"} {
			for _, text := range []string{"ink", "soft", "link", "move", "warn"} {
				a, b := theme[ground], theme[text]
				if a == 0 || b == 0 {
					t.Fatalf("no colour %s or %s", ground, text)
				}
				if ratio := (math.Max(a, b) + .05) / (math.Min(a, b) + .05); ratio < 4.5 {
					t.Errorf("%s on %s in %s: %.2f", text, ground, [...]string{"light", "dark"}[i], ratio)
				}
			}
		}
	}
}

// luminance is the relative luminance of WCAG 2.2.
func luminance(t *testing.T, hex string) float64 {
	t.Helper()
	v, err := strconv.ParseUint(hex, 16, 32)
	if err != nil {
		t.Fatal(fmt.Errorf("colour %s: %w", hex, err))
	}
	part := func(shift int) float64 {
		c := float64(v>>shift&0xff) / 255
		if c <= .04045 {
			return c / 12.92
		}
		return math.Pow((c+.055)/1.055, 2.4)
	}
	return .2126*part(16) + .7152*part(8) + .0722*part(0)
}

func TestPageIsNeitherStoredNorFramed(t *testing.T) {
	pages, err := web.New()
	if err != nil {
		t.Fatal(err)
	}
	w := httptest.NewRecorder()
	if err := pages.Write(w, http.StatusForbidden, web.Login{}); err != nil || w.Code != http.StatusForbidden {
		t.Fatalf("writing a page with the status 403: got %d and %v", w.Code, err)
	}

	for header, parts := range map[string][]string{
		"Cache-Control":           {"no-store"},
		"Content-Length":          {strconv.Itoa(w.Body.Len())},
		"Content-Security-Policy": {"default-src 'none'", "script-src 'self';", "form-action 'self';", "base-uri 'none'", "frame-ancestors 'none'"},
		"Content-Type":            {"text/html; charset=utf-8"},
		"Referrer-Policy":         {"same-origin"},
		"X-Content-Type-Options":  {"nosniff"},
	} {
		for _, want := range parts {
			if got := w.Header().Get(header); !strings.Contains(got, want) {
				t.Errorf("the %s of a page is %q, want %q in it", header, got, want)
			}
		}
	}
}
