package reach

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func manyMembers(zones, perZone int) (members []Member) {
	for z := range zones {
		for i := range perZone {
			members = append(members, Member{ID: fmt.Sprint("z", z, "-", i), Zone: fmt.Sprint("z", z), HasWeight: true, IsUp: true})
		}
	}
	return members
}

func TestReportsOfLargeMeshesFit(t *testing.T) {
	const maxBytes = 161
	for name, c := range map[string]struct {
		members  []Member
		isBroken func(i int) bool
	}{
		"nothing":                  {manyMembers(3, 100), func(int) bool { return false }},
		"some members":             {manyMembers(3, 100), func(i int) bool { return i%10 == 9 }},
		"a large zone and one":     {manyMembers(3, 100), func(i int) bool { return i >= 199 }},
		"a site reaches only hub":  {manyMembers(200, 2), func(i int) bool { return i >= 4 }},
		"a few of very many sites": {manyMembers(200, 2), func(i int) bool { return i >= 340 }},
	} {
		var broken, reached []Member
		for i, m := range c.members {
			if c.isBroken(i) {
				broken = append(broken, m)
			} else {
				reached = append(reached, m)
			}
		}
		c.members[0].Report = encodeReport(broken, reached, true, maxBytes)
		v := newView(c.members)
		if len(c.members[0].Report) > maxBytes || !v.IsBehind("z0-0") || len(v.BrokenLinks()) != len(broken) {
			t.Errorf("%s: %d of %d links in %q", name, len(v.BrokenLinks()), len(broken), c.members[0].Report)
		}
		for i, m := range c.members {
			if v.IsBroken("z0-0", m.ID) != c.isBroken(i) {
				t.Errorf("%s: wrong about %s", name, m.ID)
			}
		}
	}
}

func TestTruncatedReportKeepsVoters(t *testing.T) {
	members := manyMembers(1, 100)
	members[99].IsVoter = true
	members[0].Report = encodeReport(members[1:], members[:1], false, 9)
	if got := newView(members).BrokenLinks(); len(got) != 2 || got[1].To != "z0-99" {
		t.Errorf("got %v", got)
	}
}

func TestSitesWithoutWeightOrVoteNeedNoLink(t *testing.T) {
	members := manyMembers(3, 1)
	members[1].HasWeight, members[2].HasWeight = false, false
	members[1].Report = encodeReport(members[2:], members[:2], false, 100)
	if got := newView(members).BrokenLinks(); len(got) > 0 {
		t.Errorf("got %v", got)
	}
}

func TestStatusNamesLinksAndIsBounded(t *testing.T) {
	statusOf := func(members []Member) (admin.Status, []Warning) {
		s := admin.Status{Leader: members[0].ID}
		for _, m := range members {
			s.Members = append(s.Members, admin.MemberStatus{ID: m.ID, Name: m.ID, Zone: m.Zone, State: "up"})
		}
		warnings := newView(members).AddToStatus(&s, func(string) bool { return false })
		return s, warnings
	}
	members := manyMembers(3, 2)
	members[2].Report = encodeReport(members[:2], members[2:], true, 100)
	s, warnings := statusOf(members)
	if len(warnings) != 2 || warnings[0].Problem != "z1-0 in zone z1 cannot connect to z0-0, z0-1 in zone z0" ||
		warnings[1].Problem != "Raft replication from the leader does not reach z1-0" || !s.Members[2].Behind || len(s.BrokenLinks) != 2 {
		t.Errorf("got %q and %v", warnings, s.BrokenLinks)
	}

	members = manyMembers(1, 3)
	members[1].Report = encodeReport(members[2:], members[:2], false, 100)
	members[2].Report = encodeReport(members[1:2], []Member{members[0], members[2]}, false, 100)
	_, warnings = statusOf(members)
	if len(warnings) != 1 || warnings[0].Problem != "z0-1, z0-2 cannot connect to each other" {
		t.Errorf("got %q", warnings)
	}

	members = manyMembers(1, 3)
	members[1].Report = encodeReport(members[:1], members[1:], false, 100)
	members[2].Report = members[1].Report
	_, warnings = statusOf(members)
	if len(warnings) != 1 || warnings[0].Problem != "z0-0 cannot be reached by z0-1, z0-2" {
		t.Errorf("got %q", warnings)
	}

	members = viewWithDelays(LinkDelay, 1000, 0, 0).members
	members[1].Report = encodeReport(nil, members, true, 100)
	_, warnings = statusOf(members)
	if len(warnings) != 1 || warnings[0].Problem != "0 has a slow or lossy link" {
		t.Errorf("got %q", warnings)
	}

	members = manyMembers(100, 1)
	for i := 1; i < len(members); i++ {
		members[i].Report = encodeReport(slices.Concat(members[1:i], members[i+1:]), []Member{members[0], members[i]}, false, 100)
	}
	s, warnings = statusOf(members)
	if len(warnings) != maxLinkWarnings+1 || len(s.BrokenLinks) != admin.MaxBrokenLinks || s.BrokenLinksTotal != 99*98 {
		t.Errorf("%d warnings, %d of %d links", len(warnings), len(s.BrokenLinks), s.BrokenLinksTotal)
	}
}

func FuzzParseReport(f *testing.F) {
	for _, s := range []string{"", "0", "1abcd", "3abcdefgh", "2abc", "9abcd", strings.Repeat("0", 513)} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		if r := parseReport(s); len(r.keys)*keyLength > len(s) {
			t.Errorf("%d keys in %q", len(r.keys), s)
		}
	})
}
