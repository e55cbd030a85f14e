package fleet

import (
	"cmp"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

const (
	// runsSilenceTimeout is how long after its last contact a site still counts as running anything. It is far shorter than
	// offlineTimeout, and still allows for one lost poll.
	runsSilenceTimeout = 2*sitelist.DefaultWait + 20*time.Second
	// runsDoubtTimeout is how old a report may be while a member is silent, which may have heard a newer one.
	runsDoubtTimeout = 15 * time.Minute
)

// shareRuns returns the Runs that a report has or names, or nil if this node lacks them. Sites with equal runs share one value.
// The caller holds contactsMu.
func (c *Centre) shareRuns(report sitelist.Report) *sitelist.Runs {
	if shared := c.runs[report.RunsHash]; shared != nil || report.Runs == nil {
		return shared
	}

	// At least half of a table this large belongs to no site.
	if len(c.runs) > 2*len(c.contacts) {
		clear(c.runs)
		for _, heard := range c.contacts {
			if heard.Report.Runs != nil {
				c.runs[heard.Report.RunsHash] = heard.Report.Runs
			}
		}
	}
	c.runs[report.RunsHash] = report.Runs
	return report.Runs
}

// WantsRuns reports whether this node lacks the Runs that the site's last report names.
func (c *Centre) WantsRuns(name string) bool {
	c.contactsMu.Lock()
	defer c.contactsMu.Unlock()
	heard := c.contacts[name]
	return heard != nil && heard.Report.RunsHash != "" && heard.Report.Runs == nil
}

// moveRuns takes the Runs out of an observation for the answer to a survey, which has each value once.
func (r *surveyResponse) moveRuns(heard *observation) {
	if heard.Report.Runs == nil {
		return
	}
	if r.Runs == nil {
		r.Runs = map[string]*sitelist.Runs{}
	}
	r.Runs[heard.Report.RunsHash] = heard.Report.Runs
	heard.RunsReported = heard.Reported
	heard.Report.Runs = nil
}

// takeRuns gives the view the Runs of its last report from the members that have answered. Only the member that heard the
// report can vouch for them: a summary keeps its hash while the pods change.
func (v *siteView) takeRuns(answers []surveyResponse) {
	for _, answer := range answers {
		reported := answer.Heard[v.site.name].RunsReported
		if !reported.IsZero() && reported.Equal(v.known.Reported) {
			v.known.Report.Runs = answer.Runs[v.known.Report.RunsHash]
		}
	}
}

// explainUnknownRuns returns why the last report does not tell what the site runs now, or "".
func (v *siteView) explainUnknownRuns() string {
	report := &v.known.Report
	age := v.at.Sub(v.known.Reported)
	switch {
	case v.known.Reported.IsZero():
		return "it has not reported yet"
	case !v.site.isEnrolled():
		return "it is air-gapped"
	case v.hasOtherMachine():
		return "another machine uses the same site name"
	case !v.isOnline:
		return "it is offline"
	case report.RunsHash == "" && report.Running == sitelist.RunningSummary{}:
		return "no mirror agent reports its pods: check that the agent runs in its Kubernetes cluster"
	case report.RunsHash == "":
		return "its report does not include pod readiness; it may need an upgrade"
	case report.Runs == nil:
		return "the centre has not received its running images yet"
	case v.at.Sub(v.known.LastContact) > runsSilenceTimeout+2*v.site.Settings.Every:
		return "it has not contacted the centre on schedule"
	case age > sitelist.IdleReportInterval+v.site.silenceLimit():
		return "its last report is too old"
	case v.hasSilentMember && age > runsDoubtTimeout:
		return "a member of the centre that does not answer may have a newer report"
	}
	return ""
}

// judgeRun says whether the site runs an image that it serves, and if not, why. It needs a survey with WantsUse.
func (v *siteView) judgeRun(d digest.Digest) (state admin.RunState, why string) {
	if why := v.explainUnknownRuns(); why != "" {
		return admin.RunUnknown, why
	}
	runs := v.known.Report.Runs
	id := sitelist.RunID(d)
	details := v.known.Report.RunDetails
	switch {
	case slices.Contains(runs.Unready, id):
		return admin.RunUnready, cmp.Or(details.FindCause(id).Text, "a container is not ready, or a pod still has an earlier image")
	case runs.IsPartial:
		return admin.RunUnknown, cmp.Or(details.Silence, "one of its Kubernetes nodes does not report")
	case slices.Contains(runs.Unknown, id):
		return admin.RunUnknown, cmp.Or(details.FindCause(id).Text, "an agent has not reported whether the image is ready; see its log")
	case slices.Contains(runs.Ready, id):
		return admin.RunReady, ""
	case runs.Omitted > 0:
		return admin.RunUnknown, "it runs more pinned images than fit into its report"
	}
	return admin.RunAbsent, "no pod has the image; Jobs and init containers do not count"
}

// addRun counts the site in result, and returns its state.
func (v *siteView) addRun(result *admin.ImageAtSites, isServed bool) admin.RunState {
	if !isServed {
		result.CountSite(admin.RunUnknown)
		return admin.RunUnknown
	}
	state, why := v.judgeRun(result.Digest)
	result.CountSite(state)
	if state != admin.RunReady && len(result.NotRunningAt) < maxLackingSites {
		result.NotRunningAt = append(result.NotRunningAt, admin.SiteRun{Name: v.site.name, State: state, Why: why})
	}
	return state
}

// releaseRuns judges one release at the sites of a class, and each of their Runs once.
type releaseRuns struct {
	images []sitelist.Image
	states map[string]admin.RunState // by sitelist.Report.RunsHash
}

func newReleaseRuns(images []sitelist.Image) releaseRuns {
	return releaseRuns{images, map[string]admin.RunState{}}
}

// judgeSite says whether a site that serves the release runs it.
func (r releaseRuns) judgeSite(v *siteView) admin.RunState {
	if v.explainUnknownRuns() != "" {
		return admin.RunUnknown
	}
	hash := v.known.Report.RunsHash
	if r.states[hash] == "" {
		r.states[hash] = v.judgeRelease(r.images)
	}
	return r.states[hash]
}

// judgeRelease returns the worst state among images. One without pods, such as a chart, does not count, unless another
// version of it runs: the site then follows another ring, or has yet to deploy the release.
func (v *siteView) judgeRelease(images []sitelist.Image) admin.RunState {
	isFound := map[admin.RunState]bool{}
	isRepoReady := map[string]bool{}
	var withoutPods []string
	for _, image := range images {
		state, _ := v.judgeRun(image.Digest)
		isFound[state] = true
		isRepoReady[image.Repo] = isRepoReady[image.Repo] || state == admin.RunReady
		if state == admin.RunAbsent {
			withoutPods = append(withoutPods, image.Repo)
		}
	}
	runsOtherVersion := false
	for _, other := range v.list.content.images {
		if !isRepoReady[other.Repo] && slices.Contains(withoutPods, other.Repo) {
			state, _ := v.judgeRun(other.Digest)
			runsOtherVersion = runsOtherVersion || state != admin.RunAbsent
		}
	}

	switch {
	case isFound[admin.RunUnready]:
		return admin.RunUnready
	case isFound[admin.RunUnknown]:
		return admin.RunUnknown
	case isFound[admin.RunReady] && !runsOtherVersion:
		return admin.RunReady
	}
	return admin.RunAbsent
}

// CountRuns adds the sites of the class to counts, by whether they run images, all of which they serve.
func (c *SiteClass) CountRuns(counts *admin.RunCounts, images []sitelist.Image) {
	release := newReleaseRuns(images)
	for _, v := range c.members {
		counts.CountSite(release.judgeSite(v))
	}
}

// addRuns fills in what the site runs. details must have its Versions.
func (v *siteView) addRuns(details *admin.SiteDetails) {
	details.RunsUnknown = v.explainUnknownRuns()
	if details.RunsUnknown != "" {
		return
	}
	details.Runs = map[string]admin.RunState{}
	for name, tag := range details.Versions {
		if state, _ := v.judgeRun(tag.Served); state != admin.RunAbsent && tag.Served != "" {
			details.Runs[name] = state
		}
	}
}
