package state

import (
	"slices"

	"github.com/opencontainers/go-digest"
)

// This file finds delta bases for the layers of referrers, such as SBOMs. A referrer has no tags, so its earlier versions
// are those that refer to the earlier versions of its subject.

// maxReferrerScan limits the referrers of one manifest that a search looks at.
const maxReferrerScan = 64

// earlierReferrers returns the referrers that have the artifact type of im, and refer to its subject or to an image that is
// related to that. It spends at most a quarter of the read budget, and returns no more than another quarter.
func (k *baseSearch) earlierReferrers(im targetImage) (referrers []manifestLocation, err error) {
	if im.subject == "" {
		return nil, nil
	}
	var artifactType string
	_, err = get(k.r, repoKey(im.repo, kindReferrer, string(im.subject), string(im.digest)), func(v []byte) error {
		record, err := decodeReferrer(v)
		artifactType = record.artifactType
		return err
	})
	if err != nil {
		return nil, err
	}
	// A search of its own leaves the subject's relatives unseen, so that their layers remain candidates.
	budget := k.readBudget / 4
	search := &baseSearch{r: k.r, parsed: k.parsed, readBudget: budget, depth: budget, seen: map[manifestLocation]bool{}}
	defer func() { k.readBudget -= budget - search.readBudget }()
	subject, err := search.loadTargetImage(manifestLocation{im.repo, im.subject})
	if err != nil {
		return nil, err
	}
	images := []manifestLocation{subject.manifestLocation}
	for _, list := range search.listsOfRelatedImages() {
		related, err := list(subject)
		if err != nil {
			return nil, err
		}
		images = append(images, related...)
	}
	referrers, err = search.listReferrers(subject, images, func(other string) bool { return other == artifactType })
	return referrers[:min(len(referrers), budget)], err
}

// latestReferrerLayers returns the layers that are attached to the latest images of im's repository. A layer that is
// being pushed has no manifest yet, so it may belong to any kind of referrer.
func (k *baseSearch) latestReferrerLayers(im targetImage) (layers []digest.Digest, err error) {
	search := &baseSearch{
		r: k.r, parsed: k.parsed, readBudget: min(k.depth/4, maxNearbyLayers), depth: closestImages,
		seen: map[manifestLocation]bool{},
	}
	images, err := search.recentlyTaggedImages(im)
	if err != nil {
		return nil, err
	}
	referrers, err := search.listReferrers(im, images, func(string) bool { return true })
	if err != nil {
		return nil, err
	}
	for _, referrer := range referrers {
		doc, err := search.readManifest(referrer)
		if err != nil {
			return nil, err
		}
		for _, l := range doc.Layers {
			if l.Size >= minReferrerLayerSize && l.Digest != k.layer {
				layers = append(layers, l.Digest)
			}
		}
	}
	return layers, nil
}

// minReferrerLayerSize keeps signatures, which are too small for a delta, out of latestReferrerLayers.
const minReferrerLayerSize = 16 << 10

// listReferrers returns the referrers of the wanted artifact types, in the order of images. Those of an index include
// those of its images for im's platform, as far as the read budget lasts.
func (k *baseSearch) listReferrers(
	im targetImage, images []manifestLocation, isWanted func(artifactType string) bool,
) (referrers []manifestLocation, err error) {
	for i, image := range images {
		if slices.Contains(images[:i], image) {
			continue
		}
		doc, err := k.readManifest(image)
		if err != nil {
			return nil, err
		}
		subjects := []rawDigest{image.digest}
		for _, m := range doc.Manifests {
			if child, ok := parseDigest(string(m.Digest)); ok && im.matchesPlatform(m.Platform) {
				subjects = append(subjects, child)
			}
		}
		for _, subject := range subjects[:min(len(subjects), maxReferrerScan)] {
			scanned := 0
			err := scanPrefix(k.r, repoKey(image.repo, kindReferrer, string(subject)), func(referrer, v []byte) (bool, error) {
				record, err := decodeReferrer(v)
				if isWanted(record.artifactType) {
					referrers = append(referrers, manifestLocation{image.repo, rawDigest(referrer)})
				}
				scanned++
				return scanned < maxReferrerScan, err
			})
			if err != nil {
				return nil, err
			}
		}
		if len(referrers) >= maxReferrerScan {
			break
		}
	}
	return referrers, nil
}
