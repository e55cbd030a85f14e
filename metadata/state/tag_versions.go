package state

import (
	"strconv"
	"strings"
)

// numberSpans returns the start and end offsets of each run of digits in tag.
func numberSpans(tag string) (all [][2]int) {
	for i := 0; i < len(tag); {
		end := i
		for end < len(tag) && tag[end] >= '0' && tag[end] <= '9' {
			end++
		}
		if end > i {
			all = append(all, [2]int{i, end})
		}
		i = end + 1
	}
	return all
}

// versionGuess is a tag that may exist. If it does not, any tag with the prefix series will do;
// series may be empty.
type versionGuess struct{ tag, series string }

// guessEarlierVersions returns likely tags of versions before tag, most recent first. For 1.10.0 it
// starts with 1.9.0 in the series "1.9.".
func guessEarlierVersions(tag string) (lower []versionGuess) {
	const most = 3 // vary the last 3 numbers, by up to 3 each
	all := numberSpans(trimCommitHash(tag))
	for i := len(all) - 1; i >= 0 && i >= len(all)-most; i-- {
		from, to := all[i][0], all[i][1]
		n, err := strconv.Atoi(tag[from:to])
		if err != nil {
			continue
		}
		for k := 1; k <= most && k <= n; k++ {
			text := strconv.Itoa(n - k)
			if tag[from] == '0' { // keep the zero padding, as in 2026.01
				text = strings.Repeat("0", max(to-from-len(text), 0)) + text
			}
			v := versionGuess{tag: tag[:from] + text + tag[to:]}
			if to < len(tag) {
				v.series = tag[:from] + text + tag[to:to+1]
			}
			lower = append(lower, v)
		}
	}
	return lower
}

// trimCommitHash cuts tag at its first commit hash, whose digits are not a version.
func trimCommitHash(tag string) string {
	const shortest = 7 // length of git's abbreviated hashes
	for word := range strings.FieldsFuncSeq(tag, func(r rune) bool { return !strings.ContainsRune("0123456789abcdef", r) }) {
		if len(word) >= shortest && strings.ContainsAny(word, "abcdef") {
			return tag[:strings.Index(tag, word)]
		}
	}
	return tag
}
