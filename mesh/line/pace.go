package line

import "time"

const (
	// bytesPerReport is how many bytes of a blob the head's link should carry for each report on it. The head is usually
	// the chain's source too, and a report costs it some 300 bytes, so this keeps their share below 0.3 %.
	bytesPerReport = 128 << 10
	// maxReportInterval leaves a report two seconds to arrive within silenceTimeout.
	maxReportInterval = 3 * time.Second
)

// chooseReportDelay returns how much later than StepEvery f should send its next report. A node whose move is being
// considered or checked gets no delay. The fastest node stands for the head's link, so a slow one delays no reports.
func (n *chain) chooseReportDelay(f *follower, now time.Time) time.Duration {
	if f.parent == "" || f.slowReports > 0 || now.Sub(f.lastMoved) < 4*StepEvery {
		return 0
	}
	if f.sharesLink && (f.inflow == 0 || n.isStarved(f, now)) {
		return 0
	}
	var downloaders, fastest float64
	for _, o := range n.nodes {
		if !o.done && o.isActive(now) {
			downloaders++
			fastest = max(fastest, o.rate)
		}
	}
	if fastest == 0 {
		return 0
	}
	seconds := min(downloaders*bytesPerReport/fastest, maxReportInterval.Seconds())
	return max(0, time.Duration(seconds*float64(time.Second))-StepEvery)
}
