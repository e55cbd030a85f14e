package settings

import (
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// repositoryIndex reads the names of repositories for one plan. It reads only those that begin like a pattern, and
// each such range once, because a policy may have thousands of patterns.
type repositoryIndex struct {
	store     Store
	byRange   map[string][]string // by a pattern up to its first wildcard
	isUnknown bool                // the store has failed, so that a miss proves nothing
}

func (p *Plan) loadRepositories() *repositoryIndex {
	if p.repositories == nil {
		p.repositories = &repositoryIndex{store: p.store, byRange: map[string][]string{}}
	}
	return p.repositories
}

func (x *repositoryIndex) hasMatch(text string) bool {
	widest := text
	if prefix, _, hasWildcard := strings.Cut(text, "*"); hasWildcard {
		widest = prefix + "*"
	}

	names, isRead := x.byRange[widest]
	if !isRead {
		var err error
		names, err = x.store.ListRepositories(widest)
		x.isUnknown = x.isUnknown || err != nil
		x.byRange[widest] = names
	}

	pattern, _ := oci.ParsePattern(text) // an invalid one matches nothing
	return slices.ContainsFunc(names, func(name string) bool { return pattern.Match(oci.Components(name)) })
}

// patternUse is a pattern with what is needed to guess its meaning.
type patternUse struct {
	written, resolved string
	prefix            string // what the mesh's names have before those of the rule
	mayHaveHost       bool   // its first component may be the host of this registry
}

// suggestPattern returns advice if the pattern matches no repository, but would after a common correction.
func (x *repositoryIndex) suggestPattern(use patternUse) string {
	if x.hasMatch(use.prefix + use.resolved) {
		return ""
	}
	for _, pattern := range []string{use.resolved, use.written} {
		if folder := widenToFolder(pattern); x.hasMatch(use.prefix + folder) {
			return "for the repositories below it, write " + folder
		}
	}
	if host, rest, _ := strings.Cut(use.written, "/"); use.mayHaveHost && (strings.Contains(host, ".") || host == "localhost") {
		for _, pattern := range []string{rest, widenToFolder(rest)} {
			if x.hasMatch(pattern) {
				return fmt.Sprintf("if %s is this registry, leave it out and write %s", host, pattern)
			}
		}
	}
	return ""
}

// widenToFolder turns team and team/* into team/**.
func widenToFolder(pattern string) string {
	if pattern == "*" || strings.HasSuffix(pattern, "/*") {
		return pattern + "*"
	}
	return pattern + "/**"
}

const unmatchedWarning = "no image matches the pattern %s now; %s"

// warnIfNearMiss reports whether it has warned. A pattern that resembles no repository gets no warning,
// because rules are often written before the first push.
func (p *Plan) warnIfNearMiss(use patternUse) bool {
	advice := p.loadRepositories().suggestPattern(use)
	if advice != "" {
		p.Warnf(unmatchedWarning, use.resolved, advice)
	}
	return advice != ""
}

// WarnIfUnmatched warns of each pattern that matches no repository, and reports whether there is one. It is for
// settings that are made for existing images. It does not repeat a warning of ResolveRule.
func (resolve PatternResolver) WarnIfUnmatched(p *Plan, patterns ...string) (hasWarned bool) {
	repositories := p.loadRepositories()
	for _, pattern := range patterns {
		if repositories.hasMatch(pattern) || repositories.isUnknown {
			continue
		}
		hasWarned = true
		start := fmt.Sprintf(unmatchedWarning, pattern, "")
		isRepeated := slices.ContainsFunc(p.warnings, func(warning string) bool { return strings.HasPrefix(warning, start) })
		if isRepeated || p.warnIfNearMiss(patternUse{written: pattern, resolved: pattern, mayHaveHost: !resolve.isMirrored(pattern)}) {
			continue
		}
		advice := "check it, unless the images are pushed later"
		if !strings.Contains(pattern, "*") {
			advice += "; for all repositories below that name, write " + widenToFolder(pattern)
		}
		p.Warnf(unmatchedWarning, pattern, advice)
	}
	return hasWarned
}
