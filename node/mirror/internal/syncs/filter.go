package syncs

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/Masterminds/semver/v3"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/newest"
)

const (
	maxTagPatterns = 100 // of Tags, and of ExcludeTags
	maxRangeLength = 256 // bytes
)

// tagFilter selects the tags that a sync copies for their own sake.
type tagFilter struct {
	include  []string            // patterns; empty for all tags
	included oci.Selector        // compiled from include
	excluded *oci.Selector       // nil if no tag is excluded
	versions *semver.Constraints // nil if tags need not be versions
	newest   int                 // versions to select in each repository; 0 for all

	ignoresBuilds bool // a tag such as 21.0.5_11 is no version; selectTags decides this for each repository
}

func compileTagFilter(s admin.Sync) (f tagFilter, err error) {
	invalid := oci.ErrUnsupported.Because
	f = tagFilter{include: s.Tags, newest: s.Newest}
	switch {
	case len(s.Tags) > maxTagPatterns || len(s.ExcludeTags) > maxTagPatterns:
		return f, invalid("more than %d patterns of tags", maxTagPatterns)
	case s.Newest < 0:
		return f, invalid("newest is %d, but must not be negative", s.Newest)
	case len(s.Semver) > maxRangeLength:
		return f, invalid("the range of versions is longer than %d bytes", maxRangeLength)
	}
	if f.included, err = oci.NewSelector(nil, s.Tags); err == nil && len(s.ExcludeTags) > 0 {
		f.excluded = new(oci.Selector)
		*f.excluded, err = oci.NewSelector(nil, s.ExcludeTags)
	}
	if err != nil {
		return f, invalid("%v", err)
	}
	if s.Semver == "" && s.Newest == 0 {
		return f, nil
	}
	if f.versions, err = semver.NewConstraint(cmp.Or(s.Semver, "*")); err != nil {
		return f, invalid("%.80q is no range of versions, such as '>=1.25, <2' or '1.x'", s.Semver)
	}
	return f, nil
}

// matches reports whether tag passes the filter's patterns and version range. It ignores the rules that
// depend on the repository's other tags, which selectTags applies. Attachment tags pass like others, because
// an upstream's list does not tell whether their images are in the same repository.
func (f tagFilter) matches(tag string) bool {
	if !f.included.MatchesTag(tag) || (f.excluded != nil && f.excluded.MatchesTag(tag)) {
		return false
	}
	if !f.mustBeVersion(tag) {
		return true
	}
	version := f.parseVersion(tag)
	return version != nil && f.versions.Check(version)
}

// mustBeVersion reports whether the rules for versions apply to tag. They do not if a pattern is
// the tag itself, so that latest can be copied beside a range.
func (f tagFilter) mustBeVersion(tag string) bool {
	return f.versions != nil && !slices.Contains(f.include, tag)
}

// parseVersion returns the version in tag, or nil. A suffix makes it a pre-release, unless a pattern
// such as *-alpine asks for that suffix.
func (f tagFilter) parseVersion(tag string) *semver.Version {
	text := tag
	for _, pattern := range f.include {
		_, rest, _ := strings.Cut(pattern, "*-")
		if variant, _, _ := strings.Cut(rest, "*"); variant != "" && oci.MatchTag(pattern, tag) {
			text, _, _ = strings.Cut(text, "-"+variant)
		}
	}
	if f.ignoresBuilds && buildSeparator.MatchString(text) {
		return nil
	}
	return parseTagVersion(text)
}

// isDotted reports whether tag is a version of more than one number.
func (f tagFilter) isDotted(tag string) bool {
	version := f.parseVersion(tag)
	return version != nil && strings.Contains(strings.SplitN(version.Original(), "-", 2)[0], ".")
}

// followsBareNumbers reports whether the filter selects a bare number in a repository whose only versions with dots have a "_".
// Such a repository, like eclipse-temurin with 21 and 21.0.5_11, moves its bare numbers. A chart's versions have three numbers.
func (f tagFilter) followsBareNumbers(tags []string) bool {
	f.ignoresBuilds = true
	isSelectedVersion := func(tag string) bool { return f.mustBeVersion(tag) && f.matches(tag) }
	return slices.ContainsFunc(tags, isSelectedVersion) && !slices.ContainsFunc(tags, f.isDotted)
}

// buildSeparator matches a version of three numbers up to the "_" that Helm writes for "+", which no tag may contain.
var buildSeparator = regexp.MustCompile(`^(v?[0-9]+\.[0-9]+\.[0-9]+(?:-[0-9A-Za-z.-]+)?)_`)

// parseTagVersion returns nil if tag is no version.
func parseTagVersion(tag string) *semver.Version {
	version, err := semver.NewVersion(buildSeparator.ReplaceAllString(tag, "${1}+"))
	if err != nil {
		return nil
	}
	return version
}

// selectTags returns the tags of one repository that the sync copies, in their order. The blocked ones take no rank.
func (f tagFilter) selectTags(tags []string, blocked ...string) []string {
	f.ignoresBuilds = f.followsBareNumbers(tags)
	selected := slices.DeleteFunc(slices.Clone(tags), func(tag string) bool { return !f.matches(tag) || slices.Contains(blocked, tag) })
	if f.versions == nil {
		return selected
	}
	// Beside versions with dots, a bare number is a date, a build or a commit, and would outrank them all.
	if slices.ContainsFunc(tags, f.isDotted) {
		selected = slices.DeleteFunc(selected, func(tag string) bool { return f.mustBeVersion(tag) && !f.isDotted(tag) })
	}
	var versions []*semver.Version
	for _, tag := range selected {
		if f.mustBeVersion(tag) {
			versions = append(versions, f.parseVersion(tag))
		}
	}
	slices.SortFunc(versions, (*semver.Version).Compare)
	versions = slices.CompactFunc(versions, (*semver.Version).Equal)
	if f.newest == 0 || len(versions) <= f.newest {
		return selected
	}

	slices.Reverse(versions)
	isKept := map[string]bool{}
	for _, version := range newest.Keep(versions, f.newest, formatWithoutBuild) {
		isKept[formatWithoutBuild(version)] = true
	}
	return slices.DeleteFunc(selected, func(tag string) bool {
		return f.mustBeVersion(tag) && !isKept[formatWithoutBuild(f.parseVersion(tag))]
	})
}

// formatWithoutBuild returns the same text for equal versions, such as v1.27 and 1.27.0+up3.
func formatWithoutBuild(version *semver.Version) string {
	text, _, _ := strings.Cut(version.String(), "+")
	return text
}

// CompareVersions puts a pre-release before its release, and names such as latest after all versions.
func CompareVersions(a, b string) int {
	x := parseTagVersion(a)
	y := parseTagVersion(b)
	switch {
	case x != nil && y != nil:
		return cmp.Or(x.Compare(y), strings.Compare(a, b))
	case x != nil:
		return -1
	case y != nil:
		return 1
	}
	return oci.CompareTags(a, b)
}
