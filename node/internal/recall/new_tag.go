package recall

import (
	"slices"

	"github.com/flotilla-registry/flotilla/metadata"
)

// WithNewTag is a View that shows one tag even if that has never moved.
type WithNewTag struct {
	View
	Tag   Tag
	Moves []metadata.TagMove
}

// MovedTags implements View.
func (v WithNewTag) MovedTags(repo string) (map[string][]metadata.TagMove, error) {
	moved, err := v.View.MovedTags(repo)
	if err == nil && repo == v.Tag.Repo {
		moved[v.Tag.Name] = v.Moves
	}
	return moved, err
}

// PlanAroundNewTag returns the plan that takes the group of a bad tag to a release from before that tag. The tag itself stays.
//
// The plan is empty unless the release that added the tag also moved another one: a tag that came alone may have completed
// the first release. Once that release has a successor, both tags must have the same name, or an old version would count.
func (p *Planner) PlanAroundNewTag(tag Tag, checks Checks) (Plan, error) {
	creation := p.moves[tag][0]
	members := p.addGroupsOf(nil, tag)
	ends := p.listEarlierReleases(members).ends
	release, _ := slices.BinarySearch(ends, creation.Step)
	if release == 0 || !creation.IsCreation {
		return Plan{}, nil
	}
	checks.before = ends[release-1] + 1
	for _, member := range members {
		was := p.findMoveAt(member, ends[release-1])
		if was < 0 || p.isUnchangedSince(member, ends[release-1]) {
			continue
		}
		next := p.moves[member][was+1]
		hasMovedWithTag := release == len(ends) || (next.Step <= ends[release] && member.Name == tag.Name)
		if hasMovedWithTag && !next.IsTakenBack {
			return p.PlanRollback(member, checks)
		}
	}
	return Plan{}, nil
}
