package release

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

// Catalog is the part of metadata.Catalog that a Service uses.
type Catalog interface {
	Sync(ctx context.Context) error
	ViewTags(fn func(*metadata.TagView) error) error
	HistoryAfter(after uint64, n int) (changes []metadata.NameChange, newest uint64, err error)
}

// Service implements api.Releases. All fields are required. It is safe for concurrent use.
type Service struct {
	Catalog       Catalog
	ClassifySites func(ctx context.Context, sites admin.SiteSelector) (fleet.SiteClasses, error)
	// InspectImages returns admin.ReleaseImage.State for each of images.
	InspectImages func(ctx context.Context, images []api.ImageID) (map[api.ImageID]string, error)
}

// maxNamedSites limits admin.SiteCount.Names.
const maxNamedSites = 20

// reader reads the groups of one request from one view.
type reader struct {
	view   *metadata.TagView
	viewer api.ReleaseViewer
	pins   []offer.Pin
	byPins map[string]tagGroup // caches readGroupOf
}

// read calls fn with a reader of this node's replica. fn must not call the Catalog.
func (s *Service) read(viewer api.ReleaseViewer, fn func(*reader) error) error {
	return s.Catalog.ViewTags(func(view *metadata.TagView) error {
		pins, err := offer.Load(offer.ViewSettings{View: view}, nil)
		if err != nil {
			return err
		}
		slices.SortFunc(pins, func(a, b offer.Pin) int { return cmp.Compare(a.String(), b.String()) })
		return fn(&reader{view: view, viewer: viewer, pins: pins, byPins: map[string]tagGroup{}})
	})
}

// newAuditor returns a viewer who may see everything.
func newAuditor() api.ReleaseViewer {
	return api.ReleaseViewer{MayList: func(string) bool { return true }, SeesAccounts: true, CountsSites: true, SeesSiteNames: true}
}

// surveySites returns the classes of all sites, if the viewer may count them. A failure is only a warning, so that
// it holds up no rollback.
func (s *Service) surveySites(ctx context.Context, viewer api.ReleaseViewer) (classes []*fleet.SiteClass, warnings []string) {
	if !viewer.CountsSites {
		return nil, nil
	}
	found, err := s.ClassifySites(ctx, admin.SiteSelector{Site: "*"})
	if err != nil {
		return nil, []string{"the sites could not be counted; try again"}
	}
	return found.Classes, describeUncounted(found, viewer)
}

// describeUncounted returns warnings about what the counts of a survey leave out.
func describeUncounted(found fleet.SiteClasses, viewer api.ReleaseViewer) []string {
	warnings := describeSilent(found.Silent)
	if text := redactIndirect(found.Indirect, viewer).Describe(); text != "" {
		warnings = append(warnings, text)
	}
	return warnings
}

// redactIndirect returns as much of sites as the viewer may see.
func redactIndirect(sites admin.IndirectSites, viewer api.ReleaseViewer) admin.IndirectSites {
	if !viewer.CountsSites {
		return admin.IndirectSites{}
	}
	if !viewer.SeesSiteNames {
		sites.Below.Names = nil
	}
	return sites
}

func describeSilent(members []string) []string {
	if len(members) == 0 {
		return nil
	}
	return []string{"no answer from " + strings.Join(members, ", ") + ": the counts of sites may be outdated"}
}

// addSites adds a class to count.
func addSites(count *admin.SiteCount, class *fleet.SiteClass, viewer api.ReleaseViewer) {
	addNames(count, class.Names, viewer)
}

// addNames adds the sites with these sorted names to count.
func addNames(count *admin.SiteCount, added []string, viewer api.ReleaseViewer) {
	count.Count += len(added)
	if viewer.SeesSiteNames {
		names := slices.Concat(count.Names, added[:min(len(added), maxNamedSites)])
		slices.Sort(names)
		count.Names = names[:min(len(names), maxNamedSites)]
	}
}
