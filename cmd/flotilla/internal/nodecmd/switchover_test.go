package nodecmd

import (
	"bytes"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/clitest"
)

// TestSwitchover: settings set main-zone returns only when the leader and the votes have moved, and
// fails if they cannot.
func TestSwitchover(t *testing.T) {
	clitest.SkipIfShort(t)
	t.Parallel()
	status := func(main, roleA, roleB, stateB string, isMoving bool) admin.Status {
		return admin.Status{
			Node: admin.NodeStatus{ID: "1"}, Cluster: admin.ClusterStatus{MainZone: main}, VotesMoving: isMoving,
			Votes:   admin.VotesStatus{NeededZones: []string{"a"}},
			Members: []admin.MemberStatus{{Zone: "a", Role: roleA, State: "up"}, {Zone: "b", Role: roleB, State: stateB}},
		}
	}
	before := status("b", "leader", "replica", "up", true)
	for _, row := range []struct {
		name, wait  string
		statuses    []admin.Status // the first answers the PUT, and the last is repeated
		says, fails string
	}{
		{"it moves", "1m", []admin.Status{before, before, status("b", "voter", "leader", "up", true), status("b", "replica", "leader", "up", false)},
			"leader in zone a; voters: 1 in a\nleader in zone b; voters: 1 in a, 1 in b\nleader in zone b; voters: 1 in b\nwarning: the mesh still becomes read-only if zone a fails", ""},
		{"no wait", "0", []admin.Status{before}, "main-zone is now b", ""},
		{"it does not move", "1s", []admin.Status{before}, "", "have not moved to zone b"},
		{"the zone is down", "1m", []admin.Status{status("b", "leader", "replica", "down", false)}, "", "all nodes of zone b are down"},
		{"another operator", "1m", []admin.Status{status("a", "leader", "replica", "up", false)}, "", `changed to "a"`},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			var requests atomic.Int32
			url := statusServer(t, func() (admin.Status, bool) {
				return row.statuses[min(int(requests.Add(1)), len(row.statuses))-1], true
			})
			var out bytes.Buffer
			c := MeshSettingsCommand()
			c.SetArgs([]string{"set", "main-zone", "b", "--wait", row.wait, "--server", url, "--secret-file", ""})
			c.SetOut(&out)
			c.SetErr(&out)
			c.SilenceErrors, c.SilenceUsage = true, true
			err := c.ExecuteContext(t.Context())
			if (err == nil) != (row.fails == "") || (err != nil && !strings.Contains(err.Error(), row.fails)) || !strings.Contains(out.String(), row.says) {
				t.Errorf("error %v, want %q; it says\n%s", err, row.fails, &out)
			}
		})
	}
}
