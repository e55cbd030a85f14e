package web

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"fmt"
	"html/template"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/inspect"
)

//go:embed *.html style.css page.js icon.svg
var embeddedFiles embed.FS

// contentSecurityPolicy allows a page to load resources from this registry and to submit forms to
// it, and forbids everything else.
const contentSecurityPolicy = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src 'self'; " +
	"form-action 'self'; base-uri 'none'; frame-ancestors 'none'"

// Pages renders web pages and serves their static files. It is safe for concurrent use.
type Pages struct {
	templates func() (*template.Template, error) // parses them for the first page, because most nodes never serve one
	files     map[string]staticFile
}

// staticFile is an embedded style sheet, script or image.
type staticFile struct {
	name, contentType string
	content           []byte
	hash              string // hash of the content, included in the URL so that browsers can cache the file
}

// New loads the static files.
func New() (*Pages, error) {
	p := &Pages{files: map[string]staticFile{}}
	for name, kind := range map[string]string{"style.css": "text/css; charset=utf-8", "page.js": "text/javascript; charset=utf-8", "icon.svg": "image/svg+xml"} {
		b, err := embeddedFiles.ReadFile(name)
		if err != nil {
			return nil, fmt.Errorf("read web page file: %w", err)
		}
		sum := sha256.Sum256(b)
		p.files[name] = staticFile{name, kind, b, hex.EncodeToString(sum[:6])}
	}
	p.templates = sync.OnceValues(p.parseTemplates)
	return p, nil
}

func (p *Pages) parseTemplates() (*template.Template, error) {
	return template.New("").Funcs(template.FuncMap{
		"file":  func(name string) string { return "/web/" + name + "?v=" + p.files[name].hash },
		"count": formatCount,
		"size":  admin.FormatSize,
		"bytes": admin.FormatSize, // for figures that commands and refusals show too
		"age":   func(t time.Time) string { return formatAge(t, time.Now()) },
		"span":  formatDuration,
		"list":  formatList,
		"short": formatShortHash,
		"text":  func(text string) string { return inspect.Escape(text, "\n\t") },
		"kind":  inspect.KindLabel,
		"args":  inspect.FormatArguments,

		"time":       FormatTime,
		"ordinal":    func(index int) int { return index + 1 },
		"expiry":     describeExpiryProblem,
		"ending":     countAccountsNearExpiry,
		"components": func(name string) []string { return strings.SplitAfter(name, "/") },
		"siteClass":  cssClassOfSiteState,
		"siteStates": admin.SiteStates,
		"sitesURL":   formatSitesURL,

		"formID":     rand.Text,
		"service":    describeService,
		"navigation": Frame.buildNavigation,
		"sameImage":  listTagsOfSameImage,
		"firstSites": func(sites []admin.Site) []admin.Site { return sites[:min(len(sites), maxSitesInTrouble)] },
		"unstaged":   listUnstagedTags,
		"savedBytes": func(cost admin.LinkCost) int64 { return max(cost.Size-cost.Bytes, 0) },

		"firstRollouts":     selectRollouts,
		"omittedRollouts":   countOmittedRollouts,
		"selectorQuery":     formatSelectorQuery,
		"siteQuery":         formatSiteQuery,
		"recallable":        selectRecallable,
		"releaseName":       nameRelease,
		"rolloutBar":        layOutRolloutBar,
		"download":          measureDownload,
		"unnamedStragglers": countUnnamedStragglers,

		"databaseAge":   describeDatabaseAge,
		"hasFindings":   hasFindings,
		"imageFindings": listImageFindings,
		"placeGroups":   groupPlaces,
		"unknownSites":  listUnknownSites,
		"firstAliases":  newExcerptFunc[string](maxShownAliases),
		"firstImages":   newExcerptFunc[admin.VulnerableImage](maxVulnerableImages),
		"firstMatches":  newExcerptFunc[admin.Finding](maxMatchesPerImage),
	}).ParseFS(embeddedFiles, "*.html")
}

// Write renders v and sends it with the given status. If rendering fails, it writes nothing.
func (p *Pages) Write(w http.ResponseWriter, status int, v View) error {
	templates, err := p.templates()
	if err != nil {
		return fmt.Errorf("read web pages: %w", err)
	}
	var b bytes.Buffer
	if err := templates.ExecuteTemplate(&b, v.templateName(), v); err != nil {
		return fmt.Errorf("make web page: %w", err)
	}
	h := w.Header()
	h.Set("Content-Type", "text/html; charset=utf-8")
	h.Set("Content-Length", strconv.Itoa(b.Len()))
	h.Set("Content-Security-Policy", contentSecurityPolicy)
	h.Set("X-Content-Type-Options", "nosniff")
	// With "no-referrer", browsers would also hide the origin of a form submission.
	h.Set("Referrer-Policy", "same-origin")
	h.Set("Cache-Control", "no-store") // the browser's next user may have a different account
	w.WriteHeader(status)
	_, _ = w.Write(b.Bytes())
	return nil
}

// File serves the named static file, and reports whether it exists.
func (p *Pages) File(w http.ResponseWriter, r *http.Request, name string) bool {
	f, ok := p.files[name]
	if !ok {
		return false
	}
	h := w.Header()
	h.Set("Content-Type", f.contentType)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("ETag", `"`+f.hash+`"`)
	// A page from a node of another version may request that version's hash. The browser must not
	// cache this node's file under that URL.
	h.Set("Cache-Control", "no-cache")
	if r.URL.Query().Get("v") == f.hash {
		h.Set("Cache-Control", "max-age=31536000, immutable")
	}
	http.ServeContent(w, r, name, time.Time{}, bytes.NewReader(f.content))
	return true
}
