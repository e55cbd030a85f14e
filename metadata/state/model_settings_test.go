package state

import (
	"maps"
	"slices"
	"time"

	"pgregory.net/rapid"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// The part of the model that is about settings.

var modelSettings = []string{"s", "s/0", "s/1"}

// modelGoals are the fields of the cluster record that a wire.Policy changes, besides the retention.
type modelGoals struct {
	replicas    int
	surviveZone bool
	mainZone    string
}

// change applies all changes and policies of op, or none.
func (m *model) change(op *wire.Settings) *oci.Error {
	if len(op.Changes)+len(op.Policies) == 0 {
		return oci.ErrDenied
	}
	goals, retention := m.goals, m.policy
	zones := map[string]bool{} // every member of the model owns blobs and can lead
	for _, o := range m.members {
		if !o.Removed {
			zones[o.Zone] = true
		}
	}
	for _, p := range op.Policies {
		isValid := m.founded && p.UntaggedAfter >= 0
		switch {
		case p.Replicas != nil:
			goals.replicas = int(*p.Replicas)
		case p.SurviveZone != nil:
			isValid = isValid && (!*p.SurviveZone || goals.surviveZone || len(zones) > 1)
			goals.surviveZone = *p.SurviveZone
		case p.MainZone != nil:
			goals.mainZone = *p.MainZone
			isValid = isValid && (goals.mainZone == "" || zones[goals.mainZone])
		default:
			retention = p.UntaggedAfter
		}
		if !isValid || goals.replicas < 1 || goals.replicas > MaxReplicas || (goals.surviveZone && goals.replicas == 1) {
			return oci.ErrDenied
		}
	}
	for _, c := range op.Changes {
		if c.Revision != nil && m.settings[c.Key].Revision != *c.Revision {
			return oci.ErrConflict
		}
	}
	m.goals, m.policy = goals, retention
	for _, c := range op.Changes {
		delete(m.settings, c.Key)
		if c.Value != nil {
			m.settings[c.Key] = Setting{c.Key, c.Value, m.index}
		}
	}
	return nil
}

func (m *model) agreeSettings(t *rapid.T, s *State) {
	var want []Setting
	for _, key := range slices.Sorted(maps.Keys(m.settings)) {
		want = append(want, m.settings[key])
	}
	got, err := s.Settings("")
	same := func(a, b Setting) bool {
		return a.Key == b.Key && string(a.Value) == string(b.Value) && a.Revision == b.Revision
	}
	if err != nil || !slices.EqualFunc(got, want, same) {
		t.Fatalf("settings %v %v, want %v", got, err, want)
	}
	if c := s.Cluster(); (modelGoals{c.Replicas, c.SurviveZone, c.MainZone}) != m.goals {
		t.Fatalf("cluster %+v, want %+v", c, m.goals)
	}
	if sums, err := loadSettingsUsage(s.db); err != nil || sums != s.settingsUsage {
		t.Fatalf("settings of %+v, counted as %+v: %v", sums, s.settingsUsage, err)
	}
}

// drawChange draws changes that mostly name the revision that there is.
func drawChange(t *rapid.T, m *model) *wire.Settings {
	op := new(wire.Settings)
	for _, key := range modelSettings {
		if rapid.Bool().Draw(t, "same") {
			continue
		}
		c := unset(key)
		if rapid.Bool().Draw(t, "write") {
			c = setTo(key, rapid.SampledFrom([]string{"", "x", "longer"}).Draw(t, "value"))
		}
		switch rapid.IntRange(0, 5).Draw(t, "if") {
		case 0, 1, 2:
			ifAt(m.settings[key].Revision, c)
		case 3:
			ifAt(rapid.Uint64Range(0, m.index).Draw(t, "revision"), c)
		}
		op.Changes = append(op.Changes, c)
	}
	if rapid.Bool().Draw(t, "has policies") {
		op.Policies = rapid.SliceOfN(rapid.Custom(drawPolicy), 1, 3).Draw(t, "policies")
	}
	return op
}

func drawPolicy(t *rapid.T) *wire.Policy {
	switch rapid.IntRange(0, 3).Draw(t, "field") {
	case 0:
		return &wire.Policy{Replicas: new(rapid.SampledFrom([]int64{2, 1, MaxReplicas, 0, MaxReplicas + 1}).Draw(t, "copies"))}
	case 1:
		return &wire.Policy{SurviveZone: new(rapid.Bool().Draw(t, "survive zone"))}
	case 2:
		return &wire.Policy{MainZone: new(rapid.SampledFrom([]string{"z", "y", ""}).Draw(t, "main zone"))}
	}
	return &wire.Policy{UntaggedAfter: rapid.SampledFrom([]int64{int64(time.Hour), 0, 1, -1}).Draw(t, "retention")}
}
