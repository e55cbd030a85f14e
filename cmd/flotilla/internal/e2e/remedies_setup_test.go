package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/clitest"
	"github.com/flotilla-registry/flotilla/node"
)

// operatedNode is a node with its operator. The node and the commands run in the test's process.
type operatedNode struct {
	*node.Node
	t     *testing.T
	cfg   node.Config
	stdin string // of every command
}

func startOperatedNode(t *testing.T, cfg node.Config) *operatedNode {
	clitest.SkipIfShort(t)
	cfg.Data = t.TempDir()
	cfg.Listen = reservePort(t)
	cfg.GossipListen = "127.0.0.1:0"
	cfg.Advertise = "127.0.0.1"
	cfg.Weight = 1
	cfg.Quick = true
	if cfg.PeerListen == "" {
		cfg.PeerListen = reservePort(t)
	}
	if cfg.SecretFile == "" {
		cfg.SecretFile = filepath.Join(cfg.Data, "mesh.secret")
	}
	n := &operatedNode{t: t, cfg: cfg, stdin: "a long password"}
	n.start()
	return n
}

func (n *operatedNode) start() {
	var err error
	if n.Node, err = startInProcess(n.t, n.cfg); err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(n.Stop)
	await(n.t, n.cfg.Name+" to be ready", n.Ready)
	await(n.t, n.cfg.Name+" to take changes", func() error { return n.Writable(n.t.Context()) })
}

// addMember starts the member b in zone b. A mesh of two has one voter, so a slow machine causes no election.
func (n *operatedNode) addMember() *operatedNode {
	return startOperatedNode(n.t, node.Config{Name: "b", Zone: "b", Join: []string{n.GossipAddr()}, SecretFile: n.cfg.SecretFile})
}

// addSite starts the site shop, and waits until it has app:v1. It has no pin for next:v1.
func (n *operatedNode) addSite() *operatedNode {
	n.client().pushImage("app", "v1", "first", "")
	n.client().pushImage("next", "v1", "second", "")
	n.run("user add ann --admin --password-stdin")
	n.run("pin add --site shop --repo app")
	site := n.enrolSite("shop")
	n.awaitSuccess("where app:v1 --site shop")
	return site
}

func (n *operatedNode) enrolSite(name string) *operatedNode {
	token := n.saveFile(n.run("edge add " + name + " --allow **").stdout)
	return startOperatedNode(n.t, node.Config{Name: name, EdgeOf: "http://" + n.cfg.Listen, EdgeTokenFile: token})
}

// loseSecret restarts the node with a secret that opens none of the stored keys and passwords.
func (n *operatedNode) loseSecret() {
	n.Stop()
	n.cfg.SecretFile = n.saveFile(strings.Repeat("QUFB", 11))
	n.start()
}

func (n *operatedNode) client() registry {
	return registry{&laptop{t: n.t}, n.cfg.Listen, n.cfg.SecretFile}
}

func (n *operatedNode) saveFile(text string) string {
	name := filepath.Join(n.t.TempDir(), "file")
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		n.t.Fatal(err)
	}
	return name
}

func (n *operatedNode) try(line string) outcome {
	return runInProcess(n.t, n.cfg.Listen, n.cfg.SecretFile, strings.NewReader(n.stdin), line)
}

func (n *operatedNode) run(line string) outcome {
	n.t.Helper()
	got := n.try(line)
	if got.code != 0 {
		n.t.Fatalf("%s: %+v", line, got)
	}
	return got
}

func (n *operatedNode) awaitSuccess(line string) {
	n.t.Helper()
	await(n.t, line, func() error {
		if got := n.try(line); got.code != 0 {
			return fmt.Errorf("%+v", got)
		}
		return nil
	})
}

// awaitWarnings waits until isDone accepts the messages and remedies that flotilla status prints for a code.
func (n *operatedNode) awaitWarnings(code, what string, isDone func(texts []string) bool) {
	n.t.Helper()
	await(n.t, code+" "+what, func() error {
		got := n.try("status --json")
		var status admin.Status
		if err := json.Unmarshal([]byte(got.stdout), &status); err != nil {
			return fmt.Errorf("%w: %+v", err, got)
		}
		var texts []string
		for _, w := range status.Warnings {
			if w.Code == code {
				texts = append(texts, w.Message+"\n"+w.Remedy)
			}
		}
		if !isDone(texts) {
			return fmt.Errorf("%+v", status.Warnings)
		}
		return nil
	})
}

// awaitAdvice waits for a warning that names all the commands.
func (n *operatedNode) awaitAdvice(code string, commands ...string) {
	n.t.Helper()
	n.awaitWarnings(code, fmt.Sprintf("to advise %q", commands), func(texts []string) bool {
		isMissing := func(command string) bool { return !strings.Contains(strings.Join(texts, "\n"), "flotilla "+command) }
		return len(texts) > 0 && !slices.ContainsFunc(commands, isMissing)
	})
}

func (n *operatedNode) awaitEnd(code string) {
	n.t.Helper()
	n.awaitWarnings(code, "to end", func(texts []string) bool { return len(texts) == 0 })
}

// followAdvice waits for a warning that prints the commands, runs each once, and waits until the warning has
// ended. In a command, what the operator adds to the printed words follows " + ".
func (n *operatedNode) followAdvice(code string, commands ...string) {
	n.t.Helper()
	for _, command := range commands {
		printed, _, _ := strings.Cut(command, " + ")
		n.awaitAdvice(code, printed)
	}
	for _, command := range commands {
		n.run(strings.NewReplacer(" + ", " ", "'", "").Replace(command))
	}
	n.awaitEnd(code)
}
