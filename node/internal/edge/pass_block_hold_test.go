package edge

import (
	"testing"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

func TestAHoldLetsOnlyARecalledGroupMove(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		v1, v2, bad := newImage("v1"), newImage("v2"), newImage("bad")
		m.place("till", v1, bad)
		m.place("pay", v1, v2)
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
