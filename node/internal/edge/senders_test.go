package edge

import (
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestASeriesThatTwoSendersHaveSharedKeepsTheTagsOfBoth(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const patterns = "logs/**:*"
		m := newTestMesh(t)
		ofA, ofB := newImage("a"), newImage("b")
		m.place("logs/a", ofA)
		m.place("logs/b", ofB)
		m.applyList(m.newList(ofA.as("logs/a:1")), ApplyOptions{Scope: patterns})
		fromB := m.newList(ofB.as("logs/b:1"))
		fromB.Centre = "b/1"
		m.applyList(fromB, ApplyOptions{Scope: patterns}) // as version 0.10.0 has stored it

		fromA := m.newList(ofA.as("logs/a:2"))
		scopeOfA, err := m.FindScope(patterns, fromA)
		m.must(err)
		scopeOfB, err := m.FindScope(patterns, fromB)
		m.must(err)
		if scopeOfA != patterns || scopeOfB == patterns {
			t.Fatalf("the senders get the scopes %q and %q; want the stored one only for the first", scopeOfA, scopeOfB)
		}

		m.applyList(fromA, ApplyOptions{Scope: scopeOfA})
		m.expectTag("logs/a:1", testImage{})
		m.expectTag("logs/b:1", ofB)
	})
}
