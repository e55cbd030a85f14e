package reach

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestANodeIsCutOffOnlyFromAllVotersThatAreUp(t *testing.T) {
	t.Parallel()
	for peers, want := range map[string]bool{ // each word has the broken directions of the link to one member, or its state
		"": false, "out out": true, "in in": true, "in out": false, "out well": false, "in well": false,
		"out out+relay": false, "out down": true, "out non-voter": true, "out+down": false,
	} {
		m := New(Config{ID: "self"})
		view := newView([]Member{{ID: "self", IsUp: true}})
		for i, word := range strings.Fields(peers) {
			l := &link{member: Member{ID: fmt.Sprint(i), IsVoter: word != "non-voter", IsUp: !strings.Contains(word, "down")}}
			if strings.Contains(word, "out") {
				l.brokenSince = time.Now()
			}
			if strings.Contains(word, "relay") {
				l.relay = "other"
			}
			m.links[l.member.ID] = l
			view.byID[l.member.ID] = viewedMember{Member: l.member, report: report{isInverse: word == "in"}}
		}
		m.view.Store(&view)
		if m.IsCutOff() != want {
			t.Errorf("%q: want %t", peers, want)
		}
	}
}
