package state

import (
	"bytes"
	"cmp"
	"errors"
	"slices"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
)

// This file finds delta bases that are not layers of an earlier version of the image.

const (
	maxLinkScan       = 4096 // links scanned for layers without a manifest, in all repositories together
	maxRecentLinks    = 128  // links per repository whose references are checked
	maxNearbyLayers   = 32   // layers returned of the image itself, and as many without a manifest
	maxSharedLayers   = 8    // layers for which other images are sought
	maxSharingRepos   = 32   // repositories visited per shared layer
	maxSharingPerRepo = 8    // images read per repository and shared layer
)

// DeltaBases holds the layers from which a delta for one layer may start. Each list has the most
// promising layer first. Package mesh declares an identical type, so that neither imports the other.
type DeltaBases = struct {
	Size    int64           // size of the layer or configuration itself; 0 if no manifest references it
	Earlier []digest.Digest // layers of earlier versions of its image
	Nearby  []digest.Digest // other layers of its image, and layers of its repository without a manifest
	Foreign []digest.Digest // layers of images in other repositories that share a layer with its image
}

// DeltaBases returns the result of Relatives together with other layers that may resemble d. It reads
// little more than 2n manifests.
func (s *State) DeltaBases(d digest.Digest, repo string, n int) (found DeltaBases, err error) {
	err = s.searchBases(d, repo, n, func(k *baseSearch) (err error) {
		found, err = k.collectAllKinds(n)
		return err
	})
	return found, err
}

// collectAllKinds returns the earlier, nearby and foreign delta bases of the layer. Call it after the search
// for earlier versions has run.
func (k *baseSearch) collectAllKinds(n int) (found DeltaBases, err error) {
	found.Earlier = k.bestCandidates(n)
	if len(k.targets) == 0 {
		return found, nil
	}
	var unreferenced []digest.Digest
	for _, im := range k.targets {
		layers, err := k.unreferencedLayers(im.repo, maxLinkScan/len(k.targets))
		if err != nil {
			return found, err
		}
		unreferenced = append(unreferenced, layers...)
	}
	im := k.targets[max(0, slices.IndexFunc(k.targets, func(im targetImage) bool { return im.layerIndex >= 0 }))]
	if im.layerIndex >= 0 {
		found.Size = im.layers[im.layerIndex].Size
	} else if im.config.Digest == k.layer {
		found.Size = im.config.Size
	}
	own := im.otherLayers()
	if im.digest == "" {
		if own, err = k.latestReferrerLayers(im); err != nil {
			return found, err
		}
	}
	for i := range maxNearbyLayers { // alternate, because the caller may take only the first few
		for _, list := range [][]digest.Digest{unreferenced, own} {
			if i < len(list) {
				found.Nearby = append(found.Nearby, list[i])
			}
		}
	}
	shared := unreferenced // a push has mounted its lower layers before its manifest arrives
	if im.layerIndex >= 0 {
		shared = nil
		for _, l := range slices.Backward(im.layers) { // fewer images share an upper layer, and they are closer relatives
			if l.Digest != k.layer {
				shared = append(shared, l.Digest)
			}
		}
	}
	k.candidates = nil
	k.images = 0
	k.readBudget = n / 2
	for _, layer := range shared[:min(len(shared), maxSharedLayers)] {
		if err := k.collectFromImagesWith(im, layer); err != nil {
			return found, err
		}
	}
	found.Foreign = k.bestCandidates(n / 2)
	return found, nil
}

// otherLayers returns the image's other layers that are large enough to be a base. Lower layers come first,
// because the target layer may replace their files. Within the lower and the upper layers, the largest come
// first.
func (im targetImage) otherLayers() (ds []digest.Digest) {
	if im.layerIndex < 0 {
		return nil
	}
	for _, part := range [][]v1.Descriptor{im.layers[:im.layerIndex], im.layers[im.layerIndex+1:]} {
		for _, l := range slices.SortedStableFunc(slices.Values(part), func(a, b v1.Descriptor) int { return cmp.Compare(b.Size, a.Size) }) {
			if im.isLargeEnough(l) && l.Digest != im.layers[im.layerIndex].Digest {
				ds = append(ds, l.Digest)
			}
		}
	}
	return ds
}

// unreferencedLayers returns the blobs that repo links and none of its manifests references, most
// recently used first. These are the layers of deleted manifests, whose links stay until they expire,
// and those of unfinished pushes. It scans at most limit links.
func (k *baseSearch) unreferencedLayers(repo string, limit int) (ds []digest.Digest, err error) {
	type link struct {
		blob rawDigest
		linkRecord
	}
	var links []link
	err = scanPrefix(k.r, repoKey(repo, kindLink), func(blob, v []byte) (bool, error) {
		l, err := decodeLink(v)
		if l.size >= smallLayerSize {
			links = append(links, link{rawDigest(blob), l})
		}
		limit--
		return limit > 0, err
	})
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(links, func(a, b link) int { return cmp.Or(cmp.Compare(b.lastUsed, a.lastUsed), cmp.Compare(b.size, a.size)) })
	it, err := newPrefixIter(k.r, []byte{keyDigest})
	if err != nil {
		return nil, err
	}
	for _, l := range links[:min(len(links), maxRecentLinks)] {
		references := referenceKey(l.blob, repo, "")
		isReferenced := it.SeekGE(references) && bytes.HasPrefix(it.Key(), references)
		if d := formatDigest([]byte(l.blob)); !isReferenced && d != k.layer {
			ds = append(ds, d)
		}
	}
	return ds, it.Close()
}

// collectFromImagesWith collects candidates for im from images that contain layer, in repositories
// that the search has not covered.
func (k *baseSearch) collectFromImagesWith(im targetImage, layer digest.Digest) error {
	id, ok := parseDigest(string(layer))
	if !ok {
		return nil
	}
	prefix := digestKey(id, kindManifest, "")
	it, err := newPrefixIter(k.r, prefix)
	if err != nil {
		return err
	}
	for ok, repos := it.First(), 0; ok && err == nil && repos < maxSharingRepos && k.readBudget > 0; repos++ {
		name, _, _ := bytes.Cut(it.Key()[len(prefix):], []byte{0})
		repo := string(name)
		references := referenceKey(id, repo, "")
		if !slices.ContainsFunc(k.targets, func(im targetImage) bool { return im.repo == repo }) {
			for n := 0; ok && err == nil && n < maxSharingPerRepo && bytes.HasPrefix(it.Key(), references); ok, n = it.Next(), n+1 {
				err = k.collectFromManifest(im, manifestLocation{repo, rawDigest(it.Key()[len(references):])})
			}
		}
		ok = it.SeekGE(prefixEnd(references))
	}
	return errors.Join(err, it.Close())
}
