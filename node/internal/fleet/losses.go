package fleet

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

// maxNamedLosses limits the groups of admin.SiteLosses, and the sites and tags that each names.
const maxNamedLosses = 20

// PreviewLosses returns which sites would lose which tags by a proposal, or by a deletion. It changes nothing, and
// returns the error with which the proposal would be refused.
func (c *Centre) PreviewLosses(ctx context.Context, proposal admin.SiteProposal, deleted []admin.DeletionResult) (admin.SiteLosses, error) {
	before, err := c.syncEvaluation(ctx)
	if err != nil {
		return admin.SiteLosses{}, err
	}
	after, pinErr := c.evaluateProposedPins(ctx, before, proposal)
	edited, warnings, editErr := c.editProposedSites(ctx, proposal)
	views, err := c.viewSites(before, admin.SiteSelector{Site: "*"})
	if err := cmp.Or(pinErr, editErr, err); err != nil {
		return admin.SiteLosses{}, err
	}
	slices.SortFunc(views, func(a, b siteView) int { return cmp.Compare(a.site.name, b.site.name) })
	tally := newLossTally(deleted)
	for _, v := range views {
		if !v.site.isEnrolled() && v.sent.Count == 0 { // it has nothing yet
			continue
		}
		next := cmp.Or(edited[v.site.name], v.site)
		grace := next.gracePeriod()
		reportsNoGrace := !v.known.Reported.IsZero() && v.known.Report.Grace == nil
		if reportsNoGrace || len(deleted) > 0 {
			grace = 0
		}
		tally.addSite(v, after.contentFor(next), v.site.gracePeriod()-next.gracePeriod(), grace)
	}
	losses := tally.summarize()
	losses.Warnings = warnings
	return losses, nil
}

// evaluateProposedPins returns the evaluation that would follow current.
func (c *Centre) evaluateProposedPins(ctx context.Context, current *evaluation, proposal admin.SiteProposal) (*evaluation, error) {
	e := newEvaluation()
	if proposal.AddPin == nil && proposal.RemovePin == nil && proposal.Pins == nil {
		e.pins = current.pins
		return e, nil
	}
	pins, err := c.listProposedPins(ctx, proposal)
	if err != nil {
		return nil, err
	}
	var compiled []offer.Pin
	for _, pin := range pins {
		p, err := offer.Compile(pin)
		if err != nil {
			return nil, err
		}
		compiled = append(slices.DeleteFunc(compiled, func(earlier offer.Pin) bool { return earlier.ID == p.ID }), p)
	}
	e.pins, err = c.cfg.evaluateNow(ctx, compiled...)
	return e, err
}

func (c *Centre) listProposedPins(ctx context.Context, proposal admin.SiteProposal) (pins []admin.SitePin, err error) {
	kind := pinKind{c}
	plan := settings.NewPlan(c.cfg.Settings)
	if proposal.Pins != nil {
		pins = slices.Clone(*proposal.Pins)
		if len(pins) > offer.MaxPins {
			return nil, oci.ErrUnsupported.Because("a centre has at most %d pins for sites", offer.MaxPins)
		}
		for i := 0; i < len(pins) && err == nil; i++ {
			pins[i], err = kind.Normalize(plan, pins[i])
		}
		return pins, err
	}
	if proposal.RemovePin != nil {
		if err := kind.Delete(ctx, plan, *proposal.RemovePin); err != nil {
			return nil, err
		}
	}
	if proposal.AddPin != nil {
		edit := cmp.Or(proposal.AddPinEdit, new(admin.EditOf[admin.SitePinEdit](*proposal.AddPin)))
		pin, err := kind.applyEdit(plan, *proposal.AddPin, *edit)
		if err == nil {
			pin, err = kind.Normalize(plan, pin)
		}
		if err == nil {
			err = kind.Put(ctx, plan, pin)
		}
		if err != nil {
			return nil, err
		}
	}
	return kind.List(plan)
}

// editProposedSites returns, by name, copies of the sites that the proposal edits, and the warnings about its patterns.
func (c *Centre) editProposedSites(ctx context.Context, proposal admin.SiteProposal) (map[string]*site, []string, error) {
	if proposal.Edit == nil {
		return nil, nil, nil
	}
	edit := *proposal.Edit
	edited := map[string]*site{}
	selected, err := c.syncAndSelect(ctx, proposal.Sites)
	if err := cmp.Or(c.checkEdit(edit), err); err != nil {
		return nil, nil, err
	}
	var warnings []string
	if edit.Allow, warnings, err = c.resolveRights(ctx, edit.Allow); err != nil {
		return nil, nil, err
	}
	for _, s := range selected {
		profile, err := applyEdit(s.SiteProfile, edit)
		if err != nil {
			return nil, nil, err
		}
		edited[s.name] = &site{name: s.name, siteRecord: siteRecord{SiteProfile: profile}, allow: parseRights(profile.Allow)}
	}
	return edited, warnings, nil
}

// lossTally groups sites by what they lose.
type lossTally struct {
	deletedTags   map[sitelist.Name]bool
	deletedImages map[ImageID]bool
	byChange      map[listChange]*admin.SiteLoss // so that lists are compared once, however many sites share them
	byTags        map[digest.Digest]*admin.SiteLoss
	delayed       int
	deletedFrom   []string // the repositories of deletedImages
	keepers       []string // see admin.SiteLosses.KeeperCount
}

// listChange is equal for sites that lose the same.
type listChange struct {
	before, after *content
	leaving       string
	grace         time.Duration
}

func newLossTally(deleted []admin.DeletionResult) *lossTally {
	t := &lossTally{
		deletedTags: map[sitelist.Name]bool{}, deletedImages: map[ImageID]bool{},
		byChange: map[listChange]*admin.SiteLoss{}, byTags: map[digest.Digest]*admin.SiteLoss{},
	}
	for _, result := range deleted {
		for _, tag := range result.Tags {
			t.deletedTags[sitelist.Name{Repo: result.Repository, Tag: tag}] = true
		}
		for _, d := range result.Manifests {
			t.deletedImages[ImageID{result.Repository, d}] = true
		}
		if result.Images > 0 {
			t.deletedImages[ImageID{result.Repository, result.Digest}] = true
		}
	}
	for image := range t.deletedImages {
		t.deletedFrom = append(t.deletedFrom, image.Repo)
	}
	t.deletedFrom = sortedSet(t.deletedFrom)
	return t
}

func (t *lossTally) isDeleted(name sitelist.Name, d digest.Digest) bool {
	return t.deletedTags[name] || t.deletedImages[ImageID{name.Repo, d}]
}

// addSite counts a site whose list becomes after, and whose grace period is shortened by so much.
func (t *lossTally) addSite(v siteView, after *content, shortening, grace time.Duration) {
	if after.err != nil { // the site keeps its last list
		return
	}
	if slices.ContainsFunc(t.deletedFrom, v.list.content.hasRepository) {
		t.keepers = append(t.keepers, v.site.name)
	}
	var lost []string
	for _, tag := range v.known.Report.Leaving {
		if _, isListed := after.find(tag.Name); !isListed && !tag.Withdrawn && (shortening > 0 || t.isDeleted(tag.Name, tag.Digest)) {
			lost = append(lost, tag.String())
		}
	}
	change := listChange{v.list.content, after, fmt.Sprint(lost), grace}
	if t.byChange[change] == nil {
		for _, image := range change.before.images {
			if _, stays := after.find(image.Name()); (!stays || t.isDeleted(image.Name(), image.Digest)) && oci.SubjectOfTag(image.Tag, image.Digest) == "" {
				lost = append(lost, image.Name().String())
			}
		}
		lost = sortedSet(lost)
		key := digest.FromString(fmt.Sprint(lost, grace))
		t.byTags[key] = cmp.Or(t.byTags[key], &admin.SiteLoss{TagCount: len(lost), Tags: slices.Clone(lost[:min(len(lost), maxNamedLosses)]), Grace: grace})
		t.byChange[change] = t.byTags[key]
	}
	group := t.byChange[change]
	if group.TagCount > 0 && (v.site.Settings.IsPaused() || v.known.Report.Reason == sitelist.ReasonHeld || !v.isOnline) {
		t.delayed++
	}
	group.SiteCount++
	if len(group.Sites) < maxNamedLosses {
		group.Sites = append(group.Sites, v.site.name)
	}
}

func (t *lossTally) summarize() (losses admin.SiteLosses) {
	for _, group := range t.byTags {
		if group.TagCount > 0 {
			losses.Sites, losses.Groups = losses.Sites+group.SiteCount, append(losses.Groups, *group)
		}
	}
	slices.SortFunc(losses.Groups, func(a, b admin.SiteLoss) int {
		return cmp.Or(b.SiteCount-a.SiteCount, slices.Compare(a.Sites, b.Sites))
	})
	losses.Delayed, losses.Groups = t.delayed, losses.Groups[:min(len(losses.Groups), maxNamedLosses)]
	losses.KeeperCount = len(t.keepers)
	losses.Keepers = t.keepers[:min(len(t.keepers), maxNamedLosses)]
	return losses
}
