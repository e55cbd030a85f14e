package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
	"github.com/flotilla-registry/flotilla/node"
)

// drillNode is a node in the test's process, so that it restarts quickly.
type drillNode struct {
	*node.Node
	t   *testing.T
	cfg node.Config
	dir string // the working directory of all commands
}

func newDrillNode(t *testing.T, dir, name string, change func(*node.Config)) *drillNode {
	n := &drillNode{t: t, dir: dir, cfg: node.Config{
		Name: name, Data: filepath.Join(dir, name), Listen: reservePort(t), PeerListen: "127.0.0.1:0", GossipListen: "127.0.0.1:0", Quick: true,
	}}
	change(&n.cfg)
	n.start()
	await(t, name, n.Ready)
	return n
}

func (n *drillNode) start() {
	var err error
	if n.Node, err = startInProcess(n.t, n.cfg); err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(n.Stop)
}

func (n *drillNode) secretFile() string { return filepath.Join(n.cfg.Data, "mesh.secret") }

// try runs shell commands as an operator on the node's machine.
func (n *drillNode) try(script string) (string, error) {
	cmd := exec.CommandContext(n.t.Context(), "sh", "-ec", script)
	cmd.Dir, cmd.Stdin = n.dir, strings.NewReader("a replacement that is long")
	cmd.Env = []string{
		"PATH=" + filepath.Dir(program) + ":" + os.Getenv("PATH"), "HOME=" + n.dir,
		"FLOTILLA_SERVER=http://" + n.cfg.Listen, "FLOTILLA_SECRET_FILE=" + n.secretFile(),
	}
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %s: %w\n%s", n.cfg.Name, script, err, out)
	}
	return string(out), err
}

func (n *drillNode) run(script string) string {
	n.t.Helper()
	out, err := n.try(script)
	if err != nil {
		n.t.Fatal(err)
	}
	return out
}

func (n *drillNode) awaitSuccess(script string) {
	n.t.Helper()
	await(n.t, script, func() error { _, err := n.try(script); return err })
}

func (n *drillNode) expectRefusal(script, reason string) {
	n.t.Helper()
	if out, err := n.try(script); err == nil || !strings.Contains(out, reason) {
		n.t.Errorf("%s: %s: want a failure with %q: %s", n.cfg.Name, script, reason, out)
	}
}

// awaitOpen waits until flotilla secret status lists exactly these IDs, and fails because of them.
func (n *drillNode) awaitOpen(want ...string) {
	n.t.Helper()
	await(n.t, fmt.Sprint(want), func() error {
		out, err := n.try("flotilla secret status --json 2>/dev/null")
		var status admin.SecretStatus
		var got []string
		_ = json.Unmarshal([]byte(out), &status)
		for _, item := range status.Open {
			got = append(got, item.ID)
		}
		if exit := exitCode(err); exit != commands.ExitFailed || !slices.Equal(got, want) {
			return fmt.Errorf("exit code %d, open: %s", exit, got)
		}
		return nil
	})
}

func (n *drillNode) issueToken() string {
	var answer struct{ Token string }
	out := n.run(`curl -fsS -u 'ann:the first password' "$FLOTILLA_SERVER/token?scope=repository:pos/till:pull"`)
	if json.Unmarshal([]byte(out), &answer) != nil || answer.Token == "" {
		n.t.Fatalf("no token: %s", out)
	}
	return answer.Token
}

// readBundleKey shows the command's standard error only after a failure, because it is no part of the key.
func (n *drillNode) readBundleKey() string {
	n.t.Helper()
	return n.run("flotilla bundle key 2>stderr || { cat stderr; exit 1; }")
}

func (n *drillNode) pullWith(token string) int {
	req, _ := http.NewRequest(http.MethodGet, "http://"+n.cfg.Listen+"/v2/pos/till/tags/list", nil)
	req.Header.Set("Authorization", "Bearer "+token)
	req.Close = true
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		n.t.Fatal(err)
	}
	defer resp.Body.Close()
	return resp.StatusCode
}

// readProcedure returns the shell blocks of a section of SECURITY.md, and its text.
func readProcedure(t *testing.T, heading string, blockCount int) (blocks []string, text string) {
	page, err := os.ReadFile(filepath.Join("..", "..", "..", "..", "SECURITY.md"))
	_, text, _ = strings.Cut(string(page), "\n## "+heading+"\n")
	text, _, _ = strings.Cut(text, "\n## ")
	for _, match := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(text, -1) {
		blocks = append(blocks, match[1])
	}
	if err != nil || len(blocks) != blockCount {
		t.Fatalf("%q has %d blocks of commands, but the drill runs %d: %v", heading, len(blocks), blockCount, err)
	}
	return blocks, text
}

// TestTheftDrill runs the commands of SECURITY.md. It fills in NODE and NAME, and stands in for systemctl.
func TestTheftDrill(t *testing.T) {
	t.Parallel()
	build(t)
	theft, text := readProcedure(t, "If a node was stolen", 3)
	rotation, _ := readProcedure(t, "Changing the secret", 4)
	dir := t.TempDir()
	n1 := newDrillNode(t, dir, "n1", func(*node.Config) {})
	join := func(cfg *node.Config) {
		n1.run(fmt.Sprintf("mkdir %s; cp n1/mesh.secret %[1]s", cfg.Name))
		cfg.Join = []string{n1.GossipAddr()}
	}
	n2, n3 := newDrillNode(t, dir, "n2", join), newDrillNode(t, dir, "n3", join)
	n1.awaitSuccess(`test "$(flotilla status | grep -cE ' (leader|voter) +up ')" = 3`)
	pushIndex(t, n1.cfg.Listen, "pos/till", "one", "stable")
	n1.run(`echo 'the first password' | flotilla user add ann --admin --password-stdin
		echo first | flotilla upstream add a.example --offline --user ann --password-stdin
		echo second | flotilla webhook add ci --url http://127.0.0.1:1 --repo none --secret-stdin`)
	n1.run(`flotilla edge add shop --allow 'pos/**' | grep -o 'fle_[A-Za-z0-9_-]*' | head -n 1 >token`)
	shop := newDrillNode(t, dir, "shop", func(cfg *node.Config) {
		cfg.EdgeOf, cfg.EdgeName, cfg.EdgeTokenFile = "http://"+n1.cfg.Listen, "shop", filepath.Join(dir, "token")
	})
	n1.awaitSuccess("flotilla edge trust show")

	// Everything that the node has works.
	earlyToken, stolenKey := n3.issueToken(), n3.readBundleKey()
	n3.run("flotilla bundle export early.tar --repo 'pos/**'")
	shop.run("flotilla bundle import early.tar --dry-run")
	n3.Stop()
	n1.run("cp -a n3 copy")
	n1.awaitSuccess(`curl -fsS "$FLOTILLA_SERVER/readyz?write"`)
	const withStolenSecret = "flotilla robot list --secret-file copy/mesh.secret"

	n1.run(strings.ReplaceAll(theft[0], "NODE", "n3"))
	values := []string{"upstream-password/a.example", "bundle-key", "webhook-secret/ci", "token-keys", "password/ann", "site/shop"}
	n2.awaitOpen(slices.Concat([]string{"mesh-secret/n1", "mesh-secret/n2"}, values)...)
	n2.awaitSuccess("flotilla status | grep 'mesh-secret (at n1, n2), upstream-password (1), bundle-key'")

	n1.run(rotation[0])
	for _, round := range rotation[1:] {
		before, after, hasRestart := strings.Cut(round, "systemctl restart flotilla\n")
		if !hasRestart {
			t.Fatalf("a round without a restart: %s", round)
		}
		for i, n := range []*drillNode{n1, n2} {
			if round == rotation[3] && n == n2 { // what an operator sees who forgets the last node
				n1.awaitOpen(slices.Concat([]string{"mesh-secret/n2"}, values)...)
				n2.run(withStolenSecret)
			}
			n.run(before)
			n.Stop()
			n.cfg.Join = []string{[]*drillNode{n2, n1}[i].GossipAddr()}
			n.start()
			n.run(after)
		}
	}
	n1.awaitOpen(values...)
	if status := n2.pullWith(earlyToken); status != http.StatusOK {
		t.Errorf("the token keys are listed as open, but a token gets %d", status)
	}

	n1.run(theft[1])
	n1.awaitOpen("upstream-password/a.example", "webhook-secret/ci", "password/ann")
	n1.expectRefusal(theft[2], "to do: run flotilla user rotate")
	n2.awaitSuccess(`curl -fsS "$FLOTILLA_SERVER/metrics" | grep 'flotilla_secrets_open{state="stolen"} 3'`)

	// The thief runs the copy as a mesh of its own. ann's password is unchanged so far, so only the keys can refuse her tokens.
	n1.run("flotilla recover --data copy --voters n3 --yes")
	thief := newDrillNode(t, dir, "copy", func(cfg *node.Config) { cfg.Name = "n3" })
	thief.awaitSuccess("flotilla bundle export forged.tar --repo 'pos/**'")
	forgedToken := thief.issueToken()
	if key := thief.readBundleKey(); key != stolenKey || thief.pullWith(forgedToken) != http.StatusOK {
		t.Fatalf("the copy does not work; its key is %s", key)
	}
	for _, n := range []*drillNode{n1, n2} {
		n.expectRefusal(withStolenSecret, "another secret")
		for _, token := range []string{earlyToken, forgedToken} {
			if status := n.pullWith(token); status != http.StatusUnauthorized {
				t.Errorf("%s answers a token of the stolen keys with %d", n.cfg.Name, status)
			}
		}
	}
	shop.expectRefusal(withStolenSecret, "another secret")
	shop.expectRefusal("flotilla bundle import early.tar", "does not trust")
	shop.expectRefusal("flotilla bundle import forged.tar", "does not trust")
	n2.run("flotilla bundle export new.tar --repo 'pos/**'")
	shop.run("flotilla bundle import new.tar")

	for kind, name := range map[string]string{"upstream-password": "a.example", "webhook-secret": "ci", "password": "ann"} {
		command := regexp.MustCompile("(?m)^\\| `" + kind + "` .*?`(flotilla [^`]*)`").FindStringSubmatch(text)
		n1.run(strings.ReplaceAll(command[1], "NAME", name))
	}
	n2.awaitSuccess(theft[2])
	n1.awaitSuccess("flotilla status >status; ! grep theft status") // the site reports to n1, which tells n2 later
}
