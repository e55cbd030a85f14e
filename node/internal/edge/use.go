package edge

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// maxUseDays is how many days a report looks back at most. The centre counts each pull as one of today.
const maxUseDays = 7

// findUse returns the centre's images that the site uses beside its list: those of machines, and those that clients have pulled
// within period, rounded up to whole days. After a failure it returns the zero value, which a centre shows as unknown.
func (s *Site) findUse(ctx context.Context, period time.Duration) (use sitelist.Use) {
	if s.cfg.ListMachineImages == nil {
		return use
	}
	ofMachines, machinesErr := s.cfg.ListMachineImages(ctx)
	cfg := s.cfg.Applier.cfg
	since := s.cfg.Now().Add(-min(period, maxUseDays*s.cfg.Day)).Truncate(s.cfg.Day)
	search := useSearch{since: since, isListed: map[imageRef]bool{}, isRunning: map[imageRef]bool{}}
	for _, image := range s.storedScope().List.Images {
		search.isListed[imageRef{image.Repo, image.Digest}] = !image.IsBlocked() && cfg.Ledger.IsCurrentImage(image.Repo, image.Digest)
	}
	err := cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		for _, image := range ofMachines {
			if err := search.addFromMachine(view, image); err != nil {
				return err
			}
		}
		return view.EachRepository(func(repo string) error { return search.addPulled(view, repo) })
	})
	if err := cmp.Or(machinesErr, err); err != nil {
		s.cfg.Log.Debug("cannot tell which images are in use", "error", err)
		return use
	}
	for image, isRunning := range search.isRunning {
		if s.isFromCentre(image.Repo) {
			use.Images = append(use.Images, sitelist.UsedImage{Repo: image.Repo, Digest: image.Digest, Running: isRunning})
		}
	}
	return use.Limit(sitelist.MaxUseBytes)
}

// findUseForInventory is findUse for a report that no other follows soon.
func (s *Site) findUseForInventory(ctx context.Context) sitelist.Use {
	if collect := s.cfg.Applier.cfg.CollectPulls; collect != nil {
		_, _ = collect(ctx) // without it, only the pulls of the last seconds are missing
	}
	return s.findUse(ctx, maxUseDays*s.cfg.Day)
}

// isFromCentre tells the centre's repositories from the site's own, of which the centre learns nothing.
func (s *Site) isFromCentre(repo string) bool {
	cfg := s.cfg.Applier.cfg
	if hasCentre, _ := s.cfg.Mirror.HasCentre(); hasCentre {
		return cfg.CheckFromCentre == nil || cfg.CheckFromCentre(repo) == nil
	}
	view := cfg.Ledger.loadOrLast()
	return view != nil && (view.repos[repo] || slices.ContainsFunc(view.Dropped, func(i droppedImage) bool { return i.Repo == repo }))
}

// useSearch collects the images of a sitelist.Use.
type useSearch struct {
	since     time.Time
	isListed  map[imageRef]bool // the site serves the image as listed, so the centre knows of it
	isRunning map[imageRef]bool // the keys are the result
}

// addFromMachine adds an image, also if the site has not stored it.
func (s useSearch) addFromMachine(view *metadata.TagView, image sitelist.UsedImage) error {
	m, err := view.Relations(image.Repo, image.Digest)
	if err != nil && !oci.IsManifestUnknown(err) {
		return err
	}
	isListed := func(d digest.Digest) bool { return s.isListed[imageRef{image.Repo, d}] }
	if !isListed(image.Digest) && !slices.ContainsFunc(m.Parents, isListed) {
		ref := imageRef{image.Repo, image.Digest}
		s.isRunning[ref] = s.isRunning[ref] || image.Running
	}
	return nil
}

// addPulled adds the pulled images of repo. Platforms and attachments stay with their images, so they take no room in a report.
func (s useSearch) addPulled(view *metadata.TagView, repo string) error {
	uses, err := view.Uses(repo)
	if err != nil {
		return err
	}
	manifests, err := view.Manifests(repo)
	isPulled := func(d digest.Digest) bool { return !uses.Of(d).Pulled.Before(s.since) }
	for _, d := range manifests {
		ref := imageRef{repo, d}
		if !isPulled(d) || s.isListed[ref] || s.isRunning[ref] {
			continue
		}
		m, err := view.Relations(repo, d)
		if err != nil {
			return err
		}
		attaches := func(tag metadata.TagDetails) bool { return oci.SubjectOfTag(tag.Name, d) != "" }
		if m.Subject == "" && !slices.ContainsFunc(m.Parents, isPulled) && !slices.ContainsFunc(m.Tags, attaches) {
			s.isRunning[ref] = false
		}
	}
	return err
}
