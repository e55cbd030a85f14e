package node

import (
	"context"
	"fmt"
	"time"
)

// clocksApart is how wrong a clock is when it is reported: well before nodes refuse each
// other's tokens, at the leeway in package api/auth.
const clocksApart = time.Minute

const clockAdvice = "set it by NTP; logins fail at a difference of 5 minutes"

// compareClocks finds out how far this node's clock is ahead of most voters'.
func (n *Node) compareClocks(ctx context.Context) {
	ahead, known := n.catalog.Clocks(ctx, []string{n.id()})[n.id()]
	if !known {
		return
	}
	n.clockAhead.Store(int64(ahead))
	if ahead.Abs() >= clocksApart {
		n.log.Warn("the clock of this node is wrong: "+clockAdvice, "off", offBy(ahead))
	}
}

// wrongClocks names the members whose clocks are wrong.
func wrongClocks(s Status) (lines []string) {
	for _, m := range s.Members {
		if m.ClockAhead.Abs() >= clocksApart {
			lines = append(lines, fmt.Sprintf("the clock of %s is %s: %s", m.Name, offBy(m.ClockAhead), clockAdvice))
		}
	}
	return lines
}

func offBy(ahead time.Duration) string {
	if ahead < 0 {
		return (-ahead).Round(time.Second).String() + " behind"
	}
	return ahead.Round(time.Second).String() + " ahead"
}
