package auth_test

import (
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/auth"
)

func TestAdvice(t *testing.T) {
	n := house(t)
	for text, want := range map[string]string{
		housePolicy: "",
		`rules: [{who: [root], repositories: [a], allow: [pull]}]`:                                                           "root is an administrator",
		`rules: [{who: [anne], repositories: [a], allow: [pull]}]`:                                                           "rules[0]: there is no account anne",
		`rules: [{who: [ann], repositories: [a], allow: [push]}]`:                                                            "push without pull",
		`rules: [{who: [ann], repositories: ["**"], allow: [admin]}]`:                                                        "allows only admin",
		`rules: [{who: ["*"], repositories: ["**"], allow: [pull]}, {who: [ann], repositories: ["a/**"], allow: [pull]}]`:    "rules[1]: never applies: rules[0]",
		`rules: [{who: [bob], repositories: ["**"], allow: [pull]}, {who: [ann, bob], repositories: ["a"], allow: [pull]}]`:  "",
		`rules: [{who: ["*"], repositories: ["a"], allow: [pull]}, {who: [ann], repositories: ["a", "b"], allow: [pull]}]`:   "",
		`rules: [{who: [ann], repositories: ["a", "b"], allow: [pull]}, {who: [ann], repositories: ["b"], allow: [delete]}]`: "rules[1]: never applies",
	} {
		d, err := auth.ParseDocument([]byte(text))
		if err != nil {
			t.Fatal(err)
		}
		got := strings.Join(n.Advise(d), "\n")
		if (want == "" && got != "") || !strings.Contains(got, want) {
			t.Errorf("%s: %q, want %q", text, got, want)
		}
	}
	if rules := n.RulesAbout("ann"); len(rules) != 1 || !strings.Contains(rules[0], "team-a/**") || len(n.RulesAbout("bob")) > 0 {
		t.Errorf("rules about ann: %q", rules)
	}
}
