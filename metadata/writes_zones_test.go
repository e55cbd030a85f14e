package metadata

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// addZones adds a member for each letter of zones, and waits for that many voters.
func (m *testMesh) addZones(zones string, voters int) {
	for _, zone := range zones {
		m.add(string(zone))
	}
	m.settle(voters)
}

// awaitVotes waits until the votes are in place, with the leader in the given zone and the voters in
// the given zones, in the order in which the members were added.
func (m *testMesh) awaitVotes(leaderZone, voterZones string) {
	m.t.Helper()
	eventually(m.t, "the votes", func() error {
		leader, zones := m.leader(), ""
		for _, n := range m.nodes {
			if contains(leader.Status().Voters, n.id) {
				zones += n.zone
			}
		}
		if leader.zone != leaderZone || zones != voterZones || !leader.VotesInPlace() {
			return fmt.Errorf("the leader is in %s, the voters in %s", leader.zone, zones)
		}
		return nil
	})
}

// TestNamesWaitForSecondZone: all votes are in zone a, so a commit alone proves nothing about zone b.
func TestNamesWaitForSecondZone(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		ctx := t.Context()
		m := newMesh(t)
		m.addZones("aaab", 3)
		m.awaitVotes("a", "aaa")
		a, b := m.nodes[:3], m.nodes[3]
		must(t, a[0].SetSurviveZone(ctx, "", true))
		for i, n := range m.nodes {
			must(t, n.push("r", "v1", i))
			if last, err := b.logs.LastIndex(); err != nil || last < n.Applied() {
				t.Fatalf("entry %d is confirmed, and the log in zone b ends at %d, %v", n.Applied(), last, err)
			}
		}

		// While gossip has not noticed the cut, a change commits, and is confirmed when the link is back.
		m.mu.Lock()
		m.ghost = b.id
		m.mu.Unlock()
		m.setPartition(a, []*testNode{b}, true)
		for _, n := range a {
			brief, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
			manifest, body := image(7)
			if err := n.PutManifest(brief, Put{Repo: "r", Tags: []string{"cut"}, Manifest: manifest, Body: body}); !errors.Is(err, oci.ErrUnavailable) {
				t.Errorf("a push across a cut link: %v", err)
			}
			cancel()
		}
		waiting := make(chan error, 1)
		go func() { waiting <- a[1].push("r", "late", 8) }()
		eventually(t, "the commit", func() error { return a[1].pull("r", "late", 8) })
		m.setPartition(a, []*testNode{b}, false)
		must(t, <-waiting)

		// Once the zone is known to be down, changes are refused before they take effect.
		m.mu.Lock()
		m.ghost = ""
		m.mu.Unlock()
		b.stop()
		manifest, body := image(3)
		for what, change := range map[string]func() error{
			"push":   func() error { return a[0].push("r", "v1", 9) },
			"untag":  func() error { _, err := a[1].DeleteTag(ctx, "r", "v1"); return err },
			"delete": func() error { _, err := a[2].DeleteManifest(ctx, "r", manifest.Digest); return err },
		} {
			if err := change(); !errors.Is(err, oci.ErrUnavailable) || !strings.Contains(err.Error(), "settings set survive node") {
				t.Errorf("%s without zone b: %v", what, err)
			}
		}
		must(t, a[0].pull("r", "v1", 3))
		must(t, a[0].PutManifest(WithSingleZone(ctx), Put{Repo: "mirrored", Manifest: manifest, Body: body}))
		must(t, a[0].SetSurviveZone(ctx, "", false))
		must(t, a[0].push("r", "v1", 9))
	})
}

// TestGoalYieldsToRecordedOutage: pushes go on in one zone only once the log says that the other is
// out, and need it again when it returns.
func TestGoalYieldsToRecordedOutage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		m.out = time.Second
		m.addZones("aabb", 3)
		must(t, m.nodes[0].SetSurviveZone(t.Context(), "", true))
		must(t, m.nodes[0].SetMainZone(t.Context(), "", "a"))
		m.awaitVotes("a", "aab")
		a, b := m.nodes[:2], m.nodes[2:]
		m.setPartition(a, b, true)
		eventually(t, "a push in one zone", func() error { return a[0].push("r", "v1", 1) })
		if zones := countZones(a[0].Members(), Member.Owns); zones != 1 {
			t.Errorf("a push was confirmed while %d zones own blobs", zones)
		}
		m.setPartition(a, b, false)
		eventually(t, "the goal to apply again", func() error {
			if _, isRequired := a[0].secondZoneMembers(a[0].id); !isRequired {
				return errors.New("one zone is enough")
			}
			return nil
		})
	})
}

// TestSwitchoverUnderLoad moves the votes to the other zone and back, while both zones push.
func TestSwitchoverUnderLoad(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		m.addZones("aaabbb", 3)
		must(t, m.nodes[0].SetSurviveZone(t.Context(), "", true))
		var pushes atomic.Int32
		stop := repeatInBackground(t, 3, func(i int) bool {
			n, image := m.nodes[2*i], int(pushes.Add(1))
			if err := n.push("r", fmt.Sprint("v", image), image); err != nil {
				t.Errorf("push in zone %s: %v", n.zone, err)
				return false
			}
			return true
		})
		for _, zone := range []string{"b", "a"} {
			must(t, m.nodes[1].SetMainZone(t.Context(), "", zone))
			m.awaitVotes(zone, strings.Repeat(zone, 3))
		}
		stop()
		for image := 1; image <= int(pushes.Load()); image++ {
			must(t, m.nodes[5].pull("r", fmt.Sprint("v", image), image))
		}
	})
}

// TestWitnessDecides: with a witness, pushes outlast the main zone, and the lead returns to it.
func TestWitnessDecides(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		m.addZones("aabw", 3)
		a, b, w := m.nodes[:2], m.nodes[2], m.nodes[3]
		witness := w.member()
		witness.Weight = 0
		must(t, w.Join(t.Context(), witness))
		must(t, b.SetSurviveZone(t.Context(), "", true))
		must(t, b.SetMainZone(t.Context(), "", "a"))
		m.awaitVotes("a", "abw")
		must(t, a[0].push("r", "v1", 1))

		m.setPartition(a, m.nodes[2:], true)
		m.awaitVotes("b", "abw")
		must(t, b.pull("r", "v1", 1))
		eventually(t, "a push without zone a", func() error { return b.push("r", "v2", 2) })
		m.setPartition(a, m.nodes[2:], false)
		m.awaitVotes("a", "abw")
	})
}

func TestZoneSettingsNameOldMembers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		old := m.addLevel("a", state.LevelZones-1)
		n := m.add("b")
		m.settle(1)
		for _, err := range []error{n.SetSurviveZone(t.Context(), "", true), n.SetMainZone(t.Context(), "", "b")} {
			if !errors.Is(err, oci.ErrUnsupported) || !strings.Contains(err.Error(), old.member().Name) || strings.Contains(err.Error(), n.member().Name) {
				t.Errorf("with a member of level 6: %v", err)
			}
		}
		old.level = FeatureLevel
		must(t, old.Join(t.Context(), old.member()))
		must(t, n.SetSurviveZone(t.Context(), "", true))
	})
}

// The member c is the second zone, unless a row says otherwise.
func TestWhenAPushCountsAsStoredInTwoZones(t *testing.T) {
	goal := func(leader, remote, cut string) script {
		return script{voters: leader, nonVoters: strings.Replace("abc", leader, "", 1), leader: leader, remote: remote, cut: cut, survivesZone: true}
	}
	for name, row := range map[string]struct {
		script               script
		isDown, isSingleZone bool
		confirmsAt           int // the leader confirms the request of this number, and fails the first
		want                 error
	}{
		"the second zone has it":      {script: goal("a", "c", "b")},
		"only the leader's zone has":  {script: goal("a", "c", "c"), want: errSecondZoneLags},
		"the second zone is down":     {script: goal("a", "c", "c"), isDown: true, want: errSecondZoneDown},
		"it can be fetched again":     {script: goal("a", "c", "c"), isDown: true, isSingleZone: true},
		"the goal is to survive less": {script: script{voters: "a", nonVoters: "c", leader: "a", remote: "c", cut: "c"}},
		"the leader confirms it":      {script: goal("b", "c", ""), confirmsAt: 2},
		"the leader does not":         {script: goal("b", "c", ""), want: errSecondZoneLags},
		"this is the second zone":     {script: goal("b", "a", "")},
	} {
		row.script.run(t, name, func(t *testing.T, n *scriptedNode) {
			before := n.Applied()
			requests := 0
			n.answer = func(member string, r *http.Request) (any, error) {
				if r.URL.Path != secondZonePath {
					return proposalResult{Index: before}, nil
				}
				time.Sleep(time.Second)
				requests++
				if requests == 1 {
					return nil, errSilent
				}
				var asked indexMessage
				err := json.NewDecoder(r.Body).Decode(&asked)
				return storedMessage{requests == row.confirmsAt && member == "b" && asked.Index == before}, err
			}
			if row.isDown {
				n.cfg.Alive = func() []string { return []string{"a", "b"} }
			}
			ctx := t.Context()
			if row.isSingleZone {
				ctx = WithSingleZone(ctx)
			}

			_, err := n.write(ctx, newPushCommand())

			if err != row.want || (err == errSecondZoneDown && n.Applied() != before) {
				t.Errorf("the push gives %v, and the state moves from %d to %d; want %v, and no effect if the zone is down", err, before, n.Applied(), row.want)
			}
		})
	}

	goal("a", "c", "").run(t, "what is not applied here", func(t *testing.T, n *scriptedNode) {
		lagBehind(n)
		if n.awaitSecondZoneAck(t.Context(), n.raft.LastIndex()) || n.leaderConfirmsSecondZone(t.Context(), "", 1) {
			t.Error("an entry is confirmed that the leader has not applied, or without a leader; want neither")
		}
	})
	goal("b", "c", "").run(t, "a malformed confirmation", func(t *testing.T, n *scriptedNode) {
		n.answer = func(string, *http.Request) (any, error) { return json.RawMessage(`{"stored": true, "stored": 1}`), nil }
		if n.leaderConfirmsSecondZone(t.Context(), "b", 1) {
			t.Error("the entry is confirmed, want the answer ignored")
		}
	})
	goal("a", "c", "c").run(t, "a rejected change", func(t *testing.T, n *scriptedNode) {
		untag := &wire.Command{Op: &wire.Command_Untag{Untag: &wire.Untag{Repo: "r", Tag: "unknown"}}}
		if _, err := n.write(t.Context(), untag); err == nil || errors.Is(err, oci.ErrUnavailable) {
			t.Errorf("the deletion of an unknown tag gives %v, want its rejection", err)
		}
	})
}

func TestWhoseLogIsACopyInASecondZone(t *testing.T) {
	c := &Catalog{state: newMemoryState(t)}
	for _, m := range []struct {
		id, zone string
		weight   uint32
		noVote   bool
	}{
		{id: "a", zone: "z", weight: 1},
		{id: "b", zone: "z", weight: 1},
		{id: "owner", zone: "far", weight: 1, noVote: true},
		{id: "reader", zone: "far", noVote: true},
		{id: "witness", zone: "far"},
	} {
		member := newTestMember(m.id)
		member.Zone = m.zone
		member.Weight = m.weight
		applyMembers(t, c.state, member)
		applyNext(t, c.state, newStandingCommand(&wire.Standing{Id: m.id, NoVote: &m.noVote}))
	}
	applyNext(t, c.state, &wire.Command{Op: &wire.Command_Policy{Policy: &wire.Policy{SurviveZone: new(true)}}})

	for leader, want := range map[string][]string{"a": {"owner", "witness"}, "witness": {"a", "b"}, "": nil} {
		if got, isRequired := c.secondZoneMembers(leader); !slices.Equal(got, want) || !isRequired {
			t.Errorf("with the leader %q the copies are %q, and required is %t; want %q and true", leader, got, isRequired, want)
		}
	}

	applyNext(t, c.state, newStandingCommand(&wire.Standing{Id: "owner", Out: new(true)}))
	if _, isRequired := c.secondZoneMembers("a"); isRequired {
		t.Error("a second zone is required after its only owner is out, want one zone to be enough")
	}
}

func TestOnlyChangesOfManifestsAndTagsWaitForASecondZone(t *testing.T) {
	waiting := []string{"manifest", "promote", "tags", "untag", "unmanifest", "deletion", "undelete"}
	operations := new(wire.Command).ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
	for i := range operations.Len() {
		cmd := new(wire.Command)
		cmd.ProtoReflect().Mutable(operations.Get(i))
		operation := string(operations.Get(i).Name())
		if got, want := mustSurviveZone(t.Context(), cmd), slices.Contains(waiting, operation); got != want {
			t.Errorf("the operation %s waits: %t, want %t", operation, got, want)
		}
	}
}
