package audit

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/metadata"
)

func newEdit(key, before, after string) metadata.Edit {
	toValue := func(text string) []byte {
		if text == "" {
			return nil
		}
		return []byte(text)
	}
	return metadata.Edit{Key: key, Before: toValue(before), After: toValue(after)}
}

func formatDiff(edits ...metadata.Edit) string {
	diff, _ := Diff(edits)
	var lines []string
	for _, c := range diff {
		lines = append(lines, fmt.Sprintf("%s|%s|%s|%s", strings.Join(append([]string{c.Key}, c.OtherKeys...), ","), c.Field, c.Before, c.After))
	}
	return strings.Join(lines, "\n")
}

func TestDiff(t *testing.T) {
	const ann, bob = `{"allow":[],"who":["ann"]}`, `{"allow":["pull"],"who":["bob"]}`
	lines := strings.Repeat(`app:v1\n`, 30)
	for _, row := range [][4]string{
		{"auth/account/r", "", `{"kind":"robot","admin":true,"hash":"x"}`, `auth/account/r|||{"admin":true,"hash":"(hidden)","kind":"robot"}`},
		{"auth/account/r", `{"kind":"robot"}`, "", `auth/account/r||{"kind":"robot"}|`},
		{"auth/account/r", `{"hash":"x","groups":null}`, `{"hash":"y"}`, `auth/account/r|hash|(hidden)|(hidden)`},
		{"auth/account/r", `{"secrets":[{"label":"a","hash":"x"}]}`, `{}`, `auth/account/r|secrets[0]|{"hash":"(hidden)","label":"a"}|`},
		{policyKey, "", `{"rules":[` + ann + `],"anonymous":{"pull":["**"]}}`, "auth/policy|anonymous.pull||[\"**\"]\nauth/policy|rules[0]||" + ann},
		{policyKey, "", `{}`, `auth/policy|||{}`},
		{policyKey, `{"rules":[` + ann + `,` + bob + `]}`, `{"rules":[` + bob + `,` + ann + `]}`, "auth/policy|rules[0]|" + ann + "|\nauth/policy|rules[1]||" + ann},
		{policyKey, `{"rules":[` + ann + `]}`, `{"rules":[` + bob + `]}`, "auth/policy|rules[0]|" + ann + "|" + bob},
		{"auth/trust/entry/a", `{"claims":{"job_ref":"a"}}`, `{"claims":{"job_ref":"https://a.example/b@main"}}`, "auth/trust/entry/a|claims.job_ref|a|https://a.example/b@main"},
		{"sync/a", `{"every":60000000000}`, `{"every":3600000000000}`, "sync/a|every|1m0s|1h0m0s"},
		{"pin/a", `{"names":"` + lines + `"}`, `{"names":"` + lines + `app:v2\n"}`, "pin/a|names[30]||app:v2"},
		{"upstream/a", `{"url":"https://a.example"}`, `{"url":"https://b.example/x"}`, "upstream/a|url|https://a.example|https://b.example/(hidden)"},
		{"bucket/a", `{"url":"s3://a/b"}`, `{"url":"s3://a/c"}`, "bucket/a|url|s3://a/b|s3://a/c"},
		{"upstream/a", `{"a":1}`, `{"a":1}`, ""},
		{"account-released/1", `{}`, `{"ann@example.com":"2026-12-18T17:00:00Z"}`, "account-released/1|ann@example.com||2026-12-18T17:00:00Z"},
		{"account-use/1", "", `{"ann":1}`, ""},
	} {
		if got := formatDiff(newEdit(row[0], row[1], row[2])); got != row[3] {
			t.Errorf("%s from %s to %s:\n got %s\nwant %s", row[0], row[1], row[2], got, row[3])
		}
	}
	const narrow, wide = `{"allow":["a"]}`, `{"allow":["**"]}`
	if got := formatDiff(newEdit("site/a", narrow, wide), newEdit("site/b", narrow, wide)); got != `site/a,site/b|allow|["a"]|["**"]` {
		t.Errorf("the same change of two sites: %s", got)
	}
}

// TestUnknownKindShowsNoSecret stands for a setting that is added later, by somebody who does not think of the audit trail.
func TestUnknownKindShowsNoSecret(t *testing.T) {
	for _, value := range []string{
		`hunter2`, `"hunter2"`, `["hunter2"]`, ` {"name":"a","x":"hunter2"}`, `{"apiKey":"hunter2"}`, `{"hunter2-0123":true}`, `{"secrets":["hunter2"]}`,
		`{"headers":{"name":"hunter2"}}`, `{"name":{"password":"hunter2"}}`, `{"settings":{"token":"hunter2"}}`, `{"rules":[{"sealed":"hunter2"}]}`,
		`{"keys":"hunter2"}`, `{"ca":"-----BEGIN PRIVATE KEY-----hunter2"}`, `{"every":"hunter2"}`, `{"url":"hunter2"}`,
		`{"url":"https://a.example/hunter2"}`, `{"url":"https://ann:hunter2@a.example"}`, `{"url":"https://a.example?hunter2"}`,
		`{"issuer":"https://hunter2@a.example/b?key=hunter2"}`, `{"reason":"see https://ann:hunter2/x@a.example/#hunter2"}`,
	} {
		for _, e := range []metadata.Edit{newEdit("new/a", "", value), newEdit("new/a", value, ""), newEdit("new/a", "{}", value)} {
			if got := formatDiff(e); strings.Contains(got, "hunter2") || !strings.Contains(got, Hidden) {
				t.Errorf("%s is shown as %q", value, got)
			}
		}
	}
}

func TestCutSparesWhatWidensAccess(t *testing.T) {
	long := strings.Repeat("a", 5000)
	var edits []metadata.Edit
	for i := range 500 {
		edits = append(edits, newEdit(fmt.Sprint("auth/account/gone", i), `{"groups":["`+long+`"]}`, ""))
	}
	edits = append(edits,
		newEdit("auth/account/z", "", `{"groups":["`+long+`"],"admin":true}`), newEdit("site/z", `{"allow":["a"]}`, `{"allow":["**"]}`),
		newEdit(policyKey, `{}`, `{"anonymous":{"pull":["`+long+`","**"]}}`),
	)
	diff, omitted := Diff(edits)
	encoded, err := json.Marshal(diff)
	if err != nil || len(encoded) > maxDiffSize+2 || omitted == 0 || len(diff)+omitted != len(edits) {
		t.Fatalf("%d changes in %d bytes, and %d omitted: %v", len(diff), len(encoded), omitted, err)
	}
	if !strings.HasSuffix(diff[0].After, `"**"]`) || !strings.Contains(diff[1].After, long) || diff[2].Key != "site/z" || !strings.HasSuffix(diff[3].Before, "…") {
		t.Errorf("the diff begins with %.60v", diff[:4])
	}
}

func FuzzDiff(f *testing.F) {
	f.Add(`{"rules":[{"who":["a"]},null,1]}`, `{"rules":"a\nb","url":"a://b"}`)
	f.Fuzz(func(t *testing.T, before, after string) {
		diff, _ := Diff([]metadata.Edit{newEdit("new/a", before, after)})
		for _, c := range diff {
			if c.Before == "" && c.After == "" {
				t.Errorf("a change without values: %+v", c)
			}
		}
	})
}
