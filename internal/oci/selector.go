package oci

import (
	"fmt"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
)

// Selector decides which repositories and tags a rule selects. The zero value selects no repository.
//
// An attachment tag, such as sha256-HEX.sig, follows its image, so only a pattern that begins with
// sha256- or sha512- selects it for its own sake. The methods for tags differ in what the caller risks:
//
//	SelectsTag  to announce or delete tags
//	CopiesTag   to copy tags; it adds the attachments that no image would bring along
//	MatchesTag  to protect tags, or where only their names are known; it includes the other two
type Selector struct {
	repos []Pattern
	tags  []string // patterns; empty for all tags
}

// NewSelector returns the selector for the repositories that match one of repos, and the tags that match
// one of tags. Without tags it matches all tags, but without repos no repository.
func NewSelector(repos, tags []string) (Selector, error) {
	s := Selector{tags: tags}
	for _, text := range repos {
		pattern, err := ParsePattern(text)
		if err != nil {
			return Selector{}, fmt.Errorf("%.255q is not a repository pattern: %w", text, err)
		}
		s.repos = append(s.repos, pattern)
	}
	for _, text := range tags {
		if err := CheckTagPattern(text); err != nil {
			return Selector{}, fmt.Errorf("%.140q is not a tag pattern: %w", text, err)
		}
	}
	return s, nil
}

// SelectsRepository reports whether a repository pattern matches a name that was split with Components.
func (s Selector) SelectsRepository(name []string) bool {
	return slices.ContainsFunc(s.repos, func(p Pattern) bool { return p.Match(name) })
}

// MatchesTag reports whether a tag pattern matches tag, whether or not that is an attachment. The empty
// tag stands for an untagged image, which only a selector without tag patterns matches.
func (s Selector) MatchesTag(tag string) bool {
	return len(s.tags) == 0 || (tag != "" && slices.ContainsFunc(s.tags, func(pattern string) bool { return MatchTag(pattern, tag) }))
}

// SelectsTag reports whether tag, which names the manifest target, is selected for its own sake. With an
// empty target, every tag that is named after a digest counts as an attachment. Callers that delete rely
// on that, because such a tag may be all that keeps an image which clients pull by digest.
func (s Selector) SelectsTag(tag string, target digest.Digest) bool {
	if SubjectOfTag(tag, target) == "" {
		return s.MatchesTag(tag)
	}
	return slices.ContainsFunc(s.tags, func(pattern string) bool {
		return (strings.HasPrefix(pattern, "sha256-") || strings.HasPrefix(pattern, "sha512-")) && MatchTag(pattern, tag)
	})
}

// CopiesTag is SelectsTag, but also takes a matching attachment whose image is not in the tag's
// repository, as with cosign's COSIGN_REPOSITORY. hasManifest looks into that repository.
func (s Selector) CopiesTag(tag string, target digest.Digest, hasManifest func(digest.Digest) (bool, error)) (bool, error) {
	if isSelected := s.SelectsTag(tag, target); isSelected || !s.MatchesTag(tag) {
		return isSelected, nil
	}
	hasSubject, err := hasManifest(AttachedTo(tag))
	return err == nil && !hasSubject, err
}

// TagPrefix returns a text with which all matching tags begin, to shorten a scan.
func (s Selector) TagPrefix() string {
	if len(s.tags) != 1 {
		return ""
	}
	prefix, _, _ := strings.Cut(s.tags[0], "*")
	return prefix
}
