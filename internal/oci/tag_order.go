package oci

import (
	"cmp"
	"strings"
)

// CompareTags orders tags as people do: numbers count by their value, so that 1.9 comes before 1.10.
func CompareTags(a, b string) int { return cmp.Or(compareNatural(a, b), strings.Compare(a, b)) }

// compareNatural compares runs of digits by their value, so that 1.9 comes before 1.10.
func compareNatural(a, b string) int {
	for a != "" && b != "" {
		restA := strings.TrimLeft(a, "0123456789")
		restB := strings.TrimLeft(b, "0123456789")
		if len(restA) == len(a) || len(restB) == len(b) {
			if a[0] != b[0] {
				return cmp.Compare(a[0], b[0])
			}
			a, b = a[1:], b[1:]
			continue
		}
		x := strings.TrimLeft(a[:len(a)-len(restA)], "0")
		y := strings.TrimLeft(b[:len(b)-len(restB)], "0")
		if c := cmp.Or(cmp.Compare(len(x), len(y)), strings.Compare(x, y)); c != 0 {
			return c
		}
		a, b = restA, restB
	}
	return cmp.Compare(len(a), len(b))
}
