package upstreams

import (
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// checkMinAge refuses a minimum age that some tags would escape, and warns of a shorter one. old may be nil.
func (s *Store) checkMinAge(p *settings.Plan, old *Upstream, next admin.Upstream) error {
	if old != nil && next.MinAge < old.MinAge {
		p.Warnf("this removes a restriction: new images of %s no longer wait for %s", old.Host, settings.FormatDuration(old.MinAge))
	}
	if next.MinAge == 0 {
		return nil
	}

	if u := (Upstream{record: record{Upstream: next}, Folder: FolderOf(next.Host)}); u.IsCentre() {
		return oci.ErrUnsupported.Because("a site gets the pinned images of its centre without a wait: set the minimum age at the centre's upstreams")
	}
	if s.cfg.CheckLevel == nil {
		return nil
	}
	return s.cfg.CheckLevel(metadata.LevelWaiting, "a minimum age")
}
