package line

import (
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
)

// TestNodesAreJudgedByTheirInflow has the chain h, a, b, c and the branch o, x, for one layer among others. The node b and its
// child get a tenth of what a does.
func TestNodesAreJudgedByTheirInflow(t *testing.T) {
	const link = 4 << 20
	for _, row := range []struct {
		name       string
		inflowOfB  int64
		parentOfB  string
		fromIsSlow bool
		want       Turn // for c
	}{
		{"other layers fill the link", link, "a", false, Turn{}},
		{"the inflow is not measured yet", 0, "a", false, Turn{}},
		{"slow in all layers", link / 4, "a", false, Turn{From: "a", Slow: "b"}},
		{"slow behind an owner", link / 4, "h", false, Turn{From: "h", Slow: "b"}},
		{"found slow by another head", link, "a", true, Turn{From: "x"}},
	} {
		t.Run(row.name, func(t *testing.T) {
			c := newCrowd()
			c.head.Done = true
			c.AddOwners(digest.FromString("blob"), []string{"o"}, c.now)
			var got Turn
			for second := int64(1); second <= 4 && got.From == ""; second++ {
				c.now = c.now.Add(time.Second)
				fast, slow := second*link/4, second*link/40
				c.say("blob", Step{Node: "x", At: fast, From: "o", Inflow: link, SharesLink: true})
				if row.parentOfB == "a" {
					c.say("blob", Step{Node: "a", At: fast, From: "h", Inflow: link, SharesLink: true})
				}
				c.say("blob", Step{Node: "b", At: slow, From: row.parentOfB, Inflow: row.inflowOfB, SharesLink: true})
				got = c.hear("blob", Step{Node: "c", At: slow, From: "b", Inflow: link, SharesLink: true, FromIsSlow: row.fromIsSlow})
			}
			if got.From != row.want.From || got.Slow != row.want.Slow {
				t.Errorf("c is told %+v, want %+v", got, row.want)
			}
		})
	}
}

// TestFirstNodeOfARingIsNoSibling has the first node ask for the layer, and leave the head before it reports again.
func TestFirstNodeOfARingIsNoSibling(t *testing.T) {
	c := newCrowd()
	c.head.Done = true
	c.ask("first")
	report := func(second int64) string {
		c.now = c.now.Add(time.Second)
		c.say("blob", Step{Node: "idle", At: second << 21, From: "elsewhere", SharesLink: true})
		return c.say("blob", Step{Node: "successor", At: second << 20, From: "h", SharesLink: true})
	}
	for second := range int64(3) {
		if to := report(second + 1); to != "" {
			t.Fatalf("the head's successor moves to %q", to)
		}
	}
	if to := c.say("blob", Step{Node: "first", At: 1 << 20, From: "h", SharesLink: true}); to != "idle" {
		t.Errorf("a first node that has stayed at the head moves to %q, want idle", to)
	}
}
