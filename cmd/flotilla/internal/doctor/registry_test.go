package doctor

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/node"
)

func TestOutdatedNodeIsNamedAsSuch(t *testing.T) {
	isolate(t)
	first := startNode(t, node.Config{Name: "a"})
	first.Stop()
	stateFile := filepath.Join(first.data, "node.json")
	var state map[string]json.RawMessage
	if err := json.Unmarshal(must(os.ReadFile(stateFile)), &state); err != nil {
		t.Fatal(err)
	}
	state["outdatedBy"] = json.RawMessage(`"b"`)
	writeFile(t, stateFile, string(must(json.Marshal(state))))
	const anyPort = "127.0.0.1:0"
	outdated := must(node.Start(t.Context(), node.Config{
		Name: "a", Data: first.data, SecretFile: first.secretFile, Weight: 1, Quick: true,
		Advertise: "127.0.0.1", Listen: anyPort, PeerListen: anyPort, GossipListen: anyPort,
	}))
	t.Cleanup(outdated.Stop)

	r, text, err := runForReport(t, newSetup(t, first).machine, "--server", "http://"+outdated.Addr(), "--secret-file", first.secretFile)
	namesState := func(f finding) bool {
		return f.Check == "registry" && f.isFault() && strings.Contains(f.Message, "a runs on an old copy of its data folder")
	}
	isWarningOfMesh := func(f finding) bool { return f.Check == "mesh" && f.Cause == "metadata-outdated" }
	if err == nil || !slices.ContainsFunc(r.Findings, namesState) || !slices.ContainsFunc(r.Findings, isWarningOfMesh) || strings.Contains(text, "not-flotilla") {
		t.Errorf("error %v\n%s", err, text)
	}
}
