package upstreams

import (
	"strings"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// PatternResolver returns a function that spells a repository pattern in the mesh's names, with the
// upstreams that from has. A pattern that names no upstream stays as it is.
func PatternResolver(from settings.Reader) (settings.PatternResolver, error) {
	set, err := loadSet(newTable(nil), from) // the Store logs the rows that cannot be read
	return func(pattern string) (string, bool) {
		if resolved, err := set.ResolvePattern(pattern); err == nil {
			return resolved, true
		}
		return pattern, set.Lookup(pattern) != nil // the wildcard upstream also has names without a slash
	}, err
}

// DescribeUnresolved is settings.PatternResolver.DescribeUnresolved with the upstreams that from has.
func DescribeUnresolved(from settings.Reader, patterns []string, rules, command string) []string {
	if len(patterns) == 0 {
		return nil
	}
	resolve, _ := PatternResolver(from) // without the upstreams, it changes no pattern
	return resolve.DescribeUnresolved(patterns, rules, command)
}

// MayMatchMirrored reports whether one of the repository patterns can match a mirrored repository, with
// the upstreams that from has.
func MayMatchMirrored(from settings.Reader, patterns []string) bool {
	set, _ := loadSet(newTable(nil), from) // without the upstreams, nothing is mirrored
	for _, pattern := range patterns {
		if set.Lookup(pattern) != nil {
			return true
		}
		first, _, hasFolder := strings.Cut(pattern, "/")
		for folder, u := range set.byFolder {
			if !u.Adopted && (first == "**" || (hasFolder && oci.MatchTag(first, folder))) {
				return true
			}
		}
	}
	return false
}

// newFilterResolver returns the resolver for the allow and deny patterns of the upstream in folder. They
// have the upstream's names, and only Docker Hub's official images have a short form of those.
func newFilterResolver(folder string) settings.PatternResolver {
	hubPrefix, servesHub := map[string]string{dockerHub: "", Wildcard: dockerHub + "/"}[folder]
	return func(pattern string) (string, bool) {
		if name, ok := strings.CutPrefix(pattern, hubPrefix); servesHub && ok && name != "**" && !strings.Contains(name, "/") {
			return hubPrefix + "library/" + name, true
		}
		return pattern, true
	}
}

// ResolvePattern returns a pattern of mirrored repositories in the mesh's names.
func (s Set) ResolvePattern(pattern string) (string, error) {
	host, rest, hasFolder := strings.Cut(pattern, "/")
	named := s.ByFolder(FolderOf(host))
	wildcard := s.ByFolder(Wildcard)
	repo, isMirrored := s.Resolve("", pattern)
	switch spansHosts := strings.Contains(host, "*"); {
	case spansHosts && wildcard == nil:
		return "", oci.ErrUnsupported.Because("%.80q names no single upstream: begin with its host, such as docker.io, or first add the upstream '*'", pattern)
	case spansHosts && wildcard.Adopted:
		return "", TakenOverError(wildcard)
	case spansHosts:
		return pattern, nil
	case named != nil && named.Adopted:
		return "", TakenOverError(named)
	case rest == "" && (hasFolder || named != nil || !isMirrored || host == wildcard.Host):
		return "", oci.ErrUnsupported.Because("%.80q names no repositories of an upstream, such as docker.io/library/alpine or registry.example/**", pattern)
	case rest == "**" && named == nil && wildcard != nil && !wildcard.Adopted && FolderOf(host) == FolderOf(wildcard.Host):
		return "**", nil
	case !isMirrored:
		return "", NotUpstreamError(host)
	case rest == "**":
		return FolderOf(host) + "/**", nil
	}
	return repo, nil
}

// TakenOverError refuses a sync from an upstream that was taken over.
func TakenOverError(u *Upstream) error {
	return oci.ErrUnsupported.Because("%s was taken over, so there is nothing to copy from: leave the sync out", u.Host)
}

// NotUpstreamError refuses a sync from a host that is not mirrored.
func NotUpstreamError(host string) error {
	return oci.ErrUnsupported.Because("%.80s is no upstream: begin with the host of one, or add it first with flotilla upstream add", host)
}
