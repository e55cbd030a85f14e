package reach

import (
	"fmt"
	"slices"
	"time"
)

const (
	// minOutlierDelay is the delay below which no member is slow, however fast the others are.
	minOutlierDelay = 250 * time.Millisecond
	// outlierFactor is how many times the median of the other members a delay must exceed.
	outlierFactor = 4
	// outlierHoldSamples is how long a member must stand out, in multiples of Timing.Sample. If all members
	// slow down together, the reports of the others arrive within this time.
	outlierHoldSamples = 3
)

// Outlier is a member that is much slower than the others in one way.
type Outlier struct {
	ID    string
	Kind  DelayKind
	Delay time.Duration // a lower bound

	threshold   time.Duration // the smallest delay that stands out from the other members
	since       time.Time
	isSustained bool
}

// findOutliers compares the reports of the members that are up and measure their delays. earlier is its
// previous result. An outlier is sustained once it has been in every result for hold.
func findOutliers(v View, earlier []Outlier, now time.Time, hold time.Duration) (outliers []Outlier) {
	members := slices.DeleteFunc(slices.Clone(v.members), func(m Member) bool { return !m.IsUp })
	for kind := range delayKinds {
		delays := make([]time.Duration, len(members))
		for i, m := range members {
			delays[i] = v.byID[m.ID].report.delays[kind]
		}
		sorted := slices.Sorted(slices.Values(delays))
		for i, m := range members {
			// For a member above it, the lower median of all is the upper median of the others.
			median := sorted[(len(sorted)-1)/2]
			threshold := max(minOutlierDelay, 2*outlierFactor*median) // the next step is twice as long
			if delays[i] < threshold {
				continue
			}
			since := now
			if at := slices.IndexFunc(earlier, func(o Outlier) bool { return o.ID == m.ID && o.Kind == kind }); at >= 0 {
				since = earlier[at].since
			}
			outliers = append(outliers, Outlier{m.ID, kind, delays[i], threshold, since, now.Sub(since) >= hold})
		}
	}
	return outliers
}

// Outliers returns the members that are slow, once for each kind of delay.
func (m *Monitor) Outliers() []Outlier {
	m.mu.Lock()
	defer m.mu.Unlock()
	return dropEffectsOfPauses(slices.DeleteFunc(slices.Clone(m.outliers), func(o Outlier) bool { return !o.isSustained }))
}

// dropEffectsOfPauses omits the link of a member whose process keeps pausing, because the pauses delay its probes too.
func dropEffectsOfPauses(all []Outlier) []Outlier {
	return slices.DeleteFunc(slices.Clone(all), func(o Outlier) bool {
		return o.Kind == LinkDelay && IsPausing(all, o.ID)
	})
}

// IsPausing reports whether outliers has the process of this member.
func IsPausing(outliers []Outlier, id string) bool {
	return slices.ContainsFunc(outliers, func(o Outlier) bool { return o.ID == id && o.Kind == ProcessDelay })
}

// IsSlow reports whether this node is among the Outliers. It reads only memory.
func (m *Monitor) IsSlow() bool {
	return slices.ContainsFunc(m.Outliers(), func(o Outlier) bool { return o.ID == m.cfg.ID })
}

// Describe returns the warning about o, whose member has this name.
func (o Outlier) Describe(name string) string {
	return fmt.Sprintf("%s is much slower than the other members: "+[delayKinds]string{
		DiskDelay:    "a write to its disk takes %v or more; check the disk, and what else uses it",
		LinkDelay:    "its network adds %v or more to a push, by delay or packet loss; check the errors, the speed and the load of its link",
		ProcessDelay: "its process keeps pausing for %v or more; check its CPU limit, swapping, and the load of its host",
	}[o.Kind], name, o.Delay)
}
