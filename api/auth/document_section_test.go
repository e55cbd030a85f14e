package auth_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const policyWithAllFields = `
rules: [{who: [ann], repositories: [a], allow: [pull]}]
addUpRules: true
anonymous: {pull: [public]}
immutable: [{repositories: ["release/**"], tags: ["*"]}]
limits: {uploads: 4}`

func TestOmittedFieldsOfThePolicyStay(t *testing.T) {
	n := house(t)
	n.apply(t, policyWithAllFields)

	const all = "rules, addUpRules, anonymous, immutable, limits"
	for _, row := range []struct{ document, changes, kept string }{
		{"{}", "", all},
		{"immutable:", "", all},
		{"rules: []", "- rule: who [ann], repositories [a], allow [pull]", "addUpRules, anonymous, immutable, limits"},
		{"add-up-rules: false", "- rules add up", "rules, anonymous, immutable, limits"},
		{"anonymous: {}", "- anonymous: pull public", "rules, addUpRules, immutable, limits"},
		{"immutable: []", "- immutable: repositories [release/**], tags [*]", "rules, addUpRules, anonymous, limits"},
		{"limits: {}", "- limit: uploads 4", "rules, addUpRules, anonymous, immutable"},
	} {
		changes, result, err := n.policyDocument().Apply(t.Context(), []byte(row.document), settings.ApplyOptions{DryRun: true})
		if err != nil || strings.TrimSpace(changes) != row.changes {
			t.Errorf("%s: got the changes %q and %v, want %q", row.document, changes, err, row.changes)
		}
		if got := strings.Join(result.Warnings, "\n"); !strings.Contains(got, "access policy: "+row.kept+";") {
			t.Errorf("%s: got the warnings %q, want the kept fields %s", row.document, got, row.kept)
		}
	}

	n.applyRules(t, "", developersPush)
	if !n.Immutable("release/app", "v1") {
		t.Error("a document with only rules lifted the immutable tags")
	}
}

func TestExportOfAnEmptyPolicyClearsAllFields(t *testing.T) {
	n := house(t)
	n.apply(t, "{}")
	asYAML, _, err := n.policyDocument().Export()
	wantErr(t, "the export", err, nil)
	asJSON, err := json.Marshal(auth.Document{}.WithAllFields())
	wantErr(t, "the export in JSON", err, nil)

	for _, export := range [][]byte{asYAML, asJSON} {
		n.apply(t, policyWithAllFields)
		_, _, err := n.policyDocument().Apply(t.Context(), export, settings.ApplyOptions{})
		wantErr(t, string(export), err, nil)
		if d, _, _ := n.Document(); auth.Diff(auth.Document{}, d) != "" {
			t.Errorf("applying %s left %+v", export, d)
		}
	}
}

// A stored policy with too many patterns would be unreadable, and deny every request.
func TestKeptFieldsCountTowardsTheLimitOfPatterns(t *testing.T) {
	patterns := "[" + strings.Repeat("a, ", 999) + "a]"
	immutable := fmt.Sprintf("{repositories: %s, tags: %[1]s}", patterns)
	n := house(t)
	n.apply(t, fmt.Sprintf("immutable: [%s, %[1]s]\nrules: [{who: [ann], repositories: [a], allow: [pull]}]", immutable))

	_, _, err := n.policyDocument().Apply(t.Context(), []byte("anonymous: {pull: "+patterns+"}"), settings.ApplyOptions{})
	wantErr(t, "the pattern beyond the limit", err, oci.ErrUnsupported)
}
