package lost

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
)

// edit returns an audited change of one setting, which then has value. Without a field, it is added or removed.
func edit(key, field, before, value string) metadata.LoggedChange {
	change := admin.AuditChange{Key: key, Field: field, Before: before}
	if value != "" {
		change.After = "(hidden)"
	}
	details, _ := json.Marshal(admin.AuditDetails{Diff: []admin.AuditChange{change}})
	return metadata.LoggedChange{
		Action: metadata.ActionConfigure, Account: "ann",
		Audit: &metadata.AuditEntry{Operation: "op", Details: details},
		Edits: []metadata.Edit{{Key: "auth/roster", After: []byte("{}")}, {Key: key, After: []byte(value)}},
	}
}

func block(digest, reason string) metadata.LoggedChange {
	value, _ := json.Marshal(record{Repository: "app", Digest: digest, Reason: reason, Parts: []string{"p"}})
	return edit("block/"+digest, "", "", string(value))
}

func image(action metadata.Action, repo, tag string) metadata.LoggedChange {
	return metadata.LoggedChange{Action: action, Repo: repo, Tag: tag, Digest: "d"}
}

func TestEachChangeHasItsKindAndItsCommand(t *testing.T) {
	const robot = `{"kind": "robot", "hash": "SECRET"}`
	const keepsOld = `{"kind": "robot", "secrets": [{"hash": "SECRET", "expires": "0001-01-02T00:00:00Z"}]}`
	slowRotation := edit("auth/account/ci", "hash", "(hidden)", keepsOld)
	slowRotation.Audit.Details, _ = json.Marshal(admin.AuditDetails{Diff: []admin.AuditChange{
		{Key: "auth/account/ci", Field: "hash", Before: "(hidden)", After: "(hidden)"},
		{Key: "auth/account/ci", Field: "secrets[0]", After: `{"expires": "0001-01-02T00:00:00Z"}`},
	}})
	liftedLater := edit("block/d", "", "", "")
	liftedLater.Audit.Details, _ = json.Marshal(admin.AuditDetails{Diff: []admin.AuditChange{
		{Key: "block/d", After: `{"repository": "app", "digest": "d", "reason": "r"}`},
	}})
	newLogin := edit("upstream/u", "url", "", `{"host": "u", "url": "https://h", "sealed": "SECRET"}`)
	newLogin.Audit.Details, _ = json.Marshal(admin.AuditDetails{Diff: []admin.AuditChange{
		{Key: "upstream/u", Field: "url", After: "https://h"},
		{Key: "upstream/u", Field: "sealed", Before: "(hidden)", After: "(hidden)"},
	}})
	enrolment := metadata.LoggedChange{Action: metadata.ActionConfigure, Edits: []metadata.Edit{{Key: "site/s", After: []byte(robot)}}}

	for _, row := range []struct {
		logged           metadata.LoggedChange
		kind             Kind
		subject, command string
	}{
		{block("d", "bad"), Revocation, "app@d", "block add app@d --reason bad"},
		{block("d", "a\x1b[2J"), Revocation, "app@d", ""},
		{edit("block/d", "", "", `{"repository": "app", "digest": "d", "reason": "r"}`), Revocation, "app@d", "block add app@d --reason r --only-index"},
		{edit("block/d", "", `{"repository": "app", "digest": "d"}`, ""), Setting, "app@d", "block remove d"},
		{edit("auth/account/ci", "", "", robot), Setting, "robot ci", "robot add ci"},
		{edit("auth/account/ci", "", `{"kind": "robot"}`, ""), Revocation, "robot ci", "robot remove ci"},
		{edit("auth/account/ci", "hash", "(hidden)", robot), Revocation, "robot ci", "robot rotate ci"},
		{slowRotation, Revocation, "robot ci", "robot rotate ci --keep-old 24h0m0s"},
		{edit("auth/account/ci", "hash", "(hidden)", keepsOld), Revocation, "robot ci", "robot rotate ci"},
		{edit("auth/account/ci", "hash", "(hidden)", ""), Revocation, "account ci", ""},
		{liftedLater, Revocation, "app@d", "block add app@d --reason r --only-index"},
		{edit("auth/account/ci", "secrets[0]", "{}", robot), Revocation, "robot ci", "robot revoke-old ci"},
		{edit("auth/account/bob", "admin", "true", `{"kind": "user"}`), Revocation, "user bob", "user update bob --admin=false"},
		{edit("account-block/bob", "", "", "{}"), Revocation, "name bob", "user block bob"},
		{edit("account-block/=w6Q", "", "", "{}"), Revocation, "name ä", "user block 'ä'"},
		{edit("account-block/bob", "", "{}", ""), Setting, "name bob", "user unblock bob"},
		{edit("site/s", "", "{}", ""), Revocation, "site s", "edge remove s"},
		{edit("site/s", "tokenHash", "(hidden)", "{}"), Revocation, "site s", "edge add s --replace"},
		{edit("site/s", "labels", "a", "{}"), Setting, "site s", ""},
		{edit("token/t", "", "{}", ""), Revocation, "site token t", "edge token remove t"},
		{edit("auth/token-keys", "keys", "(hidden)", robot), Revocation, "all tokens", "token revoke-all"},
		{edit("bundle-trust/k", "", "{}", ""), Revocation, "bundle-trust/k", "bundle trust k --remove"},
		{edit("auth/policy", "rules[0]", "{}", "{}"), Revocation, "auth/policy", ""},
		{edit("quota/q", "", "", "{}"), Setting, "quota/q", ""},
		{edit("upstream/u", "", "", `{"host": "u", "username": "ann", "sealed": "SECRET"}`), Setting, "upstream/u", ""},
		{newLogin, Revocation, "upstream/u", ""},
		{edit("upstream/u", "removed", "", `{"host": "u", "removed": true}`), Revocation, "upstream/u", "upstream remove u"},
		{edit("upstream/u", "removed", "true", `{"host": "u", "deny": ["a"]}`), Setting, "upstream/u", "upstream add u --deny=a"},
		{edit("webhook/w", "", "", `{"name": "w", "url": "https://h/SECRET"}`), Setting, "webhook/w", ""},
		{edit("webhook/w", "sealedSecret", "(hidden)", `{"name": "w", "sealedSecret": "SECRET"}`), Revocation, "webhook/w", ""},
		{edit("site-pin/p", "", `{"list": "l", "names": "a…`, ""), Revocation, "site-pin/p", ""},
		{edit("site-pin/p", "", "", `{"site": "s", "list": "l", "names": "a\u001b"}`), Setting, "site-pin/p", ""},
		{edit("site/s", "settings.resume.hash", "paused", robot), Setting, "site s", ""},
		{edit("bundle-trust/k", "", "", `{"public": "p", "allow": ["a"]}`), Setting, "bundle-trust/k", "bundle trust p --allow=a"},
		{edit("site-identity/i", "url", "", `{"url": "https://h"}`), Revocation, "site-identity/i", "edge trust set --url=https://h"},
		{edit("theft/t", "", "", robot), Revocation, "theft/t", "secret declare-theft --yes"},
		{edit("!open", "open", "true", `{"open": false}`), Revocation, "!open", "settings set open false"},
		{enrolment, Setting, "site/s", ""},
		{image(metadata.ActionDelete, "app", "v"), Revocation, "app:v", "rm app:v --yes"},
		{image(metadata.ActionPush, "app", "v"), Image, "app:v", "restore b.tar --repo app --tag v --overwrite-tags --yes"},
	} {
		report := NewReport(List([]metadata.LoggedChange{row.logged}), false, "b.tar")
		got := report.Changes[0]
		command := strings.TrimPrefix(strings.Join(got.Commands, "; "), "flotilla ")
		if got.Kind != row.kind || got.Subject != row.subject || command != row.command {
			t.Errorf("the change is %+v, want a %s of %q with the command %q", got, row.kind, row.subject, row.command)
		}

		encoded, _ := json.Marshal(report)
		if text := string(encoded) + report.Format(); strings.Contains(text, "SECRET") || strings.Contains(text, "\x1b") {
			t.Errorf("the report has a secret or a control character: %q", text)
		}
	}
}

func TestShellTakesAReasonAsOneWord(t *testing.T) {
	const reason = "it's $(false) `false`; * \"bad\""
	command := List([]metadata.LoggedChange{block("d", reason)})[0].Commands[0]

	got, err := exec.CommandContext(t.Context(), "sh", "-c", `flotilla() { printf '%s|%s' "$#" "$5"; }; `+command).Output()
	if err != nil || string(got) != "5|"+reason {
		t.Errorf("%s passes %q (%v), want five arguments that end with the reason", command, got, err)
	}
}

func TestCommandsInTheirOrderEndWithTheLastState(t *testing.T) {
	lift := edit("block/d", "", `{"digest": "d"}`, "")
	for want, logged := range map[string][]metadata.LoggedChange{
		"add remove": {block("d", "r"), lift},
		"add add":    {block("d", "r"), lift, block("d", "r")},
	} {
		var verbs []string
		for _, c := range List(logged) {
			for _, command := range c.Commands {
				verbs = append(verbs, strings.Fields(command)[2])
			}
		}
		if got := strings.Join(verbs, " "); got != want {
			t.Errorf("the commands are %q, want %q", got, want)
		}
	}
}

func TestReportNamesWhatTheCommandsLeaveOut(t *testing.T) {
	applied := edit("auth/policy", "rules[0]", "{}", "{}")
	applied.Audit.Details, _ = json.Marshal(admin.AuditDetails{Diff: []admin.AuditChange{
		{Key: "auth/policy", Field: "rules[0]", Before: "{}"},
		{Key: "auth/account/ci", Before: `{"kind": "robot"}`},
	}})

	text := NewReport(List([]metadata.LoggedChange{applied}), false, "").Format()
	if !strings.Contains(text, "    flotilla robot remove ci\n    repeat by hand: auth/policy\n") {
		t.Errorf("the report of a removed rule and robot is\n%s\nwant the robot's command, and the policy left to the operator", text)
	}
}

func TestReportDoesNotAskToLiftARenewedBlock(t *testing.T) {
	logged := []metadata.LoggedChange{edit("block/d", "", `{"digest": "d"}`, ""), block("d", "r")}

	text := NewReport(List(logged), false, "").Format()
	if strings.Contains(text, "by hand") || !strings.Contains(text, "replaces this one") {
		t.Errorf("the report of a lifted and renewed block is\n%s\nwant it to say that the lifting is replaced", text)
	}
}

func TestNoLimitHidesARevocation(t *testing.T) {
	const many = 1000
	var logged []metadata.LoggedChange
	for i := range many {
		logged = append(logged,
			image(metadata.ActionPush, "app", fmt.Sprint(i)),
			image(metadata.ActionDelete, "old", fmt.Sprint(i)),
			block(fmt.Sprintf("sha256:%064d", i), "r"))
	}

	all := List(logged)
	if len(all) != 3*many || all[2*many-1].Kind != Revocation || all[3*many-1].Subject != "app:999" {
		t.Errorf("the list has %d changes, want all, with the revocations first and the newest push last", len(all))
	}

	summary := AddNames(metadata.Changes{Logged: logged})
	isLastBlockNamed := strings.HasSuffix(summary.Names[many-1], "0999")
	if summary.Revocations != many+1 || !isLastBlockNamed || summary.Names[many] != "1000 deletions in old" || len(summary.Names) != many+1+maxNames {
		t.Errorf("the summary has %d names, of which %d are revocations; want each block, the deletions, and some pushes",
			len(summary.Names), summary.Revocations)
	}

	huge := strings.Repeat("x", maxRevocationsSize)
	if got := limitSize([]string{huge, "a", "b"}); !slices.Equal(got, []string{huge, "further revocations: 2"}) {
		t.Errorf("beyond the limit there are the names %q, want the number of the rest", got[1:])
	}
}

func TestRestoreSelectsOnlyWhatIsLost(t *testing.T) {
	changes := List([]metadata.LoggedChange{
		image(metadata.ActionPush, "app", "v"), image(metadata.ActionMove, "app", "w"), image(metadata.ActionDelete, "app", "x"),
		image(metadata.ActionPush, "base", ""),
	})
	want := []string{"flotilla restore 'a b' --repo app --tag v --tag w --yes", "flotilla restore 'a b' --repo base --dry-run"}
	if got := NewReport(changes, false, "a b").Restore; !slices.Equal(got, want) {
		t.Errorf("the commands are %q, want %q", got, want)
	}

	if text := NewReport(changes, true, "").Format(); strings.Contains(text, "flotilla restore") || !strings.Contains(text, "incomplete") {
		t.Errorf("without a backup, and with a gap in the log, the report is %q; want it incomplete, and no restore", text)
	}
}
