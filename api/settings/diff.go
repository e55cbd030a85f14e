package settings

import "strings"

// Diff returns the lines that a has and b lacks, prefixed with "- ", and the lines that b adds,
// prefixed with "+ ". Order matters, because the first matching rule of a policy decides. Time and
// memory are quadratic in the lines from the first change to the last.
func Diff(a, b []string) string {
	for min(len(a), len(b)) > 0 && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}
	for min(len(a), len(b)) > 0 && a[len(a)-1] == b[len(b)-1] {
		a, b = a[:len(a)-1], b[:len(b)-1]
	}
	var out strings.Builder
	WalkDiff(a, b, func(i int) { out.WriteString("- " + a[i] + "\n") }, func(j int) { out.WriteString("+ " + b[j] + "\n") })
	return out.String()
}

// WalkDiff calls removed with the index of each line that Diff takes from a, and added with that of each line from b.
func WalkDiff(a, b []string, removed, added func(index int)) {
	// common[i][j] is the length of the longest common subsequence of a[i:] and b[j:].
	common := make([][]uint16, len(a)+1)
	for i := range common {
		common[i] = make([]uint16, len(b)+1)
	}
	for i := len(a) - 1; i >= 0; i-- {
		for j := len(b) - 1; j >= 0; j-- {
			if a[i] == b[j] {
				common[i][j] = common[i+1][j+1] + 1
			} else {
				common[i][j] = max(common[i+1][j], common[i][j+1])
			}
		}
	}
	for i, j := 0, 0; i < len(a) || j < len(b); {
		switch {
		case i < len(a) && j < len(b) && a[i] == b[j]:
			i++
			j++
		case j == len(b) || (i < len(a) && common[i+1][j] >= common[i][j+1]):
			removed(i)
			i++
		default:
			added(j)
			j++
		}
	}
}
