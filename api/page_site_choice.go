package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// maxChosenSiteNames limits the sites that the preview of a pause or a resume names.
const maxChosenSiteNames = 100

var errNoSiteChosen = oci.ErrUnsupported.Because("choose the sites by a name, a pattern or labels; * selects all")

// parseSiteChoice reads the fields site and label, of which one may have several labels. Without either, the
// result selects no site.
func parseSiteChoice(fields url.Values) admin.SiteSelector {
	isSeparator := func(c rune) bool { return c == ',' || c == ' ' }
	choice := admin.SiteSelector{
		Site:   strings.TrimSpace(fields.Get("site")),
		Labels: strings.FieldsFunc(strings.Join(fields["label"], ","), isSeparator),
	}
	if choice.Site == "" && len(choice.Labels) > 0 {
		choice.Site = "*"
	}
	return choice
}

// findChosenSites returns the sites that the URL of a preview selects, or an error if there is none.
func (s *server) findChosenSites(r *http.Request) (web.SiteChoice, error) {
	query := r.URL.Query()
	choice := web.SiteChoice{SiteSelector: parseSiteChoice(query), IsRetyped: query.Has("retyped")}
	choice.Offers = web.ParseSiteSelectors(query["pinned"])
	if choice.Site == "" {
		return choice, errNoSiteChosen
	}

	list, err := s.Fleet.ListSites(r.Context(), admin.SiteQuery{SiteSelector: choice.SiteSelector, Limit: maxChosenSiteNames})
	for _, site := range list.Sites {
		choice.Names = append(choice.Names, site.Name)
	}
	for _, n := range list.Counts {
		choice.Count += n
	}
	return choice, err
}

// hashSites identifies the sites that a preview has named and counted.
func hashSites(choice web.SiteChoice) string {
	return digest.FromString(fmt.Sprint(choice.Count, choice.Names)).Encoded()
}

// newSitesPreview returns a preview without a button. That is the whole page if the choice selects no site.
func (s *server) newSitesPreview(r *http.Request, verb string, choice web.SiteChoice, failure error) (web.Preview, error) {
	view := web.Preview{Frame: s.newPageFrame(r, verb+" sites?"), Sites: &choice, Action: r.URL.RequestURI(), Back: "/"}
	view.Fields = map[string]string{"form": strings.ToLower(verb) + "-sites", "sites": hashSites(choice)}

	isWrongChoice := errors.Is(failure, oci.ErrNotFound) || errors.Is(failure, oci.ErrUnsupported) || errors.Is(failure, oci.ErrNameInvalid)
	if !isWrongChoice {
		return view, failure
	}

	view.Warnings = []string{formatSentence(toClientError(failure).Message)}
	return view, nil
}

// withPreviewedSites returns the handler of a form with a choice of sites. It calls act only if the form's fields select
// the sites that its preview has named, and otherwise shows the preview of what they select.
func (s *server) withPreviewedSites(act func(http.ResponseWriter, *http.Request, admin.SiteSelector) error) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		if err := s.requireRolloutAdmin(r); err != nil {
			return err
		}

		typed := parseSiteChoice(r.PostForm)
		wantsPreview := r.PostForm.Has("preview")
		if wantsPreview || typed.String() != parseSiteChoice(r.URL.Query()).String() {
			query := queryFromNonEmptyPairs("site", typed.Site, "label", strings.Join(typed.Labels, ","))
			if !wantsPreview {
				query.Set("retyped", "1")
			}
			return redirectSeeOther(w, r.URL.Path+"?"+query.Encode())
		}

		choice, err := s.findChosenSites(r)
		if err != nil {
			return err
		}
		if hashSites(choice) != r.PostForm.Get("sites") {
			return oci.ErrConflict.Because("nothing was changed, because other sites match than in the preview; this is the current one")
		}
		return act(w, r, choice.SiteSelector)
	}
}

// listSitesThatPin returns the selectors of the pins for sites that select an image by its digest or by one of tags.
func listSitesThatPin(ctx context.Context, fleet Fleet, image ImageID, tags []string) (selectors []string) {
	list, _ := fleet.ListPins(ctx) // without a selector, the preview asks for one
	for _, pin := range list.Pins {
		if selectsImage(pin, image, tags) {
			selectors = append(selectors, pin.Selector().String())
		}
	}
	slices.Sort(selectors)
	return slices.Compact(selectors)
}

func selectsImage(pin admin.SitePin, image ImageID, tags []string) bool {
	if names := pin.ListImages(); names != nil {
		return slices.ContainsFunc(names, func(name admin.ImageName) bool {
			return name.Repo == image.Repository && (name.Digest == image.Digest || slices.Contains(tags, name.Tag))
		})
	}

	pattern, err := oci.ParsePattern(pin.Repo)
	if err != nil || !pattern.Match(oci.Components(image.Repository)) {
		return false
	}
	return pin.Tag == "" || slices.ContainsFunc(tags, func(tag string) bool { return oci.MatchTag(pin.Tag, tag) })
}
