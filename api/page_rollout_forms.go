package api

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Each of these pages is the preview of a command, and posts its form to its own URL.
const (
	pausePagePath  = "/rollout/pause"  // ?site=&label=
	resumePagePath = "/rollout/resume" // ?site=&label=
	recallPagePath = "/rollout/recall" // ?repo=&digest=
)

// errPreviewOutdated refuses a form whose page has been open while the tags moved.
var errPreviewOutdated = oci.ErrConflict.Because(
	"this request changed nothing: the tags have moved since the preview, or the form was already sent; this is the current preview")

// requireRolloutAdmin returns an error unless the client may pause, resume and recall.
func (s *server) requireRolloutAdmin(r *http.Request) error {
	return s.Auth.Allow(requestStateFrom(r).principal, "", auth.Admin)
}

func (s *server) buildPausePreview(r *http.Request) (web.View, error) {
	if err := s.requireRolloutAdmin(r); err != nil {
		return nil, err
	}

	var planned admin.SitesChanged
	choice, failure := s.findChosenSites(r)
	if failure == nil {
		planned, failure = s.Fleet.PauseSites(oci.WithDryRun(r.Context(), true), "", choice.SiteSelector, true)
	}
	view, err := s.newSitesPreview(r, "Pause", choice, failure)
	if failure != nil {
		return view, err
	}

	sites := admin.Pluralize(planned.Sites, "site", "sites")
	view.Title = "Pause " + sites + "?"
	view.Button = "Pause " + sites
	view.Warnings = formatSentences(planned.Warnings)
	view.Effects = []string{
		"The sites would keep downloading, but serve their current images until you resume them. That applies to all their pins.",
		"New tags would stay out of their tag lists, so that version ranges do not select them.",
		"A site that has already switched to this release stays on it. To undo the release there, recall it.",
	}
	return view, nil
}

func (s *server) handlePauseForm(w http.ResponseWriter, r *http.Request, choice admin.SiteSelector) error {
	actor := auditSiteChange(r, "pause sites "+choice.String(), nil)
	done, err := s.Fleet.PauseSites(r.Context(), actor, choice, true)
	if err != nil {
		return err
	}
	return s.writeOutcome(w, r, web.Outcome{
		Heading:  "Requested a pause of " + admin.Pluralize(done.Sites, "site", "sites"),
		Message:  "The list of sites shows which have confirmed it.",
		Warnings: append(formatSentences(done.Warnings), warningsIfNotAllApplied(done.Everywhere)...),
		Back:     "/",
	})
}

func (s *server) buildResumePreview(r *http.Request) (web.View, error) {
	if err := s.requireRolloutAdmin(r); err != nil {
		return nil, err
	}

	var planned admin.ResumePreview
	choice, failure := s.findChosenSites(r)
	if failure == nil {
		planned, failure = s.Admin.Releases.PreviewResume(r.Context(), choice.SiteSelector)
	}
	view, err := s.newSitesPreview(r, "Resume", choice, failure)
	if failure != nil {
		return view, err
	}

	sites := admin.Pluralize(planned.Sites, "site", "sites")
	view.Title = "Resume " + sites + "?"
	view.Button = "Resume " + sites
	view.Fields["plan"] = hashTargets(planned.Changes)
	view.Changes = planned.Changes
	view.Warnings = formatSentences(planned.Warnings)
	view.Effects = append(describeFollowing(planned.Following),
		"Any pause or hold of these sites would end, for all their pins.",
		"Version ranges would select the tags that have arrived during a pause.",
	)
	if planned.More > 0 {
		view.Effects = append(view.Effects, admin.Pluralize(planned.More, "further tag", "further tags")+" would move.")
	}
	return view, nil
}

func (s *server) handleResumeForm(w http.ResponseWriter, r *http.Request, sites admin.SiteSelector) error {
	planned, err := s.Admin.Releases.PreviewResume(r.Context(), sites)
	if err != nil {
		return err
	}
	if hashTargets(planned.Changes) != r.PostForm.Get("plan") {
		return errPreviewOutdated
	}

	done, err := s.Fleet.ResumeSites(r.Context(), auditSiteChange(r, "resume sites "+sites.String(), nil), sites)
	if err != nil {
		return err
	}
	return s.writeOutcome(w, r, web.Outcome{
		Heading:  "Resumed " + admin.Pluralize(done.Sites, "site", "sites"),
		Warnings: append(formatSentences(done.Warnings), warningsIfNotAllApplied(done.Everywhere)...),
		Back:     "/",
	})
}

// planRecall returns the request for the block of the page's image, without a reason, and the result of its dry run.
func (s *server) planRecall(r *http.Request) (request admin.NewBlock, planned admin.BlockChange, err error) {
	if err := s.requireRolloutAdmin(r); err != nil {
		return request, planned, err
	}

	request.Repository = r.URL.Query().Get("repo")
	request.Digest, err = oci.ParseDigest(r.URL.Query().Get("digest"))
	if err := cmp.Or(err, oci.CheckName(request.Repository)); err != nil {
		return request, planned, err
	}

	preview := request
	preview.Reason = "preview"
	preview.DryRun = true
	planned, err = s.addAndDescribeBlock(r, preview)
	return request, planned, err
}

func (s *server) buildRecallPreview(r *http.Request) (web.View, error) {
	request, planned, err := s.planRecall(r)
	if err != nil {
		return nil, err
	}

	id := ImageID{Repository: request.Repository, Digest: request.Digest}
	versions, _ := s.Admin.Releases.ReadVersionTags([]ImageID{id}) // the page is of use with the digest
	image := request.Repository + "@" + admin.ShortDigest(request.Digest)
	if version := versions[id]; version != "" {
		image = request.Repository + " " + version + " (" + admin.ShortDigest(request.Digest) + ")"
	}

	view := web.Preview{
		Frame:       s.newPageFrame(r, "Recall "+image+"?"),
		Changes:     planned.Changes,
		Warnings:    formatSentences(slices.Concat(planned.Warnings, describeTagsLeftRefused(planned))),
		NeedsReason: true,
		Reason:      r.PostForm.Get("reason"),
		Button:      "Block and roll back",
		Action:      r.URL.RequestURI(),
		Fields:      map[string]string{"form": "add-block", "plan": hashTargets(planned.Changes)},
		Back:        "/images/" + request.Repository + "@" + request.Digest.String(),
	}
	view.Effects = slices.Concat(
		[]string{"The image would be blocked in all repositories and at all sites. Pods that run it continue until they are replaced."},
		describeFollowing(planned.Following),
	)
	return view, nil
}

// handleRecallForm does what flotilla block add --rollback does. It blocks first, so that no failure of a rollback leaves
// the image available.
func (s *server) handleRecallForm(w http.ResponseWriter, r *http.Request) error {
	request, planned, err := s.planRecall(r)
	if err != nil {
		return err
	}
	if hashTargets(planned.Changes) != r.PostForm.Get("plan") {
		// The same form may have reached another node first.
		if len(planned.Changes) == 0 && isImageBlocked(r.Context(), s.Admin.Blocks, request.Repository, request.Digest) {
			return s.writeOutcome(w, r, web.Outcome{Heading: "The image is blocked", Message: "No tag is left to roll back.", Back: "/blocks"})
		}
		return errPreviewOutdated
	}

	request.Reason = strings.TrimSpace(r.PostForm.Get("reason"))
	if request.Reason == "" {
		return oci.ErrUnsupported.Because("a reason is required; clients see it when their pull is refused")
	}
	auditBlock(r, request)
	done, err := s.addAndDescribeBlock(r, request)
	if err != nil {
		return err
	}

	moved := 0
	warnings := slices.Concat(done.Warnings, describeTagsLeftRefused(done))
	for _, moves := range done.GroupRollbacks() {
		if err := s.commitTagRollback(r, moves[0]); err != nil {
			warnings = append(warnings, fmt.Sprintf("the tag %s:%s was not rolled back: %s", moves[0].Repository, moves[0].Tag, toClientError(err).Message))
			continue
		}
		moved += len(moves)
	}
	return s.writeOutcome(w, r, web.Outcome{
		Heading:  "The image is blocked",
		Message:  admin.Pluralize(moved, "tag was", "tags were") + " rolled back. The Blocks page shows which sites have confirmed the block.",
		Warnings: append(formatSentences(warnings), warningsIfNotAllApplied(done.Everywhere)...),
		Back:     "/blocks",
	})
}

// describeTagsLeftRefused returns a warning for each tag of sites that a recall neither rolls back nor replaces.
func describeTagsLeftRefused(change admin.BlockChange) (warnings []string) {
	for _, t := range change.Tags {
		isReplaced := slices.ContainsFunc(change.Fallbacks, func(f admin.Fallback) bool {
			return f.Repository == t.Repository && f.Tag == t.Tag && len(f.Instead) > 0
		})
		if t.Sites != "" && !t.CanRollBack() && !isReplaced {
			warnings = append(warnings, fmt.Sprintf("the sites %s have no image for %s:%s after the recall: %s",
				t.Sites, t.Repository, t.Tag, cmp.Or(t.Restriction, "it has no good earlier image")))
		}
	}
	return warnings
}

// hashTargets identifies the images to which changes lead. It leaves out where the sites are, which changes by itself.
func hashTargets(changes []admin.ReleaseChange) string {
	var targets []string
	for _, c := range changes {
		targets = append(targets, fmt.Sprintln(c.Repository, c.Tag, c.To))
	}
	slices.Sort(targets)
	return digest.FromString(strings.Join(slices.Compact(targets), "")).Encoded()
}
