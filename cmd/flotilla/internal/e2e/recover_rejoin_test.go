package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
	"github.com/flotilla-registry/flotilla/node"
)

// recoverWithout lets b miss what change does at a, and then recovers b alone. It leaves a stopped.
func recoverWithout(a, b *operatedNode, change func()) {
	a.t.Helper()
	b.Stop()
	change()
	a.Stop()

	if got := runArguments(a.t, http.NoBody, []string{"recover", "--voters", "b", "--yes", "--data", b.cfg.Data}); got.code != 0 {
		a.t.Fatalf("the recovery of b: %+v, want exit code 0", got)
	}
	b.start()
}

// serveUntilLossIsNamed starts the stopped node as systemd does, until it names the changes that only it has. It returns
// the exit code of that start.
func (n *operatedNode) serveUntilLossIsNamed(survivor *operatedNode) (code int) {
	n.t.Helper()
	program := build(n.t)
	await(n.t, n.cfg.Name+" to name its changes", func() error {
		ctx, cancel := context.WithTimeout(n.t.Context(), patience)
		defer cancel()

		out, err := exec.CommandContext(ctx, program, "serve",
			"--name", n.cfg.Name, "--data", n.cfg.Data, "--advertise", n.cfg.Advertise, "--join", survivor.GossipAddr(),
			"--listen", n.cfg.Listen, "--peer-listen", n.cfg.PeerListen, "--gossip-listen", n.cfg.GossipListen,
		).CombinedOutput()
		code = exitCode(err)
		if !strings.Contains(string(out), "by operator") {
			return fmt.Errorf("%v: %s", err, out)
		}
		return nil
	})
	return code
}

// The unit has RestartPreventExitStatus=2.
func TestNodeThatWaitsForAcceptLossIsNotRestarted(t *testing.T) {
	t.Parallel()
	a := startOperatedNode(t, node.Config{Name: "a", Zone: "a"})
	b := a.addMember()
	recoverWithout(a, b, func() { a.run("quota set app 1GiB") })

	for _, start := range []string{"first", "second"} {
		if code := a.serveUntilLossIsNamed(b); code != commands.ExitUsage {
			t.Errorf("the %s start that names the loss has the exit code %d, want %d", start, code, commands.ExitUsage)
		}
	}
}

func TestPrintedCommandsRepeatTheLostSettings(t *testing.T) {
	t.Parallel()
	a := startOperatedNode(t, node.Config{Name: "a", Zone: "a"})
	b := a.addMember()
	a.client().pushImage("app", "v1", "first", "")
	images := a.saveFile("app:v1\n")
	for _, line := range []string{
		"user add ann --admin --password-stdin",
		"quota set gone 1GiB",
		"team add old",
		"upstream add gone.example --offline",
		"upstream add kept.example --offline --deny a --cache-copies 2 --check-after 5m",
		"sync add kept.example/gone",
		"sync add kept.example/kept --tag a --prune --newest 2 --every 1h",
		"webhook add gone --url http://127.0.0.1:1 --repo none",
		"webhook add kept --url http://127.0.0.1:1 --repo none --batch 5 --skip-copies",
		"edge add kept --allow ** --label ring=1 --label old=1 --budget 1GiB --rate 1MiB --window 01:00-02:00",
		"pin add --zone a --repo gone",
		"pin add --zone a --repo kept --copies 2",
		"pin add --site gone --label ring=1 --repo app --tag v*",
		"pin add --site gone --list gone --images " + images,
		"pin add --site kept --repo app --together --newest 2",
	} {
		a.run(line)
	}

	var want string
	recoverWithout(a, b, func() {
		for _, line := range []string{
			"quota remove gone",
			"quota set app team/** 2GiB",
			"team remove old --yes",
			"team add shop --admin ann --folder shops",
			"team add shop --admin group:leads",
			"robot add ci --admin",
			"robot rotate ci",
			"robot add shop+ci",
			"user add bob --password-stdin",
			"user update bob --groups leads",
			"upstream remove gone.example",
			"upstream add new.example --offline --url http://127.0.0.1:1 --allow a --allow b/* --zone a --min-age 3d",
			"upstream set kept.example --deny= --cache-copies 1 --check-after 1m --expect-login",
			"sync remove kept.example/gone",
			"sync add kept.example/new --tag 3.* --exclude-tag *-rc --semver >=1,<4 --hours 22:00-06:00 --platform linux/arm64",
			"sync set kept.example/kept --tag= --prune=false --newest 0 --every 6h",
			"webhook remove gone",
			"webhook add new --url http://127.0.0.1:1 --repo none --event deleted --format distribution",
			"webhook set kept --batch 1 --skip-copies=false --tag v*",
			"edge add new --allow app --label ring=2 --budget 2GiB/month --budget-day 3 --grace 1d --every 1h",
			"edge set new --allow other",
			"edge set kept --set-label ring=3 --remove-label old --budget 5GiB/month --rate 0 --window= --time-zone UTC",
			"edge set kept --allow app",
			"edge pause kept",
			"edge token add shops --names shop-* --uses 5 --allow app --label ring=4",
			"pin remove --zone a --repo gone",
			"pin remove --site gone --label ring=1 --repo app --tag v*",
			"pin remove --site gone --list gone",
			"pin add --zone a --repo kept --copies 1",
			"pin add --zone a --repo app --tag v1 --platform linux/arm64",
			"pin add --site kept --repo app --together=false --newest 0 --attachments signature",
			"pin add --site new --list new --images " + images,
			"settings set copies 2",
			"settings set keep-untagged 30d --yes",
			"settings set keep-deleted 7d",
			"settings set keep-releases 9 --yes",
		} {
			a.run(line)
		}
		want = a.describeSettings()
	})
	a.serveUntilLossIsNamed(b)

	var lost struct{ Changes []node.LostChange }
	preview := runArguments(t, http.NoBody, []string{"recover", "--rejoin", "--json", "--data", a.cfg.Data})
	if err := json.Unmarshal([]byte(preview.stdout), &lost); err != nil {
		t.Fatalf("the preview of the rejoin is %+v: %v", preview, err)
	}
	for _, change := range lost.Changes {
		if len(change.ByHand) > 0 || (len(change.Commands) == 0 && !change.IsSuperseded) {
			t.Errorf("%s is left to the operator, want a command: %+v", change.Name(), change.Diff)
		}
		for _, command := range change.Commands {
			b.paste(command)
		}
	}

	if got := b.describeSettings(); got != want {
		t.Errorf("after the commands, the recovered mesh has\n%s\nwant\n%s", got, want)
	}
}

// paste runs a printed command in a shell, and answers its question for a password.
func (n *operatedNode) paste(command string) {
	n.t.Helper()
	if strings.HasPrefix(command, "flotilla user add") {
		command += " --password-stdin"
	}

	shell := exec.CommandContext(n.t.Context(), "sh", "-c", `flotilla() { "$0" "$@"; }; `+command, build(n.t))
	shell.Env = []string{"HOME=" + n.t.TempDir(), "FLOTILLA_SERVER=" + n.cfg.Listen, "FLOTILLA_SECRET_FILE=" + n.cfg.SecretFile}
	shell.Stdin = strings.NewReader(n.stdin)
	if out, err := shell.CombinedOutput(); err != nil {
		n.t.Errorf("%s: %v: %s", command, err, out)
	}
}

// describeSettings returns the configuration document without its revision, and the profiles of sites and their tokens.
func (n *operatedNode) describeSettings() string {
	n.t.Helper()
	_, document, _ := strings.Cut(n.run("get --all").stdout, "\n")

	type profile struct {
		Name, Names string
		Uses        int
		admin.SiteProfile
	}
	var lists struct{ Sites, Tokens []profile }
	for _, line := range []string{"edge list --json", "edge token list --json"} {
		if err := json.Unmarshal([]byte(n.run(line).stdout), &lists); err != nil {
			n.t.Fatalf("%s: %v", line, err)
		}
	}

	profiles, _ := json.Marshal(slices.Concat(lists.Sites, lists.Tokens))
	return document + string(profiles)
}
