package fleet

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

// Receivers is the result of ClassifyReceivers.
type Receivers struct {
	Classes []*ReceiverClass
	// Unlinked counts the selected sites that have not enrolled, and Uninvolved the others that will get none of the images.
	Unlinked, Uninvolved int
	// Unpinned has the repositories for which no selected site has a pin. Every site that may pull them counts then.
	Unpinned []string
	Silent   []string // the members that did not answer
}

// ReceiverClass is the sites that store the same images, and would download the same.
type ReceiverClass struct {
	Sites []ReceiverSite // sorted by name
	// Wanted has, for each image, the entries that it would add to the sites' list. They are nil if the sites would not get it.
	Wanted [][]sitelist.Image
	// Waits says of each image whether the sites leave it to an unmetered link.
	Waits []bool
	// Served has what the sites' tags named at their last reports. Stored has the images that they have beside those.
	Served, Stored []sitelist.Image
	IsKnown        bool // Served is whole
	MayPull        func(repo string) bool
	ReceiverTraits
}

// ReceiverTraits decide how a blob reaches a site.
type ReceiverTraits struct {
	Formats string // sitelist.Cost.Formats, separated by spaces; empty if the site does not report them
	// MinWholeSize is as in sitelist.Cost. It is 0 if the site has not reported how it takes deltas.
	MinWholeSize int64
}

// TakesWhole reports whether the site will ask for no delta of a layer, because its centre is on a fast local network.
func (t ReceiverTraits) TakesWhole(size int64) bool {
	return t.MinWholeSize > 0 && size >= t.MinWholeSize
}

// ReceiverSite is a site with its limits.
type ReceiverSite struct {
	Name     string
	Settings sitelist.Settings
	Used     int64 // of its budget, at its last report
}

type receiverKey struct {
	classKey
	ReceiverTraits
	pins, kept   string
	ignoresWaits bool
}

// ClassifyReceivers tells what the selected sites have, and what they would download if their pins came to select the
// images. platforms, unless empty, replace those of the pins. It writes nothing.
func (c *Centre) ClassifyReceivers(ctx context.Context, sites admin.SiteSelector, images []oci.ImageID, platforms []string) (Receivers, error) {
	found, err := c.surveySites(ctx, surveyRequest{Sites: sites, WantsUse: true}) // only then do answers name all incomplete tags
	if err != nil {
		return Receivers{}, err
	}
	if len(found.sites) == 0 {
		return Receivers{}, oci.ErrNotFound.Because("no site matches %s", sites)
	}
	linked := slices.DeleteFunc(slices.Clone(found.sites), func(v siteView) bool { return !v.site.isEnrolled() })
	result := Receivers{Unlinked: len(found.sites) - len(linked), Silent: found.silent}
	plan := wantedEntries{centre: c, platforms: platforms, known: map[string][]sitelist.Image{}}
	for _, image := range images {
		hasPin := func(v siteView) bool { return len(selectPinsOf(found.evaluation.pinsFor(v.site), image)) > 0 }
		if !slices.ContainsFunc(linked, hasPin) {
			plan.unpinned = append(plan.unpinned, image.Repository)
		}
	}
	result.Unpinned = sortedSet(plan.unpinned)
	byKey := map[receiverKey]*ReceiverClass{}
	for _, v := range linked {
		pins := found.evaluation.pinsFor(v.site)
		key := v.buildReceiverKey(pins)
		class, isClassified := byKey[key]
		if !isClassified {
			wanted, err := plan.listForSite(ctx, v.site, pins, images)
			if err != nil {
				return Receivers{}, err
			}
			if len(slices.Concat(wanted...)) > 0 {
				class = v.newReceiverClass(key, wanted)
				for _, image := range images {
					class.Waits = append(class.Waits, v.waitsForUnmetered(selectPinsOf(pins, image)))
				}
				result.Classes = append(result.Classes, class)
			}
			byKey[key] = class
		}
		if class == nil {
			result.Uninvolved++
			continue
		}
		class.Sites = append(class.Sites, ReceiverSite{Name: v.site.name, Settings: v.listObeyedLimits(), Used: v.findUsed()})
	}
	return result, nil
}

func (v siteView) buildReceiverKey(pins []*offer.Result) receiverKey {
	key := receiverKey{classKey: v.buildClassKey(), pins: strings.Join(v.site.Allow, " ") + "\n"}
	for _, p := range pins {
		key.pins += p.ID
		key.ignoresWaits = key.ignoresWaits || (p.WaitForUnmetered > 0 && v.mayIgnoreLinkRules())
	}
	cost := v.known.Report.Cost
	if cost == nil {
		return key
	}

	key.Formats = strings.Join(cost.Formats, " ")
	key.MinWholeSize = cost.MinWholeSize
	key.kept = strings.Join(cost.Kept, " ")

	// The speed of the link does not matter to a site that has a limit, or that takes no deltas.
	isLimited := v.site.Settings.Budget > 0 || v.site.Settings.Rate > 0
	if isLimited || len(cost.Formats) == 0 {
		key.MinWholeSize = sitelist.NeverWhole
	}
	return key
}

// findUsed is findUsedOfBudget in the site's time zone.
func (v siteView) findUsed() int64 {
	if v.site.Settings.Budget == 0 { // loading a time zone is slow
		return 0
	}
	location, err := v.site.Settings.Location()
	if err != nil {
		return 0
	}
	return v.findUsedOfBudget(location)
}

func (v siteView) newReceiverClass(key receiverKey, wanted [][]sitelist.Image) *ReceiverClass {
	tags := v.newClass(key.classKey)
	class := &ReceiverClass{Wanted: wanted, IsKnown: tags.IsKnown(), MayPull: v.site.mayPull, ReceiverTraits: key.ReceiverTraits}
	// An entry of a list tells which platforms and attachments of its image a site has.
	entries := map[oci.ImageID]sitelist.Image{}
	names := map[sitelist.Name]sitelist.Image{}
	for _, image := range slices.Concat(slices.Concat(wanted...), v.site.lists.listEntries()) {
		if !image.IsBlocked() {
			entries[oci.ImageID{Repository: image.Repo, Digest: image.Digest}] = image
			names[image.Name()] = image
		}
	}
	findEntry := func(name sitelist.Name, d digest.Digest) sitelist.Image {
		image, isListed := entries[oci.ImageID{Repository: name.Repo, Digest: d}]
		if !isListed {
			image = names[name]
		}
		image.Repo = name.Repo
		image.Tag = name.Tag
		image.Digest = d
		return image
	}
	for _, tag := range tags.ListLeaving() {
		names[tag.Name] = findEntry(tag.Name, tag.Digest)
	}
	for name := range names {
		if d := tags.FindServed(name); d != "" {
			class.Served = append(class.Served, findEntry(name, d))
		}
	}
	sitelist.SortImages(class.Served)
	for _, image := range v.known.Report.Incomplete {
		if image.Reason == sitelist.ReasonStaged && image.Digest != "" {
			class.Stored = append(class.Stored, findEntry(sitelist.Name{Repo: image.Repo, Tag: image.Tag}, image.Digest))
		}
	}
	kept := strings.Fields(key.kept)
	for _, image := range entries {
		if slices.Contains(kept, sitelist.ReferrerID(image.Digest)) {
			class.Stored = append(class.Stored, image)
		}
	}
	return class
}

// listEntries returns the entries of all remembered lists, the oldest list first.
func (h *listHistory) listEntries() (entries []sitelist.Image) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, list := range h.recent {
		entries = append(entries, list.content.images...)
	}
	return entries
}

// selectPinsOf returns the pins that would bring an image: those that select it now, or else all for its repository.
func selectPinsOf(pins []*offer.Result, image oci.ImageID) []*offer.Result {
	name := oci.Components(image.Repository)
	var covering, selecting []*offer.Result
	for _, p := range pins {
		if !p.SelectsRepository(name) {
			continue
		}
		covering = append(covering, p)
		i, isFound := slices.BinarySearchFunc(p.Repos, image.Repository, func(r offer.Repository, name string) int { return strings.Compare(r.Name, name) })
		if isFound && slices.ContainsFunc(p.Repos[i].Images, func(listed sitelist.Image) bool { return listed.Digest == image.Digest }) {
			selecting = append(selecting, p)
		}
	}
	if len(selecting) > 0 {
		return selecting
	}
	return covering
}

// wantedEntries computes the entries that images would have in lists, once for each selection of platforms and attachments.
type wantedEntries struct {
	centre    *Centre
	platforms []string
	unpinned  []string
	known     map[string][]sitelist.Image
}

// listForSite returns ReceiverClass.Wanted.
func (w wantedEntries) listForSite(ctx context.Context, s *site, pins []*offer.Result, images []oci.ImageID) (_ [][]sitelist.Image, err error) {
	wanted := make([][]sitelist.Image, len(images))
	for i, image := range images {
		var byDigest []admin.SitePin
		for _, p := range selectPinsOf(pins, image) {
			byDigest = append(byDigest, admin.SitePin{Platforms: p.Platforms, Attachments: p.Attachments})
		}
		if slices.Contains(w.unpinned, image.Repository) {
			byDigest = []admin.SitePin{{}}
		}
		if len(byDigest) == 0 || !s.mayPull(image.Repository) {
			continue
		}
		if wanted[i], err = w.evaluate(ctx, image, byDigest); err != nil {
			return nil, err
		}
	}
	return wanted, nil
}

// evaluate returns the list that pins would give if each of them named the image by its digest.
func (w wantedEntries) evaluate(ctx context.Context, image oci.ImageID, pins []admin.SitePin) ([]sitelist.Image, error) {
	key := fmt.Sprint(image)
	for i := range pins {
		pins[i].Repo = image.Repository
		pins[i].Tag = image.Digest.String()
		if len(w.platforms) > 0 {
			pins[i].Platforms = w.platforms
		}
		key += fmt.Sprint(pins[i].Platforms, pins[i].Attachments)
	}
	if entries, isKnown := w.known[key]; isKnown {
		return entries, nil
	}
	compiled, err := w.centre.compileUnstoredPins(pins)
	if err != nil {
		return nil, err
	}
	results, err := w.centre.cfg.evaluateNow(ctx, compiled...)
	if err != nil {
		return nil, err
	}
	merged := mergePins(results, func(string) bool { return true })
	switch {
	case merged.err != nil:
		return nil, oci.ErrDenied.Because("%v", merged.err)
	case len(merged.blocked) > 0:
		return nil, oci.ErrDenied.Because("%s@%s is blocked, so no site will get it; see flotilla block list", image.Repository, image.Digest)
	}
	w.known[key] = merged.images
	return merged.images, nil
}
