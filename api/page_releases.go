package api

import (
	"cmp"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// serveReleasesPage handles GET /releases?repo=&tag=&list=&before=.
func (s *server) serveReleasesPage(w http.ResponseWriter, r *http.Request) error {
	list, err := s.readReleases(w, r)
	if err != nil {
		return err
	}
	view := web.Releases{Frame: s.newPageFrame(r, "Releases"), Warnings: list.Warnings, IsFiltered: r.URL.RawQuery != ""}
	view.Here = releasesPagePath
	view.Every = siteRefreshSeconds
	principal := requestStateFrom(r).principal
	isFixed := func(image admin.ReleaseImage) bool {
		return s.Auth.Allow(principal, image.Repository, auth.Push) != nil || s.isSetByUpstream(image.Repository)
	}
	for _, g := range list.Groups {
		mayRollBack := g.Kind == admin.ReleasesOfTags && len(g.Releases) > 0 && !slices.ContainsFunc(g.Releases[0].Images, isFixed)
		view.Groups = append(view.Groups, web.ReleaseGroup{ReleaseGroup: g, MayRollBack: mayRollBack})
	}
	return s.pages.Write(w, http.StatusOK, view)
}

// serveRollbackPreview handles GET /releases/rollback?repo=&tag=&to=&change=. It shows the preview of flotilla rollback.
func (s *server) serveRollbackPreview(w http.ResponseWriter, r *http.Request) error {
	request, err := parseRollbackQuery(r)
	if err != nil {
		return err
	}
	plan, err := s.planAndCheckRollback(w, r, request)
	if err != nil {
		return err
	}
	if len(plan.Changes) == 0 {
		return oci.ErrConflict.Because("the tags already point to the images of that release")
	}
	var repos []string
	for _, c := range plan.Changes {
		repos = append(repos, c.Repository)
	}
	if err := s.authorizePushes(w, r, repos); err != nil {
		return err
	}
	query := r.URL.Query()
	query.Set("plan", plan.Plan)
	tags := admin.Pluralize(len(plan.Changes), "tag", "tags")
	view := web.Preview{
		Frame: s.newPageFrame(r, "Roll back to the release "+plan.To+"?"), Changes: plan.Changes,
		Effects: []string{tags + " would move atomically. No image would be blocked or deleted."},
		Button:  "Move " + tags, Action: rollbackFormPath + "?" + query.Encode(), Back: findPageOfRollback(request),
	}
	view.Fields = map[string]string{"targets": formatTargets(plan.Changes)}
	view.Effects = append(view.Effects, describeFollowing(plan.Following)...)
	view.Warnings = formatSentences(plan.Warnings)
	if slices.ContainsFunc(plan.Changes, func(c admin.ReleaseChange) bool { return c.ReleasesBack < 0 }) {
		view.Title = "Release " + plan.To + " again?"
		view.Warnings = append(view.Warnings, "This is no rollback: tags would move forward, to images that were rolled back.")
	}
	return s.pages.Write(w, http.StatusOK, view)
}

// describeFollowing returns a sentence for each time at which sites follow a change.
func describeFollowing(following []admin.FollowingSites) (sentences []string) {
	for _, f := range following {
		subject := admin.Pluralize(f.Sites.Count, "site would switch", "sites would switch")
		if f.When == admin.FollowsAlready {
			subject = admin.Pluralize(f.Sites.Count, "site is", "sites are")
		}
		sentences = append(sentences, formatSentence(subject+" "+f.When.Describe()))
	}
	return sentences
}

// handleRollbackForm handles POST /releases/rollback?repo=&tag=&to=&change=&plan=.
func (s *server) handleRollbackForm(w http.ResponseWriter, r *http.Request) error {
	state := requestStateFrom(r)
	state.returnsToPage = true
	if err := s.syncAndAuthenticate(state, w, r, auth.Push.String(), true); err != nil {
		return err
	}
	request, err := parseRollbackQuery(r)
	if err != nil {
		return err
	}

	_, err = s.commitRollback(w, r, request)
	// The same form may have reached another node first. After a conflict, the user would roll back once more.
	if errors.Is(err, oci.ErrConflict) && readPageForm(r) == nil && s.areTargetsReached(r, r.PostForm.Get("targets")) {
		err = nil
	}
	if err != nil {
		return err
	}
	return redirectSeeOther(w, findPageOfRollback(request))
}

// maxFormTargets keeps the form of a rollback within the limit of a request's body.
const maxFormTargets = 100

// formatTargets returns REPOSITORY:TAG@DIGEST for the first changes. They stand for all, which move together.
func formatTargets(changes []admin.ReleaseChange) string {
	var targets []string
	for _, c := range changes[:min(len(changes), maxFormTargets)] {
		targets = append(targets, c.Name()+"@"+c.To.String())
	}
	return strings.Join(targets, " ")
}

// areTargetsReached reports whether each tag in a result of formatTargets names its image, and the sender may push it.
func (s *server) areTargetsReached(r *http.Request, text string) bool {
	targets := strings.Fields(text)
	if len(targets) == 0 || len(targets) > maxFormTargets {
		return false
	}

	for _, target := range targets {
		name, image, _ := strings.Cut(target, "@")
		repo, tag, _ := strings.Cut(name, ":")
		if cmp.Or(oci.CheckName(repo), oci.CheckTag(tag)) != nil || !s.isAllowedOrOperator(r, repo, auth.Push) {
			return false
		}
		if !s.namesImage(r, repo, tag, digest.Digest(image)) {
			return false
		}
	}
	return true
}

// findPageOfRollback returns the page that has the button for a request.
func findPageOfRollback(request admin.RollbackRequest) string {
	if request.Change > 0 {
		return "/activity"
	}
	return releasesPagePath + "?" + queryFromNonEmptyPairs("repo", request.Repository, "tag", request.Tag).Encode()
}

// groupUndoButtons leaves one button for the moves of a transaction, or of a group's last release, and leads it to the
// preview of them all. shown has the views of changes.
func (s *server) groupUndoButtons(r *http.Request, changes []metadata.NameChange, shown []web.Change) {
	var offered []metadata.NameChange
	for i := range shown {
		if shown[i].MayUndo && shown[i].Kind == admin.ChangeMoved {
			offered = append(offered, changes[i])
			shown[i].MayUndo = false
		}
	}
	mayList, err := s.Auth.Catalog(requestStateFrom(r).principal)
	if err != nil || len(offered) == 0 {
		return
	}
	isUndoable, _ := s.Admin.Releases.FindUndoable(ReleaseViewer{MayList: mayList}, offered) // the page is of use without the buttons
	for i, c := range changes {
		if isUndoable[c.Number] {
			shown[i].UndoURL = rollbackFormPath + "?change=" + strconv.FormatUint(c.Number, 10)
		}
	}
}

// warnOfSplitRelease returns a warning if a --together pin has other tags beside one that is about to move.
func (s *server) warnOfSplitRelease(w http.ResponseWriter, r *http.Request, repo, tag string) ([]string, error) {
	viewer, err := s.newReleaseViewer(w, r)
	if err != nil {
		return nil, err
	}
	warnings, err := s.Admin.Releases.WarnOfSplit(viewer, repo, tag)
	return formatSentences(warnings), err
}

func formatSentences(warnings []string) (sentences []string) {
	for _, warning := range warnings {
		sentences = append(sentences, formatSentence(warning))
	}
	return sentences
}

// formatSentence turns a warning of a command, which is not empty, into one of a page.
func formatSentence(warning string) string { return strings.ToUpper(warning[:1]) + warning[1:] + "." }
