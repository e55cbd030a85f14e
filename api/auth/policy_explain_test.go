package auth_test

import (
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
)

func TestAdvice(t *testing.T) {
	n := house(t)
	bare := house(t)
	bare.apply(t, "rules: []") // so that no document lifts a protection, which is another warning
	for text, want := range map[string]string{
		housePolicy: "",
		`rules: [{who: [root], repositories: [a], allow: [pull]}]`:                                                          "root is an administrator",
		`rules: [{who: [anne], repositories: [a], allow: [pull]}]`:                                                          "rules[0]: there is no account anne",
		`rules: [{who: [ann], repositories: [a], allow: [push]}]`:                                                           "push without pull",
		`rules: [{who: [ann], repositories: ["**"], allow: [admin]}]`:                                                       "allows only admin",
		`rules: [{who: [bob], repositories: ["**"], allow: [pull]}, {who: [ann, bob], repositories: ["a"], allow: [pull]}]`: "",
		`rules: [{who: ["*"], repositories: ["a"], allow: [pull]}, {who: [ann], repositories: ["a", "b"], allow: [pull]}]`:  "",
	} {
		d, err := auth.ParseDocument([]byte(text))
		if err != nil {
			t.Fatal(err)
		}
		result, err := bare.applyPolicy(t, d, settings.ApplyOptions{DryRun: true})
		wantErr(t, text, err, nil)
		got := strings.Join(result.Warnings, "\n")
		if (want == "" && got != "") || !strings.Contains(got, want) {
			t.Errorf("%s: %q, want %q", text, got, want)
		}
	}
	if rules := n.RulesAbout("ann"); len(rules) != 1 || !strings.Contains(rules[0], "team-a/**") || len(n.RulesAbout("bob")) > 0 {
		t.Errorf("rules about ann: %q", rules)
	}
}
