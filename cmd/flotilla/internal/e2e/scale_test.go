package e2e

import (
	"bytes"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/clitest"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
	"github.com/flotilla-registry/flotilla/node"
)

func TestScale(t *testing.T) {
	t.Parallel()
	clitest.SkipIfShort(t)
	dir := t.TempDir()
	secret := filepath.Join(dir, "secret")
	scale := func(server string, args ...string) (string, error) {
		var out bytes.Buffer
		root := commands.Root()
		root.SetOut(&out)
		root.SetArgs(append([]string{"scale", "set", "--server", server, "--secret-file", secret}, args...))
		err := root.ExecuteContext(t.Context())
		return out.String(), err
	}
	want := func(text, server string, args ...string) {
		t.Helper()
		if out, err := scale(server, args...); err != nil || !strings.Contains(out, text) {
			t.Fatalf("scale %s: %v, want %q:\n%s", args, err, text, out)
		}
	}

	closed := reservePort(t)
	if _, err := scale(closed, "--nodes=1", "--headless", "--timeout=1ms"); err == nil {
		t.Error("a mesh that is down is a success without --allow-outage")
	}
	if _, err := scale(closed, "--nodes=1"); err == nil {
		t.Error("an unreachable server is a success without --headless")
	}
	if _, err := scale(closed); err == nil || !strings.Contains(err.Error(), "--nodes is required") {
		t.Errorf("without --nodes: %v", err)
	}

	var nodes []*node.Node
	for i, name := range []string{"set-0", "set-1.a", "set-2", "set-3"} {
		// With Quick, a slow node would count as down, and its return would end the command.
		cfg := node.Config{
			Name: name, Data: filepath.Join(dir, name), SecretFile: secret, Weight: 1, Managed: true, Drain: time.Second,
			Listen: "127.0.0.1:0", PeerListen: "127.0.0.1:0", GossipListen: "127.0.0.1:0",
			NoVote: i > 0, // so that a stop cannot cost the quorum
		}
		if i > 0 {
			cfg.Join = []string{nodes[0].GossipAddr()}
		}
		n, err := startInProcess(t, cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(n.Stop)
		await(t, name+" to be ready", n.Ready)
		nodes = append(nodes, n)
	}
	server := nodes[0].Addr()
	want("nothing to drain: no member is beyond the first 5", server, "--nodes=5")
	want("nothing to drain: no member is beyond the first 2", nodes[1].Addr(), "--nodes=2") // the others are of another StatefulSet

	nodes[3].Stop()
	await(t, "the removal of the member that is down", func() error {
		if out, err := scale(server, "--nodes=3", "--timeout=2s"); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})

	push(t, nodes[2].Addr(), []byte("pushed before"))
	want("set-2 has left the mesh", server, "--nodes=1", "--headless")
	if out, err := scale(server, "--nodes=1"); err != nil || out != "nothing to drain: no member is beyond the first 1\n" {
		t.Errorf("a second run: %v:\n%s", err, out)
	}
	if status, err := (&cli.Remote{Server: server, SecretFile: secret}).Client().Status(t.Context()); err != nil || len(status.Members) != 2 {
		t.Errorf("the member of the other StatefulSet must stay: %v, %+v", err, status.Members)
	}
}
