package offer

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// loadWithVersions returns the stored pins with the earlier versions of their lists.
func loadWithVersions(from settings.Reader) ([]Pin, error) {
	pins, err := Load(from, nil)
	for i := range pins {
		err = cmp.Or(err, pins[i].loadVersions(from))
	}
	return pins, err
}

// LoadForRecalls returns the stored pins as package recall needs them for its plans.
func LoadForRecalls(from settings.Reader, blocks block.Set) (all []recall.SitePin, _ error) {
	pins, err := loadWithVersions(from)
	for _, p := range pins {
		pin := p.ToRecallPin()
		if p.named != nil && p.Together {
			pin.FindListReturn = func(view *metadata.TagView, cause digest.Digest) (recall.ListReturn, error) {
				return p.findListReturn(view, blocks, cause)
			}
		}
		all = append(all, pin)
	}
	return all, err
}

// ToRecallPin returns what tells package recall which tags switch together.
func (p *Pin) ToRecallPin() recall.SitePin {
	return recall.SitePin{
		Sites: p.Selector().String(), IsTogether: p.Together, SelectsRepository: p.SelectsRepository, MatchesTag: p.matchesTag,
		Platforms: sitelist.Image{Platforms: p.Platforms}.ParsePlatforms(), OffersImage: p.offersImage,
		Patterns: p.listPatternsOfAllVersions(),
	}
}

// Protect adds to protection the tags that the pins for sites select. from may be a plan.
func Protect(protection deletion.Protection, from settings.Reader) (deletion.Protection, error) {
	pins, err := loadWithVersions(from)
	blocks := protection.Blocks
	timelines := &timelineCache{}
	for _, p := range pins {
		protection.SitePins = append(protection.SitePins, p.ToRecallPin())
		if p.named != nil {
			protection = protection.WithPinnedImages("site pin "+p.ID, "sites "+p.Selector().String(), p.ListImages())
			p.protectVersions(&protection.Pins[len(protection.Pins)-1], blocks)
			continue
		}
		protection.Basis = append(protection.Basis, fmt.Sprint("site pin ", p.ID, " ", p.Newest))
		protection.Pins = append(protection.Pins, deletion.Pin{
			Holder: "sites " + p.Selector().String(), SelectsRepository: p.selector.SelectsRepository,
			SelectTags: func(view *metadata.TagView, repo string) (func(tag string) bool, error) {
				return p.selectTagsOf(view, repo, blocks, timelines)
			},
			ListEarlierTags: func(view *metadata.TagView, repo string, n int) (map[string]digest.Digest, error) {
				return p.listEarlierTags(view, repo, blocks, n, timelines)
			},
			IsForSites: true,
			NamesTags:  (p.Tag != "" && p.Tag != "*") || p.Newest > 0,
		})
	}
	return protection, err
}

// protectVersions extends the pin for the current list of p to its earlier versions. One that has returned is pinned.
func (p *Pin) protectVersions(pin *deletion.Pin, blocks block.Set) {
	pin.IsForSites = true
	pin.SelectsRepository = p.SelectsRepository
	var fallbacks, kept versionCache
	pin.SelectTags = func(view *metadata.TagView, repo string) (func(tag string) bool, error) {
		fallback, err := fallbacks.load(p, view, blocks, 0, func(r *versionReader) (listVersion, error) {
			version, _, err := r.findFallback(repo)
			return version, err
		})
		names := append(fallback.listNames(repo), p.named[repo]...)
		return func(tag string) bool { return hasTag(names, tag) }, err
	}
	pin.ListEarlierTags = func(view *metadata.TagView, repo string, n int) (map[string]digest.Digest, error) {
		scope := *p
		cache := &kept
		if n >= admin.MaxKeepReleases { // all versions stay, so the other repositories need not be read
			scope.lines = map[string][]recall.ListLine{repo: p.lines[repo]}
			cache = &versionCache{}
		}
		images, err := cache.load(&scope, view, blocks, n, func(r *versionReader) (listVersion, error) { return r.listKeptImages(repo, n) })
		earlier := map[string]digest.Digest{}
		for name, d := range images {
			if name.Repo == repo && !slices.Contains(p.named[repo], name) {
				earlier[name.Reference()] = d
				earlier[name.Tag] = d
			}
		}
		delete(earlier, "")
		return earlier, err
	}
}

// versionCache holds one answer about a --together list, which is the same for all its repositories.
type versionCache struct {
	mu     sync.Mutex
	index  uint64 // of the log entry
	depth  int
	images listVersion
}

type versionQuery func(*versionReader) (listVersion, error)

func (c *versionCache) load(p *Pin, view *metadata.TagView, blocks block.Set, depth int, query versionQuery) (listVersion, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if p.Together && c.index == view.Index && c.depth == depth {
		return c.images, nil
	}
	blocked, err := blocks.FindImages(view)
	if err != nil {
		return nil, err
	}
	images, err := query(p.newVersionReader(view, blocked))
	if err == nil {
		c.index = view.Index
		c.depth = depth
		c.images = images
	}
	return images, err
}

func hasTag(names []admin.ImageName, tag string) bool {
	return slices.ContainsFunc(names, func(name admin.ImageName) bool { return name.Tag == tag })
}

// offersImage implements recall.SitePin.OffersImage.
func (p *Pin) offersImage(tag recall.Tag, d digest.Digest) bool {
	return p.named == nil || slices.ContainsFunc(p.lines[tag.Repo], func(line recall.ListLine) bool {
		return line.Tag == tag.Name && (line.Digest == "" || line.Digest == d)
	})
}

// matchesTag reports whether p selects a tag of a selected repository, if the tag is new enough and has the listed digest.
func (p *Pin) matchesTag(tag recall.Tag) bool {
	if p.named == nil {
		return p.selector.MatchesTag(tag.Name)
	}
	return hasTag(p.named[tag.Repo], tag.Name)
}

// SelectTags returns a filter for the tags of repo that a pin with patterns puts on its sites' lists.
func (p *Pin) SelectTags(view *metadata.TagView, repo string, blocks block.Set) (func(tag string) bool, error) {
	return p.selectTagsOf(view, repo, blocks, &timelineCache{})
}

func (p *Pin) selectTagsOf(view *metadata.TagView, repo string, blocks block.Set, timelines *timelineCache) (func(string) bool, error) {
	if p.Newest == 0 {
		return p.selector.MatchesTag, nil
	}
	blocked, err := blocks.FindImages(view)
	if err != nil {
		return nil, err
	}
	selected, err := (&repoReader{view: view, repo: repo, blocked: blocked, timelines: timelines}).readNewestTags(*p, p.Newest)
	return func(tag string) bool { return selected[tag] != "" }, err
}

// listEarlierTags implements deletion.Pin.ListEarlierTags. The older tags that p selects count among the n.
func (p *Pin) listEarlierTags(
	view *metadata.TagView, repo string, blocks block.Set, n int, timelines *timelineCache,
) (map[string]digest.Digest, error) {
	if p.Newest == 0 {
		return nil, nil
	}
	blocked, err := blocks.FindImages(view)
	if err != nil {
		return nil, err
	}
	reader := &repoReader{view: view, repo: repo, blocked: blocked, timelines: timelines}
	selected, err := reader.readNewestTags(*p, p.Newest)
	if err != nil {
		return nil, err
	}
	earlier, err := reader.readNewestTags(*p, max(p.Newest, 1+n))
	if err != nil {
		return nil, err
	}
	companions, err := reader.listCompanions(p, n)
	for _, tag := range companions {
		earlier[tag.Name] = tag.Digest
	}
	maps.DeleteFunc(earlier, func(tag string, d digest.Digest) bool {
		return selected[tag] != "" || reader.isBlocked(p, metadata.TagDetails{Name: tag, Digest: d})
	})
	return earlier, err
}

// readNewestTags returns the tags that p would select with --newest n, and their images.
func (r *repoReader) readNewestTags(p Pin, n int) (map[string]digest.Digest, error) {
	p.Newest = n
	tags, err := r.listTagsToCopy(&p)
	images := map[string]digest.Digest{}
	for _, tag := range tags {
		images[tag.Name] = tag.Digest
	}
	return images, err
}
