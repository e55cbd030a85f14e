package offer

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"log/slog"
	"maps"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// Pin is a compiled pin for sites. It never changes.
type Pin struct {
	admin.SitePin
	ID string // see RowID

	selector oci.Selector
	named    map[string][]admin.ImageName // by repository; it replaces selector in a pin by digest or with a list
	withheld []string                     // the components of a repository that the pin never selects; see Evaluate
	isAdHoc  bool                         // it is for one bundle, and unrelated to a stored pin with its ID

	lines        map[string][]recall.ListLine // of all versions, by repository; an evaluation loads them only while there are blocks
	earlierCount int                          // versions in lines, beside the current one
	applied      recall.ListTimes             // of the versions in lines
}

// MaxPins limits the pins for sites, because each is tried on every repository and every site.
const MaxPins = 256

// NewPinTable returns the table of the pins for sites, which is separate from that of the pins for zones.
func NewPinTable(log *slog.Logger) settings.Table[admin.SitePin] {
	return settings.Table[admin.SitePin]{Prefix: "site-pin/", Noun: "pins for sites", Max: MaxPins, Log: log}
}

// RowID returns the ID under which a normalized pin is stored, which is also its group in a list.
func RowID(p admin.SitePin) string {
	sum := sha256.Sum256([]byte(p.String()))
	return hex.EncodeToString(sum[:8])
}

// ViewSettings adapts a view to settings.Reader.
type ViewSettings struct{ View *metadata.TagView }

// List implements settings.Reader.
func (v ViewSettings) List(prefix string) (all []settings.Record, err error) {
	stored, err := v.View.Settings(prefix)
	for _, setting := range stored {
		all = append(all, settings.Record(setting))
	}
	return all, err
}

// Compile checks and compiles a normalized pin.
func Compile(p admin.SitePin) (Pin, error) {
	if err := p.Check(); err != nil {
		return Pin{}, err
	}
	if names := p.ListImages(); names != nil {
		named := map[string][]admin.ImageName{}
		for _, name := range names {
			named[name.Repo] = append(named[name.Repo], name)
		}
		return Pin{SitePin: p, ID: RowID(p), named: named}, nil
	}
	selector, err := oci.NewSelector([]string{p.Repo}, []string{cmp.Or(p.Tag, "*")})
	return Pin{SitePin: p, ID: RowID(p), selector: selector}, err
}

// CompileAdHoc is Compile for a pin that is not stored, and so has no earlier versions.
func CompileAdHoc(p admin.SitePin) (Pin, error) {
	compiled, err := Compile(p)
	compiled.isAdHoc = true
	return compiled, err
}

// Load returns the stored pins. log may be nil.
func Load(from settings.Reader, log *slog.Logger) ([]Pin, error) {
	return settings.Compile(NewPinTable(log), from, func(row settings.Row[admin.SitePin]) (Pin, error) { return Compile(row.Value) })
}

// NamesImages reports whether the pin has a list or a digest in place of patterns.
func (p *Pin) NamesImages() bool { return p.named != nil }

// ListRepositoryPatterns returns the pin's pattern, or the repositories of the images that it names.
func (p *Pin) ListRepositoryPatterns() []string {
	if p.named == nil {
		return []string{p.Repo}
	}
	return slices.Collect(maps.Keys(p.named))
}

// listPatternsOfAllVersions is ListRepositoryPatterns, with the repositories of the loaded earlier versions of a list.
func (p *Pin) listPatternsOfAllVersions() []string {
	return slices.AppendSeq(p.ListRepositoryPatterns(), maps.Keys(p.lines))
}

// newScope returns the scope of the repositories that one of pins may select.
func newScope(pins ...*Pin) metadata.Scope {
	var patterns []string
	for _, p := range pins {
		patterns = append(patterns, p.listPatternsOfAllVersions()...)
	}
	return metadata.NewScope(patterns...)
}

// Delete stages the removal of a pin, and of the earlier versions of its list.
func Delete(plan *settings.Plan, p admin.SitePin) error {
	return cmp.Or(NewPinTable(nil).Delete(plan, RowID(p)), versionTable().Delete(plan, RowID(p)))
}

func sortedSet(texts []string) []string { return slices.Compact(slices.Sorted(slices.Values(texts))) }

// SelectsRepository reports whether the pin may select images of a repository that was split with oci.Components.
func (p *Pin) SelectsRepository(name []string) bool {
	if slices.Equal(name, p.withheld) {
		return false
	}
	if p.named != nil {
		repo := strings.Join(name, "/")
		return p.named[repo] != nil || p.lines[repo] != nil
	}
	return p.selector.SelectsRepository(name)
}
