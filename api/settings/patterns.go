package settings

import (
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// PatternResolver gives a repository pattern the names under which the mesh stores repositories, such as
// docker.io/library/alpine for docker.io/alpine. Rules are matched only against those names. A nil
// PatternResolver changes nothing.
type PatternResolver func(pattern string) (resolved string, isMirrored bool)

// respell returns the pattern in the mesh's names. An invalid one is left for the caller's validation.
func (resolve PatternResolver) respell(pattern string) string {
	if resolve == nil {
		return pattern
	}
	resolved, _ := resolve(pattern)
	if _, err := oci.NewSelector([]string{pattern, resolved}, nil); err != nil {
		return pattern
	}
	return resolved
}

// ResolveRule returns the patterns to store for a rule that is being written. If isStored, the rule
// exists as it is given, and only causes a warning: a document that is applied again, perhaps
// unattended, must not begin to grant access or to delete tags.
//
// It also warns of a pattern that matches no repository, but nearly does, such as team for team/**.
func (resolve PatternResolver) ResolveRule(p *Plan, patterns []string, isStored bool) []string {
	return resolve.resolveAndCheck(p, patterns, isStored, patternUse{mayHaveHost: true})
}

// ResolveFolderRule is ResolveRule for a rule that is confined to the folder of a team or an upstream. Its warnings
// reveal no repository outside that folder. prefix is the part that the rule's patterns leave out of the mesh's names.
func (resolve PatternResolver) ResolveFolderRule(p *Plan, prefix string, patterns []string, isStored bool) []string {
	return resolve.resolveAndCheck(p, patterns, isStored, patternUse{prefix: prefix})
}

func (resolve PatternResolver) isMirrored(pattern string) (isMirrored bool) {
	if resolve != nil {
		_, isMirrored = resolve(pattern)
	}
	return isMirrored
}

// resolveAndCheck takes from rule the fields that all its patterns share.
func (resolve PatternResolver) resolveAndCheck(p *Plan, patterns []string, isStored bool, rule patternUse) []string {
	patterns = slices.Clone(patterns)
	for i, pattern := range patterns {
		resolved := resolve.respell(pattern)
		switch folder, _, _ := strings.Cut(resolved, "/"); {
		case resolved == pattern:
		case strings.Contains(folder, "*"): // the upstream for all names has no folder
			p.Warnf("the pattern %s does not match the repositories of that upstream, which are stored without its host: name their folders, or write %s to include all other repositories", pattern, resolved)
		case isStored:
			p.Warnf("the stored pattern %s does not match the mirrored repositories, and is left as it is: write %s to make it apply", pattern, resolved)
		default:
			patterns[i] = resolved
		}
		if !isStored || !p.options.IsUnattended { // a node compares its file with the mesh again and again
			mayHaveHost := rule.mayHaveHost && !resolve.isMirrored(pattern)
			p.warnIfNearMiss(patternUse{written: pattern, resolved: resolved, prefix: rule.prefix, mayHaveHost: mayHaveHost})
		}
	}
	return patterns
}

// DescribeUnresolved returns a line for the status if stored patterns are not in the mesh's names, as
// when their upstream was added later. The line names none of them, because every account may read it.
// rules says what has the patterns, and command shows them.
func (resolve PatternResolver) DescribeUnresolved(patterns []string, rules, command string) []string {
	if !slices.ContainsFunc(patterns, func(pattern string) bool { return resolve.respell(pattern) != pattern }) {
		return nil
	}
	return []string{fmt.Sprintf("some patterns of %s do not match mirrored repositories: write them with the names in flotilla images, "+
		"such as docker.io/library/alpine for docker.io/alpine; %s shows the patterns", rules, command)}
}
