package findings

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/scanresult"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

const (
	field             = "scanning"
	rowID             = "current"
	defaultRepository = "scans"
	defaultWarnAfter  = 72 * time.Hour
)

func settingTable() settings.Table[admin.Scanning] {
	return settings.Table[admin.Scanning]{Prefix: "scanning/", Noun: "settings for scanning", Max: 1}
}

// ReadSetting returns the setting with its defaults, or the zero value if scanning is not set up. from may be a plan.
func ReadSetting(from settings.Reader) (admin.Scanning, error) {
	rows, err := settingTable().Rows(from)
	if len(rows) == 0 {
		return admin.Scanning{}, err
	}
	return rows[0].Value, nil
}

// ReadRepository implements fleet.Config.ReadWithheld.
func ReadRepository(from settings.Reader) (string, error) {
	setting, err := ReadSetting(from)
	return setting.Repository, err
}

// Protect keeps the current result from the mesh's own housekeeping.
func Protect(p deletion.Protection, from settings.Reader) (deletion.Protection, error) {
	setting, err := ReadSetting(from)
	if setting.Robot == "" {
		return p, err
	}
	return p.WithPinnedImages(field, field, []admin.ImageName{{Repo: setting.Repository, Tag: scanresult.Tag}}), nil
}

// Section is the setting as a section of the configuration document. An empty mapping removes it.
type Section struct {
	Catalog Catalog // nil for a dry run without a mesh
}

func describeSetting(s admin.Scanning) []string {
	if s.Robot == "" {
		return nil
	}
	return []string{fmt.Sprintf("scanning: robot %s, repository %s, warn after %s", s.Robot, s.Repository, settings.FormatDuration(s.WarnAfter))}
}

// Export implements settings.Section.
func (Section) Export(p *settings.Plan) (settings.Content, error) {
	stored, err := ReadSetting(p)
	if stored.Robot == "" {
		return settings.Content{}, err
	}
	lines := describeSetting(stored)
	return settings.Content{Value: map[string]admin.Scanning{field: stored}, Lines: lines, Revision: settings.RevisionOf(lines)}, nil
}

// NewDraft implements settings.Section.
func (c Section) NewDraft() settings.Draft {
	var given admin.Scanning
	return settings.Draft{
		Fields: map[string]any{field: &given},
		Stage: func(_ context.Context, p *settings.Plan, src *settings.Source) ([]string, error) {
			if given == (admin.Scanning{}) {
				return nil, settingTable().Delete(p, rowID)
			}
			given.Repository = cmp.Or(given.Repository, defaultRepository)
			given.WarnAfter = cmp.Or(given.WarnAfter, defaultWarnAfter)
			return describeSetting(given), src.Locate(field, c.stageSetting(p, given))
		},
	}
}

// CheckSetting returns the mistake in a document's section that shows without a mesh.
func CheckSetting(s admin.Scanning) error {
	isInvalid := func(c rune) bool { return c <= ' ' || c > '~' || c == '*' || c == ':' }
	switch {
	case s == (admin.Scanning{}):
		return nil
	case s.Robot == "" || len(s.Robot) > 255 || strings.ContainsFunc(s.Robot, isInvalid):
		return oci.ErrUnsupported.Because("robot must be the name of the account that runs flotilla scan")
	case s.WarnAfter != 0 && s.WarnAfter < time.Hour:
		return oci.ErrUnsupported.Because("warnAfter must be at least 1h")
	case s.Repository != "" && oci.CheckName(s.Repository) != nil:
		return oci.ErrUnsupported.Because("%.80q is not the name of a repository", s.Repository)
	}
	return nil
}

func (c Section) stageSetting(p *settings.Plan, wanted admin.Scanning) error {
	stored, err := ReadSetting(p)
	if err := cmp.Or(err, CheckSetting(wanted)); err != nil || stored == wanted {
		return err
	}
	if c.Catalog != nil && wanted.Repository != stored.Repository {
		if err := checkOnlyResults(c.Catalog, wanted.Repository); err != nil {
			return err
		}
	}
	return settingTable().Put(p, rowID, wanted)
}

// checkOnlyResults refuses a repository with other content, which a scan would replace, and which sites would lose.
func checkOnlyResults(catalog Catalog, repo string) error {
	return catalog.ViewTags(func(view *metadata.TagView) error {
		tags, err := view.TagsByImage(repo)
		for _, tag := range tags {
			stored, err := view.StoredBody(repo, tag.Digest)
			if err != nil {
				return err
			}
			if _, err := findResultLayer(stored); err != nil {
				return oci.ErrUnsupported.Because("%s:%s is not a scan result; give the results a repository of their own", repo, tag.Name)
			}
		}
		return err
	})
}
