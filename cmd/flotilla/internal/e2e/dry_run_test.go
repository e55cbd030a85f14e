package e2e

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/clitest"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
	"github.com/flotilla-registry/flotilla/node"
)

// dryRunRow is a command line that is run with --dry-run, and then for real.
type dryRunRow struct {
	line      string
	isRefused bool
	says      string // a part of what both runs print
}

func listWarnings(got outcome) (warnings []string) {
	for line := range strings.Lines(got.stderr) {
		if strings.HasPrefix(line, "warning: ") && !strings.Contains(line, "the real run would be refused") {
			warnings = append(warnings, line)
		}
	}
	slices.Sort(warnings)
	return warnings
}

// describeState returns what commands can change in the mesh and in dir. The audit trail has every change of a setting.
func (n *operatedNode) describeState(dir string) string {
	files, _ := filepath.Glob(filepath.Join(dir, "*"))
	state := fmt.Sprintln(files)
	for _, line := range []string{"get --all", "history --json", "block list", "edge token list", "bundle trust"} {
		state += n.run(line).stdout
	}
	var trail struct{ Entries []admin.AuditEntry }
	if err := json.Unmarshal([]byte(n.run("audit --limit 100 --json").stdout), &trail); err != nil {
		n.t.Fatal(err)
	}
	for _, entry := range trail.Entries {
		if entry.Operation != "exportBundle" { // the trail also records downloads
			state += fmt.Sprintln(entry.Number, entry.Operation)
		}
	}
	return state
}

func listDryRunRows(n *operatedNode, dir, receiver, key string) []dryRunRow {
	const pin = " --site shop --repo app --tag stable"
	image := "app@" + digest.FromString(n.client().push(indexOf("bad", n.client().push(indexOf("amd64"))))).String()
	backup := filepath.Join(dir, "backup.tar")
	bundle := filepath.Join(dir, "bundle")
	for _, line := range []string{"backup --with-blobs " + backup, "user add ann --admin --password-stdin", "user add bob --password-stdin", "robot add ci", "robot add old",
		"edge add shop --allow app", "edge token add shops --names s* --uses 1 --allow app", "quota set app 1GiB"} {
		n.run(line)
	}
	return []dryRunRow{
		{"pin add --together" + pin, false, ""},
		{"pin add --platform linux/amd64" + pin, false, ""},
		{"pin add --zone oslo --repo app --copies 2", false, "no member is in zone oslo"},
		{"pin add --zone oslo --repo app --copies 1", false, ""},
		{"pin add --zone oslo --repo App", true, "App"},
		{"pin add --zone oslo --repo app --copies 0", true, "1 or more"},
		{"pin remove --zone oslo --repo app", false, ""},
		{"pin remove --zone oslo --repo app", true, "there is no pin"},
		{"edge set s* --rate 1MiB", false, "shops"},
		{"edge set none --rate 1MiB", true, "no site matches"},
		{"edge resume shop", false, ""},
		{"edge resume none", true, "no site matches"},
		{"pin remove" + pin, false, ""},
		{"edge remove shop", false, ""},
		{"edge token remove shops", false, ""},

		{"bundle export " + bundle + " --repo app", false, ""},
		{"bundle import " + bundle, true, "trust"},
		{"bundle trust " + key + " --allow app --allow pos/**", false, ""},
		{"bundle trust " + key + " --allow app", false, "drops pos/**"},
		{"bundle import " + bundle, false, ""},
		{"bundle trust " + key + " --remove", false, ""},
		{"bundle key --replace", false, ""},

		{"rollback app:stable", false, ""},
		{"rollback app:v1", true, "no earlier release"},
		{"rm app:v2", false, ""},
		{"rm app:v2", true, "no tag v2"},
		{"undelete app:v2", false, ""},
		{"undelete app:v2", true, "exists"},
		{"broken --rollback", false, ""},
		{"block add " + image + " --reason first", false, ""},
		{"block add " + image + " --reason second", false, `earlier reason was "first"`},
		{"block add " + image + " --reason second --only-index", false, "lifts the block"},
		{"block remove " + image, false, ""},
		{"restore " + backup, true, "the mesh holds repositories"},
		{"restore " + backup + " --repo app --overwrite-tags", false, ""},
		{"quota remove app", false, ""},
		{"gc", false, ""},
		{"gc --deleted", false, ""},
		{"gc --keep-untagged 1s", true, ""},
		{"settings set keep-untagged 30d", false, ""},
		{"settings set keep-deleted 7d", false, ""},
		{"settings set keep-releases 2", false, ""},
		{"settings set open", false, ""},
		{"settings set copies 16", true, "15"},
		{"settings set copies 5", false, "only 1 node"},
		{"settings set copies 1", false, ""},
		{"settings set survive zone", true, ""},
		{"settings set main-zone nowhere --wait 0", true, "zone"},
		{"failover --to default", true, "has a leader"},
		{"drain a", true, "no other member stores blobs"},
		{"drain a --cancel", false, ""},
		{"remove a", true, "the only member"},

		{"upstream add a.example --offline --deny secret/**", false, "flotilla get"},
		{"upstream add a.example --deny=", false, "widens access"},
		{"sync add a.example/app --prune", false, ""},
		{"sync add a.example/app --prune=false", false, ""},
		{"sync remove a.example/app", false, ""},
		{"upstream remove a.example", false, ""},
		{"webhook add ci --tag v* --url " + receiver, false, ""},
		{"webhook add ci --tag=", false, "widens the webhook"},
		{"webhook replay ci --since 1h", false, ""},
		{"webhook remove ci", false, ""},

		{"team add pos --admin ann", false, ""},
		{"team add pos --admin bob", false, ""},
		{"team add till --folder pos/till", true, "overlaps"},
		{"team rules set pos -f " + n.saveFile(`rules: [{who: [ci], repositories: ["pos/**"], allow: [pull]}]`), false, ""},
		{"apply -f " + n.saveFile(`anonymous: {pull: [app]}`), false, ""},
		{"apply -f " + n.saveFile(`rules: [{who: [ci, "team:pos"], repositories: [app], allow: [pull]}]`), false, "kept from the stored access policy: anonymous"},
		{"policy apply -f " + n.saveFile(`robots: [{name: ci}]`), false, "removes the robot old"},
		{"apply -f " + n.saveFile(`accounts: []`), true, "no administrator"},
		{"team remove pos", false, "still names team:pos"},
		{"robot remove ci", false, "still names the account"},
		{"user block eve", false, ""},
		{"user remove ann", false, "administrator"},
		{"user remove bob", false, ""},
		{"secret declare-theft", false, ""},
	}
}

func TestEveryDryRunChangesNothingAndAgreesWithTheRealRun(t *testing.T) {
	t.Parallel()
	n := startOperatedNode(t, node.Config{Name: "a"})
	dir := t.TempDir()
	receiver := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer receiver.Close()
	for _, version := range []string{"v1", "v2"} {
		n.client().pushImage("app", version, version, "")
		n.run("tag app:" + version + " stable")
	}
	root := commands.Root()
	isCovered := map[*cobra.Command]bool{}
	compare := func(row dryRunRow, try func(string) outcome, describeState func() string) {
		c, _, _ := root.Find(strings.Fields(row.line))
		isCovered[c] = true
		if c.Flags().Lookup("yes") != nil {
			row.line += " --yes"
		}
		before := describeState()
		dry := try(row.line + " --dry-run")
		if after := describeState(); after != before {
			t.Errorf("the dry run of %s has changed\n%s\nto\n%s", row.line, before, after)
		}
		actual := try(row.line)
		agrees := dry.code == actual.code && slices.Equal(listWarnings(dry), listWarnings(actual))
		if _, refusal, isWarned := strings.Cut(dry.stderr, "warning: the real run would be refused: "); isWarned {
			refusal, _, _ = strings.Cut(refusal, "\n")
			agrees = dry.code == 0 && strings.Contains(actual.stderr, refusal)
		}
		if !agrees || (actual.code != 0) != row.isRefused || !strings.Contains(dry.stderr, row.says) || !strings.Contains(actual.stderr, row.says) {
			t.Errorf("%+v\ndry run: %+v\nreal run: %+v", row, dry, actual)
		}
	}
	for _, row := range listDryRunRows(n, dir, receiver.URL, strings.TrimSpace(n.run("bundle key").stdout)) {
		compare(row, n.try, func() string { return n.describeState(dir) })
	}
	n.Stop()
	tryLocally := func(line string) outcome { return runArguments(t, strings.NewReader(""), strings.Fields(line)) }
	compare(dryRunRow{line: "recover --voters a --data " + n.cfg.Data}, tryLocally, func() string { return hashFiles(t, n.cfg.Data) })

	clitest.WalkCommands(root, func(path string, c *cobra.Command) {
		if c.Flags().Lookup("dry-run") != nil && !isCovered[c] {
			t.Errorf("listDryRunRows lacks %s", path)
		}
	})
}

func hashFiles(t *testing.T, dir string) (listing string) {
	err := filepath.WalkDir(dir, func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := os.ReadFile(name)
		listing += fmt.Sprintln(name, digest.FromBytes(content))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return listing
}

func TestDryRunRouteKeepsAccessChecksAndRefusesOtherOperations(t *testing.T) {
	t.Parallel()
	n := startOperatedNode(t, node.Config{Name: "a"})
	n.run("user add ann --admin --password-stdin")
	n.run("user add bob --password-stdin")
	for _, row := range []struct {
		account, method, path string
		status                int
	}{
		{"ann", http.MethodDelete, "/accounts/bob", http.StatusOK},
		{"bob", http.MethodDelete, "/accounts/ann", http.StatusForbidden},
		{"nobody", http.MethodDelete, "/accounts/ann", http.StatusUnauthorized},
		{"ann", http.MethodPost, "/gc", http.StatusBadRequest},
	} {
		req, _ := http.NewRequestWithContext(t.Context(), row.method, "http://"+n.cfg.Listen+"/flotilla/v1/dry-run"+row.path, nil)
		req.SetBasicAuth(row.account, n.stdin)
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != row.status {
			t.Errorf("%+v: %s", row, resp.Status)
		}
	}
}
