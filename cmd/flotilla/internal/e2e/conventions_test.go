package e2e

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/clitest"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

// outcome is the result of a command line.
type outcome struct {
	code           int
	stdout, stderr string // stderr ends with the error
}

// runInProcess runs a command line against a server, without a terminal unless stdin is one.
func runInProcess(t *testing.T, server, secretFile string, stdin io.Reader, line string) outcome {
	return runArguments(t, stdin, append(strings.Fields(line), "--server", server, "--secret-file", secretFile))
}

func runArguments(t *testing.T, stdin io.Reader, args []string) outcome {
	var stdout, stderr strings.Builder
	root := commands.Root()
	root.SetIn(stdin)
	root.SetOut(&stdout)
	root.SetErr(&stderr)
	root.SetArgs(args)
	err := root.ExecuteContext(t.Context())
	if err != nil {
		fmt.Fprintln(&stderr, err)
	}
	return outcome{commands.ExitCodeOf(err), stdout.String(), stderr.String()}
}

func TestFlagConventions(t *testing.T) {
	t.Parallel()
	clitest.WalkCommands(commands.Root(), func(path string, c *cobra.Command) {
		has := func(flag string) bool { return c.Flags().Lookup(flag) != nil }
		for _, names := range [][2]string{{"user", "username"}, {"username", "user"}, {"hours", "window"}, {"window", "hours"}, {"last", "limit"}, {"replicas", "copies"}, {"yes", "dry-run"}} {
			if has(names[0]) && !has(names[1]) {
				t.Errorf("%s has --%s, but not --%s", path, names[0], names[1])
			}
		}
		if c.Name() == "remove" && (!has("yes") || (path != "remove" && !c.HasAlias("rm"))) {
			t.Errorf("%s lacks --yes or the alias rm", path)
		}
		c.SetErr(io.Discard)
		if c.Args == nil {
			t.Errorf("%s ignores its arguments", path)
		} else if err := c.Args(c, strings.Fields("a b c")); err != nil && commands.ExitCodeOf(err) != commands.ExitUsage {
			t.Errorf("%s: %v is not a usage error", path, err)
		}
		c.Flags().VisitAll(func(f *pflag.Flag) {
			if f.Value.Type() == "duration" && f.Value.Set("1d") != nil {
				t.Errorf("%s --%s refuses days", path, f.Name)
			}
		})
	})
}

// findMissingStandardField returns the name of a field in decoded JSON that lacks its standard field.
func findMissingStandardField(value any) (missing string) {
	list, _ := value.([]any)
	object, _ := value.(map[string]any)
	for name, field := range object {
		standard := map[string]string{
			"repo": "repository", "repos": "repositories", "made": "created", "replicas": "copies",
			"every": "everySeconds", "timeToGo": "timeToGoSeconds", "untaggedAfter": "untaggedAfterSeconds", "checkAfter": "checkAfterSeconds",
		}[name]
		if _, ok := object[standard]; standard != "" && !ok {
			return name
		}
		list = append(list, field)
	}
	for _, element := range list {
		missing = findMissingStandardField(element)
		if missing != "" {
			break
		}
	}
	return missing
}

// conventionRow is a command line with its exit code, a part of its text, and a part of its JSON.
type conventionRow struct {
	line       string
	code       int
	text, json string
}

// conventionRows uses every command, and leaves the mesh as it was, so that it can be repeated. A removal
// follows its dry run, and so shows that this has changed nothing.
func conventionRows(receiver, dir string) []conventionRow {
	backup, document, rules := filepath.Join(dir, "backup.tar"), filepath.Join(dir, "mesh.yaml"), filepath.Join(dir, "rules.yaml")
	return []conventionRow{
		{"status --node-only", 0, "n1", `"copies":3`},
		{"whoami", 0, "(from --secret-file)", `"serverSource":"--server"`},
		{"doctor", 0, "the node n1 answers", `"check":"registry","result":"ok"`},
		{"doctor nope", commands.ExitFailed, "there is no ", `"cause":"image-unknown"`},
		{"settings set keep-untagged 30d", commands.ExitFailed, "add --yes", ""},
		{"settings set keep-untagged 30d --dry-run --yes", 0, "Currently they are kept forever", `"preview"`},
		{"settings set keep-untagged 30d --yes", 0, "now kept for 30d", `"untaggedAfterSeconds":2592000`},
		{"gc --keep-untagged forever --dry-run", 0, "would be kept forever", `"preview"`},
		{"settings set copies 1 --dry-run", 0, "would be set", `"preview"`},
		{"settings", 0, "3 of each blob (replication factor)\nkeep-untagged  720h0m0s", `"copies":3,"untaggedAfterSeconds":2592000`},
		{"gc --keep-untagged forever", 0, "now kept forever", `"untaggedAfterSeconds":0`},
		{"settings set keep-deleted 7d", 0, "restored for 7d", `"keepDeletedSeconds":604800`},
		{"settings set keep-deleted 1d", commands.ExitFailed, "add --yes", ""},
		{"settings set keep-deleted 1d --dry-run", 0, "could no longer be restored", `"preview"`},
		{"settings set keep-deleted 1h --yes", commands.ExitFailed, `keep-deleted "1h": must be a duration from 1d`, ""},
		{"settings set keep-deleted soon", commands.ExitUsage, "such as 7d", ""},
		{"settings set keep-deleted 1d --yes", 0, "restored for", `"keepDeletedSeconds":86400`},
		{"gc --deleted --dry-run", 0, "would be deleted", `"preview"`},
		{"drain n1 --dry-run --yes", commands.ExitFailed, "no other member stores blobs", ""},
		{"drain n1 --cancel --dry-run", 0, "would stay in the mesh", `"preview"`},
		{"drain n1 --cancel", 0, "n1 is in service", `"state":"in"`},
		{"remove n1", commands.ExitFailed, "add --yes", ""},
		{"remove n1 --dry-run --yes", commands.ExitFailed, "the only member", ""},
		{"remove app:v1", commands.ExitFailed, "flotilla rm removes images", ""},
		{"rm n1", commands.ExitUsage, "use flotilla remove", ""},
		{"secret status", 0, "no action is needed", `"open":[]`},
		{"secret declare-theft", commands.ExitFailed, "add --yes", ""},
		{"secret declare-theft --dry-run --yes", 0, "would count as stolen", `"preview"`},
		{"secret accept token-keys", commands.ExitFailed, "no theft was declared", ""},
		{"secret accept", commands.ExitUsage, "name what to accept", ""},
		{"scale none --nodes 1", commands.ExitFailed, "not a node of the StatefulSet", ""},
		{"scan", commands.ExitUsage, "the scanner could read the mesh's secret", ""},

		{"images nope --json", 0, "warning: no image matches", `"images":[]`},
		{"space nope", commands.ExitFailed, "no repository matches", `"repositories":[]`},
		{"space --untagged nope", commands.ExitFailed, "there is no repository nope", ""},
		{"rm --untagged team/**", commands.ExitUsage, "name each repository", ""},
		{"history", 0, "*.sig ", `"changes"`},
		{"audit --operation setUntaggedRetention --since 1d", 0, "~ settings keepUntagged: forever -> 720h0m0s", `"field":"keepUntagged"`},
		{"audit --limit 1 keepDeleted", 0, "shows them", `"more":true`},
		{"audit --until 2020-01-01", 0, "no entries", `"entries":[]`},
		{"audit --since soon", commands.ExitUsage, "such as 7d", ""},
		{"failover --to default --dry-run", commands.ExitFailed, "has a leader", ""},
		{"failover", commands.ExitUsage, "--to is required", ""},
		{"tags nope", commands.ExitFailed, "nope", ""},
		{"inspect nope", commands.ExitFailed, "nope", ""},
		{"verify", 0, "No tag needs a signature", `"failures":[]`},
		{"where nope --zone default", commands.ExitFailed, "nope", ""},
		{"tag app:v1 v2", 0, "app:v2 is now", `"tag":"v2"`},
		{"tag app:v1 v2!", commands.ExitUsage, "tag", ""},
		{"rm app:v2 --dry-run --yes", 0, "would be removed", `"tags":["v2"]`},
		{"rm app:v2 --yes", 0, "was removed", `"tags":["v2"]`},
		{"undelete app:v2 --dry-run", 0, "would restore", `"tags":["v2"]`},
		{"undelete app:v* --since 1h", 0, "restored", `"tags":["v2"]`},
		{"undelete app:v2", commands.ExitFailed, "app:v2 exists", ""},
		{"undelete --all app", 0, "nothing to restore", `"images":[]`},
		{"undelete app", commands.ExitUsage, "specify a tag or a digest", ""},
		{"undelete --all app:v2", commands.ExitUsage, "takes a repository", ""},
		{"rm app:v2 --yes", 0, "was removed", `"tags":["v2"]`},
		{"history --last 1", 0, "--limit shows more", `"more":true`},
		{"releases app:v1", 0, "current", `"current":true`},
		{"releases nope:v1", commands.ExitFailed, "no release matches", `"groups":[]`},
		{"rollback app:v1 --dry-run --yes", commands.ExitFailed, "no earlier release", ""},
		{"tag app:v1 v2", 0, "app:v2 is now", `"tag":"v2"`},
		{"tag app@" + digest.FromString(indexOf("amd64")).String() + " v2", 0, "app:v2 is now", `"tag":"v2"`},
		{"rollback app:v2 --dry-run --yes", 0, "1 tag would be rolled back", `"dryRun":true`},
		{"rollback app:v2 --yes", 0, "1 tag rolled back", `"releasesBack":1`},
		{"rm app:v2 --yes", 0, "was removed", `"tags":["v2"]`},
		{"broken --rollback --dry-run", 0, "no image is broken", `"moved":[]`},
		{"block add app:v1 --reason bad", commands.ExitUsage, "by its digest", ""},
		{"block add app@sha256:" + strings.Repeat("a", 64) + " --reason bad --dry-run", 0, "would be blocked", `"dryRun":true`},
		{"block list", 0, "no image is blocked", `"blocks":[]`},
		{"machines", 0, "no Kubernetes node reports", `"machines":[]`},
		{"vulnerabilities CVE-2099-1", commands.ExitFailed, "scanning is not set up", ""},
		{"vulnerabilities a b", commands.ExitUsage, "one ID or package", ""},
		{"block add app@sha256:" + strings.Repeat("a", 64) + " --reason bad --rollback", 0, "is blocked", `"moved":[]`},
		{"block remove sha256:aaaa --dry-run", 0, "would be removed", `"preview"`},
		{"block remove app@sha256:aaaa", 0, "was removed", `"everywhere":true`},
		{"block remove sha256:aaaa", commands.ExitFailed, "there is no block", ""},
		{"retention status", 0, "no retention rules", `"state"`},
		{"retention confirm 1", commands.ExitFailed, "nothing to confirm", ""},
		{"backup " + backup, 0, "backup.tar", "{"},
		{"restore " + backup + " --dry-run --yes", 0, "would be restored", "{"},
		{"restore " + backup + " --repo app --dry-run", 0, "would be restored", "{"},
		{"restore " + backup + " --take-over", commands.ExitUsage, "needs s3://BUCKET/FOLDER", ""},
		{"bucket status", 0, "has no bucket", `"url":""`},
		{"bucket save", commands.ExitFailed, "has no bucket", ""},
		{"bucket save --watch --verify", commands.ExitUsage, "omit --watch", ""},
		{"bundle key --replace --dry-run --yes", 0, "would be discarded", `"preview"`},
		{"bundle trust", 0, "no trusted keys", `"keys"`},
		{"bundle trust --dry-run", 0, "no trusted keys", `"keys"`},
		{"bundle inventory", 0, `"blobs"`, `"blobs"`},
		{"bundle export " + filepath.Join(dir, "b") + " --repo app --dry-run", 0, "app:v1", `"repositories":["app"]`},

		{"pin add --zone default --repo app", 0, "the pin default app was saved", `"everywhere":true`},
		{"pin list", 0, "app", `"repository":"app"`},
		{"pin status", 0, "yes       2 ", `"images":2,`},
		{"pin remove --zone default --repo app --dry-run", 0, "would be removed", `"preview"`},
		{"pin rm --zone default --repo app --yes", 0, "the pin default app was removed", `"everywhere":true`},
		{"pin remove --zone default --repo app --dry-run", commands.ExitFailed, "there is no pin", ""},

		{"quota add b a 1GiB", 0, "is now 1.0 GiB\nwarning: no image matches the pattern a now", `"everywhere":true`},
		{"quota set A 1GiB", commands.ExitUsage, "not a repository pattern", ""},
		{"quota list", 0, "a,b", `"repositories":["a","b"]`},
		{"quota remove b a --dry-run", 0, "would be removed", `"preview"`},
		{"quota remove b a", 0, "the quota a,b was removed", `"everywhere":true`},
		{"quota set new/** 1GiB", 0, "unless the images are pushed later", `"warnings"`},
		{"quota remove new/**", 0, "was removed", `"everywhere":true`},

		{"webhook add ci --url " + receiver + "/hidden --secret-stdin --repo team/**", 0, "the webhook ci was saved", `"everywhere":true`},
		{"webhook set ci --tag v* --content-type application/json", 0, "repositories team/**, tags v*, content type application/json", `"changes":"- webhook ci`},
		{"webhook set ci --tag v*", 0, "nothing changes", `"changes":""`},
		{"webhook set ci --tag=", 0, "outside tags [v*]", `"warnings"`},
		{"webhook set ci", commands.ExitUsage, "nothing to change", ""},
		{"webhook set ci --no-secret --secret-stdin", commands.ExitUsage, "either", ""},
		{"webhook set other --batch 2", commands.ExitFailed, "no webhook", ""},
		{"webhook replay ci --since 1d --dry-run", 0, "dry run", `"events":`},
		{"webhook replay ci --from 1000000", 0, "has no event", `"events":0`},
		{"webhook replay ci --since yesterday", commands.ExitUsage, "neither a duration", ""},
		{"webhook replay ci", commands.ExitUsage, "either --since or --from", ""},
		{"webhook add ci --dry-run", 0, "would be saved", `"preview"`},
		{"webhook list", 0, "team/**", `"repositories":["team/**"]`},
		{"webhook test ci", 0, "the receiver answered 200", `"delivered":true`},
		{"webhook status", 0, "ci ", `"signed":true`},
		{"webhook add ci --url " + receiver + "/refusing", 0, "was saved", `"everywhere":true`},
		{"webhook test ci", commands.ExitFailed, "could not deliver", `"status":403`},
		{"webhook add ci --event pulled", commands.ExitUsage, "event", ""},
		{"webhook add ci --batch 0", commands.ExitUsage, "at least 1", ""},
		{"webhook remove ci --dry-run", 0, "would be removed", `"preview"`},
		{"webhook remove ci", 0, "the webhook ci was removed", `"everywhere":true`},
		{"webhook test ci", commands.ExitFailed, "no webhook", ""},

		{"apply --dry-run -f " + document, 0, "warning: only accounts that may pull a.example/**", "may pull a.example/**"},
		{"policy apply --dry-run -f " + document, 0, "dry run", "{"},
		{"policy apply -f " + document + " dry-run", commands.ExitUsage, "takes no arguments", ""},
		{"policy get", 0, "revision", "{"},
		{"policy get extra", commands.ExitUsage, "takes no arguments", ""},
		{"get extra", commands.ExitUsage, "takes no arguments", ""},
		{"get", 0, "revision", "{"},
		{"policy get", 0, "revision", "{"},
		{"upstream add a.example --offline --user ann --password-stdin --check-after 1d", 0, "a.example", `"everywhere"`},
		{"upstream set a.example --deny secret/** --password-stdin", 0, "username ann, deny [secret/**], checkAfter 24h0m0s, offline true", `"changes":"- upstream`},
		{"upstream set a.example --url https://b.example", commands.ExitFailed, "not sent to another server", ""},
		{"upstream set a.example --user bob --deny=", 0, "warning: this widens access", `username bob`},
		{"upstream set a.example --username ann", 0, "+ upstream: a.example, username ann, checkAfter", `"everywhere":true`},
		{"upstream set b.example --offline", commands.ExitFailed, "not mirrored", ""},
		{"upstream add a.example --offline --dry-run", 0, "would be saved", `"preview"`},
		{"upstream list", 0, "ann", `"checkAfterSeconds":86400`},
		{"upstream offline a.example", 0, "is offline", `"everywhere":true`},
		{"upstream admit a.example/app@sha256:0123456789ab", commands.ExitFailed, "no tag waits", ""},
		{"upstream admit a.example/app:v1", commands.ExitUsage, "NAME@DIGEST", ""},
		{"upstream online b.example", commands.ExitFailed, "b.example", ""},
		{"upstream take-over b.example", commands.ExitFailed, "b.example", ""},
		{"inspect a.example/app:v1", commands.ExitFailed, "pull a mirrored image first", ""},
		{"sync add a.example/app --tag v* --every 1d --window 01:00-05:00", 0, "the sync a.example/app was saved", `"everywhere":true`},
		{"sync set a.example/app --platform linux/arm64 --prune", 0, "every 24h0m0s, hours 01:00-05:00, tags [v*], platforms [linux/arm64], prune", `"changes":"- sync`},
		{"sync set a.example/app --platform=", 0, "outside its former platforms", `"warnings"`},
		{"sync set a.example/other --prune", commands.ExitFailed, "there is no sync", ""},
		{"sync add a.example/app --dry-run", 0, "would be saved", `"preview"`},
		{"sync list", 0, "24h0m0s in 01:00-05:00", `"everySeconds":86400`},
		{"sync status", 0, "a.example/app", `"tagPatterns":["v*"]`},
		{"sync run a.example/app", commands.ExitFailed, "offline", ""},
		{"sync remove a.example/app --dry-run", 0, "would be removed", `"preview"`},
		{"sync remove a.example/app", 0, "was removed", `"everywhere":true`},
		{"upstream remove a.example --dry-run", 0, "would be removed", `"preview"`},
		{"upstream remove a.example", 0, "stopped mirroring", `"everywhere":true`},

		{"user add ann --admin --password-stdin", 0, "ann was added", `"created"`},
		{"user rotate ann --password-stdin", 0, "the password of ann was replaced", `"everywhere":true`},
		{"user list", 0, "ann", `"created"`},
		{"user revoke ann", commands.ExitFailed, "not an account of the identity provider", ""},
		{"user block Ann --dry-run", 0, "the last administrator", `"blocked":{"name":"ann"`},
		{"user block ann", commands.ExitFailed, "add --yes", ""},
		{"user block Eve --reason left", 0, "eve is blocked", `"reason":"left"`},
		{"user list", 0, "BLOCKED NAME", `"blocked":[{"name":"eve"`},
		{"user unblock eve", 0, "eve is not blocked any more", `"everywhere":true`},
		{"user unblock eve", commands.ExitFailed, "is not blocked", ""},
		{"user release", commands.ExitUsage, "--all", ""},
		{"user release ann", commands.ExitFailed, "no subject of the identity provider", ""},
		{"user release --all", 0, "released", `"names":[]`},
		{"robot add ci --secret-stdin", 0, "ci was added", `"created"`},
		{"robot rotate ci --secret-stdin", 0, "the secret of ci was replaced", `"everywhere":true`},
		{"robot list", 0, "ci", `"created"`},
		{"robot rotate ci --keep-old 1d", 0, "the old secret works until", `"oldSecretExpires"`},
		{"robot rotate ci --keep-old 91d", commands.ExitFailed, "at most 90d", ""},
		{"robot rotate ci --keep-old=-1h", commands.ExitUsage, "--keep-old must be", ""},
		{"robot revoke-old ci", 0, "only the newest secret", `"everywhere":true`},
		{"robot update ci --groups a,b", 0, "ci is in a, b", `"everywhere":true`},
		{"robot list", 0, "a,b", `"groups":{"ci":["a","b"]}`},
		{"robot update ci --groups=", 0, "ci is in no group", `"everywhere":true`},
		{"robot update ci --groups a --admin", commands.ExitUsage, "either", ""},
		{"user passwd --password-stdin", commands.ExitUsage, "flotilla login", ""},
		{"team add shop --admin ann", 0, "the team shop was saved", `"everywhere":true`},
		{"team rules get shop", 0, "rules: []", `"rules":[]`},
		{"team rules set shop --dry-run -f " + rules, 0, "dry run", `"changes"`},
		{"access check ci pull shop/api", commands.ExitFailed, "denied: no rule", `"allowed":false`},
		{"team rules set shop -f " + rules, 0, "shop/**", `"changes"`},
		{"team rules set shop -f " + document, commands.ExitFailed, "unknown field", ""},
		{"access check ci pull shop/api", 0, "allowed: rule 1 of the team shop", `"team":"shop","rule":1`},
		{"access check ci write shop/api", commands.ExitUsage, "pull, push, delete or list", ""},
		{"team add shop --dry-run", 0, "would be saved", `"preview"`},
		{"team list", 0, "shop", `"folder":"shop"`},
		{"team remove shop", commands.ExitFailed, "add --yes", ""},
		{"team remove shop --dry-run --yes", 0, "with 1 rule and 0 robots", `"preview"`},
		{"team remove shop --yes", 0, "team: shop", `"everywhere":true`},
		{"team rules get shop", commands.ExitFailed, "there is no team", ""},
		{"robot update ci --admin", 0, "ci is an administrator", `"admin":true`},
		{"user update ci --admin", commands.ExitFailed, "use flotilla robot update", ""},
		{"robot remove ci --dry-run --yes", 0, "The robot ci would be removed", `"preview"`},
		{"user remove ci", 0, "warning: ci is a robot, not a user", `"everywhere":true`},
		{"robot remove ci --dry-run", commands.ExitFailed, "there is no account", ""},
		{"token exchange nobody", commands.ExitFailed, "password", ""},
		{"token revoke-all", 0, "were revoked", `"everywhere":true`},

		{"edge add shop --allow app --hours 01:00-05:00", 0, "fle_", `"token"`},
		{"edge set shop --every 1h", 0, "changed 1 site", `"sites":1`},
		{"edge show shop", 0, "01:00-05:00", `"everySeconds":3600`},
		{"edge list", 0, "shop", `"shop"`},
		{"edge forecast app:v1", 0, "nothing to download", `"groups":[]`},
		{"edge forecast", commands.ExitUsage, "images", ""},
		{"edge forecast app:none", commands.ExitFailed, "has no image app:none", ""},
		{"edge usage", 0, "has sent no logbook yet", `"condition":"empty"`},
		{"edge log shop", 0, "has sent no logbook yet", `"entries":[]`},
		{"where app:v1 --site shop --at 7d", commands.ExitFailed, "0 of 1", `"served":"unknown"`},
		{"edge usage ship-*", commands.ExitFailed, "no site matches", ""},
		{"edge usage --month March", commands.ExitUsage, "such as 2027-03", ""},
		{"edge log ship-1", commands.ExitFailed, "no site matches", ""},
		{"where app:v1 --at 7d", commands.ExitUsage, "--at needs --site", ""},
		{"edge pause shop", 0, "pause", `"everywhere":true`},
		{"edge resume shop", 0, "resumed", `"everywhere":true`},
		{"edge trust set --names registry.example", 0, "at their next contact", `"everywhere":true`},
		{"edge trust show", commands.ExitFailed, "it has not enrolled", `"registry.example"`},
		{"edge status", commands.ExitFailed, "follows no centre", ""},
		{"edge link", commands.ExitFailed, "polls no centre", ""},
		{"edge link free", commands.ExitUsage, "metered or unmetered", ""},
		{"edge link metered --for 2m", commands.ExitUsage, "--for needs", ""},
		{"edge set shop --budget 2GiB/month --budget-day 15", 0, "changed 1 site", `"sites":1`},
		{"edge set shop --grace 1d --dry-run", 0, "would be changed", `"preview"`},
		{"pin add --site shop --repo app --dry-run", 0, "would be saved", `"preview"`},
		{"edge remove shop --dry-run", 0, "would be removed", `"preview"`},
		{"edge remove shop", 0, "the site shop was removed", `"everywhere":true`},
		{"edge token add shops --names s* --uses 1 --allow app", 0, "fle_", `"token"`},
		{"edge token list", 0, "shops", `"shops"`},
		{"edge token remove shops --dry-run", 0, "would be removed", `"preview"`},
		{"edge token remove shops", 0, "the token shops was removed", `"everywhere":true`},

		{"user remove ann --dry-run", 0, "The user ann would be removed", `"preview"`},
		{"user remove ann", commands.ExitFailed, "add --yes", ""},
		{"user remove ann --yes", 0, "the user ann was removed", `"everywhere":true`},
	}
}

// TestConventionRowsAreComplete makes a new command join TestCommandsAgree.
func TestConventionRowsAreComplete(t *testing.T) {
	t.Parallel()
	// These change files of the machine, or need files from elsewhere, and have tests of their own.
	others := []string{"login", "mirror config", "mirror agent", "chart check-push", "bundle import", "bundle report"}

	// Its dry run succeeds only after the loss of a zone, as in TestRemediesEndTheirWarnings.
	others = append(others, "failover")

	// Its dry run succeeds only in a mesh of several nodes.
	others = append(others, "remove")

	root, hasRow, hasDryRun := commands.Root(), map[*cobra.Command]bool{}, map[*cobra.Command]bool{}
	for _, row := range conventionRows("", "") {
		c, _, _ := root.Find(strings.Fields(row.line))
		hasRow[c], hasDryRun[c] = true, hasDryRun[c] || (row.code == 0 && strings.Contains(row.line, "--dry-run"))
	}
	clitest.WalkCommands(root, func(path string, c *cobra.Command) {
		if c.Flags().Lookup("server") != nil && !slices.Contains(others, path) && (!hasRow[c] || (c.Flags().Lookup("yes") != nil && !hasDryRun[c])) {
			t.Errorf("conventionRows lacks %s, or its dry run", path)
		}
	})
}

// TestCommandsAgree: every command exits alike with and without --json, says what it has done, and prints
// nothing but one JSON value with the standard fields.
func TestCommandsAgree(t *testing.T) {
	t.Parallel()
	r := newRegistry(t, "--name", "n1")
	image := r.push(indexOf("two platforms", r.push(indexOf("amd64")), r.push(indexOf("arm64"))), "v1")
	r.push(indexOf("signature"), "sha256-"+digest.FromString(image).Encoded()+".sig")
	r.push(indexOf("untagged"))
	const document = "accounts: [{name: ann, admin: true, password: a long password}]\nupstreams: [{host: a.example, offline: true}]\n"
	receiver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/hidden" || r.Header.Get("X-Signature") == "" {
			w.WriteHeader(http.StatusForbidden)
		}
	}))
	defer receiver.Close()
	for _, flag := range []string{"", " --json"} {
		dir := t.TempDir()
		for name, text := range map[string]string{"mesh.yaml": document, "rules.yaml": `rules: [{who: [ci], repositories: ["shop/**"], allow: [pull]}]`} {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		for _, row := range conventionRows(receiver.URL, dir) {
			check := func() error {
				got := runInProcess(t, r.addr, r.secret, strings.NewReader("a-password-that-is-long-1"), row.line+flag)
				if problem := row.findProblem(got, flag != ""); problem != "" {
					return fmt.Errorf("%s%s: %s; exit code %d\n%s%s", row.line, flag, problem, got.code, got.stdout, got.stderr)
				}
				return nil
			}
			if strings.Contains(row.line, "status") { // these report on work in the background
				await(t, row.line, check)
			} else if err := check(); err != nil {
				t.Error(err)
			}
		}
	}
}

func (row conventionRow) findProblem(got outcome, asJSON bool) string {
	var decoded any
	switch {
	case got.code != row.code:
		return fmt.Sprint("want exit code ", row.code)
	case strings.Contains(got.stdout+got.stderr, "/hidden"):
		return "it shows the path of a webhook's URL"
	case strings.Contains(got.stdout, `"preview"`) && !strings.Contains(got.stderr, cli.DryRunNote):
		return "it does not say that nothing has changed"
	case !asJSON && !strings.Contains(got.stdout+got.stderr, row.text):
		return fmt.Sprintf("want %q", row.text)
	case !asJSON, got.stdout == "" && row.code != 0 && row.json == "":
	case json.Unmarshal([]byte(got.stdout), &decoded) != nil || !strings.Contains(got.stdout, row.json):
		return "want one JSON value with " + row.json
	case findMissingStandardField(decoded) != "":
		return findMissingStandardField(decoded) + " lacks its standard field"
	}
	return ""
}
