package nodecmd

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// switchoverPollInterval is the time between two status requests while votes move.
const switchoverPollInterval = 500 * time.Millisecond

// awaitSwitchover polls until the leader is in zone and the set of voters has stopped changing, and returns
// the final status. It writes a line to out whenever the votes change. Failed polls are ignored until the
// timeout, because the setting is already stored and the switchover continues without this command.
func awaitSwitchover(ctx context.Context, r *cli.Remote, zone string, timeout time.Duration, out io.Writer) (admin.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	progress := ""
	lastErr := error(nil)
	for {
		s, err := r.Client().Status(ctx)
		if err == nil {
			if now := describeLeaderAndVotesByZone(s); now != progress {
				progress = now
				fmt.Fprintln(out, progress)
			}
			if isDone, err := checkSwitchover(s, zone); isDone || err != nil {
				return s, err
			}
		}
		if ctx.Err() == nil {
			lastErr = err
		}
		select {
		case <-time.After(switchoverPollInterval):
		case <-ctx.Done():
			if lastErr != nil {
				return s, fmt.Errorf("main-zone was set, but the status could not be read: %w", lastErr)
			}
			return s, fmt.Errorf("main-zone was set, but the leader and voters have not moved to zone %s yet; they move once they can, and flotilla status shows members that are behind or cut off", zone)
		}
	}
}

// checkSwitchover reports whether the switchover to zone is complete. It returns an error if waiting
// is pointless.
func checkSwitchover(s admin.Status, zone string) (isDone bool, _ error) {
	switch {
	case s.Cluster.MainZone != zone:
		return false, fmt.Errorf("main-zone was changed to %q in the meantime", s.Cluster.MainZone)
	case !slices.ContainsFunc(s.Members, func(m admin.MemberStatus) bool { return m.Zone == zone && m.State == "up" }):
		return false, fmt.Errorf("main-zone was set, but all nodes of zone %s are down; the leader and voters move when these nodes are back", zone)
	}
	return leaderZone(s) == zone && !s.VotesMoving, nil
}

// leaderZone returns the zone of the leader, or "" if there is none.
func leaderZone(s admin.Status) string {
	for _, m := range s.Members {
		if m.Role == "leader" {
			return m.Zone
		}
	}
	return ""
}

// describeLeaderAndVotesByZone returns a line such as "leader in zone a; voters: 2 in a, 1 in b".
func describeLeaderAndVotesByZone(s admin.Status) string {
	votes := make(map[string]int)
	for _, m := range s.Members {
		if m.Role == "leader" || m.Role == "voter" {
			votes[m.Zone]++
		}
	}
	var counts []string
	for _, zone := range slices.Sorted(maps.Keys(votes)) {
		counts = append(counts, fmt.Sprintf("%d in %s", votes[zone], zone))
	}
	leader := "no leader"
	if zone := leaderZone(s); zone != "" {
		leader = "leader in zone " + zone
	}
	return leader + "; voters: " + strings.Join(counts, ", ")
}
