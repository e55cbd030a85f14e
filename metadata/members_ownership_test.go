package metadata

import (
	"strings"
	"testing"
)

func TestNextStanding(t *testing.T) {
	for _, tc := range []struct {
		name     string
		members  string // the letter is the zone; then o out, d draining, =n its weight
		gone     string
		replicas int
		want     string // -id puts out, +id takes in
	}{
		{"all is well", "a1 a2 a3 a4", "", 3, ""},
		{"one of four is gone", "a1 a2 a3 a4", "a2", 3, "-a2"},
		{"one of three: too few would stay", "a1 a2 a3", "a2", 3, ""},
		{"one of three, two copies", "a1 a2 a3", "a2", 2, "-a2"},
		{"two of five: one at a time", "a1 a2 a3 a4 a5", "a2 a4", 3, "-a2"},
		{"and then the other", "a1 a2o a3 a4 a5", "a2 a4", 3, "-a4"},
		{"and not a third", "a1 a2o a3 a4o a5", "a2 a4 a5", 3, ""},
		{"it is back", "a1 a2o a3 a4", "", 3, "+a2"},
		{"one is back, another gone: in first", "a1 a2o a3 a4 a5", "a4", 3, "+a2"},
		{"most of the weight", "a1 a2 a3 a4=4", "a4", 3, "-a4"},
		{"half of the members", "a1=9 a2", "a2", 1, ""},
		{"less than half of it", "a1=2 a2 a3=2", "a3", 1, "-a3"},
		{"those that are out count in the whole", "a1=2 a2 a3=2 a4=2o", "a3 a4", 1, ""},
		{"who drains counts nowhere", "a1 a2 a3=9d a4", "a4", 1, "-a4"},
		{"who drains is not put out", "a1 a2 a3 a4d a5", "a4", 3, ""},
		{"who drains is taken in", "a1 a2 a3 a4od", "", 3, "+a4"},
		{"who owns nothing, for what its zone pins", "a1 a2 a3 a4=0", "a4", 3, "-a4"},
		{"who owns nothing and is alone", "a1 a2 a3 b1=0", "b1", 3, ""},
		{"who owns nothing, in a zone that is cut off", "a1 a2 a3 b1=0 b2=0", "b1 b2", 3, ""},
		{"who owns nothing is out already", "a1 a2 a3 a4=0o", "a4", 3, ""},
		{"who owns nothing beside one that leaves", "a1 a2 a3 b1=0 b2=0d", "b1", 3, ""},
		{"who owns nothing is back", "a1 a2 a3 a4=0o", "", 3, "+a4"},
		{"who owns nothing does not stay", "a1 a2 a3 a4=0", "a3", 3, ""},
		{"a zone of two loses one", "a1 a2 a3 b1 b2", "b1 b2", 3, "-b1"},
		{"and keeps the other", "a1 a2 a3 b1o b2", "b1 b2", 3, ""},
		{"a zone of one", "a1 a2 a3 b1", "b1", 3, "-b1"},
		{"a zone of one, and one that drains", "a1 a2 a3 b1 b2d", "b1", 3, "-b1"},
		{"a zone of one, and one without weight", "a1 a2 a3 b1 b2=0", "b1", 3, "-b1"},
		{"who owns nothing and drains", "a1 a2 a3 a4=0d", "a4", 3, ""},
		{"the mesh of one", "a1", "a1", 1, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			gone := set(tc.gone)
			is := func(id string) bool { return gone[id] }
			id, out, ok := nextOwnershipChange(owners(tc.members), func(id string) bool { return !gone[id] }, is, tc.replicas)
			got := map[bool]string{true: "-", false: "+"}[out] + id
			if !ok {
				got = ""
			}
			if got != tc.want {
				t.Errorf("%q, want %q", got, tc.want)
			}
		})
	}
}

func TestMemberWithoutWeightStaysInUntilAnotherOfItsZoneIsStable(t *testing.T) {
	isUp := func(id string) bool { return id != "b1" && id != "b2" }
	isDown := func(id string) bool { return id == "b1" }

	if id, _, ok := nextOwnershipChange(owners("a1 a2 a3 b1=0 b2=0"), isUp, isDown, 3); ok {
		t.Errorf("%s changes while b2 is neither up nor down for long, want no change", id)
	}
}

func TestAwaitingRemoval(t *testing.T) {
	for _, tc := range []struct{ members, oneServer, gone, want string }{
		{"a1 a2 a3 a4=4", "", "a4", ""},
		{"a1 a2 a3", "", "a3", ""},
		{"a1 a2 a3 a4 a5 a6", "", "a4 a5 a6", "a6"},
		{"a1 a2 a3 a4 a5 a6 a7", "a4 a5 a6 a7", "a4 a5 a6 a7", ""},
		{"a1 a2 a3 b1 b2", "", "b1 b2", "b2"},
	} {
		members := owners(tc.members)
		for i, m := range members {
			if set(tc.oneServer)[m.ID] {
				members[i].Domain = "server"
			}
		}
		got := ""
		for _, m := range ListAwaitingRemoval(members, Cluster{Replicas: 3}, func(id string) bool { return set(tc.gone)[id] }) {
			got += m.ID
		}
		if got != tc.want {
			t.Errorf("%+v: got %q", tc, got)
		}
	}
}

// owners makes members of "a1 b1=0 c1n": the letter is the zone; =0 is the weight,
// and o, d and n say that they are out, draining, and to have no vote.
func owners(ids string) []Member {
	var ms []Member
	for f := range strings.FieldsSeq(ids) {
		m := Member{ID: f[:2], Zone: f[:1], Weight: 1}
		rest := f[2:]
		if strings.HasPrefix(rest, "=") {
			m.Weight, rest = uint32(rest[1]-'0'), rest[2:]
		}
		m.Out, m.Draining, m.NoVote = strings.Contains(rest, "o"), strings.Contains(rest, "d"), strings.Contains(rest, "n")
		ms = append(ms, m)
	}
	return ms
}
