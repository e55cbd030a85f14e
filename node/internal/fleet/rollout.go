package fleet

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// Limits of an admin.Rollout.
const (
	maxRolloutGroups = 24
	maxStragglers    = 20
)

// rolloutTally builds an admin.Rollout from one site after another.
type rolloutTally struct {
	all        map[admin.RolloutPhase]int
	byLabel    map[labelPhase]int
	stragglers map[admin.RolloutPhase][]admin.Straggler // at most maxStragglers of each phase
	runs       map[string]admin.RunCounts               // by label, and under "" for all sites
}

type labelPhase struct {
	label string
	phase admin.RolloutPhase
}

func newRolloutTally() rolloutTally {
	return rolloutTally{map[admin.RolloutPhase]int{}, map[labelPhase]int{}, map[admin.RolloutPhase][]admin.Straggler{}, map[string]admin.RunCounts{}}
}

// countSite counts a site that does not serve the image.
func (t rolloutTally) countSite(labels []string, phase admin.RolloutPhase) {
	t.count(labels, phase, admin.RunUnknown)
}

func (t rolloutTally) countServing(labels []string, run admin.RunState) {
	t.count(labels, admin.PhaseServing, run)
}

func (t rolloutTally) count(labels []string, phase admin.RolloutPhase, run admin.RunState) {
	t.all[phase]++
	t.countRun("", run)
	for _, label := range labels {
		t.byLabel[labelPhase{label, phase}]++
		t.countRun(label, run)
	}
}

func (t rolloutTally) countRun(label string, run admin.RunState) {
	counts := t.runs[label]
	counts.CountSite(run)
	t.runs[label] = counts
}

func (t rolloutTally) addStraggler(labels []string, s admin.Straggler) {
	t.countSite(labels, s.Phase)
	if len(t.stragglers[s.Phase]) < maxStragglers {
		t.stragglers[s.Phase] = append(t.stragglers[s.Phase], s)
	}
}

func (t rolloutTally) summarize() admin.Rollout {
	rollout := admin.Rollout{All: admin.RolloutGroup{Phases: t.all, RunCounts: t.runs[""]}}
	for _, phase := range slices.Backward(admin.RolloutPhases()) {
		rollout.All.Sites += t.all[phase]
		rollout.Stragglers = append(rollout.Stragglers, t.stragglers[phase]...)
	}
	rollout.Stragglers = rollout.Stragglers[:min(len(rollout.Stragglers), maxStragglers)]
	for _, labels := range t.groupLabelsByKey() {
		if len(rollout.ByLabel)+len(labels) > maxRolloutGroups {
			rollout.OmittedKeys++
			continue
		}
		for _, label := range labels {
			rollout.ByLabel = append(rollout.ByLabel, t.summarizeLabel(label))
		}
	}
	return rollout
}

// groupLabelsByKey returns the sorted labels of each key. Keys with few values come first, so that a serial number
// cannot displace the rings.
func (t rolloutTally) groupLabelsByKey() [][]string {
	byKey := map[string][]string{}
	for counted := range t.byLabel {
		key, _, _ := strings.Cut(counted.label, "=")
		byKey[key] = append(byKey[key], counted.label)
	}
	for key, labels := range byKey {
		byKey[key] = sortedSet(labels)
	}
	return slices.SortedFunc(maps.Values(byKey), func(a, b []string) int { return cmp.Or(len(a)-len(b), slices.Compare(a, b)) })
}

func (t rolloutTally) summarizeLabel(label string) admin.RolloutGroup {
	group := admin.RolloutGroup{Label: label, Phases: map[admin.RolloutPhase]int{}, RunCounts: t.runs[label]}
	for _, phase := range admin.RolloutPhases() {
		if n := t.byLabel[labelPhase{label, phase}]; n > 0 {
			group.Phases[phase] = n
			group.Sites += n
		}
	}
	return group
}

// SummarizeRollout returns how far the sites have come with the entries that findEntries selects from their list. It leaves
// out the classes without any.
func SummarizeRollout(classes []*SiteClass, findEntries func(*SiteClass) []sitelist.Image) admin.Rollout {
	tally := newRolloutTally()
	for _, class := range classes {
		entries := findEntries(class)
		if len(entries) == 0 {
			continue
		}
		release := newReleaseRuns(entries)
		for _, v := range class.members {
			isLacking := func(entry sitelist.Image) bool { return !v.serves(entry) }
			switch {
			case class.isUpToDate || !slices.ContainsFunc(entries, isLacking):
				tally.countServing(v.site.Labels, release.judgeSite(v))
			case class.IsStaged:
				tally.countSite(v.site.Labels, admin.PhaseStaged)
			default:
				tally.addStraggler(v.site.Labels, v.describeStraggler(nil))
			}
		}
	}
	return tally.summarize()
}

// describeStraggler says why the site serves none of entries, which name one image in its list.
func (v siteView) describeStraggler(entries []sitelist.Image) admin.Straggler {
	lack := v.describeLack(entries)
	s := admin.Straggler{Name: v.site.name, Phase: admin.PhaseWaiting, Why: lack.Why}
	switch lack.State {
	case admin.SiteCopying:
		if v.isReportCurrent() { // otherwise it may have lost its link a moment ago
			s.Phase = admin.PhaseDownloading
		}
	case admin.SiteFailing, admin.SiteHeld, admin.SiteCloned:
		s.Phase = admin.PhaseStuck
	case admin.SiteOffline:
		s.Phase = admin.PhaseUnreachable
		if contact := v.known.LastContact; !contact.IsZero() {
			s.Why = "offline since " + contact.UTC().Format("2006-01-02 15:04 UTC")
		}
	}
	for _, entry := range entries {
		if reported, _ := v.findIncomplete(entry.Name()); reported.Digest == entry.Digest {
			s.MissingBytes = reported.MissingBytes
			s.Platforms = entry.Platforms
		}
	}
	return s
}
