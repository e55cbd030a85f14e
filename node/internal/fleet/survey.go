package fleet

import (
	"context"
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata"
)

// SurveyPath is the peer route that returns what a node has heard from sites.
const SurveyPath = "/node/sites/survey"

const (
	surveyTimeout     = 10 * time.Second
	maxSurveyRequest  = 8 << 10
	maxSurveyResponse = 128 << 20
)

// surveyRequest asks a node about the selected sites. The answer names incomplete images only for one
// site, or in one repository.
type surveyRequest struct {
	Sites          admin.SiteSelector `json:"sites"`
	Repo           string             `json:"repo,omitempty"`
	WantsNamesOnly bool               `json:"namesOnly,omitempty"`
	// WantsUse asks for the images that the sites use beside their lists and for their Runs, and without Repo for all incomplete and leaving tags.
	WantsUse bool `json:"use,omitempty"`
	// Itemized asks for the incomplete and leaving tags of some sites.
	Itemized *nameRange `json:"itemized,omitempty"`
}

// nameRange is the names between two, of which an empty one sets no limit. A nil range has no names.
type nameRange struct {
	After  string `json:"after,omitempty"`
	Before string `json:"before,omitempty"`
}

func (r *nameRange) contains(name string) bool {
	return r != nil && name > r.After && (r.Before == "" || name < r.Before)
}

type surveyResponse struct {
	Heard  map[string]observation `json:"heard,omitempty"`  // by site name
	Online []string               `json:"online,omitempty"` // instead of Heard, for WantsNamesOnly
	Use    surveyedUse            `json:"use,omitzero"`
	// Runs has the sitelist.Runs of the sites in Heard, by their hash. It is only for WantsUse.
	Runs map[string]*sitelist.Runs `json:"runs,omitempty"`
}

// SurveyHandler returns the handler of SurveyPath.
func (c *Centre) SurveyHandler(writeError func(http.ResponseWriter, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var request surveyRequest
		if err := json.NewDecoder(io.LimitReader(r.Body, maxSurveyRequest)).Decode(&request); err != nil {
			writeError(w, oci.ErrUnsupported.Because("malformed survey of sites").Wrap(err))
			return
		}
		response, err := c.collectLocalObservations(request)
		if err != nil {
			writeError(w, err)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(response) // the caller notices a broken answer
	}
}

func (c *Centre) collectLocalObservations(request surveyRequest) (surveyResponse, error) {
	response := surveyResponse{Heard: map[string]observation{}}
	now := c.cfg.Now()
	isForOneSite := !strings.Contains(request.Sites.Site, "*")
	err := c.directory.read(func(r *records) {
		for _, s := range r.selectSites(request.Sites) {
			heard := c.localObservation(s)
			if request.WantsUse {
				response.moveRuns(&heard)
			}
			heard.Report.Runs = nil
			switch {
			case heard.LastContact.IsZero():
				continue
			case request.WantsNamesOnly:
				if s.isRecent(heard.LastContact, now) {
					response.Online = append(response.Online, s.name)
				}
				continue
			case isForOneSite, request.WantsUse && !heard.Report.RunDetails.IsZero():
			case heard.Report.IncompleteCount+heard.Report.LeavingCount == 0 && !heard.Reported.After(r.summaryOf(s).Reported): // the caller has that summary too
				heard = observation{Generation: heard.Generation, LastContact: heard.LastContact, RunsReported: heard.RunsReported}
			case request.Repo != "":
				heard.Report.Incomplete = slices.DeleteFunc(slices.Clone(heard.Report.Incomplete), func(i sitelist.IncompleteImage) bool { return i.Repo != request.Repo })
				unnamed := heard.Report.LeavingCount - len(heard.Report.Leaving)
				heard.Report.Leaving = slices.DeleteFunc(slices.Clone(heard.Report.Leaving), func(t sitelist.LeavingTag) bool { return t.Repo != request.Repo })
				heard.Report.LeavingCount = unnamed + len(heard.Report.Leaving)
			case !request.WantsUse && !request.Itemized.contains(s.name):
				heard = heard.withoutImages()
			}
			response.Heard[s.name] = heard
		}
	})
	if request.WantsUse {
		response.Use = c.uses.encode(maps.Keys(response.Heard), request.Repo)
	}
	return response, err
}

// surveyMembers sends a survey to the other members.
func (c *Centre) surveyMembers(ctx context.Context, request surveyRequest) ([]surveyResponse, []peer.Silent[metadata.Member]) {
	others := slices.DeleteFunc(slices.Clone(c.cfg.Catalog.Members()), func(m metadata.Member) bool { return m.ID == c.cfg.ID })
	alive := c.cfg.Alive()
	isDown := func(m metadata.Member) bool { return !slices.Contains(alive, m.ID) }
	answers, silent := peer.Gather(ctx, others, isDown, surveyTimeout, func(ctx context.Context, m metadata.Member) (surveyResponse, error) {
		var response surveyResponse
		call := peer.Request{Node: m.ID, Path: SurveyPath, JSON: request, MaxResponse: maxSurveyResponse, Idempotent: true}
		err := peer.Call(ctx, c.cfg.Client, call, &response)
		return response, err
	})
	var responses []surveyResponse
	for _, a := range answers {
		responses = append(responses, a.Value)
	}
	return responses, silent
}

// survey is the state of some sites, from all that the mesh knows.
type survey struct {
	evaluation *evaluation
	sites      []siteView // sorted by name
	silent     []string
}

// surveySites asks all nodes about the selected sites, and compares the answers with the current lists.
func (c *Centre) surveySites(ctx context.Context, request surveyRequest) (result survey, err error) {
	if err := request.Sites.Check(); err != nil {
		return result, err
	}
	if result.evaluation, err = c.syncEvaluation(ctx); err != nil {
		return result, err
	}
	var answers []surveyResponse
	if c.CountSites() > 0 { // without sites, members may be of a version that lacks the route
		var silent []peer.Silent[metadata.Member]
		answers, silent = c.surveyMembers(ctx, request)
		for _, s := range silent {
			result.silent = append(result.silent, s.Member.Name)
		}
		slices.Sort(result.silent)
	}
	if result.sites, err = c.viewSites(result.evaluation, request.Sites); err != nil {
		return result, err
	}
	now := c.cfg.Now()
	for i := range result.sites {
		v := &result.sites[i]
		for _, answer := range answers {
			if heard, ok := answer.Heard[v.site.name]; ok && heard.Generation == v.site.generation() {
				v.known = v.known.merge(heard)
			}
		}
		v.takeRuns(answers)
		v.hasSilentMember = len(result.silent) > 0
		v.isOnline = v.site.isRecent(v.known.LastContact, now)
	}
	if request.WantsUse {
		c.uses.fillViews(result.sites, answers)
	}
	return result, nil
}
