package retention

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
)

func TestLimitsOfRules(t *testing.T) {
	app := []string{"app"}
	for _, row := range []struct {
		rule admin.RetentionRule
		want string // the field with a problem
	}{
		{admin.RetentionRule{Repositories: listNumbered("r", 50), Tags: listNumbered("t", 50), Newest: 1000, For: "1h"}, ""},
		{admin.RetentionRule{Repositories: app, Tags: []string{"*", "v1.*"}}, ""},
		{admin.RetentionRule{Repositories: app, Untagged: "24h"}, ""},
		{admin.RetentionRule{Repositories: listNumbered("r", 51)}, "repositories"},
		{admin.RetentionRule{Repositories: app, Tags: listNumbered("t", 51)}, "tags"},
		{admin.RetentionRule{Repositories: app, Newest: 1001}, "newest"},
		{admin.RetentionRule{Repositories: app, For: "59m"}, "for"},
		{admin.RetentionRule{Repositories: app, For: "0h"}, "for"},
		{admin.RetentionRule{Repositories: app, Untagged: "23h"}, "untagged"},
		{admin.RetentionRule{Repositories: app, Untagged: "0h"}, "untagged"},
		{admin.RetentionRule{Repositories: app, Untagged: "never"}, "untagged"},
	} {
		_, problems := compileRules([]admin.RetentionRule{{Repositories: app}, row.rule}, day)
		var fields []string
		for _, problem := range problems {
			fields = append(fields, strings.TrimPrefix(problem.Path, "retention[1]."))
		}
		if !slices.Equal(fields, strings.Fields(row.want)) {
			t.Errorf("%+v: got %v, want %q", row.rule, problems, row.want)
		}
	}
	for count, want := range map[int]int{200: 0, 201: 1} {
		if _, problems := compileRules(slices.Repeat([]admin.RetentionRule{{Repositories: app}}, count), day); len(problems) != want {
			t.Errorf("%d rules: got %v", count, problems)
		}
	}
}

func TestRulesAreAcceptedWithoutAMesh(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		for _, rule := range []string{`{repositories: [a], for: 1d}`, `{repositories: [a], for: 1d, ignore: [pulls]}`} {
			s := m.newService()
			s.cfg.Catalog = nil // as for a mesh that does not exist yet
			document := settings.Document{Store: s.cfg.Settings, Sections: []settings.Section{s.Section()}}
			changes, _, err := document.Apply(m.Context(), []byte("retention: ["+rule+"]"), settings.ApplyOptions{DryRun: true})
			m.must(err)
			m.wantText(changes, "retention: a")
		}
	})
}

func TestEmptyPeriodsAreRefused(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		_, _, err := m.applyWith(`retention: [{repositories: [a]}, {repositories: [b], newest: 1, for: "", untagged: ""}]`, settings.ApplyOptions{})
		m.wantText(err, "retention[1].for: must not be empty", "retention[1].untagged: must not be empty")
	})
}

func TestLimitsOfPeriodsFollowLinkAge(t *testing.T) {
	app := []string{"app"}
	for _, row := range []struct {
		rule    admin.RetentionRule
		isValid bool
	}{
		{admin.RetentionRule{Repositories: app, For: "1s", Untagged: "1s"}, true},
		{admin.RetentionRule{Repositories: app, For: "0h"}, false},
	} {
		if _, problems := compileRules([]admin.RetentionRule{row.rule}, time.Nanosecond); (len(problems) == 0) != row.isValid {
			t.Errorf("%+v under the shortest LinkAge has the problems %v, want valid: %t", row.rule, problems, row.isValid)
		}
	}
}

// A document that is applied again must not begin to delete the tags of an upstream that was added since.
func TestStoredPatternIsNotResolvedForALaterUpstream(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		const stored = `{repositories: [docker.io/alpine], newest: 1, mirrored: true}`
		m.setRules(stored)
		upstream := settings.Change{Key: "upstream/docker.io", Value: []byte(`{"host": "docker.io"}`)}
		_, err := m.newService().cfg.Settings.Change(m.Context(), "ann", upstream)
		m.must(err)

		m.setRules(stored, `{repositories: [docker.io/debian], newest: 1}`)

		rules := m.snapshot().rules
		got := slices.Concat(rules[0].Repositories, rules[1].Repositories)
		if want := []string{"docker.io/alpine", "docker.io/library/debian"}; !slices.Equal(got, want) {
			m.Errorf("the stored and the new rule have the patterns %q, want %q", got, want)
		}
	})
}
