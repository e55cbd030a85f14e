package survival

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// parseMembers reads "a1Lv@m b1d". The first letter is the zone. The flags are L leader, v voter,
// d down, o out, w weight 0 and n --voter=false. The failure domain follows the @.
func parseMembers(text string) (members []admin.MemberStatus) {
	for field := range strings.FieldsSeq(text) {
		flags, domain, _ := strings.Cut(field[2:], "@")
		m := admin.MemberStatus{Name: field[:2], Zone: field[:1], Weight: 1, Role: "replica", State: "up", Standing: "in", FailureDomain: domain}
		for _, flag := range flags {
			switch flag {
			case 'L':
				m.Role = "leader"
			case 'v':
				m.Role = "voter"
			case 'd':
				m.State = "down"
			case 'o':
				m.Standing = "out"
			case 'w':
				m.Weight = 0
			case 'n':
				m.NoVote = true
			}
		}
		members = append(members, m)
	}
	return members
}

func checkLines(t *testing.T, name string, lines []string, want string) {
	t.Helper()
	if got := strings.Join(lines, "\n"); (got == "") != (want == "") || !strings.Contains(got, want) {
		t.Errorf("%s: %q, want %q", name, got, want)
	}
}

func TestGoalWarnings(t *testing.T) {
	for _, row := range []struct{ name, members, neededZones, want string }{
		{"three zones", "a1L b1v c1v", "", ""},
		{"two zones fail over by hand", "a1L a2v a3v b1", "a", ""},
		{"a third zone that may not vote", "a1L a2v b1v c1n", "a", ""},
		{"the second zone is down", "a1L a2v a3v b1d", "a", "so the mesh is read-only until another zone is back, or has been down for --out-after; " +
			"to accept pushes now, run flotilla settings set survive node, unless that zone has taken over"},
		{"a site that may not vote is no witness", "a1L a2v a3v b1d c1wn", "a", "so the mesh is read-only"},
		{"a node that is out is no witness", "a1L a2v a3v b1d c1o", "a", "so the mesh is read-only"},
		{"the second zone is out", "a1L a2v a3v b1do", "a", "acknowledged without a copy in a second zone"},
		{"the second zone was removed", "a1L a2v a3v", "a", "acknowledged without a copy in a second zone"},
		{"one zone and the witness are left", "a1d b1L b2v c1vw", "b", "only one zone that stores blobs is up"},
		{"the witness is down", "a1L a2v b1v c1dw", "a", "read-only if zone a fails"},
	} {
		s := admin.Status{Members: parseMembers(row.members), Votes: admin.VotesStatus{NeededZones: strings.Fields(row.neededZones)}}
		checkLines(t, row.name+", without the goal", GoalWarnings(s), "")
		s.Cluster.Survive = admin.SurviveZone
		checkLines(t, row.name, GoalWarnings(s), row.want)
	}
}

func TestGoalWarningNamesWhatTheVotesLack(t *testing.T) {
	for _, row := range []struct {
		leader   string
		spare    int
		isMoving bool
		want     string
	}{
		{"", -1, false, "the quorum is lost"},
		{"", 0, false, "start the nodes that are down"},
		{"a1", -1, true, "the voters are being rebalanced"},
	} {
		s := admin.Status{Leader: row.leader, Members: parseMembers("a1v b1v c1v"), VotesMoving: row.isMoving}
		s.Votes = admin.VotesStatus{Spare: row.spare, NeededZones: []string{"a"}}
		s.Cluster.Survive = admin.SurviveZone
		checkLines(t, fmt.Sprint(row), GoalWarnings(s), row.want)
	}
}

func TestPlacementWarnings(t *testing.T) {
	for _, row := range []struct {
		name, members, main string
		spare               int
		want                string
	}{
		{"nothing is stated", "a1L a2v a3v", "", 1, ""},
		{"the leader is in the main zone", "a1L b1", "a", 0, ""},
		{"no leader", "a1v b1", "b", 0, ""},
		{"the votes are on their way", "a1L b1", "b", 0, "once its nodes have caught up"},
		{"the main zone is down", "a1L b1d", "b", 0, "its nodes are down"},
		{"the main zone was removed", "a1L", "b", 0, "no member that can lead"},
		{"separate domains", "a1L@x a2v@y a3v@z a4@x", "", 1, ""},
		{"the same name in two zones", "a1L@x b1v@x c1v@x", "", 1, ""},
		{"two of three votes", "a1L@x a2v@x a3v@y", "", 1, "a1, a2 share the failure domain a/x, so the mesh becomes read-only"},
		{"two of five votes", "a1L@x a2v@x a3v a4v a5v", "", 2, "a/x; run"},
		{"all owners", "a1L@x a2@x a3w@y", "", 0, "every copy is lost"},
		{"a single node", "a1L@x", "", 0, ""},
	} {
		s := admin.Status{Members: parseMembers(row.members), Cluster: admin.ClusterStatus{MainZone: row.main}, Votes: admin.VotesStatus{Spare: row.spare}}
		checkLines(t, row.name, PlacementWarnings(s), row.want)
	}
}
