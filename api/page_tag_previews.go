package api

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// serveDeleteTagPreview handles GET /tags/delete/preview?repo=&ref=&was=. It shows the preview of flotilla rm.
func (s *server) serveDeleteTagPreview(w http.ResponseWriter, r *http.Request) error {
	repo := mux.Vars(r)["name"]
	tag := mux.Vars(r)["reference"]
	was := r.URL.Query().Get("was")
	if err := oci.CheckTag(tag); err != nil {
		return err
	}
	if err := s.checkTagUnchanged(r, tag); err != nil {
		return err
	}
	view := web.Preview{
		Frame:  s.newPageFrame(r, "Delete the tag "+repo+":"+tag+"?"),
		Button: "Delete the tag",
		Action: "/tags/delete?" + queryFromNonEmptyPairs("repo", repo, "ref", tag, "was", was).Encode(),
		Back:   "/images/" + repo + ":" + tag,
	}
	preview, err := s.deleteAsSender(r, admin.DeletionRequest{Targets: []admin.DeletionTarget{{Repository: repo, Tag: tag}}})
	if err != nil {
		return err
	}
	if s.Auth.Allow(requestStateFrom(r).principal, repo, auth.List) == nil {
		view.Effects = []string{"Its image keeps " + admin.Pluralize(preview.Results[0].KeptTags, "other tag.", "other tags.")}
	} else {
		preview.InUse = nil // the API shows it only with that right
	}
	s.addSiteLosses(r, &preview)
	view.Losses = preview.SiteLosses
	for _, line := range preview.InUse {
		view.Warnings = append(view.Warnings, "In use: "+line)
	}
	risk := s.explainFinalDeletion(r, repo, digest.Digest(was))
	if risk == "" {
		risk = s.explainRefusedRestore(r.Context(), repo, tag)
	}
	if risk != "" {
		view.Warnings = append(view.Warnings, risk)
	} else {
		view.Effects = append(view.Effects, "The image stays in this registry, so you can restore the tag.")
	}
	return s.pages.Write(w, http.StatusOK, view)
}

// explainFinalDeletion returns why the sender could not put a deleted tag back on the image d, or "".
func (s *server) explainFinalDeletion(r *http.Request, repo string, d digest.Digest) string {
	switch {
	case !s.acceptsTagOn(r.Context(), repo, d):
		return "This tag is mirrored, and cannot be restored. It returns only if the upstream still has it."
	case s.Auth.Allow(requestStateFrom(r).principal, repo, auth.Push) != nil:
		return "Your account may not push here, so it cannot restore the tag."
	case s.Auth.Allow(requestStateFrom(r).principal, repo, auth.List) != nil:
		return "Your account may not list this repository, so it cannot see or restore a deleted tag."
	}
	return ""
}

// explainRefusedRestore returns why a block or a missing signature would keep a deleted tag from returning, or "".
func (s *server) explainRefusedRestore(ctx context.Context, repo, tag string) string {
	now, err := s.Catalog.TagHere(repo, tag)
	if err == nil {
		target := metadata.TagTarget{Repo: repo, Tag: tag, Digest: now.Digest, Set: now.Set}
		err = s.checkRequirements(ctx, publication{tags: []metadata.TagTarget{target}})
	}
	if err != nil {
		return "The tag could not be restored now: " + toClientError(err).Message
	}
	return ""
}

// checkTagChange returns the refusal that blocks, required signatures or quotas have for a change.
func (s *server) checkTagChange(r *http.Request, change admin.Promotion) error {
	image := oci.Reference{Digest: digest.Digest(change.Image)}
	if change.Repository != change.From {
		plan, err := s.planPromotion(r, change, image)
		if err != nil {
			return err
		}
		p := s.describePromotion(r, plan)
		return cmp.Or(s.checkQuotas(r, p.charges), s.checkRequirements(r.Context(), p))
	}

	if _, err := s.Catalog.Manifest(r.Context(), change.From, image); err != nil {
		return s.explainIfDeleted(err, change.From, image.Digest)
	}
	target := metadata.TagTarget{Repo: change.Repository, Tag: change.Tag, Digest: image.Digest}
	err := s.Catalog.ViewTags(func(view *metadata.TagView) (err error) {
		target.Set, err = view.DeletedTagTime(target.Repo, target.Tag, target.Digest)
		return err
	})
	if err != nil {
		return err
	}
	return s.checkRequirements(r.Context(), publication{tags: []metadata.TagTarget{target}})
}

// serveSetTagPreview handles GET /tags/set/preview?repo=&ref=&to=, where ref is a digest, and "to" is the last
// argument of flotilla tag. Its refusals only save a step: publish makes all checks when the form is sent.
func (s *server) serveSetTagPreview(w http.ResponseWriter, r *http.Request) error {
	_, host := s.clientSchemeAndHost(r)
	change, err := parseTagChange(r, host)
	if err != nil {
		return err
	}
	change.Repository, err = s.resolveRepository(w, r, change.Repository)
	if err != nil {
		return err
	}
	if err := cmp.Or(s.checkMirrorAllowsPush(change.Repository, auth.Push), s.authorizePromotion(w, r, change)); err != nil {
		return err
	}
	current, err := s.Catalog.Manifest(r.Context(), change.Repository, oci.Reference{Tag: change.Tag})
	if err != nil && !oci.IsManifestUnknown(err) {
		return err
	}
	view := describeTagChange(change, current.Digest)
	view.Frame = s.newPageFrame(r, view.Title)
	if errors.Is(err, oci.ErrNameUnknown) {
		view.Warnings = append(view.Warnings, "The repository "+change.Repository+" would be created in this registry.")
	}
	if current.Digest != "" && current.Digest.String() != change.Image {
		if err := s.checkTagsMutable(change.Repository, change.Tag); err != nil {
			return err
		}
		view.Warnings = append(view.Warnings, warnOfFollowingSites(r.Context(), s.Fleet, change.Repository, change.Tag)...)
		split, err := s.warnOfSplitRelease(w, r, change.Repository, change.Tag)
		if err != nil {
			return err
		}
		view.Warnings = append(view.Warnings, split...)
	}
	if err := s.checkTagChange(r, change); err != nil {
		return err
	}
	return s.pages.Write(w, http.StatusOK, view)
}

// parseTagChange reads the image and its new tag from the query. host may precede the tag's repository.
func parseTagChange(r *http.Request, host string) (admin.Promotion, error) {
	source := mux.Vars(r)["name"]
	to := strings.TrimPrefix(strings.TrimSpace(r.URL.Query().Get("to")), host+"/")
	change := admin.Promotion{From: source, Image: mux.Vars(r)["reference"], Repository: source, Tag: to}
	if repo, tag, hasRepo := strings.Cut(to, ":"); hasRepo {
		change.Repository = repo
		change.Tag = tag
	}
	if digest.Digest(change.Image).Validate() != nil {
		return change, oci.ErrUnsupported.Because("ref must be the digest of an image")
	}
	if strings.Contains(change.Tag, "/") {
		return change, oci.ErrTagInvalid.Because("write a tag such as stable, or a repository of this registry with a tag, such as prod/app:1.4")
	}
	return change, oci.CheckTag(change.Tag)
}

// describeTagChange returns the preview of a change. was is the image that the tag names now, if any.
func describeTagChange(change admin.Promotion, was digest.Digest) web.Preview {
	name := change.Repository + ":" + change.Tag
	image := admin.ShortDigest(digest.Digest(change.Image))
	query := queryFromNonEmptyPairs("repo", change.Repository, "ref", change.Image, "tag", change.Tag, "was", was.String())
	view := web.Preview{Button: "Set the tag", Action: "/tags/set?" + query.Encode(), Back: "/images/" + change.From + "@" + change.Image}
	switch was.String() {
	case "":
		view.Effects = []string{"The tag is new, and would point to " + image + "."}
	case change.Image:
		view.Effects = []string{"The tag already points to " + image + "."}
	default:
		view.Button = "Move the tag"
		view.Warnings = []string{"The tag exists, and would move from " + admin.ShortDigest(was) + " to " + image + "."}
	}
	view.Title = view.Button + " " + name + "?"
	if change.Repository != change.From {
		query.Set("from", change.From)
		view.Title = "Promote the image to " + name + "?"
		view.Button = "Promote the image"
		view.Action = "/tags/promote?" + query.Encode()
		view.Effects = append(view.Effects, "The image would be copied from "+change.From+", with its platforms and attachments.")
	}
	return view
}

// warnOfFollowingSites counts the sites whose list has a tag. It names none, so any account that may push can see it.
func warnOfFollowingSites(ctx context.Context, fleet Fleet, repo, tag string) []string {
	if fleet.CountSites() == 0 {
		return nil
	}
	found, err := fleet.LocateImage(ctx, repo, oci.Reference{Tag: tag}, admin.SiteSelector{Site: "*"})
	if err != nil {
		return []string{"It is not known whether this tag is pinned for sites."}
	}
	if n := found.Sites - found.Unlisted; n > 0 {
		return []string{"This tag is pinned for " + admin.Pluralize(n, "site", "sites") + ", which would switch to the image unless paused."}
	}
	return nil
}
