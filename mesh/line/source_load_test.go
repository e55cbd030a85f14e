package line

import (
	"testing"
	"time"
)

// TestBusySource has the head send two layers, each to a chain of three nodes. Every trial reaches a third of the head's link.
func TestBusySource(t *testing.T) {
	const link = 1200 << 10
	type second [2]int64 // bytes of each layer; a negative number ends the layer
	even := second{link / 2, link / 2}
	starved := second{link * 9 / 10, link / 10}
	alone := second{0, link / 10}
	for _, row := range []struct {
		name       string
		firsts     [2]string
		seconds    []second
		wantBypass bool
	}{
		{"layers with one first node", [2]string{"a", "a"}, []second{even, even, even}, false},
		{"a stream starves at the start", [2]string{"a", "x"}, []second{starved, starved, starved, even}, false},
		{"a stream starves twice", [2]string{"a", "x"}, []second{even, starved, starved, starved, even, starved, starved, starved}, false},
		{"the other layer has just ended", [2]string{"a", "x"}, []second{even, starved, {-1, link / 10}, {0, link}}, false},
		{"a node is slow at an idle source", [2]string{"a", "x"}, []second{even, starved, {-1, link / 10}, alone}, true},
		{"a node stays slow at a busy source", [2]string{"a", "x"}, []second{starved, starved, starved, starved, starved, starved}, true},
	} {
		t.Run(row.name, func(t *testing.T) {
			c := newCrowd()
			c.head.Done = true
			layers := [2]string{"one", "two"}
			chains := [2][]string{{row.firsts[0], "b", "c"}, {row.firsts[1], "y", "z"}}
			for i, nodes := range chains {
				for _, node := range nodes {
					c.say(layers[i], Step{Node: node, Ask: true})
				}
			}
			var offsets [2]int64
			trials := 0
			hasBypass := false
			for _, sent := range row.seconds {
				c.now = c.now.Add(time.Second)
				for i, nodes := range chains {
					if sent[i] == 0 {
						continue
					}
					offsets[i] += max(0, sent[i])
					parent := "h"
					for _, node := range nodes {
						step := Step{Node: node, At: offsets[i], From: parent, Done: sent[i] < 0}
						turn := c.hear(layers[i], step)
						if turn.Try != "" {
							trials++
							step.Tried = turn.Try
							step.Speed = link / 3
							turn = c.hear(layers[i], step)
						}
						hasBypass = hasBypass || turn.From == "h"
						parent = node
					}
				}
			}
			if hasBypass != row.wantBypass {
				t.Errorf("the head sends a layer twice: %v, want %v", hasBypass, row.wantBypass)
			}
			if !row.wantBypass && trials != 2 {
				t.Errorf("%d speed trials, want 2", trials)
			}
		})
	}
}

// TestSlowNodeIsBypassedInEveryLayer has one node first in three chains. Each bypass makes the head busier.
func TestSlowNodeIsBypassedInEveryLayer(t *testing.T) {
	const rate = 1 << 20
	c := newCrowd()
	c.head.Done = true
	layers := []string{"one", "two", "three"}
	for _, layer := range layers {
		c.say(layer, Step{Node: "a", Ask: true})
		c.say(layer, Step{Node: "b", Ask: true})
	}
	c.now = c.now.Add(time.Second)
	for _, layer := range layers {
		c.say(layer, Step{Node: "a", At: rate, From: "h"})
	}
	for _, layer := range layers {
		step := Step{Node: "b", At: rate, From: "a"}
		step.Tried = c.hear(layer, step).Try
		step.Speed = 3.5 * rate
		if got := c.say(layer, step); got != "h" {
			t.Errorf("layer %s: b tries %q and moves to %q, want the head", layer, step.Tried, got)
		}
	}
}
