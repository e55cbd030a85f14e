package bench

import (
	"slices"
	"time"
)

// median returns the median of values, or 0 if there are none.
func median(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(values))
	half := len(sorted) / 2
	if len(sorted)%2 == 1 {
		return sorted[half]
	}
	return (sorted[half-1] + sorted[half]) / 2
}

// spreadPercent returns half the range of values, in percent of their median.
func spreadPercent(values []float64) float64 {
	m := median(values)
	if m == 0 {
		return 0
	}
	return (slices.Max(values) - slices.Min(values)) / 2 / m * 100
}

// pairedRatio returns the median, over all rounds, of how many times better a target did than the
// baseline in the same round.
func pairedRatio(u unit, samples, baseline []Sample) float64 {
	var ratios []float64
	for i := range min(len(samples), len(baseline)) {
		a, b := samples[i].Value, baseline[i].Value
		if u.lowerIsBetter() {
			a, b = b, a
		}
		if b > 0 {
			ratios = append(ratios, a/b)
		}
	}
	return median(ratios)
}

// percentileMillis returns the p-th percentile of d in milliseconds, by the nearest rank. It sorts d
// in place.
func percentileMillis(d []time.Duration, p int) float64 {
	if len(d) == 0 {
		return 0
	}
	slices.Sort(d)
	rank := (len(d)*p + 99) / 100
	return d[max(rank, 1)-1].Seconds() * 1000
}
