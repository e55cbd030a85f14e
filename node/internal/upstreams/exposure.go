package upstreams

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// MirrorsAllPrivateImages reports whether spec has credentials of any sort, and no allow patterns that say which
// repositories they are meant for.
func MirrorsAllPrivateImages(spec admin.Upstream) bool {
	u := Upstream{record: record{Upstream: spec}, Folder: FolderOf(spec.Host)}

	// A centre limits what each of its sites may read.
	return (u.HasAccount() || u.ClientCert != "") && len(u.Allow) == 0 && !u.IsCentre()
}

// FindUnsafe is the settings.UnsafeFinder for the upstreams whose private images anonymous clients can all pull. An
// offline upstream counts too, because its cached images are served.
func (s *Store) FindUnsafe(from settings.Reader) (entries []settings.UnsafeEntry, err error) {
	set, err := loadSet(newTable(nil), from) // the Store logs the rows that cannot be read
	if err != nil {
		return nil, err
	}
	anonymous, err := auth.AnonymousPatterns(from)
	if err != nil {
		return nil, err
	}
	isOpen := false
	if s.cfg.IsOpenIn != nil {
		if isOpen, err = s.cfg.IsOpenIn(from); err != nil {
			return nil, err
		}
	}

	for _, folder := range slices.Sorted(maps.Keys(set.byFolder)) {
		u := set.byFolder[folder]
		if !MirrorsAllPrivateImages(u.Spec()) {
			continue
		}
		if isOpen {
			entries = append(entries, u.describeExposure("settings.open", "the setting open", "add an account", ""))
		}
		for _, pattern := range anonymous {
			if u.isOpenedBy(pattern) {
				entries = append(entries, u.describeExposure("anonymous", "anonymous.pull", "narrow anonymous.pull", pattern))
			}
		}
	}
	return entries, nil
}

// isOpenedBy reports whether a pattern matches repositories of u whatever their names are, as HOST/** and */*/* do.
func (u *Upstream) isOpenedBy(text string) bool {
	pattern, err := oci.ParsePattern(text)
	if err != nil {
		return false
	}

	// Only a wildcard of the pattern matches the component "*".
	name := strings.Split(u.LocalName("*"), "/")
	if u.Folder == dockerHub { // alpine is library/alpine
		name = append(name, "*")
	}
	for range strings.Count(text, "/") + 1 {
		if pattern.Match(name) {
			return true
		}
		name = append(name, "*")
	}
	return false
}

// describeExposure returns the entry for an upstream that cause opens. pattern is empty for an open mesh.
func (u *Upstream) describeExposure(path, cause, remedy, pattern string) settings.UnsafeEntry {
	// The identity leaves out what exposes nothing more, so that a password or a certificate can be renewed.
	exposed := admin.Upstream{
		Host:     u.Folder,
		URL:      u.URL,
		Prefix:   u.Prefix,
		Username: u.Username,
		Helper:   u.Helper,
		Deny:     u.Deny,
	}

	return settings.UnsafeEntry{
		Identity: fmt.Sprintf("%s, certificate %t, anonymous %s", exposed.Describe(), u.ClientCert != "", pattern),
		Path:     path,
		Message: fmt.Sprintf("%s opens all of %s, with the private images that the mesh's credentials "+
			"can read there: %s, or name the repositories to mirror in the upstream's allow, "+
			"as with %s --allow PATTERN; '**' publishes them all", cause, u.Host, remedy, u.setCommand()),
	}
}

// Section returns the section "upstreams" of the configuration document.
func (s *Store) Section() settings.Section {
	return reviewedSection{settings.ListSection("upstreams", s), s}
}

// reviewedSection also checks a document that changes only the access policy.
type reviewedSection struct {
	settings.Section
	store *Store
}

// NewDraft implements settings.Section.
func (s reviewedSection) NewDraft() settings.Draft {
	draft := s.Section.NewDraft()
	draft.Review = func(_ context.Context, p *settings.Plan) error { return p.RefuseNewUnsafe(s.store.FindUnsafe) }
	return draft
}
