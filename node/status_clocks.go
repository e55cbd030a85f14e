package node

import (
	"context"
	"fmt"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// maxClockSkew is the clock difference at which a warning appears. It is well below the leeway in
// package api/auth, beyond which nodes reject each other's tokens.
const maxClockSkew = time.Minute

// tokenLeeway is the clock difference that package api/auth allows between the issuer of a token and its receiver.
const tokenLeeway = 5 * time.Minute

const clockAdvice = "set it by NTP; logins fail at a difference of 5 minutes"

// measureClockSkew stores how far this node's clock is ahead of most voters' clocks, and logs a
// warning from maxClockSkew on.
func (n *Node) measureClockSkew(ctx context.Context) {
	ahead, known := n.catalog.Clocks(ctx, []string{n.id()})[n.id()]
	if !known {
		return
	}
	n.clockAhead.Store(int64(ahead))
	if ahead.Abs() >= maxClockSkew {
		n.log.Warn("the clock of this node is wrong: "+clockAdvice, "off", formatClockSkew(ahead))
	}
}

// clockSkewWarnings returns a warning for each member whose clock is off by maxClockSkew or more.
func clockSkewWarnings(s admin.Status) (lines []string) {
	for _, m := range s.Members {
		if m.ClockAhead.Abs() >= maxClockSkew {
			lines = append(lines, fmt.Sprintf("the clock of %s is %s: %s", m.Name, formatClockSkew(m.ClockAhead), clockAdvice))
		}
	}
	return lines
}

// exceedsTokenLeeway reports whether the clocks of two members differ so much that one rejects the other's tokens.
func exceedsTokenLeeway(s admin.Status) bool {
	var earliest, latest time.Duration
	for _, m := range s.Members {
		earliest = min(earliest, m.ClockAhead)
		latest = max(latest, m.ClockAhead)
	}
	return latest > earliest+tokenLeeway
}

func formatClockSkew(ahead time.Duration) string {
	if ahead < 0 {
		return (-ahead).Round(time.Second).String() + " behind"
	}
	return ahead.Round(time.Second).String() + " ahead"
}
