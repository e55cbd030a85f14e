package release

import (
	"cmp"
	"fmt"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
)

// predictFollowing returns when the sites will have made the switch that planSwitch gives for their class.
func predictFollowing(classes []*fleet.SiteClass, viewer api.ReleaseViewer, planSwitch func(*fleet.SiteClass) fleet.Switch) (all []admin.FollowingSites) {
	counts := map[admin.FollowTime]admin.SiteCount{}
	for _, class := range classes {
		change := planSwitch(class)
		if len(change.Targets) == 0 && class.HasList() {
			continue
		}
		for when, names := range class.PredictFollowing(change) {
			count := counts[when]
			addNames(&count, names, viewer)
			counts[when] = count
		}
	}
	for _, when := range admin.FollowTimes() {
		if counts[when].Count > 0 {
			all = append(all, admin.FollowingSites{When: when, Sites: counts[when]})
		}
	}
	return all
}

// listTargets returns the images that changes at the centre give to a class.
func listTargets(class *fleet.SiteClass, changes []admin.ReleaseChange) map[sitelist.Name]digest.Digest {
	targets := map[sitelist.Name]digest.Digest{}
	for _, c := range changes {
		if c.To != "" && isFollowedBy(class, c) {
			targets[sitelist.Name{Repo: c.Repository, Tag: cmp.Or(c.Tag, c.ToVersion, sitelist.DigestTag(c.To))}] = c.To
		}
	}
	return targets
}

// What an operator can do about sites that wait for their download window or budget.
const (
	adviseRecall   = "to bypass these limits at sites that serve the bad image, block it: flotilla block add NAME@DIGEST --reason TEXT --rollback"
	adviseNoLimits = "flotilla edge set with --window '' or --budget 0 lifts these limits"
)

// warnOfWaits returns a warning for each kind of site that may keep its images for hours.
func warnOfWaits(following []admin.FollowingSites, windowAdvice string) (warnings []string) {
	for _, f := range following {
		switch f.When {
		case admin.FollowsAtWindow:
			warnings = append(warnings, fmt.Sprintf("sites that must download first, and wait for their download window or budget: %s; %s", f.Sites, windowAdvice))
		case admin.FollowsWithBundle:
			warnings = append(warnings, fmt.Sprintf("air-gapped sites, which need a new bundle from flotilla bundle export: %s", f.Sites))
		case admin.FollowsUnknown:
			const text = "sites that may not switch soon, because they have not reported what they store, or are offline or failing: %s; see flotilla edge list"
			warnings = append(warnings, fmt.Sprintf(text, f.Sites))
		}
	}
	return warnings
}
