package metadata

import (
	"context"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
)

// minClocks is the number of clocks among which a wrong one is outvoted.
const minClocks = 3

// TimeRange bounds the present time.
type TimeRange struct{ Earliest, Latest time.Time }

// ReadClocks returns the present time according to the voters, and to further members if there are fewer than three. If
// at least two answer, one clock that is ahead cannot raise Earliest, and one that is behind cannot lower Latest. It returns
// ErrUnavailable unless as many answer as a majority of the voters.
func (c *Catalog) ReadClocks(ctx context.Context) (TimeRange, error) {
	ctx, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return TimeRange{}, err
	}
	defer leave()

	voters, nonVoters := c.votersAndNonVoters()
	asked := slices.Concat(voters, nonVoters)
	asked = asked[:min(len(asked), max(len(voters), minClocks))]
	answers, _ := peer.Gather(ctx, asked, nil, c.responseTimeout(asked...), c.measureClockOffset)
	if len(answers) <= len(voters)/2 {
		return TimeRange{}, oci.ErrUnavailable.Because("most voters do not tell their time")
	}

	offsets := make([]time.Duration, len(answers))
	for i, a := range answers {
		offsets[i] = a.Value
	}
	slices.Sort(offsets)
	now := c.cfg.Now().Round(0).UTC()
	r := TimeRange{Earliest: now.Add(offsets[(len(offsets)-1)/2]), Latest: now.Add(offsets[len(offsets)/2])}

	// All clocks may be wrong alike after a boot; see maxClockLeap.
	logged := c.LogTime()
	if logged.Year() >= firstPlausibleYear && r.Earliest.Sub(logged) > maxClockLeap {
		return TimeRange{}, oci.ErrUnavailable.Because("the clocks are more than a year ahead of the last change")
	}
	if logged.Sub(r.Latest) > c.cfg.Timing.maxLogTimeLag() {
		r.Latest = logged.UTC()
	}
	return r, nil
}
