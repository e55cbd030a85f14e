package metadata

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// parseMembers makes members of "a1 a2 b1": the letter is the zone.
func parseMembers(ids string) []Member {
	var ms []Member
	for id := range strings.FieldsSeq(ids) {
		ms = append(ms, Member{ID: id, Zone: id[:1]})
	}
	return ms
}

func set(ids string) map[string]bool {
	s := make(map[string]bool)
	for id := range strings.FieldsSeq(ids) {
		s[id] = true
	}
	return s
}

func TestPickVoters(t *testing.T) {
	for _, tc := range []struct {
		name                  string
		members, gone, voters string // voters: the leader first
		want                  string
	}{
		{"a mesh of one", "a1", "", "a1", "a1"},
		{"of two: the founder alone", "a1 a2", "", "a1", "a1"},
		{"of two, and not the founder leads", "a1 a2", "", "a2", "a2"},
		{"of three", "a1 a2 a3", "", "a1", "a1 a2 a3"},
		{"of three, one never seen: not two", "a1 a2 a3", "a3", "a1", "a1"},
		{"of three, a voter gone: it stays", "a1 a2 a3", "a3", "a1 a2 a3", "a1 a2 a3"},
		{"of four, a voter gone: it is replaced", "a1 a2 a3 a4", "a3", "a1 a2 a3", "a1 a2 a4"},
		{"it comes back: those who vote stay", "a1 a2 a3 a4", "", "a1 a2 a4", "a1 a2 a4"},
		{"of four, two gone: one keeps its vote", "a1 a2 a3 a4", "a3 a4", "a1 a2 a3", "a1 a2 a3"},
		{"of six: three", "a1 a2 a3 a4 a5 a6", "", "a1 a2 a3", "a1 a2 a3"},
		{"of seven: five", "a1 a2 a3 a4 a5 a6 a7", "", "a1 a2 a3", "a1 a2 a3 a4 a5"},
		{"of seven, four there: not four", "a1 a2 a3 a4 a5 a6 a7", "a5 a6 a7", "a1 a2 a3", "a1 a2 a3"},
		{"of seven, two voters gone: they stay", "a1 a2 a3 a4 a5 a6 a7", "a4 a5 a6 a7", "a1 a2 a3 a4 a5", "a1 a2 a3 a4 a5"},
		{"of twenty: five", "a1 a2 a3 a4 a5 b1 b2 b3 b4 b5 c1 c2 c3 c4 c5 d1 d2 d3 d4 d5", "", "a1", "a1 a2 b1 c1 d1"},
		{"spread over zones", "a1 a2 b1 b2 c1 c2", "", "a1", "a1 b1 c1"},
		{"spread although all vote in one zone", "a1 a2 b1 b2 c1 c2", "", "a1 a2 b1", "a1 b1 c1"},
		{"two equal zones: who votes stays", "a1 a2 a3 b1 b2 b3", "", "b3 b2 b1", "b1 b2 b3"},
		{"a zone is gone", "a1 a2 b1 b2 c1 c2", "b1 b2", "a1 b1 c1", "a1 a2 c1"},
		{"the leader is not known as gone", "a1 a2 a3", "a1", "a1 a2 a3", "a1 a2 a3"},
		{"nobody votes yet", "a1 a2 a3", "", "", "a1 a2 a3"},
		{"no members", "", "", "a1", ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			alive := set(tc.members)
			for id := range set(tc.gone) {
				delete(alive, id)
			}
			got := pickVoters(Cluster{}, parseMembers(tc.members), alive, strings.Fields(tc.voters))
			slices.Sort(got)
			if fmt.Sprint(got) != fmt.Sprint(strings.Fields(tc.want)) {
				t.Errorf("%v, want %s", got, tc.want)
			}
		})
	}
}

func TestNextStep(t *testing.T) {
	for _, tc := range []struct {
		name                        string
		voters, picked, gone, ready string
		want                        string // +id gives a vote, -id takes it
	}{
		{"all is well", "a b c", "a b c", "", "", ""},
		{"the first of a pair", "a", "a b c", "", "b c", "+b"},
		{"not without the second", "a", "a b c", "", "c", ""},
		{"the second of a pair", "a b", "a b c", "", "c", "+c"},
		{"the second is not ready", "a b", "a b c", "", "", ""},
		{"three to five", "a b c", "a b c d e", "", "d e", "+d"},
		{"a dead voter goes first", "a b c", "a b d", "c", "d", "-c"},
		{"but not before its successor is ready", "a b c", "a b d", "c", "", ""},
		{"then the successor comes", "a b", "a b d", "", "d", "+d"},
		{"a live voter goes last", "a b c", "a b d", "", "d", "+d"},
		{"once its successor votes", "a b c d", "a b d", "", "", "-c"},
		{"too many voters", "a b c", "a", "", "", "-c"},
		{"too many, one dead", "a b c", "a", "b", "", "-b"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			alive := set(tc.voters + " " + tc.picked)
			for id := range set(tc.gone) {
				delete(alive, id)
			}
			ready := set(tc.ready)
			s, ok := nextVoterChange(strings.Fields(tc.voters), strings.Fields(tc.picked), alive, func(id string) bool { return ready[id] })
			got := ""
			switch {
			case ok && s.promote:
				got = "+" + s.id
			case ok:
				got = "-" + s.id
			}
			if got != tc.want {
				t.Errorf("%q, want %q", got, tc.want)
			}
		})
	}
}

// From wherever it starts, nextVoterChange arrives at what was picked, never takes the
// leader's vote, and has an even number of voters only in passing.
func TestStepsArrive(t *testing.T) {
	everyone := strings.Fields("a b c d e f g")
	for from := 1; from < 1<<len(everyone); from += 2 { // the leader, a, always votes
		for _, want := range []string{"a", "a b c", "a d g", "a b c d e", "a c e f g"} {
			var voters []string
			for i, id := range everyone {
				if from&(1<<i) != 0 {
					voters = append(voters, id)
				}
			}
			picked, even := strings.Fields(want), 0
			for range 20 {
				s, ok := nextVoterChange(voters, picked, set("a b c d e f g"), func(string) bool { return true })
				if !ok {
					break
				}
				if s.promote {
					voters = append(voters, s.id)
				} else {
					voters = without(voters, []string{s.id})
				}
				if len(voters)%2 == 0 {
					even++
				} else {
					even = 0
				}
				if even > 1 || voters[0] != "a" {
					t.Fatalf("from %b to %s by %v", from, want, voters)
				}
			}
			slices.Sort(voters)
			if !slices.Equal(voters, picked) {
				t.Fatalf("from %b to %s: arrived at %v", from, want, voters)
			}
		}
	}
}

func TestTending(t *testing.T) {
	var now time.Time
	at := func(seconds int) time.Time { return now.Add(time.Duration(seconds) * time.Second) }
	look := func(d *reconcileState, second int, alive string) string {
		steady := d.updateLiveness(parseMembers("a1 a2 a3"), strings.Fields(alive), []string{"a1", "a2"}, at(second), 2*time.Second)
		var ids []string
		for id, ok := range steady {
			if ok {
				ids = append(ids, id)
			}
		}
		slices.Sort(ids)
		return strings.Join(ids, " ")
	}
	t.Run("liveness counts once it lasts", func(t *testing.T) {
		now = time.Now()
		d := &reconcileState{liveness: make(map[string]memberLiveness)}
		for _, s := range []struct {
			second      int
			alive, want string
		}{
			{0, "a1 a3", "a1 a2"}, // a2 votes, and was here until proven gone; a3 is a newcomer
			{1, "a1 a3", "a1 a2"},
			{2, "a1 a3", "a1 a3"},
			{3, "a1 a2", "a1 a3"}, // a2 is back, a3 gone, for how long?
			{4, "a1 a3", "a1 a3"}, // not for long
			{5, "a1 a2 a3", "a1 a3"},
			{6, "a1 a2 a3", "a1 a3"},
			{7, "a1 a2 a3", "a1 a2 a3"},
		} {
			if got := look(d, s.second, s.alive); got != s.want {
				t.Errorf("at %d s: %q, want %q", s.second, got, s.want)
			}
		}
	})
	t.Run("how long somebody has been there, or gone", func(t *testing.T) {
		now = time.Now()
		d := &reconcileState{liveness: make(map[string]memberLiveness)}
		for _, s := range []struct {
			second     int
			alive      string
			back, gone string // for 2 s
		}{
			{0, "a1 a3", "", ""}, // a2 votes, which is no reason to take it for back
			{1, "a1 a3", "", ""},
			{2, "a1 a3", "a1 a3", "a2"},
			{3, "a1 a2", "a1", ""},
			{4, "a1", "a1", ""},
			{5, "a1", "a1", "a3"},
			{6, "a1 a3", "a1", "a2"},
		} {
			look(d, s.second, s.alive)
			var back, gone []string
			for _, id := range []string{"a1", "a2", "a3", "a4"} {
				if d.hasBeenInStateFor(id, true, at(s.second), 2*time.Second) {
					back = append(back, id)
				}
				if d.hasBeenInStateFor(id, false, at(s.second), 2*time.Second) {
					gone = append(gone, id)
				}
			}
			if strings.Join(back, " ") != s.back || strings.Join(gone, " ") != s.gone {
				t.Errorf("at %d s: back %v, gone %v, want %q, %q", s.second, back, gone, s.back, s.gone)
			}
		}
	})
	t.Run("who is gone often must be there for longer", func(t *testing.T) {
		now = time.Now()
		d := &reconcileState{liveness: make(map[string]memberLiveness)}
		second := 0
		for _, want := range []int{2, 4, 8, 16, 32, 32} { // seconds until it counts as alive
			look(d, second, "a1")
			look(d, second+2, "a1")
			second += 3
			look(d, second, "a1 a2")
			if got := look(d, second+want-1, "a1 a2"); got != "a1" {
				t.Errorf("%d s after its return: %s", want-1, got)
			}
			if got := look(d, second+want, "a1 a2"); got != "a1 a2" {
				t.Errorf("%d s after its return: %s", want, got)
			}
			second += want + 1
		}
	})
	t.Run("an even number ends", func(t *testing.T) {
		now = time.Now()
		d := &reconcileState{promoted: "b"}
		for _, s := range []struct {
			second int
			voters string
			want   string
		}{
			{0, "a b", ""}, {9, "a b", ""}, {10, "a b", "b"},
			{11, "a", ""}, {12, "a c", ""}, {21, "a c", ""}, {22, "a c", "c"},
			{23, "a c d e", "e"}, {24, "a b c d", "b"}, {25, "b a", "a"},
		} {
			step, ok := d.demotionForEvenCount(strings.Fields(s.voters), at(s.second), 10*time.Second)
			if step.id != s.want || step.promote || ok != (s.want != "") {
				t.Errorf("at %d s, %s: %+v, want %q", s.second, s.voters, step, s.want)
			}
		}
	})
}

// A mesh that grows one by one has the right voters at each size, and one that
// goes is replaced.
func TestVotersFollowMembers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		for i, want := range []int{1, 1, 3, 3, 3, 3, 5} {
			m.add(string(rune('a' + i%3)))
			m.settle(want)
		}
		zones := make(map[string]int)
		leader := m.leader()
		for _, id := range leader.Status().Voters {
			zones[m.node(id).zone]++
		}
		if len(zones) != 3 {
			t.Errorf("voters by zone: %v", zones)
		}
		var gone *testNode
		for _, id := range leader.Status().Voters {
			if id != leader.id {
				gone = m.node(id)
			}
		}
		gone.stop()
		eventually(t, "another voter", func() error {
			s := leader.Status()
			if len(s.Voters) != 5 || contains(s.Voters, gone.id) {
				return fmt.Errorf("voters %v", s.Voters)
			}
			return nil
		})
		must(t, leader.push("r", "x", 1))
	})
}

func TestInlineLimit(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		n := m.add("a")
		if got := n.InlineLimit(); got != 256<<10 {
			t.Errorf("one zone: %d", got)
		}
		m.add("b")
		if got := n.InlineLimit(); got != 32<<10 {
			t.Errorf("two zones: %d", got)
		}
	})
}

// After any crash the largest site has the votes and the lead again, and a site
// that is cut off stops nobody there.
func TestVotesStayWithLargestZone(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		for zone := range strings.FieldsSeq("ship office office ship office") { // a small site founds it
			m.add(zone)
		}
		atHome := func() error {
			for _, n := range m.running() {
				s := n.Status()
				if len(s.Voters) != 3 || s.Leader == "" {
					return fmt.Errorf("%s: voters %v, leader %q", n.id, s.Voters, s.Leader)
				}
				for _, id := range append(s.Voters, s.Leader) {
					if v := m.node(id); v == nil || v.zone != "office" {
						return fmt.Errorf("%s votes or leads", id)
					}
				}
			}
			return nil
		}
		eventually(t, "votes and lead at the office", atHome)
		for i := range 3 {
			crashed := m.leader()
			crashed.stop()
			must(t, m.leader().push("r", "x", i))
			crashed.start(nil)
			eventually(t, "votes and lead at the office again", atHome)
		}
		var office, ship []*testNode
		for _, n := range m.running() {
			if n.zone == "ship" {
				ship = append(ship, n)
			} else {
				office = append(office, n)
			}
		}
		m.setPartition(office, ship, true)
		must(t, office[0].push("r", "y", 1))
	})
}

// A member that is not to vote gives its vote back, also where it founded the
// mesh, and once no member of an older version is left.
func TestNoVote(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		m.noVote = 1
		founder := m.addLevel("z", state.LevelNamedBy)
		m.add("z")
		m.add("z")
		m.settle(3)
		if voters := founder.Status().Voters; !contains(voters, founder.id) {
			t.Errorf("voters %v, while a member does not know of NoVote", voters)
		}
		founder.level = FeatureLevel
		founder.join() // as it does after an upgrade
		eventually(t, "the founder votes no longer", func() error {
			for _, n := range m.running() {
				if s := n.Status(); contains(s.Voters, founder.id) || s.Leader == "" || s.Leader == founder.id {
					return fmt.Errorf("voters %v, leader %q", s.Voters, s.Leader)
				}
			}
			return nil
		})
		must(t, founder.push("r", "x", 1))
	})
}

// Members become voters although each of their answers takes longer than the interval between the leader's passes.
func TestDistantMembersBecomeVoters(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		m.roundTrip = 3 * m.timing.Tick
		for _, zone := range []string{"a", "b", "c"} {
			m.add(zone)
		}
		m.settle(3)
	})
}

// describeConfiguration returns the voters, the non-voters and the members that are out, or else the other leader.
func (n *scriptedNode) describeConfiguration() string {
	if n.leader() != "a" {
		return n.leader() + " leads"
	}
	voters, nonVoters := n.votersAndNonVoters()
	description := strings.Join(voters, "") + "/" + strings.Join(nonVoters, "")
	for _, m := range n.Members() {
		if m.Out {
			description += " without " + m.ID
		}
	}
	return description
}

// The leader makes one pass every second. A member counts as up or down after 2 seconds, and is out after 12.
func TestNextChangeOfTheConfiguration(t *testing.T) {
	growing := script{voters: "a", nonVoters: "bc", leader: "a"}
	joinC := func(n *scriptedNode) { must(n.t, n.Join(n.t.Context(), newTestMember("c"))) }
	removeB := func(n *scriptedNode) { must(n.t, n.Remove(n.t.Context(), "b")) }
	resignFor := func(d time.Duration, ids ...string) condition {
		return func(n *scriptedNode) {
			for _, id := range ids {
				n.demotions.add(id, time.Now().Add(d))
			}
		}
	}
	moveAway := func(n *scriptedNode) { n.trans.SetZones(map[string]string{"a": "z", "b": "far", "c": "far"}) }
	preferFarZone := func(n *scriptedNode) {
		_, err := n.write(n.t.Context(), &wire.Command{Op: &wire.Command_Policy{Policy: &wire.Policy{MainZone: new("far")}}})
		must(n.t, err)
	}
	blockRecord := func(n *scriptedNode) {
		must(n.t, n.reclaimer.file.Write(n.state.Shown(), 2))
		must(n.t, errors.Join(os.RemoveAll(n.cfg.SoleVoterFile), os.MkdirAll(filepath.Join(n.cfg.SoleVoterFile, "file"), 0o700)))
	}
	joinUnrecorded := func(n *scriptedNode) {
		blockRecord(n)
		joinC(n)
	}
	for name, row := range map[string]struct {
		script                script
		change                condition
		isNewLeader           bool // it has not watched the members before
		lagsWhileEven         bool // every member does, while the number of voters is even
		roundTrip             time.Duration
		down, silent, lagging string
		want                  []string // each change, after the number of its pass
	}{
		"all is well":                {script: script{voters: "acd", nonVoters: "b", leader: "a"}},
		"a new leader of three":      {script: script{voters: "acd", nonVoters: "b", leader: "a"}, isNewLeader: true},
		"the last IDs go first":      {script: script{voters: "eBadc", leader: "a"}, isNewLeader: true, want: []string{"0 Badc/e", "1 Bac/ed"}},
		"in any order of the voters": {script: script{voters: "abcde", leader: "a"}, want: []string{"0 abcd/e", "1 abc/de"}},
		"all members resign":         {script: script{voters: "abc", leader: "a"}, change: resignFor(time.Hour, "a", "b", "c")},
		"a resignation has expired":  {script: asLeader, change: resignFor(-time.Second, "a")},
		"a new leader resigns":       {script: script{voters: "ab", leader: "a"}, change: resignFor(time.Hour, "a"), isNewLeader: true, want: []string{"2 b leads"}},
		"another zone is to lead": {
			script: script{voters: "abc", nonVoters: "d", leader: "a", remote: "d"}, change: preferFarZone,
			want: []string{"0 abcd/", "1 abd/c", "6 b leads"},
		},
		"a new member":                 {script: asSoleVoter, change: joinC, lagging: "c", want: []string{"0 a/bc"}},
		"that is down":                 {script: asSoleVoter, change: joinC, down: "c", want: []string{"12 a/b without c"}},
		"that cannot be recorded":      {script: asSoleVoter, change: joinUnrecorded},
		"two members have caught up":   {script: growing, want: []string{"0 ab/c", "1 abc/"}},
		"they are far away":            {script: growing, change: moveAway, roundTrip: 2 * time.Second, want: []string{"0 ab/c", "1 abc/"}},
		"the record cannot be deleted": {script: growing, change: blockRecord},
		"the leader lags":              {script: growing, change: lagBehind},
		"the leader resyncs":           {script: growing, change: loseTail},
		"the second of a pair lags":    {script: script{voters: "ab", nonVoters: "c", leader: "a"}, lagging: "c", want: []string{"10 a/bc"}},
		"it lags once the first has its vote": {
			script: script{voters: "ace", nonVoters: "bdfg", leader: "a"}, lagsWhileEven: true,
			want: []string{"0 aceb/dfg", "11 ace/bdfg", "12 aceb/dfg"},
		},
		"a voter is down":                {script: asLeader, down: "c", want: []string{"2 ab/cd", "3 abd/c", "12 abd/c without c"}},
		"and another is silent":          {script: asLeader, down: "c", silent: "bc"},
		"a silent voter goes first":      {script: script{voters: "abcde", leader: "a"}, silent: "cd", want: []string{"0 abce/d", "1 abc/de"}},
		"a removed member":               {script: asSoleVoter, change: removeB, want: []string{"2 a/"}},
		"the leader resigns":             {script: asLeader, change: resignFor(time.Hour, "a"), want: []string{"0 b leads"}},
		"the leader is in a small zone":  {script: script{voters: "abc", leader: "a", remote: "a"}, want: []string{"6 b leads"}},
		"gossip does not show this node": {script: asLeader, down: "a", want: []string{"12 abc/d without a"}},
	} {
		row.script.run(t, name, func(t *testing.T, n *scriptedNode) {
			n.cfg.OutAfter = 12 * time.Second
			everyone := strings.Split(row.script.voters+row.script.nonVoters, "")
			n.cfg.Alive = func() []string { return without(slices.Concat(everyone, []string{"c"}), strings.Split(row.down, "")) }
			n.answer = func(member string, r *http.Request) (any, error) {
				time.Sleep(row.roundTrip)
				voters, _ := n.votersAndNonVoters()
				switch {
				case strings.Contains(row.silent, member), r.Context().Err() != nil:
					return nil, errSilent
				case r.URL.Path == "/metadata/term":
					return termMessage{2}, nil
				case strings.Contains(row.lagging, member), row.lagsWhileEven && len(voters)%2 == 0:
					return indexMessage{1}, nil
				}
				return indexMessage{n.raft.LastIndex()}, nil
			}
			reconciler := &reconcileState{
				term: 2, liveness: map[string]memberLiveness{}, removedSince: map[string]time.Time{},
				keepLeadUntil: time.Now().Add(5500 * time.Millisecond), ranking: &reachRanking{self: "a"},
			}
			if !row.isNewLeader {
				reconciler.updateLiveness(n.Members(), everyone, everyone, time.Now().Add(-time.Hour), 0)
			}
			row.change.applyTo(n)

			var got []string
			for pass := range 14 {
				before := n.describeConfiguration()
				changed, err := n.reconcileMembership(t.Context(), reconciler)
				time.Sleep(time.Second)

				after := n.describeConfiguration()
				if after != before {
					got = append(got, fmt.Sprint(pass, " ", after))
				}
				if changed != (after != before) {
					t.Errorf("pass %d from %s to %s reports a change: %t, %v", pass, before, after, changed, err)
				}
				if record := n.reclaimer.file.Read(1); record != nil && (record.Term != 2 || !n.isSoleVoter()) {
					t.Errorf("with %s the node has the record %+v, want one only as the sole voter of term 2", after, record)
				}
			}

			if !slices.Equal(got, row.want) {
				t.Errorf("the changes are %q, want %q", got, row.want)
			}
		})
	}
}

func TestOnlyALeaderCallsAMemberCaughtUp(t *testing.T) {
	asFollower.run(t, "follower", func(t *testing.T, n *scriptedNode) {
		n.answer = func(string, *http.Request) (any, error) { return indexMessage{n.Applied()}, nil }
		if n.isMemberCaughtUp(t.Context(), "c", time.Second) {
			t.Error("a node that does not know the commit index calls a member caught up, want it not to")
		}
	})
}
