package findings

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
	"github.com/flotilla-registry/flotilla/node/internal/running"
)

const (
	useTTL       = 30 * 24 * time.Hour // for how long a push or a pull counts as use
	maxNamedTags = 10
)

// inventory has all images that are in use or scanned. It is immutable.
type inventory struct {
	result *result
	images []*inventoryImage // sorted by position
	sites  fleet.ImageUses
	runs   running.Runs
	// unfetched counts, by repository, the platforms of indexes in use that the mesh lacks. They are not among images.
	unfetched map[string]int
}

// inventoryImage is one platform of an image in one repository.
type inventoryImage struct {
	repo string
	platformImage
	indexes  []digest.Digest
	tags     []string
	use      useLevel
	position position

	zones                    []string
	runs                     []running.Run
	servedAt, usedAt, runsAt fleet.SiteSet
	mayBeServedAt            fleet.SiteSet // may overlap servedAt
}

// useLevel ranks the reasons for which an image is in the inventory. A higher level is a stronger reason.
type useLevel int

const (
	unused      useLevel = iota // it has only been scanned
	lately                      // pushed or pulled
	atSomePlace                 // running, pinned, at a site, or asked for
)

// manifestUse records the known uses of one manifest, which may be an index.
type manifestUse struct {
	level useLevel
	pins  []admin.Pin
	runs  []running.Run
	sites *fleet.ImageUse // may be nil
}

// takeInventory counts all images of the repositories for which isAsked is true as in use.
func (s *Service) takeInventory(ctx context.Context, isAsked func(repo string) bool) (_ *inventory, err error) {
	inv := &inventory{unfetched: map[string]int{}}
	if inv.sites, err = s.cfg.Fleet.FindUses(ctx); err != nil {
		return nil, err
	}
	if inv.runs, err = s.cfg.ListRuns(ctx); err != nil {
		return nil, err
	}
	if inv.result, err = s.awaitResult(ctx); err != nil {
		return nil, err
	}
	reported := inv.groupReportedUses()
	scanned := inv.result.groupManifests()
	repos := slices.AppendSeq(slices.Collect(maps.Keys(reported)), maps.Keys(scanned))
	err = s.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		return view.EachRepository(func(repo string) error {
			repos = append(repos, repo)
			return nil
		})
	})
	if err != nil {
		return nil, err
	}
	for _, name := range sortUnique(repos) {
		repo := &repository{
			platformLister: platformLister{service: s, result: inv.result, repo: name},
			uses:           map[digest.Digest]manifestUse{}, tags: map[digest.Digest][]string{}, images: map[digest.Digest]*inventoryImage{},
			unfetched: map[digest.Digest]bool{}, mayBeServedAt: inv.sites.FindSitesWithUnknownTags(name),
		}
		if repo.mayBeServedAt.Count() > 0 { // only the result still names the deleted images that those sites may serve
			for _, d := range scanned[name] {
				repo.uses[d] = manifestUse{}
			}
		}
		maps.Copy(repo.uses, reported[name])
		images, err := repo.listImages(ctx, isAsked(name))
		if err := cmp.Or(err, context.Cause(ctx)); err != nil {
			return nil, err
		}
		inv.images = append(inv.images, images...)
		inv.unfetched[name] = len(repo.unfetched)
	}
	slices.SortFunc(inv.images, func(a, b *inventoryImage) int { return a.position.compare(b.position) })
	return inv, nil
}

func sortUnique[T cmp.Ordered](items []T) []T {
	slices.Sort(items)
	return slices.Compact(items)
}

// groupReportedUses returns the manifests that sites and machines name, by repository.
func (inv *inventory) groupReportedUses() map[string]map[digest.Digest]manifestUse {
	byRepo := map[string]map[digest.Digest]manifestUse{}
	put := func(repo string, d digest.Digest, use manifestUse) {
		if byRepo[repo] == nil {
			byRepo[repo] = map[digest.Digest]manifestUse{}
		}
		use.level = atSomePlace
		byRepo[repo][d] = use
	}
	for id, sites := range inv.sites.ByImage {
		put(id.Repo, id.Digest, manifestUse{sites: sites})
	}
	for run := range inv.runs.Machines {
		use := byRepo[run.Repo][run.Digest]
		use.runs = append(use.runs, run)
		put(run.Repo, run.Digest, use)
	}
	return byRepo
}

func (inv *inventory) listSilentMembers() []string {
	return sortUnique(slices.Concat(inv.sites.Silent, inv.runs.Silent))
}

// repository builds the part of an inventory for one repository.
type repository struct {
	platformLister
	uses   map[digest.Digest]manifestUse
	tags   map[digest.Digest][]string
	images map[digest.Digest]*inventoryImage

	unfetched     map[digest.Digest]bool
	mayBeServedAt fleet.SiteSet
}

func (r *repository) listImages(ctx context.Context, isAsked bool) ([]*inventoryImage, error) {
	if err := r.addStoredUses(isAsked); err != nil {
		return nil, err
	}
	for d, use := range r.uses {
		platforms := r.listPlatforms(ctx, d)
		for _, p := range platforms {
			r.addPlatform(d, p, use, selectRuns(use.runs, p, platforms))
		}
	}
	images := slices.Collect(maps.Values(r.images))
	for _, image := range images {
		delete(r.unfetched, image.digest) // a place uses it, so it counts as not scanned
		image.mayBeServedAt = r.mayBeServedAt
		if err := r.nameImage(image); err != nil {
			return nil, err
		}
	}
	return images, nil
}

// addStoredUses adds to r.uses the stored manifests that are pinned, were lately pushed or pulled, or have been scanned.
func (r *repository) addStoredUses(isAsked bool) error {
	cfg := &r.service.cfg
	findPins, err := cfg.MatchPins(r.repo)
	if err != nil {
		return err
	}
	return cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		manifests, manifestsErr := view.Manifests(r.repo)
		pulls, pullsErr := view.Uses(r.repo)
		pushed, pushesErr := r.readTagsAndPushes(view)
		if err := cmp.Or(manifestsErr, pullsErr, pushesErr); err != nil {
			return err
		}
		isStored := make(map[digest.Digest]bool, len(manifests))
		r.isStored = func(d digest.Digest) bool { return isStored[d] }
		since := cfg.Now().Add(-useTTL)
		for _, d := range manifests {
			isStored[d] = true
			use := r.uses[d]
			use.pins = findPins(append(slices.Clip(r.tags[d]), d.String()))
			if _, isRoot := pushed[d]; !isRoot { // a pin of the whole repository reaches it through its index, which tells the platform
				use.pins = slices.DeleteFunc(use.pins, func(p admin.Pin) bool { return p.Tag == "" })
			}
			switch {
			case isAsked || len(use.pins) > 0:
				use.level = atSomePlace
			case pushed[d].After(since) || pulls.Of(d).Pulled.After(since):
				use.level = max(use.level, lately)
			}
			if _, isScanned := r.result.summaries[d]; isScanned || use.level > unused || r.result.platforms[d] != nil {
				r.uses[d] = use
			}
		}
		return nil
	})
}

// readTagsAndPushes fills r.tags, and returns the last push of each manifest that has a tag or is not part of another.
func (r *repository) readTagsAndPushes(view *metadata.TagView) (map[digest.Digest]time.Time, error) {
	pushed := map[digest.Digest]time.Time{}
	tags, tagsErr := view.TagsByImage(r.repo)
	for _, tag := range tags {
		r.tags[tag.Digest] = append(r.tags[tag.Digest], tag.Name)
		if !tag.Set.Before(pushed[tag.Digest]) {
			pushed[tag.Digest] = tag.Set
		}
	}
	untagged, err := view.UnreferencedManifests(r.repo)
	for _, image := range untagged {
		pushed[image.Digest] = image.Since
	}
	return pushed, cmp.Or(tagsErr, err)
}

// selectRuns returns those runs of an index that are of its platform p. A machine whose platform the index lacks may run any.
func selectRuns(runs []running.Run, p platformImage, all []platformImage) []running.Run {
	return slices.DeleteFunc(slices.Clone(runs), func(run running.Run) bool {
		fitsRun := func(other platformImage) bool { return other.fits([]string{run.Platform}) }
		return !fitsRun(p) && slices.ContainsFunc(all, fitsRun)
	})
}

// addPlatform passes the use of the manifest root on to p, which is root or one of its platforms.
func (r *repository) addPlatform(root digest.Digest, p platformImage, use manifestUse, runs []running.Run) {
	if p.presence == absent && p.digest != root && len(runs) == 0 { // the mesh has never served this platform
		if use.level > unused {
			r.unfetched[p.digest] = true
		}
		return
	}
	if p.presence == deleted && r.mayBeServedAt.Count() > 0 {
		use.level = atSomePlace
	}
	if p.presence == deleted && use.level < atSomePlace {
		return
	}
	image := r.images[p.digest]
	if image == nil {
		image = &inventoryImage{repo: r.repo, platformImage: p, position: position{r.result.findSummary(p).Counts, r.repo, p.digest}}
		r.images[p.digest] = image
	}
	if p.digest != root {
		image.indexes = append(image.indexes, root)
	}
	image.platform = cmp.Or(image.platform, p.platform)
	image.use = max(image.use, use.level)
	image.runs = append(image.runs, runs...)
	for _, pin := range use.pins {
		if pin.Platform == "" || p.fits(strings.Split(pin.Platform, ",")) {
			image.zones = append(image.zones, pin.Zone)
		}
	}
	if use.sites == nil {
		return
	}
	image.usedAt = fleet.Unite(image.usedAt, use.sites.Used)
	image.runsAt = fleet.Unite(image.runsAt, use.sites.Running)
	for _, tagged := range use.sites.Tagged {
		if p.fits(tagged.Platforms) {
			image.servedAt = fleet.Unite(image.servedAt, tagged.Sites)
		}
	}
}

// nameImage gives an image its tags and those of its indexes, and sorts its lists.
func (r *repository) nameImage(image *inventoryImage) error {
	if len(image.indexes)+len(r.tags[image.digest]) == 0 && image.presence == held { // its index may be out of use
		err := r.service.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
			relations, err := view.Relations(r.repo, image.digest)
			image.indexes = relations.Parents
			return err
		})
		if err != nil && !oci.IsManifestUnknown(err) {
			return err
		}
	}
	tags := slices.Clone(r.tags[image.digest])
	for _, index := range image.indexes {
		tags = append(tags, r.tags[index]...)
	}
	slices.Sort(tags)
	slices.Sort(image.indexes)
	image.tags = tags[:min(len(tags), maxNamedTags)]
	image.zones = sortUnique(image.zones)
	return nil
}
