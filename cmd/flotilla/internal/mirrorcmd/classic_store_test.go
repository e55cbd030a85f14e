package mirrorcmd

import (
	"io"
	"strings"
	"testing"
)

func TestDockerGetsTheSettingForItsClassicStore(t *testing.T) {
	for args, want := range map[string]bool{
		"docker --registry docker.io": true, "docker --registry *": true, "docker --registry quay.io": false, "containerd --registry docker.io": false,
	} {
		var notes strings.Builder
		c := mirrorConfigCommand(lookUpInTable)
		c.SetArgs(append(strings.Fields(args), "--node", "http://a.example:5000", "--root", t.TempDir()))
		c.SetOut(io.Discard)
		c.SetErr(&notes)
		err := c.ExecuteContext(t.Context())
		if err != nil || strings.Contains(notes.String(), `"registry-mirrors": ["http://a.example:5000/docker.io"]`) != want {
			t.Errorf("%s: %q, %v", args, notes.String(), err)
		}
	}
}
