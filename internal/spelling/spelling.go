// Package spelling finds the name that a misspelt one was meant to be.
package spelling

// maxLength bounds the work. No known name is this long.
const maxLength = 100

// Closest returns the known name with the smallest distance to name. It returns "" if more than three letters, or more
// than half of them, differ.
func Closest(name string, known []string) string {
	best, least := "", 4
	for _, k := range known {
		if d := Distance(name, k); d < least && 2*d <= len(k) {
			best, least = k, d
		}
	}
	return best
}

// Distance returns how many letters must be added, removed, replaced or swapped with a neighbour to turn a into b.
func Distance(a, b string) int {
	if len(a) > maxLength || len(b) > maxLength {
		return maxLength
	}

	// rows[i][j] is the distance of a[:i] and b[:j].
	rows := make([][]int, len(a)+1)
	for i := range rows {
		rows[i] = make([]int, len(b)+1)
		rows[i][0] = i
	}
	for j := range rows[0] {
		rows[0][j] = j
	}

	for i := range len(a) {
		for j := range len(b) {
			d := rows[i][j]
			if a[i] != b[j] {
				d++
			}
			if i > 0 && j > 0 && a[i] == b[j-1] && a[i-1] == b[j] {
				d = min(d, rows[i-1][j-1]+1)
			}
			rows[i+1][j+1] = min(d, rows[i][j+1]+1, rows[i+1][j]+1)
		}
	}
	return rows[len(a)][len(b)]
}
