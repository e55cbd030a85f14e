package deletion

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// IsEarlierRelease reports whether the reason is that a rollback may need the image.
func (f Finding) IsEarlierRelease() bool {
	return f.Reason == Previous || f.Reason == OlderRelease || f.Reason == EarlierVersion
}

// CountSiteReleases returns how many earlier releases a pin for sites keeps, and whether that is the default.
func (p Protection) CountSiteReleases(view *metadata.TagView) (n int, isDefault bool, err error) {
	n, err = (&Keeper{protection: p, view: view}).countKeptReleases(Pin{IsForSites: true})
	return n, p.keepReleases == 0, err
}

// ExplainReasons is FindReasons for people: it tells the previous image of a tag from those that only the setting
// keepReleases keeps. Deleters need not pay for that.
func (k *Keeper) ExplainReasons(d digest.Digest, c Criteria) ([]Finding, error) {
	findings, err := k.FindReasons(d, c)
	if err != nil {
		return nil, err
	}
	for i, f := range findings {
		if f.Reason != Previous {
			continue
		}
		previous, err := k.loadPreviousImages(1)
		if err != nil {
			return nil, err
		}
		if !slices.Contains(previous[cmp.Or(f.Of, d)], f.Detail) {
			findings[i].Reason = OlderRelease
			findings[i].Detail = fmt.Sprintf("%s, while keep-releases is %d", f.Detail, k.findMostKeptReleases(c))
		}
	}
	return findings, nil
}

func (k *Keeper) findMostKeptReleases(c Criteria) (n int) {
	for _, pin := range k.pins {
		if c.countsPin(pin.Pin) {
			n = max(n, pin.keptReleases)
		}
	}
	return n
}

// listEarlierImages returns the images of the releases that a pin keeps. An unchanged image may be a current one too.
func (k *Keeper) listEarlierImages(pin repositoryPin) (images []digest.Digest, _ error) {
	previous, err := k.loadPreviousImages(pin.keptReleases)
	for d, tags := range previous {
		if slices.ContainsFunc(tags, func(tag string) bool { return pin.followsTag(k.repo, tag) }) {
			images = append(images, d)
		}
	}
	return slices.AppendSeq(images, maps.Values(pin.earlierTags)), err
}

// earlierImages holds the stored images of earlier releases that no pin selects now.
type earlierImages map[digest.Digest]metadata.Relations

func (k *Keeper) loadEarlierImages(c Criteria) (earlierImages, error) {
	earlier := earlierImages{}
	for _, pin := range k.pins {
		if !c.countsPin(pin.Pin) {
			continue
		}
		images, err := k.listEarlierImages(pin)
		if err != nil {
			return nil, err
		}
		for _, d := range images {
			m, err := k.view.Relations(k.repo, d)
			if err != nil && !errors.Is(err, oci.ErrManifestUnknown) {
				return nil, err
			}
			if err == nil && !k.isCurrent(d, m, c) {
				earlier[d] = m
			}
		}
	}
	return earlier, nil
}

// isCurrent reports whether a pin selects the image d now, by a tag or by its digest.
func (k *Keeper) isCurrent(d digest.Digest, m metadata.Relations, c Criteria) bool {
	selectsImage := func(pin repositoryPin) bool {
		hasPinnedTag := slices.ContainsFunc(m.Tags, func(tag metadata.TagDetails) bool { return pin.selectsTag(tag.Name) })
		return hasPinnedTag || (pin.HoldsDigest != nil && pin.HoldsDigest(k.repo, d))
	}
	return k.findPin(c, selectsImage).Reason != ""
}

// MeasureEarlierReleases returns what the repository holds for rollbacks: the images of earlier releases that have no
// tag, or only tags that stay for the same reason. A layer that another untagged image shares counts, because it outlasts that.
func (k *Keeper) MeasureEarlierReleases(ctx context.Context, c Criteria) (none admin.EarlierReleases, _ error) {
	earlier, err := k.loadEarlierImages(c)
	if err != nil || len(earlier) == 0 {
		return none, err
	}
	untagged, err := k.view.UntaggedImages(ctx, k.repo)
	if err != nil {
		return none, err
	}
	g := newGraph(k.view, k.repo, Protection{})
	g.ignoredTags = map[string]bool{}
	for _, image := range untagged {
		g.addManifest(image.Digest, 0)
	}
	for d, m := range earlier {
		g.addManifest(d, 0)
		for _, tag := range m.Tags {
			g.ignoredTags[tag.Name] = k.FindTagReason(tag.Name, c).IsEarlierRelease()
		}
	}
	if err := g.expandAndMarkKept(ctx); err != nil {
		return none, err
	}
	return k.measureShare(earlier, g.listParentsFirst(), c)
}

// MeasureUntagging returns the bytes that the repository needs only because of tags: those of the images that have no other
// tag, with their platforms and attachments. kept is the part of them that will stay for rollbacks.
func (k *Keeper) MeasureUntagging(ctx context.Context, tags []metadata.TagDetails, c Criteria) (bytes int64, kept admin.EarlierReleases, _ error) {
	g := newGraph(k.view, k.repo, k.protection)
	g.ignoredTags = map[string]bool{}
	for _, tag := range tags {
		g.ignoredTags[tag.Name] = true
		exists, err := k.view.HasManifest(k.repo, tag.Digest) // tags may be older than the view
		if err != nil {
			return 0, kept, err
		}
		if exists {
			g.addManifest(tag.Digest, 0)
		}
	}
	if err := g.expandAndMarkKept(ctx); err != nil {
		return 0, kept, err
	}
	earlier, err := k.loadEarlierImages(c)
	if err != nil {
		return 0, kept, err
	}
	manifests := g.listParentsFirst()
	kept, shareErr := k.measureShare(earlier, manifests, c)
	bytes, err = k.sumExclusiveSizes(manifests)
	return bytes, kept, cmp.Or(shareErr, err)
}

// measureShare returns the earlier images among manifests, with the bytes that deleting only the other manifests would not free.
func (k *Keeper) measureShare(earlier earlierImages, manifests []digest.Digest, c Criteria) (share admin.EarlierReleases, _ error) {
	var queue []digest.Digest
	for _, d := range manifests {
		if m, isEarlier := earlier[d]; isEarlier {
			queue = append(queue, d)
			if (&manifest{Relations: m}).classify() == kindImage {
				share.Images++
			}
		}
	}
	if share.Images == 0 {
		return share, nil
	}
	isPart := map[digest.Digest]bool{}
	for ; len(queue) > 0; queue = queue[1:] {
		if isPart[queue[0]] {
			continue
		}
		isPart[queue[0]] = true
		m, err := k.view.Relations(k.repo, queue[0])
		if err != nil {
			return share, err
		}
		queue = append(queue, (&manifest{Relations: m}).dependents()...)
	}
	all, allErr := k.sumExclusiveSizes(manifests)
	others, err := k.sumExclusiveSizes(slices.DeleteFunc(slices.Clone(manifests), func(d digest.Digest) bool { return isPart[d] }))
	share.Bytes = all - others
	share.KeepReleases = k.findMostKeptReleases(c)
	return share, cmp.Or(allErr, err)
}

func (k *Keeper) sumExclusiveSizes(manifests []digest.Digest) (bytes int64, _ error) {
	sizes, err := k.view.ExclusiveSizes(k.repo, manifests)
	for _, size := range sizes {
		bytes += size
	}
	return bytes, err
}
