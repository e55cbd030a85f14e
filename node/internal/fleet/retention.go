package fleet

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// maxListLag is how much older than its report a site's newest list can be, beside its poll interval.
const maxListLag = 24 * time.Hour

// SiteImages returns a filter for the untagged images that a site may still serve. The centre needs
// them as the bases of deltas. It reads this node's replica.
//
// A site reports only the hashes of its lists. If this node does not remember one, as after a restart,
// the site may have any image of its pins' repositories that had a tag when it got that list.
func (c *Centre) SiteImages(ctx context.Context) (func(repo string, d digest.Digest, untaggedSince time.Time) bool, error) {
	if c.CountSites() == 0 {
		return func(string, digest.Digest, time.Time) bool { return false }, nil
	}
	e, err := c.awaitEvaluation(ctx)
	if err != nil {
		return nil, err
	}
	views, err := c.viewSites(e, admin.SiteSelector{Site: "*"})
	contents := map[*content]bool{}
	unknownSince := map[*pinResult]time.Time{}
	for _, v := range views {
		for _, hash := range []string{v.known.Report.Complete, v.known.Report.Current} {
			if list := v.site.lists.find(hash); list.content != nil {
				contents[list.content] = true
			} else if hash != "" {
				since := v.estimateListTime()
				for _, p := range e.pinsFor(v.site) {
					if earliest, ok := unknownSince[p]; !ok || since.Before(earliest) {
						unknownSince[p] = since
					}
				}
			}
		}
	}
	listed := map[ImageID]bool{}
	for list := range contents {
		for _, image := range list.images {
			listed[ImageID{image.Repo, image.Digest}] = true
		}
	}
	return func(repo string, d digest.Digest, untaggedSince time.Time) bool {
		for p, since := range unknownSince {
			if !untaggedSince.Before(since) && p.selectsRepository(oci.Components(repo)) {
				return true
			}
		}
		return listed[ImageID{repo, d}]
	}, err
}

// estimateListTime returns a lower bound for the time when the site received the lists named in its last
// report.
func (v siteView) estimateListTime() time.Time {
	if report := v.known.Report; report.Complete == report.Current && report.IncompleteCount == 0 {
		return v.known.Reported.Add(-maxListLag - 2*v.site.Settings.Every)
	}
	return v.site.Enrolled.Add(-maxListLag)
}

// ProtectPinned adds to protection the tags that the pins for sites select. from may be a plan.
func ProtectPinned(protection deletion.Protection, from settings.Reader) (deletion.Protection, error) {
	pins, err := compilePins(newPinTable(nil), from)
	for _, p := range pins {
		protection.SitePins = append(protection.SitePins, recall.SitePin{
			Sites: p.Selector().String(), IsTogether: p.Together, SelectsRepository: p.selectsRepository, MatchesTag: p.matchesTag,
			Platforms: sitelist.Image{Platforms: p.Platforms}.ParsePlatforms(), OffersImage: p.offersImage,
		})
		if p.named != nil {
			if err := p.loadVersions(from); err != nil {
				return protection, err
			}
			protection = protection.WithPinnedImages("site pin "+p.id, "sites "+p.Selector().String(), p.ListImages())
			p.protectVersions(&protection.Pins[len(protection.Pins)-1], protection.Blocks)
			if p.Together {
				last := &protection.SitePins[len(protection.SitePins)-1]
				last.FindListReturn = func(view *metadata.TagView, cause digest.Digest) (recall.ListReturn, error) {
					return p.findListReturn(view, protection.Blocks, cause)
				}
			}
			continue
		}
		protection.Basis = append(protection.Basis, fmt.Sprint("site pin ", p.id, " ", p.Newest))
		protection.Pins = append(protection.Pins, deletion.Pin{
			Holder: "sites " + p.Selector().String(), SelectsRepository: p.selector.SelectsRepository,
			SelectTags: func(view *metadata.TagView, repo string) (func(tag string) bool, error) {
				return p.selectTagsOf(view, repo, protection.Blocks)
			},
			ListEarlierTags: func(view *metadata.TagView, repo string, n int) (map[string]digest.Digest, error) {
				return p.listEarlierTags(view, repo, protection.Blocks, n)
			},
			IsForSites: true,
			NamesTags:  (p.Tag != "" && p.Tag != "*") || p.Newest > 0,
		})
	}
	return protection, err
}

// protectVersions extends the pin for the current list of p to its earlier versions. One that has returned is pinned.
func (p *pinResult) protectVersions(pin *deletion.Pin, blocks block.Set) {
	pin.IsForSites = true
	pin.SelectsRepository = p.selectsRepository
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
			scope.lines = map[string][]listLine{repo: p.lines[repo]}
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

func (c *versionCache) load(p *pinResult, view *metadata.TagView, blocks block.Set, depth int, query versionQuery) (listVersion, error) {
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
func (p *pinResult) offersImage(tag recall.Tag, d digest.Digest) bool {
	return p.named == nil || slices.ContainsFunc(p.lines[tag.Repo], func(line listLine) bool {
		return line.Tag == tag.Name && (line.Digest == "" || line.Digest == d)
	})
}

// matchesTag reports whether p selects a tag of a selected repository, if the tag is new enough and has the listed digest.
func (p *pinResult) matchesTag(tag recall.Tag) bool {
	if p.named == nil {
		return p.selector.MatchesTag(tag.Name)
	}
	return hasTag(p.named[tag.Repo], tag.Name)
}

// selectTagsOf returns a filter for the tags of repo that p puts on its sites' lists.
func (p *pinResult) selectTagsOf(view *metadata.TagView, repo string, blocks block.Set) (func(tag string) bool, error) {
	if p.Newest == 0 {
		return p.selector.MatchesTag, nil
	}
	blocked, err := blocks.FindImages(view)
	if err != nil {
		return nil, err
	}
	selected, err := (&repoReader{view: view, repo: repo, blocked: blocked}).readNewestTags(*p, p.Newest)
	return func(tag string) bool { return selected[tag] != "" }, err
}

// listEarlierTags implements deletion.Pin.ListEarlierTags. The older tags that p selects count among the n.
func (p *pinResult) listEarlierTags(view *metadata.TagView, repo string, blocks block.Set, n int) (map[string]digest.Digest, error) {
	if p.Newest == 0 {
		return nil, nil
	}
	blocked, err := blocks.FindImages(view)
	if err != nil {
		return nil, err
	}
	reader := &repoReader{view: view, repo: repo, blocked: blocked}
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
func (r *repoReader) readNewestTags(p pinResult, n int) (map[string]digest.Digest, error) {
	p.Newest = n
	tags, err := r.listTagsToCopy(&p)
	images := map[string]digest.Digest{}
	for _, tag := range tags {
		images[tag.Name] = tag.Digest
	}
	return images, err
}
