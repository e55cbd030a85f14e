package state

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

func TestZoneSettingRules(t *testing.T) {
	survive := func(on bool) *wire.Policy { return &wire.Policy{SurviveZone: &on} }
	main := func(zone string) *wire.Policy { return &wire.Policy{MainZone: &zone} }
	copies := func(n int64) *wire.Policy { return &wire.Policy{Replicas: &n} }
	domain := func(name string) *wire.Standing { return &wire.Standing{Id: "2", Domain: &name} }
	member := func(id, zone string, weight uint32) *wire.Member {
		m := joined(id, "n"+id, "k"+id)
		m.Zone, m.Weight, m.Level = zone, weight, LevelZones
		return m
	}
	mesh := []any{founded(member("1", "a", 1), false), member("2", "b", 1), member("3", "w", 0), &wire.Policy{UntaggedAfter: int64(time.Hour)}}
	r := newReplica(t)
	for _, row := range []struct {
		name string
		ops  []any
		says string // error of the last operation; "" if it is accepted
		want string // copies, goal, main zone, and the failure domain of member 2
	}{
		{"the goal", []any{survive(true)}, "", "3 true  "},
		{"back to the default", []any{survive(true), survive(false)}, "", "3 false  "},
		{"the goal with one copy", []any{copies(1), survive(true)}, "set copies 2", "1 false  "},
		{"one copy with the goal", []any{survive(true), copies(1)}, "set survive node", "3 true  "},
		{"two copies with the goal", []any{survive(true), copies(2)}, "", "2 true  "},
		{"the goal with two copies", []any{copies(2), survive(true)}, "", "2 true  "},
		{"a draining main zone", []any{drained("2", true), main("b")}, "can lead", "3 false  "},
		{"the longest domain", []any{domain(strings.Repeat("d", maxIDLen)), domain("")}, "", "3 false  "},
		{"a domain that is too long", []any{domain(strings.Repeat("d", maxIDLen+1))}, "malformed", "3 false  "},
		{"a witness is no second zone", []any{drained("2", true), survive(true)}, "at least 2 zones", "3 false  "},
		{"the goal again while it is not met", []any{survive(true), out("2", true), survive(true)}, "", "3 true  "},
		{"the main zone", []any{survive(true), main("b")}, "", "3 true b "},
		{"no main zone", []any{main("b"), main("")}, "", "3 false  "},
		{"an unknown main zone", []any{main("b"), main("x")}, "no member is in", "3 false b "},
		{"a witness as the main zone", []any{main("w")}, "can lead", "3 false  "},
		{"a main zone that may not vote", []any{voteless("2", true), main("b")}, "can lead", "3 false  "},
		{"a domain outlasts other changes", []any{domain("rack"), member("2", "b", 2), out("2", true)}, "", "3 false  rack"},
		{"a domain is withdrawn", []any{domain("rack"), domain("")}, "", "3 false  "},
		{"a malformed domain", []any{domain("a b")}, "malformed", "3 false  "},
	} {
		t.Run(row.name, func(t *testing.T) {
			r.wipe()
			for _, op := range append(mesh[:len(mesh):len(mesh)], row.ops[:len(row.ops)-1]...) {
				r.must(command(0, op))
			}
			err := r.do(command(0, row.ops[len(row.ops)-1]))[0].Err
			if (err == nil) != (row.says == "") || (err != nil && !strings.Contains(err.Error(), row.says)) {
				t.Errorf("got %v, want %q", err, row.says)
			}
			r.restart()
			c := r.Cluster()
			if got := fmt.Sprintf("%d %t %s %s", c.Replicas, c.SurviveZone, c.MainZone, r.Members()[1].Domain); got != row.want || c.UntaggedAfter != time.Hour {
				t.Errorf("stored %q and retention %v, want %q and 1h", got, c.UntaggedAfter, row.want)
			}
		})
	}
}

// TestClusterRecord: a record keeps the bytes of the level that added its last field, so that replicas
// of two versions are equal.
func TestClusterRecord(t *testing.T) {
	const plain = "\x01m\x02\x03\x00"
	for want, change := range map[string]func(*Cluster){
		plain:                   func(*Cluster) {},
		plain + "\x05":          func(c *Cluster) { c.UntaggedAfter = 5 },
		plain + "\x00\x01\x00":  func(c *Cluster) { c.SurviveZone = true },
		plain + "\x05\x00\x01b": func(c *Cluster) { c.UntaggedAfter, c.MainZone = 5, "b" },
	} {
		c := Cluster{ID: "m", Epoch: 2, Replicas: 3}
		change(&c)
		if got := string(encodeCluster(c)); got != want {
			t.Errorf("%+v is encoded as %q, want %q", c, got, want)
		}
		if got, err := decodeCluster([]byte(want)); got != c || err != nil {
			t.Errorf("%q is decoded as %+v, %v", want, got, err)
		}
	}
}

func TestCheckAndPreviewOfPoliciesAgreeWithTheRules(t *testing.T) {
	founder := founderOfLevel(LevelZones)
	r := newReplica(t)
	r.must(command(0, founder))
	for zone, isAccepted := range map[string]bool{"unknown": false, founder.Zone: true} {
		ops := []*wire.Policy{{MainZone: &zone}}
		was := r.Cluster()

		checked := r.CheckPolicies(ops)
		before, after := r.PreviewPolicies(ops)
		applied := r.do(command(0, ops[0]))[0].Err

		if (checked == nil) != isAccepted || fmt.Sprint(checked) != fmt.Sprint(applied) {
			t.Errorf("the main zone %s: the check gives %v and the rule %v, want both to accept: %t", zone, checked, applied, isAccepted)
		}
		if before != was || (isAccepted && after != r.Cluster()) {
			t.Errorf("the main zone %s: the preview goes from %+v to %+v, want from %+v to %+v", zone, before, after, was, r.Cluster())
		}
	}
}

func TestPreviewAppliesPoliciesInOrder(t *testing.T) {
	founder := founderOfLevel(LevelZones)
	r := newReplica(t)
	r.must(command(0, founder))
	copies := int64(2)

	_, after := r.PreviewPolicies([]*wire.Policy{{MainZone: &founder.Zone}, {Replicas: &copies}})

	if after.MainZone != founder.Zone || after.Replicas != 2 {
		t.Errorf("the preview is %+v, want the main zone %s and 2 copies", after, founder.Zone)
	}
}
