package fleet

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

// maxRecentLists is how many lists a node remembers for each site, as bases of differences and to
// understand the site's reports. It also remembers those in the site's sentLists.
const maxRecentLists = 8

// maxSelectedReferrers limits the sum of sitelist.Image.Selected, to keep a list within sitelist.MaxListBytes.
const maxSelectedReferrers = 100_000

// content is the images of a list. Sites with equal pins and rights share one.
type content struct {
	images  []sitelist.Image // sorted, and never changed
	blocked []sitelist.Name  // the tags among images that a site need not hold
	hash    string           // sitelist.HashImages
	err     error            // why there is no list

	unreplaced []sitelist.Image // see sitelist.List.ListUnreplaced
	waits      []sitelist.UnmeteredWait

	encodedMu    sync.Mutex
	encoded      map[encodingKey][]byte
	encodedBytes int
}

// countRequired returns the number of tags that a site must hold.
func (c *content) countRequired() int { return len(c.images) - len(c.blocked) }

func (c *content) hasRepository(repo string) bool {
	_, isFound := slices.BinarySearchFunc(c.images, repo, func(image sitelist.Image, repo string) int { return cmp.Compare(image.Repo, repo) })
	return isFound
}

func (c *content) find(name sitelist.Name) (sitelist.Image, bool) {
	return sitelist.List{Images: c.images}.Find(name)
}

// siteList is the list of one site. The zero value is an unknown list.
type siteList struct {
	hash      string // empty if content.err is set
	content   *content
	isPaused  bool
	linkRules string // sitelist.List.HashLinkRules
	// holdsNewTags is Settings.HoldsNewTags of the list.
	holdsNewTags bool

	withoutImage admin.TagsWithoutImage
}

// listHistory holds the lists that a site has had since this node started. Because it belongs to one
// site, a poll cannot name another site's list as its base.
type listHistory struct {
	mu     sync.Mutex
	recent []siteList // oldest first
	kept   []string   // hashes of the lists that stay however old they are

	// latest is the list for this evaluation and this revision of the site.
	latest     siteList
	evaluation *evaluation
	revision   uint64
}

func (h *listHistory) keep(hashes []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.kept = hashes
}

// find returns the remembered list with the hash, or the zero value.
func (h *listHistory) find(hash string) siteList {
	h.mu.Lock()
	defer h.mu.Unlock()
	if i := slices.IndexFunc(h.recent, func(l siteList) bool { return l.hash == hash }); i >= 0 {
		return h.recent[i]
	}
	return siteList{}
}

// listFor returns the list of site s, and records it in the site's list history.
func (e *evaluation) listFor(s *site) siteList {
	h := s.lists
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.evaluation == e && h.revision == s.revision {
		return h.latest
	}
	list := siteList{content: e.contentFor(s), isPaused: s.Settings.IsPaused(), holdsNewTags: s.Settings.HoldsNewTags()}
	if list.content.err == nil {
		list.withoutImage = e.listTagsWithoutImage(s, list.content)
		list.hash = sitelist.CombineHash(list.content.hash, s.Settings)
		list.linkRules = sitelist.List{Settings: s.Settings, Waits: list.content.waits}.HashLinkRules()
		h.recent = append(slices.DeleteFunc(h.recent, func(l siteList) bool { return l.hash == list.hash }), list)
		for i := len(h.recent) - maxRecentLists - 1; i >= 0; i-- {
			if !slices.Contains(h.kept, h.recent[i].hash) {
				h.recent = slices.Delete(h.recent, i, i+1)
			}
		}
	}
	h.latest = list
	h.evaluation = e
	h.revision = s.revision
	return list
}

// recordLists computes the list of every site, so that this node also knows the earlier lists of sites
// that poll other nodes.
func (c *Centre) recordLists(e *evaluation) {
	var sites []*site
	_ = c.directory.read(func(r *records) { // requests report the error
		sites = slices.AppendSeq(make([]*site, 0, len(r.sites)), maps.Values(r.sites))
	})
	for _, s := range sites {
		e.listFor(s)
	}
}

func (e *evaluation) pinsFor(s *site) (pins []*offer.Result) {
	for _, p := range e.pins {
		if s.isSelectedBy(p.Selector()) {
			pins = append(pins, p)
		}
	}
	return pins
}

// listUnmatchedPins returns the pins that select no tag, or name an image that the centre lacks.
func (c *Centre) listUnmatchedPins(e *evaluation) (unmatched []*offer.Result) {
	for _, p := range e.pins {
		if p.Err == nil && (len(p.Repos) == 0 || len(p.Absent) > 0) {
			unmatched = append(unmatched, c.separateTooNew(p))
		}
	}
	return unmatched
}

// separateTooNew is no part of an evaluation, because a wait changes no list.
func (c *Centre) separateTooNew(p *offer.Result) *offer.Result {
	if c.cfg.IsTagWaiting == nil {
		return p
	}
	return p.SeparateTooNew(c.cfg.IsTagWaiting)
}

// describeUnmatchedPins returns a line for each of the unmatched pins that is for site s.
func describeUnmatchedPins(unmatched []*offer.Result, s *site) (lines []string) {
	for _, p := range unmatched {
		switch {
		case !s.isSelectedBy(p.Selector()):
		case len(p.Absent) > 0, len(p.TooNew) > 0:
			lines = append(lines, p.DescribeAbsentImages())
		default:
			lines = append(lines, fmt.Sprintf("the pin %s selects no tag", p.SitePin))
		}
	}
	return lines
}

// DescribeUnmatchedPins returns a line for each pin of a site that selects no tag.
func (c *Centre) DescribeUnmatchedPins(ctx context.Context, name string) ([]string, error) {
	e, err := c.awaitEvaluation(ctx)
	if err != nil {
		return nil, err
	}
	s, err := c.findSite(name)
	if s == nil {
		return nil, cmp.Or(err, errNoSuchSite(name))
	}

	// A blocked image may have been deleted too. The site must still get the bundle that carries the block.
	isBlocked := func(name string) bool {
		_, d, _ := strings.Cut(name, "@")
		return e.directives.BlocksImage(digest.Digest(d))
	}
	var unmatched []*offer.Result
	for _, p := range c.listUnmatchedPins(e) {
		rest := *p
		rest.Absent = slices.DeleteFunc(slices.Clone(p.Absent), isBlocked)
		if len(rest.Absent) > 0 || len(p.TooNew) > 0 || len(p.Absent) == 0 {
			unmatched = append(unmatched, &rest)
		}
	}
	return describeUnmatchedPins(unmatched, s), nil
}

func (e *evaluation) contentFor(s *site) *content {
	pins := e.pinsFor(s)
	key := strings.Join(s.Allow, " ") + "\n"
	for _, p := range pins {
		key += p.ID
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if found := e.contents[key]; found != nil {
		return found
	}
	built := mergePins(pins, s.mayPull)
	if built.err == nil { // other pins or rights may have given the same images
		id := fmt.Sprint(built.hash, len(built.unreplaced), built.waits) // the hash omits Image.IsNamed and the waits
		built = cmp.Or(e.byHash[id], built)
		e.byHash[id] = built
	}
	e.contents[key] = built
	return built
}

// fallbackMode says how a list takes the entries that only a block adds.
type fallbackMode int

const (
	fallbackInGroup fallbackMode = iota
	fallbackUngrouped
	fallbackOmitted
)

// mergePins merges the results of pins for the repositories that mayPull accepts. A tag that several pins
// select gets the union of their platforms and attachments, and the groups of those pins are merged.
// What a block adds yields to the limits, because a site without a list would not hear of the block.
func mergePins(pins []*offer.Result, mayPull func(repo string) bool) *content {
	for _, mode := range []fallbackMode{fallbackInGroup, fallbackUngrouped} {
		if merged := mergeEntries(pins, mayPull, mode); merged.err == nil {
			return merged
		}
	}
	return mergeEntries(pins, mayPull, fallbackOmitted)
}

func mergeEntries(pins []*offer.Result, mayPull func(repo string) bool, mode fallbackMode) *content {
	byName := map[sitelist.Name]sitelist.Image{}
	groups := groupMerger{}
	for _, p := range pins {
		if p.Err != nil {
			return &content{err: p.Err}
		}
		for _, repo := range p.Repos {
			if !mayPull(repo.Name) {
				continue
			}
			for i, image := range slices.Concat(repo.Images, repo.Fallback) {
				isFallback := i >= len(repo.Images)
				if isFallback && mode == fallbackOmitted {
					break
				}
				earlier, isRepeated := byName[image.Name()]
				if isRepeated && earlier.Digest != image.Digest { // a pushed tag imitates that of a pinned digest, and yields to it
					if earlier.Tag == sitelist.DigestTag(earlier.Digest) {
						continue
					}
					earlier = sitelist.Image{}
					isRepeated = false
				}
				if isRepeated {
					image = mergeAttachments(earlier, image)
				}
				if oci.SubjectOfTag(image.Tag, image.Digest) == "" {
					image.Platforms = p.Platforms
					image.Group = earlier.Group
					if isRepeated {
						image.Platforms = mergePlatforms(earlier.Platforms, p.Platforms)
					}
					if p.Together && (!isFallback || mode == fallbackInGroup) {
						image.Group = groups.merge(p.ID, cmp.Or(earlier.Group, p.ID))
					}
				}
				image.IsNamed = image.IsBlocked() && (earlier.IsNamed || namesImages(p.SitePin))
				byName[image.Name()] = image
			}
			if len(byName) > sitelist.MaxImages {
				return &content{err: fmt.Errorf("the pins select more than %d tags, counting those of signatures", sitelist.MaxImages)}
			}
		}
	}
	requireNamedPlatforms(byName, pins)
	images := make([]sitelist.Image, 0, len(byName))
	groupSizes := map[string]int{}
	referrers := 0
	for _, image := range byName {
		referrers += len(image.Selected)
		if referrers > maxSelectedReferrers {
			return &content{err: fmt.Errorf("the pins select more than %d attachments by their kind", maxSelectedReferrers)}
		}
		image.Group = groups.find(image.Group)
		groupSizes[image.Group]++
		if image.Group != "" && groupSizes[image.Group] > sitelist.MaxGroupSize {
			return &content{err: fmt.Errorf("overlapping pins make more than %d tags switch atomically", sitelist.MaxGroupSize)}
		}
		images = append(images, image)
	}
	sitelist.SortImages(images)
	return &content{
		images: images, blocked: listBlockedNames(images), hash: sitelist.HashImages(images),
		unreplaced: sitelist.List{Images: images}.ListUnreplaced(), waits: listWaits(pins, images),
	}
}

// mergeAttachments returns image with the attachments that it or an earlier entry for the same tag selects.
func mergeAttachments(earlier, image sitelist.Image) sitelist.Image {
	if earlier.IsBlocked() || image.IsBlocked() { // the merged entry has the platforms of both
		return image.WithMark(max(earlier.GetMark(), image.GetMark()))
	}
	if len(earlier.Attachments)+len(image.Attachments) == 0 || earlier.Referrers == image.Referrers {
		// A tag that only follows an image has no hash, and the hash for all platforms covers most.
		if image.Referrers == "" || (earlier.Referrers != "" && len(earlier.Platforms) == 0) {
			image.Referrers = earlier.Referrers
		}
		return image
	}
	image.Referrers = digest.FromString(earlier.Referrers + " " + image.Referrers).Encoded()[:16]
	if len(earlier.Attachments) == 0 || len(image.Attachments) == 0 {
		image.Attachments = nil
		image.Selected = nil
	} else {
		image.Attachments = sortedSet(slices.Concat(earlier.Attachments, image.Attachments))
		image.Selected = sortedSet(slices.Concat(earlier.Selected, image.Selected))
	}
	return image
}

// requireNamedPlatforms keeps a tag waiting for a platform that one pin names and the centre lacks, although
// another pin selects all platforms. An entry for all would be complete without it.
func requireNamedPlatforms(byName map[sitelist.Name]sitelist.Image, pins []*offer.Result) {
	for _, p := range pins {
		for _, name := range p.Waiting {
			if image, isListed := byName[name]; isListed && len(image.Platforms) == 0 {
				image.Platforms = p.Platforms
				byName[name] = image
			}
		}
	}
}

// mergePlatforms returns the union of two selections, in which nil means all platforms.
func mergePlatforms(a, b []string) []string {
	if union := sortedSet(slices.Concat(a, b)); len(a) > 0 && len(b) > 0 && len(union) <= sitelist.MaxPlatforms {
		return union
	}
	return nil
}

// groupMerger maps a group to the one that it was merged into. A merged group has the lowest ID of its parts.
type groupMerger map[string]string

func (m groupMerger) find(group string) string {
	for m[group] != "" {
		group = m[group]
	}
	return group
}

func (m groupMerger) merge(a, b string) string {
	a, b = m.find(a), m.find(b)
	if a != b {
		m[max(a, b)] = min(a, b)
	}
	return min(a, b)
}

// buildWireList returns a site's list in the form that the protocol sends. The result shares its Images slice
// with list.
func (e *evaluation) buildWireList(centre string, s *site, list siteList) sitelist.List {
	return sitelist.List{
		Format: sitelist.Format, Centre: centre, Index: max(e.index.Load(), s.revision), Hash: list.hash,
		Settings: s.Settings, Images: list.content.images, Waits: list.content.waits, Directives: &e.directives,
	}
}

// ListForSite returns the current list of a site, which need not have enrolled, and records it as sent.
func (c *Centre) ListForSite(ctx context.Context, name string) (sitelist.List, error) {
	if err := c.recordOwnNames(ctx); err != nil {
		return sitelist.List{}, err
	}
	e, err := c.syncEvaluation(ctx)
	if err != nil {
		return sitelist.List{}, err
	}
	s, err := c.findSite(name)
	if s == nil {
		return sitelist.List{}, cmp.Or(err, errNoSuchSite(name))
	}
	list := e.listFor(s)
	if list.content.err != nil {
		return sitelist.List{}, oci.ErrDenied.Because("the desired tags of the site %s cannot be determined: %v", name, list.content.err)
	}
	if err := c.recordSent(ctx, dispatch{site: name, hash: list.hash, index: e.index.Load()}); err != nil {
		return sitelist.List{}, err
	}
	if err := c.cfg.Catalog.Sync(ctx); err != nil {
		return sitelist.List{}, err
	}
	sent, err := c.findSent(name)
	if err != nil {
		return sitelist.List{}, err
	}
	centre, err := c.centreID()
	whole := e.buildWireList(centre, s, list)
	whole.Images, whole.Serial = slices.Clone(whole.Images), fmt.Sprint(serialPrefix(centre, s), sent.Count)
	if err == nil {
		whole.Grace, err = c.buildGrace(s, nil, list.content)
	}
	err = cmp.Or(err, c.addOrigin(&whole, name))
	return whole, err
}

// ListForPins returns the list that a site with these pins and all rights would have.
func (c *Centre) ListForPins(ctx context.Context, unstored []admin.SitePin) (sitelist.List, error) {
	if len(unstored) == 0 || len(unstored) > offer.MaxPins {
		return sitelist.List{}, oci.ErrUnsupported.Because("a list needs 1 to %d combinations of repository and tag patterns", offer.MaxPins)
	}
	if err := c.cfg.Catalog.Sync(ctx); err != nil {
		return sitelist.List{}, err
	}
	pins, err := c.compileUnstoredPins(unstored)
	if err != nil {
		return sitelist.List{}, err
	}
	e := newEvaluation()
	if err := c.cfg.viewWithBlocks(func(view *metadata.TagView, blocked block.Images) error {
		e.index.Store(view.Index)
		all, err := c.readDirectives(offer.ViewSettings{View: view})
		if err != nil {
			return err
		}
		e.directives = sitelist.Directives{Hash: all.Hash, Blocks: all.Blocks, Lifted: all.Lifted} // the receiver is no site of this centre
		e.pins, err = c.cfg.selectTags(ctx, view, blocked, pins...)
		return err
	}); err != nil {
		return sitelist.List{}, err
	}
	merged := mergePins(e.pins, func(string) bool { return true })
	if merged.err != nil {
		return sitelist.List{}, oci.ErrDenied.Because("%v", merged.err)
	}
	centre, err := c.centreID()
	list := e.buildWireList(centre, &site{}, siteList{hash: sitelist.CombineHash(merged.hash, sitelist.Settings{}), content: merged})
	err = cmp.Or(err, c.recordSent(ctx, dispatch{index: list.Index}), c.addOrigin(&list, ""))
	return list, err
}

func (c *Centre) compileUnstoredPins(unstored []admin.SitePin) (pins []offer.Pin, err error) {
	plan := settings.NewPlan(c.cfg.Settings)
	for _, p := range unstored {
		p.Site = "*"
		if p, err = (pinKind{c}).Normalize(plan, p); err != nil {
			return nil, err
		}
		compiled, err := offer.CompileAdHoc(p)
		if err != nil {
			return nil, err
		}
		pins = append(pins, compiled)
	}
	return pins, nil
}
