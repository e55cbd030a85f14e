package release

import (
	"context"
	"fmt"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// maxSiteChanges limits the rows about what paused sites switch.
const maxSiteChanges = 200

// PreviewResume implements api.Releases.
func (s *Service) PreviewResume(ctx context.Context, sites admin.SiteSelector) (admin.ResumePreview, error) {
	found, err := s.ClassifySites(ctx, sites)
	if err != nil {
		return admin.ResumePreview{}, err
	}
	if found.Selected == 0 {
		return admin.ResumePreview{}, oci.ErrNotFound.Because("no site matches %s", sites)
	}
	preview := admin.ResumePreview{Sites: found.Selected, Warnings: describeUncounted(found, newAuditor())}
	var all []siteMoves
	var unknown admin.SiteCount
	for _, class := range found.Classes {
		if !awaitsResume(class) {
			continue
		}
		if !class.IsKnown() {
			addSites(&unknown, class, newAuditor())
		}
		all = append(all, siteMoves{class, listPendingMoves(class)})
	}
	if unknown.Count > 0 {
		preview.Warnings = append(preview.Warnings, fmt.Sprintf("sites that may switch further tags, because their reports are incomplete: %s", unknown))
	}
	preview.Following = predictFollowing(found.Classes, newAuditor(), planResume)
	preview.Warnings = append(preview.Warnings, warnOfWaits(preview.Following, adviseNoLimits)...)
	preview.Changes, preview.More, err = s.describeSiteMoves(ctx, all)
	return preview, err
}

// planResume returns the switch that a resume causes at the sites of a class.
func planResume(class *fleet.SiteClass) fleet.Switch {
	change := fleet.Switch{Targets: map[sitelist.Name]digest.Digest{}, IgnoresPause: true}
	if !awaitsResume(class) {
		return change
	}
	for _, image := range class.ListImages() {
		if class.FindServed(image.Name()) != image.Digest && !image.IsBlocked() {
			change.Targets[image.Name()] = image.Digest
		}
	}
	return change
}

// describeSiteMoves returns the first rows for all, and the number of the others.
func (s *Service) describeSiteMoves(ctx context.Context, all []siteMoves) (changes []admin.ReleaseChange, more int, _ error) {
	err := s.read(newAuditor(), func(r *reader) (err error) {
		changes, err = r.mergeSiteMoves(all)
		return err
	})
	if err != nil {
		return nil, 0, err
	}
	more = max(len(changes)-maxSiteChanges, 0)
	changes = append([]admin.ReleaseChange{}, changes[:len(changes)-more]...)
	return changes, more, s.addChangeFacts(ctx, changes)
}

// listPendingMoves returns what the sites do when they apply their list.
func listPendingMoves(class *fleet.SiteClass) (moves []recall.Move) {
	for _, image := range class.ListImages() {
		served := class.FindServed(image.Name())
		isKnown := served != "" || class.IsKnown()
		if isKnown && served != image.Digest && !image.IsBlocked() && oci.SubjectOfTag(image.Tag, image.Digest) == "" {
			moves = append(moves, recall.Move{Tag: recall.Tag{Repo: image.Repo, Name: image.Tag}, From: served, To: image.Digest})
		}
	}
	for _, tag := range class.ListLeaving() {
		_, isListed := class.FindListed(tag.Name)
		isInGrace := tag.Until.After(time.Now()) // it stays until then, with or without a resume
		if !isListed && !tag.Kept && !isInGrace && oci.SubjectOfTag(tag.Tag, tag.Digest) == "" {
			moves = append(moves, recall.Move{Tag: recall.Tag{Repo: tag.Repo, Name: tag.Tag}, From: tag.Digest})
		}
	}
	return moves
}
