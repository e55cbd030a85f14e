package state

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	lru "github.com/hashicorp/golang-lru/v2"
	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// This file finds delta bases: layers that are probably earlier versions of a given layer. The
// layer's image is compared with related images: earlier targets of its tags, earlier version tags,
// recent pushes, and adjacent tags. The cost is bounded for any repository size. The caller checks
// the candidates, so a wrong guess only costs time.

const (
	maxSearchRepos  = 8     // repositories searched, among those that contain the layer
	closestImages   = 4     // related images whose layers are all returned, however poorly they rank
	maxImageTags    = 16    // tags read per image
	maxHistoryScan  = 5_000 // history records scanned, counting those of other repositories
	maxUntaggedScan = 256   // untagged manifests scanned when the history yields nothing

	// smallLayerSize is the size in bytes below which a layer is of little use as a base.
	smallLayerSize = 128 << 10
)

// Relatives returns up to n layers that are probably earlier versions of d, most likely first. A
// larger n searches further back. repo, which is searched first, is the repository of the push or
// pull, or "".
func (s *State) Relatives(d digest.Digest, repo string, n int) (found []digest.Digest, err error) {
	err = s.searchBases(d, repo, n, func(k *baseSearch) error {
		found = k.bestCandidates(n)
		return nil
	})
	return found, err
}

// searchBases searches a snapshot for earlier versions of d, and calls use while the snapshot is open.
func (s *State) searchBases(d digest.Digest, repo string, n int, use func(*baseSearch) error) error {
	id, ok := parseDigest(string(d))
	if !ok {
		return oci.ErrDigestInvalid
	}
	db, err := s.acquireDB()
	if err != nil {
		return err
	}
	defer s.mu.RUnlock()
	snap := db.NewSnapshot()
	defer snap.Close()
	k := newBaseSearch(snap, d, n)
	k.parsed = &s.readCache.parsed
	if err := k.run(id, repo); err != nil {
		return err
	}
	return use(k)
}

// manifestLocation identifies a manifest by repository and digest.
type manifestLocation struct {
	repo   string
	digest rawDigest
}

// targetImage describes the image that contains the layer for which bases are sought.
type targetImage struct {
	manifestLocation
	layers     []v1.Descriptor
	layerIndex int // position of the layer in layers; -1 if no manifest references it yet
	config     v1.Descriptor
	platform   *v1.Platform
	tags       []string  // tags of the image, or of its parent index
	baseImage  string    // value of the base image annotation
	subject    rawDigest // the manifest that it refers to, if it is a referrer
}

// baseSearch is the state of one search for delta bases.
type baseSearch struct {
	r          pebble.Reader
	parsed     *parsedManifests
	layer      digest.Digest
	readBudget int // number of manifests that may still be read
	depth      int // number of images taken from each list of related images
	seen       map[manifestLocation]bool
	targets    []targetImage // the layer's image in each repository that was searched
	images     int           // number of images that were compared with these
	candidates []baseCandidate
}

// newBaseSearch returns a search whose limits are sized for n results.
func newBaseSearch(r pebble.Reader, layer digest.Digest, n int) *baseSearch {
	return &baseSearch{
		r: r, parsed: &parsedManifests{}, layer: layer, readBudget: n + n/2, depth: n / 2, seen: map[manifestLocation]bool{},
	}
}

// baseCandidate is a layer that may serve as a delta base.
type baseCandidate struct {
	digest       digest.Digest
	size         int64
	rank         int // result of rankLayer; 0 is best
	sharedLayers int // number of layers that its image shares with the target image
	image        int // position of its image in the order of discovery
	imageRank    int // best rank of a layer of its image
}

// run collects candidates for the layer id from repo, and from the repositories that contain it.
func (k *baseSearch) run(id rawDigest, repo string) error {
	own, err := k.findTargetImages(id, repo)
	if err != nil {
		return err
	}
	if repo != "" && (len(own) == 0 || own[0].repo != repo) {
		own = slices.Insert(own, 0, manifestLocation{repo: repo})
	}
	total := k.readBudget
	for i, p := range own {
		k.readBudget = total / min(len(own)-i, 3) // the first repositories get the largest shares
		total -= k.readBudget
		if err := k.searchRelatedImages(p); err != nil {
			return err
		}
		total += k.readBudget
	}
	return nil
}

// findTargetImages returns images that reference the layer, one per repository, starting with the
// one in repo.
func (k *baseSearch) findTargetImages(id rawDigest, repo string) (own []manifestLocation, err error) {
	it, err := newPrefixIter(k.r, digestKey(id, kindManifest, ""))
	if err != nil {
		return nil, err
	}
	take := func(ok bool) (next string) {
		if !ok {
			return ""
		}
		name, m, found := bytes.Cut(it.Key()[len(digestKey(id, kindManifest, "")):], []byte{0})
		if !found || rawDigestLen(m) != len(m) {
			err = ErrRecord
			return ""
		}
		p := manifestLocation{string(name), rawDigest(m)}
		if !slices.Contains(own, p) {
			own = append(own, p)
		}
		return p.repo
	}
	if prefix := referenceKey(id, repo, ""); repo != "" && it.SeekGE(prefix) && bytes.HasPrefix(it.Key(), prefix) {
		take(true)
	}
	for next := take(it.First()); next != "" && len(own) < maxSearchRepos; {
		next = take(it.SeekGE(prefixEnd(referenceKey(id, next, ""))))
	}
	return own, errors.Join(err, it.Close())
}

// searchRelatedImages collects candidates from the images related to p, most promising first, until the
// read budget is spent.
func (k *baseSearch) searchRelatedImages(p manifestLocation) error {
	im, err := k.loadTargetImage(p)
	if err != nil {
		return err
	}
	k.targets = append(k.targets, im)
	if err := k.collectFromLists(im, im, k.earlierReferrers); err != nil {
		return err
	}
	if err := k.collectFromLists(im, im, k.listsOfRelatedImages()...); err != nil {
		return err
	}
	// The layer may come from the base image, so also search earlier versions of that image.
	base := im
	if at := strings.LastIndexByte(im.baseImage, ':'); at > strings.LastIndexByte(im.baseImage, '/') {
		base.repo = im.baseImage[:at]
		base.tags = []string{im.baseImage[at+1:]}
		return k.collectFromLists(im, base, k.earlierVersionImages, k.adjacentTagImages)
	}
	return nil
}

// imageLister finds images that are related to the given one.
type imageLister func(targetImage) ([]manifestLocation, error)

// listsOfRelatedImages returns the ways to find other versions of an image, most promising first.
func (k *baseSearch) listsOfRelatedImages() []imageLister {
	return []imageLister{k.previousImagesOfTags, k.earlierVersionImages, k.recentlyTaggedImages, k.adjacentTagImages}
}

// collectFromLists calls each of lists with other to find related images, and adds the layers of those images
// as candidates for im.
func (k *baseSearch) collectFromLists(im, other targetImage, lists ...imageLister) error {
	for _, list := range lists {
		places, err := list(other)
		if err != nil {
			return err
		}
		for _, p := range places {
			if err := k.collectFromManifest(im, p); err != nil {
				return err
			}
		}
	}
	return nil
}

// manifestJSON holds the fields of an image manifest or index that the search uses.
type manifestJSON struct {
	Config      v1.Descriptor     `json:"config"`
	Layers      []v1.Descriptor   `json:"layers"`
	Manifests   []v1.Descriptor   `json:"manifests"`
	Subject     v1.Descriptor     `json:"subject"`
	Annotations map[string]string `json:"annotations"`
}

// Limits of parsedManifests. One search reads up to half as many, and their bodies take 8 MiB at most.
const (
	maxParsedManifests    = 1024
	maxParsedManifestSize = 8 << 10
)

// parsedManifests caches the manifests that searches have parsed, which is most of their work. The searches for all layers
// of an image read the same ones, and so do those for its neighbours. The zero value is ready to use.
type parsedManifests struct {
	once  sync.Once
	cache *lru.Cache[manifestLocation, manifestJSON]
}

// parse returns the manifest at p, which is empty if body is invalid. The caller must not modify it.
func (c *parsedManifests) parse(p manifestLocation, body []byte) manifestJSON {
	c.once.Do(func() {
		c.cache, _ = lru.New[manifestLocation, manifestJSON](maxParsedManifests) // fails only for a size below 1
	})
	doc, isCached := c.cache.Get(p)
	if isCached {
		return doc
	}

	if json.Unmarshal(body, &doc) != nil {
		return manifestJSON{}
	}
	if len(body) <= maxParsedManifestSize {
		c.cache.Add(p, doc)
	}
	return doc
}

// readManifest reads and parses a manifest, spending one unit of the read budget. If the budget is
// spent or the body is unavailable or invalid, it returns an empty manifest, and the search
// continues.
func (k *baseSearch) readManifest(p manifestLocation) (doc manifestJSON, err error) {
	if k.readBudget == 0 || p.digest == "" {
		return doc, nil
	}
	k.readBudget--
	_, err = get(k.r, repoKey(p.repo, kindManifest, string(p.digest)), func(v []byte) error {
		m, err := decodeManifest(v)
		if err == nil {
			doc = k.parsed.parse(p, m.body)
		}
		return err
	})
	return doc, err
}

// loadTargetImage reads the layers and tags of the image at p. An untagged image takes its tags and
// platform from its parent index.
func (k *baseSearch) loadTargetImage(p manifestLocation) (im targetImage, err error) {
	im = targetImage{manifestLocation: p, layerIndex: -1}
	k.seen[p] = true
	if p.digest == "" {
		return im, nil
	}
	doc, err := k.readManifest(p)
	if err != nil {
		return im, err
	}
	im.layers, im.config, im.baseImage = doc.Layers, doc.Config, doc.Annotations[v1.AnnotationBaseImageName]
	if subject, ok := parseDigest(string(doc.Subject.Digest)); ok {
		im.subject = subject
	}
	im.layerIndex = slices.IndexFunc(im.layers, func(l v1.Descriptor) bool { return l.Digest == k.layer })
	if im.tags, err = mostSpecificTags(k.r, p); err != nil || len(im.tags) > 0 {
		return im, err
	}
	index, err := k.findParentIndex(p)
	if err != nil || index.digest == "" {
		return im, err
	}
	k.seen[index] = true
	if doc, err = k.readManifest(index); err != nil {
		return im, err
	}
	for _, m := range doc.Manifests {
		if m.Digest == formatDigest([]byte(p.digest)) {
			im.platform = m.Platform
		}
	}
	im.tags, err = mostSpecificTags(k.r, index)
	return im, err
}

// findParentIndex returns an index that references p, or the zero value if there is none.
func (k *baseSearch) findParentIndex(p manifestLocation) (index manifestLocation, err error) {
	err = scanPrefix(k.r, referenceKey(p.digest, p.repo, ""), func(m, _ []byte) (bool, error) {
		if rawDigest(m) != p.digest {
			index = manifestLocation{p.repo, rawDigest(m)}
		}
		return index.digest == "", nil
	})
	return index, err
}

// mostSpecificTags returns up to maxImageTags tags of a manifest. Tags with more numbers come first,
// because they identify the version best.
func mostSpecificTags(r pebble.Reader, p manifestLocation) (tags []string, err error) {
	err = scanPrefix(r, repoKey(p.repo, kindManifestTag, string(p.digest)), func(tag, _ []byte) (bool, error) {
		tags = append(tags, string(tag))
		return len(tags) < maxImageTags, nil
	})
	slices.SortStableFunc(tags, func(a, b string) int { return len(numberSpans(b)) - len(numberSpans(a)) })
	return tags, err
}

// collectFromManifest adds the layers of the manifest at p as candidates. If p is an index, it uses the
// images that match im's platform. Until the index of im itself is pushed, that platform is unknown, so all
// images are used.
func (k *baseSearch) collectFromManifest(im targetImage, p manifestLocation) error {
	if k.seen[p] {
		return nil
	}
	k.seen[p] = true
	doc, err := k.readManifest(p)
	if err != nil {
		return err
	}
	for _, m := range doc.Manifests {
		child, ok := parseDigest(string(m.Digest))
		if ok && im.matchesPlatform(m.Platform) && !k.seen[manifestLocation{p.repo, child}] {
			k.seen[manifestLocation{p.repo, child}] = true
			part, err := k.readManifest(manifestLocation{p.repo, child})
			if err != nil {
				return err
			}
			k.addCandidateLayers(im, part)
		}
	}
	k.addCandidateLayers(im, doc)
	return nil
}

// addCandidateLayers adds the layers of doc that im does not contain as candidates.
func (k *baseSearch) addCandidateLayers(im targetImage, doc manifestJSON) {
	has := func(d digest.Digest) bool {
		return slices.ContainsFunc(im.layers, func(l v1.Descriptor) bool { return l.Digest == d })
	}
	shared := 0
	for _, l := range doc.Layers {
		if has(l.Digest) {
			shared++
		}
	}
	first := len(k.candidates)
	best := rankUnusable
	for i, l := range doc.Layers {
		if rank := im.rankLayer(l, i, len(doc.Layers)); rank < rankUnusable && !has(l.Digest) && l.Digest != k.layer {
			k.candidates = append(k.candidates, baseCandidate{digest: l.Digest, size: l.Size, rank: rank, sharedLayers: shared, image: k.images})
			best = min(best, rank)
		}
	}
	for i := first; i < len(k.candidates); i++ {
		k.candidates[i].imageRank = best
	}
	if best < rankUnusable {
		k.images++
	}
}

// matchesPlatform reports whether an index entry for platform p may be a version of im.
func (im targetImage) matchesPlatform(p *v1.Platform) bool {
	own := im.platform
	switch {
	case p == nil:
		return true
	case own == nil:
		return p.OS != "unknown" // attestations have the OS "unknown"
	}
	return p.OS == own.OS && p.Architecture == own.Architecture && p.Variant == own.Variant
}

// rankUnusable is the rank of a layer that is not a candidate.
const rankUnusable = 4

// rankLayer rates layer l of another image as a base, from 0 (best) to rankUnusable, by its size and
// by its index among that image's layerCount layers.
func (im targetImage) rankLayer(l v1.Descriptor, index, layerCount int) int {
	if im.layerIndex < 0 {
		if l.Size < smallLayerSize {
			return 2
		}
		return 0
	}
	size := im.layers[im.layerIndex].Size
	larger := max(l.Size, size)
	smaller := min(l.Size, size)
	switch samePosition := index == im.layerIndex || layerCount-index == len(im.layers)-im.layerIndex; {
	case samePosition && larger <= 4*smaller:
		return 0
	case larger <= smaller+smaller/2:
		return 1
	case samePosition:
		return 2
	case im.isLargeEnough(l): // layers may have been squashed or split
		return 3
	}
	return rankUnusable
}

// isLargeEnough reports whether l could hold a useful part of the layer for which bases are sought.
func (im targetImage) isLargeEnough(l v1.Descriptor) bool {
	return l.Size >= min(smallLayerSize, im.layers[im.layerIndex].Size/8)
}

// bestCandidates returns up to n distinct candidate layers, preferring the layers of the closest images and
// then the best-ranked others. The result is grouped by image, most similar image first, because a zone holds
// whole images and a delta may need several layers of the same image.
func (k *baseSearch) bestCandidates(n int) []digest.Digest {
	byImage := func(a, b baseCandidate) int {
		return cmp.Or(cmp.Compare(a.imageRank, b.imageRank), cmp.Compare(b.sharedLayers, a.sharedLayers),
			cmp.Compare(a.image, b.image), cmp.Compare(a.rank, b.rank), cmp.Compare(b.size, a.size))
	}
	priority := func(c baseCandidate) int {
		if c.image < closestImages {
			return min(c.rank, 1)
		}
		return 2 * c.rank
	}
	slices.SortStableFunc(k.candidates, func(a, b baseCandidate) int { return cmp.Or(cmp.Compare(priority(a), priority(b)), byImage(a, b)) })
	var best []baseCandidate
	taken := map[digest.Digest]bool{}
	for _, c := range k.candidates {
		if len(best) < n && !taken[c.digest] {
			best = append(best, c)
			taken[c.digest] = true
		}
	}
	slices.SortStableFunc(best, byImage)
	all := make([]digest.Digest, len(best))
	for i, c := range best {
		all[i] = c.digest
	}
	return all
}

// previousImagesOfTags returns the images that the tags of im pointed to earlier, most recent first.
func (k *baseSearch) previousImagesOfTags(im targetImage) ([]manifestLocation, error) {
	return k.imagesFromHistory(im.repo, func(c changeRecord) []rawDigest {
		if slices.ContainsFunc(c.tags, func(tag string) bool { return slices.Contains(im.tags, tag) }) {
			return []rawDigest{c.previous}
		}
		return nil
	})
}

// recentlyTaggedImages returns the images of im's repository that most recently gained or lost a
// tag. When tags are commit hashes, this is the only way to find the previous build.
func (k *baseSearch) recentlyTaggedImages(im targetImage) ([]manifestLocation, error) {
	places, err := k.imagesFromHistory(im.repo, func(c changeRecord) []rawDigest { return []rawDigest{c.current, c.previous} })
	if err != nil || len(places) > 0 {
		return places, err
	}
	return k.recentlyUntaggedImages(im)
}

// imagesFromHistory scans the history of repo, newest first, and returns the images that pick
// selects and the search has not seen yet.
func (k *baseSearch) imagesFromHistory(repo string, pick func(changeRecord) []rawDigest) (places []manifestLocation, err error) {
	it, err := newPrefixIter(k.r, []byte{keyChange})
	if err != nil {
		return nil, err
	}
	for ok, n := it.Last(), 0; ok && n < maxHistoryScan && len(places) < k.depth; ok, n = it.Prev(), n+1 {
		var c changeRecord
		if _, c, err = decodeChangeAt(it); err != nil {
			break
		}
		if c.repo != repo {
			continue
		}
		for _, d := range pick(c) {
			if p := (manifestLocation{repo, d}); d != "" && !k.seen[p] && !slices.Contains(places, p) {
				places = append(places, p)
			}
		}
	}
	return places, errors.Join(err, it.Close())
}

// recentlyUntaggedImages returns the images that lost their last tag most recently. It covers
// changes that the history does not reach back to.
func (k *baseSearch) recentlyUntaggedImages(im targetImage) ([]manifestLocation, error) {
	type aged struct {
		manifestLocation
		since int64
	}
	var all []aged
	n := 0
	err := scanPrefix(k.r, repoKey(im.repo, kindUntagged), func(m, v []byte) (bool, error) {
		since, err := decodeTime(v)
		if err != nil {
			return false, err
		}
		// Skip the children of an index, which never had tags. An index that lost its tag is listed
		// itself.
		part, err := k.findParentIndex(manifestLocation{im.repo, rawDigest(m)})
		if part.digest == "" {
			all = append(all, aged{manifestLocation{im.repo, rawDigest(m)}, since})
		}
		n++
		return n < maxUntaggedScan, err
	})
	slices.SortFunc(all, func(a, b aged) int { return cmp.Compare(b.since, a.since) })
	var places []manifestLocation
	for _, a := range all[:min(len(all), k.depth)] {
		places = append(places, a.manifestLocation)
	}
	return places, err
}

// earlierVersionImages returns the images tagged with versions before im's, such as 12.9 for 12.10.
// Such tags are not adjacent in byte order.
func (k *baseSearch) earlierVersionImages(im targetImage) (places []manifestLocation, err error) {
	it, err := newPrefixIter(k.r, repoKey(im.repo, kindTag))
	if err != nil {
		return nil, err
	}
	for _, tag := range im.tags[:min(len(im.tags), 2)] {
		for _, lower := range guessEarlierVersions(tag) {
			key := repoKey(im.repo, kindTag, lower.tag)
			ok := it.SeekGE(key) && bytes.Equal(it.Key(), key)
			if !ok && lower.series != "" {
				series := repoKey(im.repo, kindTag, lower.series)
				ok = it.SeekLT(prefixEnd(series)) && bytes.HasPrefix(it.Key(), series)
			}
			if !ok {
				continue
			}
			d, err := it.ValueAndErr()
			if err != nil {
				return nil, errors.Join(err, it.Close())
			}
			places = append(places, manifestLocation{im.repo, rawDigest(d)})
		}
	}
	return places, it.Close()
}

// adjacentTagImages returns the images whose tags are next to im's in byte order. If im has no tag,
// it uses the last tags of the repository.
func (k *baseSearch) adjacentTagImages(im targetImage) (places []manifestLocation, err error) {
	prefix := repoKey(im.repo, kindTag)
	it, err := newPrefixIter(k.r, prefix)
	if err != nil {
		return nil, err
	}
	from := prefixEnd(prefix)
	if len(im.tags) > 0 {
		from = repoKey(im.repo, kindTag, im.tags[0])
	}
	add := func(ok bool) bool {
		if ok {
			var d []byte
			d, err = it.ValueAndErr()
			places = append(places, manifestLocation{im.repo, rawDigest(d)})
		}
		return ok && err == nil
	}
	for ok, n := it.SeekLT(from), 0; n < k.depth && add(ok); n++ {
		ok = it.Prev()
	}
	for ok, n := it.SeekGE(from), 0; n <= k.depth/2 && add(ok); n++ {
		ok = it.Next()
	}
	return places, errors.Join(err, it.Close())
}
