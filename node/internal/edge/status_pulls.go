package edge

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata"
)

// listTagsWithoutImage returns the listed tags that clients cannot pull. A tag that still names a good image, as at a
// paused site, is not among them. Nor is one that a pull would fetch from the centre.
func (s *Site) listTagsWithoutImage(ctx context.Context, status admin.EdgeStatus) (tags admin.TagsWithoutImage) {
	a := s.cfg.Applier
	list := s.storedScope().List
	for _, image := range list.ListUnreplaced() {
		served := a.readServed(image)
		if served.Digest == "" || served.Digest == image.Digest || oci.IsBlocked(a.checkBlocks(ctx, served)) {
			tags.Add(image.Name().String(), admin.WhyBlocked)
		}
	}
	reasons := map[sitelist.Name]sitelist.Reason{} // of the incomplete tags
	for _, incomplete := range status.Report.Incomplete {
		reasons[sitelist.Name{Repo: incomplete.Repo, Tag: incomplete.Tag}] = incomplete.Reason
	}
	mayBeBlocked := a.findBlockedImages() // a block of the site's own changes neither its list nor its report
	for _, image := range list.Images {
		name := image.Name()
		reason, isIncomplete := reasons[name]
		if !isIncomplete && !mayBeBlocked(image.Repo, image.Digest) {
			continue
		}
		if image.IsBlocked() || isAttachment(name, image.Digest) {
			continue
		}
		switch served := a.readServed(image); {
		case served.Digest != "":
			if oci.IsBlocked(a.checkBlocks(ctx, served)) {
				tags.Add(name.String(), admin.WhyBlocked)
			}
		case oci.IsBlocked(a.checkBlocks(ctx, image)):
			tags.Add(name.String(), admin.WhyBlocked)
		case reason == sitelist.ReasonMissingAtCentre:
			tags.Add(name.String(), "a part of its image is missing at the centre")
		case status.ByBundles:
			tags.Add(name.String(), "no imported bundle contained its image")
		case status.State == admin.EdgeDisconnected || status.State == admin.EdgeRevoked:
			tags.Add(name.String(), "its image has not arrived, and the site is "+status.State)
		}
	}
	return tags
}

// findBlockedImages returns a filter for the images that a block covers, wholly or in part. It spares the status a walk
// through every listed image. If the blocks cannot be read, it accepts all.
func (a *Applier) findBlockedImages() (mayBeBlocked func(repo string, d digest.Digest) bool) {
	protection, err := a.cfg.Protection.Load()
	if err == nil {
		err = a.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
			blocked, err := protection.Blocks.FindImages(view)
			mayBeBlocked = blocked.Has
			return err
		})
	}
	if err != nil {
		return func(string, digest.Digest) bool { return true }
	}
	return mayBeBlocked
}

// WithoutImageWarnings returns the line for flotilla status about listed tags that cannot be pulled. It names none,
// because every account may read it.
func (s *Site) WithoutImageWarnings(ctx context.Context) []string {
	status, _ := s.SummarizeEdge(ctx) // Warnings reports the error
	if n := status.WithoutImage.Count; n > 0 {
		return []string{fmt.Sprintf("pinned tags that cannot be pulled at this site: %d; flotilla edge status names them", n)}
	}
	return nil
}

// accessTimeout limits the question to the centre. It is below the default timeout of flotilla doctor.
const accessTimeout = 6 * time.Second

// accessParameter names a repository in a request for PeerPath, about which the poller then asks the centre.
const accessParameter = "repo"

// CheckCentreAccess asks the centre whether the site may pull from repo. It returns nil if pulls of repo do not go to
// a centre, or if no node can ask.
func (s *Site) CheckCentreAccess(ctx context.Context, repo string) *admin.CentreAccess {
	if check := s.cfg.Applier.cfg.CheckFromCentre; check != nil && check(repo) != nil {
		return nil
	}
	s.mu.Lock()
	f := s.follower
	s.mu.Unlock()
	if f != nil {
		return f.askForAccess(ctx, repo)
	}
	ctx, cancel := context.WithTimeout(ctx, accessTimeout+peerTimeout)
	defer cancel()
	for id, state := range s.fetchPeerStates(ctx) {
		request := peer.Request{Method: http.MethodGet, Node: id, Path: PeerPath + "?" + url.Values{accessParameter: {repo}}.Encode()}
		if state.Status != nil && peer.Call(ctx, s.cfg.Peers, request, &state) == nil {
			return state.Access
		}
	}
	return nil
}

// askForAccess requests an invalid tag. The centre checks the site's rights first, and then neither counts a pull nor
// asks an upstream.
func (f *follower) askForAccess(ctx context.Context, repo string) *admin.CentreAccess {
	f.mu.Lock()
	as := f.as
	f.mu.Unlock()
	if as.name == "" || oci.CheckName(repo) != nil {
		return nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, accessTimeout, timeoutError{})
	defer cancel()
	err := f.centre.call(ctx, http.MethodGet, "/v2/"+repo+"/manifests/-", as, nil, 0, nil)
	failure, _ := errors.AsType[*statusError](err)
	if err == nil || (failure != nil && failure.message != "" && (failure.status == http.StatusNotFound || failure.status == http.StatusBadRequest)) {
		return &admin.CentreAccess{Result: admin.AccessAllowed}
	}
	access := &admin.CentreAccess{Result: admin.AccessUnanswered, Problem: sitelist.Report{Message: err.Error()}.Trim().Message}
	if isRefusal(err) && failure.status == http.StatusForbidden {
		access.Result = admin.AccessDenied
	}
	return access
}
