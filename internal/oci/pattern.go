package oci

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// maxTagLength limits tags and tag patterns.
const maxTagLength = 128

// Pattern matches repository names. "*" matches any characters within one path component, and a
// component "**" matches zero or more components. For example, "team/**" matches team, team/a and
// team/a/b, whereas "team/*" matches only team/a. The zero value matches nothing.
type Pattern struct {
	parts []string
}

// ParsePattern parses a repository pattern. It rejects a pattern that is longer than a name may be,
// cannot match any repository, or is ambiguous.
func ParsePattern(text string) (Pattern, error) {
	if len(text) > maxNameLength {
		return Pattern{}, fmt.Errorf("it is longer than %d characters", maxNameLength)
	}
	parts := strings.Split(text, "/")
	for _, part := range parts {
		switch {
		case part == "":
			return Pattern{}, errors.New("a path component is empty")
		case part != "**" && strings.Contains(part, "**"):
			return Pattern{}, errors.New("** must be a whole path component")
		case strings.ContainsFunc(part, func(r rune) bool { return r != '*' && !isNameRune(r) }):
			return Pattern{}, explainInvalidCharacter(text)
		}
	}
	return Pattern{parts}, nil
}

// explainInvalidCharacter gives the right spelling if only the port of a host makes the pattern invalid.
func explainInvalidCharacter(pattern string) error {
	const rule = "repository names have only lower-case letters, digits, . _ and -"
	escaped := EscapeHostIn(pattern)
	if !strings.Contains(pattern, ":") || escaped == pattern {
		return errors.New(rule)
	}
	if _, err := ParsePattern(escaped); err != nil {
		return errors.New(rule)
	}
	return fmt.Errorf("%s; for the images of an upstream, write %s", rule, escaped)
}

func isNameRune(r rune) bool {
	return (r >= 'a' && r <= 'z') || (r >= '0' && r <= '9') || r == '.' || r == '_' || r == '-'
}

// Components splits a repository name for Match. It returns nil, which no pattern matches, for a
// clearly invalid name. Callers must have called CheckName; this weaker check only keeps a forgotten
// call from granting access.
func Components(repo string) []string {
	parts := strings.Split(repo, "/")
	for _, part := range parts {
		if part == "" || part[0] == '.' || strings.ContainsFunc(part, func(r rune) bool { return !isNameRune(r) }) {
			return nil
		}
	}
	return parts
}

// Match reports whether the pattern matches a name that was split with Components.
func (p Pattern) Match(name []string) bool {
	return len(name) > 0 && matchGlob(len(p.parts), len(name),
		func(i int) bool { return p.parts[i] == "**" },
		func(i, j int) bool { return MatchTag(p.parts[i], name[j]) })
}

// UncoveredPatterns returns those of patterns that may match a name which no pattern of by matches. It takes
// repository patterns and tag patterns. Patterns that cover one only together do not count.
func UncoveredPatterns(patterns, by []string) (uncovered []string) {
	for _, pattern := range patterns {
		if slices.Contains(by, pattern) {
			continue
		}
		inner := strings.Split(pattern, "/")
		covers := func(text string) bool {
			outer := strings.Split(text, "/")
			// A wildcard of inner is matched as text, which only a wildcard of outer can do.
			return matchGlob(len(outer), len(inner),
				func(i int) bool { return outer[i] == "**" },
				func(i, j int) bool { return inner[j] != "**" && MatchTag(outer[i], inner[j]) })
		}
		if !slices.ContainsFunc(by, covers) {
			uncovered = append(uncovered, pattern)
		}
	}
	return uncovered
}

// PatternsOverlap reports whether some repository name may match both patterns.
func PatternsOverlap(a, b string) bool {
	componentsOverlap := func(x, y string) bool {
		return globsOverlap([]byte(x), []byte(y), '*', func(x, y byte) bool { return x == y })
	}
	return globsOverlap(strings.Split(a, "/"), strings.Split(b, "/"), "**", componentsOverlap)
}

// globsOverlap reports whether some sequence matches both a and b, in which wildcard matches any sequence.
func globsOverlap[T comparable](a, b []T, wildcard T, symbolsOverlap func(x, y T) bool) bool {
	// In the round for i, overlaps[j] is the answer for a[i:] and b[j:], and previous[j] that for a[i+1:] and b[j:].
	var overlaps []bool
	for i := len(a); i >= 0; i-- {
		previous := overlaps
		overlaps = make([]bool, len(b)+1)

		for j := len(b); j >= 0; j-- {
			hasA, hasB := i < len(a), j < len(b)
			switch {
			case (hasA && a[i] == wildcard) || (hasB && b[j] == wildcard):
				// The wildcard ends here, or takes the other pattern's next symbol.
				overlaps[j] = (hasA && previous[j]) || (hasB && overlaps[j+1])
			case hasA && hasB:
				overlaps[j] = previous[j+1] && symbolsOverlap(a[i], b[j])
			default:
				overlaps[j] = !hasA && !hasB
			}
		}
	}
	return overlaps[0]
}

// WidensFilter reports whether the patterns next may admit a name that the patterns old do not. An empty
// list admits all names.
func WidensFilter(old, next []string) bool {
	if len(next) == 0 {
		next = []string{"**"}
	}
	return len(old) > 0 && len(UncoveredPatterns(next, old)) > 0
}

// MatchTag reports whether pattern matches all of text. In pattern, "*" matches any characters.
func MatchTag(pattern, text string) bool {
	if !strings.Contains(pattern, "*") {
		return pattern == text
	}
	return matchGlob(len(pattern), len(text),
		func(i int) bool { return pattern[i] == '*' },
		func(i, j int) bool { return pattern[i] == text[j] })
}

// matchGlob matches a pattern of patternLen symbols against a text of textLen symbols. isWildcard
// reports whether pattern symbol i matches any sequence, and symbolsMatch whether pattern symbol i
// matches text symbol j. Backtracking to the latest wildcard is sufficient, so matchGlob takes at
// most patternLen*textLen steps.
func matchGlob(patternLen, textLen int, isWildcard func(i int) bool, symbolsMatch func(i, j int) bool) bool {
	i, j := 0, 0
	wildcard, resumeAt := -1, 0 // index of the latest wildcard, and the text position just after what it matches
	for j < textLen {
		switch {
		case i < patternLen && isWildcard(i):
			wildcard, resumeAt = i, j
			i++
		case i < patternLen && symbolsMatch(i, j):
			i++
			j++
		case wildcard >= 0:
			resumeAt++
			i = wildcard + 1
			j = resumeAt
		default:
			return false
		}
	}
	for i < patternLen && isWildcard(i) {
		i++
	}
	return i == patternLen
}

// CheckTagPattern validates a tag pattern, in which "*" matches any characters. A pattern may be no
// longer than a tag.
func CheckTagPattern(text string) error {
	switch {
	case text == "" || len(text) > maxTagLength:
		return fmt.Errorf("a tag has 1 to %d characters", maxTagLength)
	case strings.Contains(text, "**"):
		return errors.New("use * for tags; ** is for repositories")
	case strings.ContainsFunc(text, func(r rune) bool {
		return r != '*' && !isNameRune(r) && (r < 'A' || r > 'Z')
	}):
		return errors.New("tags have only letters, digits, . _ and -")
	}
	return nil
}
