package compare

import (
	"maps"
	"slices"
)

// verdict is the result of a round. Its lists hold member IDs, sorted.
type verdict struct {
	Index uint64 `json:"index"`
	// Outvoted differ from the majority in this round, and must replace their metadata.
	Outvoted []string `json:"outvoted,omitempty"`
	// Unconfirmed were outvoted in an earlier round, and have abstained since.
	Unconfirmed []string `json:"unconfirmed,omitempty"`
	// Groups holds the members with equal states, if they differ and no group is a majority.
	Groups [][]string `json:"groups,omitempty"`
}

func (v verdict) isClean() bool {
	return len(v.Outvoted)+len(v.Unconfirmed)+len(v.Groups) == 0
}

// decide compares the sums of one round, which are by member ID. It keeps the findings of previous about members that
// have abstained.
func decide(sums map[string]string, voters []string, previous verdict) (v verdict) {
	hasAbstained := func(id string) bool { return sums[id] == "" }
	groups := groupBySum(sums)
	majority := slices.IndexFunc(groups, func(group []string) bool { return isMajority(group, voters, len(sums)) })
	for _, id := range slices.Concat(previous.Outvoted, previous.Unconfirmed) {
		if hasAbstained(id) || len(sums) == 1 {
			v.Unconfirmed = append(v.Unconfirmed, id)
		}
	}
	switch {
	case len(groups) > 1 && majority >= 0:
		v.Outvoted = slices.Concat(slices.Delete(groups, majority, majority+1)...)
	case len(groups) > 1:
		v.Groups = groups
	case slices.ContainsFunc(slices.Concat(previous.Groups...), hasAbstained):
		v.Groups = previous.Groups
	}
	slices.Sort(v.Outvoted)
	slices.Sort(v.Unconfirmed)
	return v
}

func groupBySum(sums map[string]string) [][]string {
	bySum := map[string][]string{}
	for _, id := range slices.Sorted(maps.Keys(sums)) {
		bySum[sums[id]] = append(bySum[sums[id]], id)
	}
	return slices.SortedFunc(maps.Values(bySum), slices.Compare)
}

// isMajority requires a quorum of the voters, because that quorum must lead while the others are replaced. It also
// requires most of the compared members, so that the only voter of two members does not outvote the other.
func isMajority(group, voters []string, compared int) bool {
	votes := 0
	for _, id := range voters {
		if slices.Contains(group, id) {
			votes++
		}
	}
	return 2*votes > len(voters) && 2*len(group) > compared
}

// withoutRemoved returns the findings about the members in names.
func (v verdict) withoutRemoved(names map[string]string) verdict {
	if len(names) < 2 { // no later round could end a finding
		return verdict{Index: v.Index}
	}
	keepMembers := func(ids []string) []string {
		return slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return names[id] == "" })
	}
	kept := verdict{Index: v.Index, Outvoted: keepMembers(v.Outvoted), Unconfirmed: keepMembers(v.Unconfirmed)}
	for _, group := range v.Groups {
		if members := keepMembers(group); len(members) > 0 {
			kept.Groups = append(kept.Groups, members)
		}
	}
	if len(kept.Groups) < 2 {
		kept.Groups = nil
	}
	return kept
}
