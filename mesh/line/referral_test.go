package line

import (
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
)

func TestRefer(t *testing.T) {
	const mib = 1 << 20
	for _, row := range []struct {
		name string
		do   func(c *crowd)
		from string
		at   int64
		want string
	}{
		{"nobody here wants it", func(*crowd) {}, "h", mib, ""},
		{"the end of the chain", func(c *crowd) { c.chain3(9 * mib) }, "h", mib, "c"},
		{"its source is the end of the chain", func(c *crowd) { c.chain3(9 * mib) }, "c", mib, ""},
		{"the end of the chain has hardly more", func(c *crowd) { c.chain3(9 * mib) }, "h", 8 * mib, ""},
		{"the end of the chain is slow", func(c *crowd) { c.chain3(9 * mib); c.slowUntil["c"] = c.now.Add(time.Minute) }, "h", mib, ""},
		{"all here have finished", func(c *crowd) {
			c.chain3(9 * mib)
			for node, from := range map[string]string{"a": "h", "b": "a", "c": "b"} {
				c.say("blob", Step{Node: node, At: 9 * mib, From: from, Done: true})
			}
		}, "h", mib, ""},
	} {
		t.Run(row.name, func(t *testing.T) {
			c := newCrowd()
			row.do(c)
			for range 2 { // whoever is referred takes nobody's place
				s := Step{Node: "far", At: row.at, From: row.from}
				if got := c.Refer(digest.FromString("blob"), s, c.now).From; got != row.want {
					t.Fatalf("referred to %q, want %q", got, row.want)
				}
			}
			if n := c.blobChain(); n != nil && n.nodes["far"] != nil {
				t.Error("a node of another zone stands in the chain")
			}
		})
	}
}

// A chain that has just begun has no known lead. The wait for it must end whether or not its nodes report again.
func TestReferralWaitsOnlyForYoungChain(t *testing.T) {
	const at = 64 << 10
	for _, row := range []struct {
		name     string
		do       func(c *crowd)
		from     string
		wantWait bool
	}{
		{"the chain has just begun", func(*crowd) {}, "h", true},
		{"the source feeds nobody", func(*crowd) {}, "c", false},
		{"the chain is silent", func(c *crowd) { c.now = c.now.Add(silenceTimeout) }, "h", false},
		{"the chain is known to be slow", func(c *crowd) {
			c.now = c.now.Add(StepEvery)
			for node, from := range map[string]string{"a": "h", "b": "a", "c": "b"} {
				c.say("blob", Step{Node: node, At: at, From: from})
			}
		}, "h", false},
	} {
		c := newCrowd()
		c.chain3(at)
		row.do(c)

		got := c.Refer(digest.FromString("blob"), Step{Node: "far", At: at, From: row.from}, c.now)
		if want := (Turn{Wait: row.wantWait}); got != want {
			t.Errorf("%s: the reply is %+v, want %+v", row.name, got, want)
		}
	}
}

// chain3 puts a, b and c into a chain behind the head, all at at.
func (c *crowd) chain3(at int64) {
	c.head.Done = true
	from := "h"
	for _, n := range []string{"a", "b", "c"} {
		c.ask(n)
		c.say("blob", Step{Node: n, At: at, From: from})
		from = n
	}
}
