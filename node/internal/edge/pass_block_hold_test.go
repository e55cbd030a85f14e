package edge

import (
	"testing"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestAHoldLetsOnlyARecalledGroupMove(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		v1, v2, bad := newImage("v1"), newImage("v2"), newImage("bad")
		m.place("till", v1, bad)
		m.place("pay", v1, v2)
		m.apply(append(inGroup(v1.as("till:stable"), v1.as("pay:stable")), v1.as("pay:other"))...) // a polled list needs copied images
		m.apply(append(inGroup(bad.as("till:stable"), v2.as("pay:stable")), v2.as("pay:other"))...)
		list := m.newList(append(inGroup(v1.as("till:stable"), v1.as("pay:stable")), v1.as("pay:other"))...)
		list.Centre = "restored"
		applyPolled := func() {
			if result, err := m.Apply(t.Context(), list, ApplyOptions{}); err != nil || result.Held == "" {
				t.Fatalf("got %+v, %v; want a hold", result, err)
			}
		}
		applyPolled()
		m.expectTag("till:stable", bad)
		list.Directives = &sitelist.Directives{Hash: "0123456789abcdef", Blocks: []sitelist.Block{{Digest: bad.Digest, Reason: "bad"}}}
		m.applyList(list, ApplyOptions{Offline: true})
		m.expectTag("till:stable", bad)
		applyPolled()
		m.expectTag("till:stable", v1)
		m.expectTag("pay:stable", v1)
		m.expectTag("pay:other", v2)
	})
}

func TestOnlyACurrentCentresOwnBlockPassesAHold(t *testing.T) {
	runRows(t, map[string]string{
		"a centre on a snapshot": "runs=x5 a:v=2; runs=x1,y6 a:v=1 !2",
		"a replaced centre":      "a:v=1; c/2 a:v=2 resumed; a:v=1 !2",
		"another centre's block": "a:v=2; a:v=2 !2; c/2 a:v=1",
		"a blocked replacement":  "a:v=2 !1; c/2 a:v=1 !2",
		"a poll behind a bundle": "a:v=2; c/2 #5 a:v=1 !2 bundle; c/2 #4 a:v=3 !2",
	}, func(m *testMesh, script string) {
		m.applyInTurn(script)
		m.expectTags("a:v=2")
	})
}
